//! Tests JetStream domains across a leaf link.

use anyhow::Result;
use mainstem_tests::jetstream::Api;
use mainstem_tests::server::Server;
use serde_json::{Value, json};

use super::support::{Hub, await_linked, client, start_leaf};

pub const HUB: &str = "jetstream { domain: hub }\n";
pub const EDGE: &str = "jetstream { domain: edge }\n";

async fn call(api: &mut Api, subject: &str, body: &Value) -> Result<Value> {
    api.request(subject, &[], body.to_string().as_bytes())
        .await?
        .json()
}

async fn link(hub: &Server, leaf: &Server, user: &str) -> Result<()> {
    await_linked(&mut client(hub, user).await?, &mut client(leaf, "").await?).await
}

#[tokio::test]
async fn namesakes_on_both_sides_stay_apart() -> Result<()> {
    let hub = Hub::start("", HUB)?;
    let leaf = start_leaf(hub.port, "", "", EDGE)?;
    let mut up = Api::open(&hub.server).await?;
    let mut down = Api::open(&leaf).await?;
    for (api, subject) in [(&mut up, "up"), (&mut down, "down")] {
        api.stream("S", json!({"subjects": [subject]})).await?;
        api.stream("KV_b", json!({"subjects": ["$KV.b.>"]})).await?;
        api.consumer("S", "c", json!({"durable_name": "c", "ack_policy": "explicit"}))
            .await?;
        api.fill(subject, 2).await?;
        // Subscribe to everything, so that the other domain's acknowledgements cross the leaf link.
        api.subscribe(">").await?;
    }
    link(&hub.server, &leaf, "").await?;
    assert_eq!(down.call_ok("INFO", &Value::Null).await?["domain"], "edge");
    assert_eq!(
        call(&mut down, "$JS.hub.API.INFO", &json!({})).await?["domain"],
        "hub"
    );

    let near = down.fetch("S", "c", json!({"batch": 2})).await?.0;
    let far = down.subscribe("far").await?;
    down.send_raw(b"PUB $JS.hub.API.CONSUMER.MSG.NEXT.S.c far 1\r\n2\r\n")
        .await?;
    let far = [down.next(&far).await?, down.next(&far).await?];
    assert!(near[0].reply.starts_with("$JS.ACK.S.c."), "{near:?}");
    assert!(
        far[1].subject == "up" && far[1].reply.starts_with("$JS.ACK.hub."),
        "{far:?}"
    );
    for message in [&near[0], &far[1]] {
        assert_eq!(down.request(&message.reply, &[], b"+ACK").await?.status(), None);
    }
    for (api, floor) in [(&mut up, 0), (&mut down, 1)] {
        let info = api.consumer_info("S", "c").await?;
        assert_eq!(info["num_ack_pending"], 1, "{info}");
        assert_eq!(info["ack_floor"]["stream_seq"], floor, "{info}");
    }

    for (subject, domain, seq) in [
        ("$KV.b.k", "edge", 1),
        ("$JS.hub.API.$KV.b.k", "hub", 1),
        ("$JS.edge.API.$KV.b.k", "edge", 2),
    ] {
        let ack = down.put(subject, &[], "x").await?;
        assert_eq!(ack, json!({"stream": "KV_b", "domain": domain, "seq": seq}));
    }
    assert_eq!(up.state("KV_b").await?["messages"], 1);
    Ok(())
}

#[tokio::test]
async fn a_domain_prefix_opens_nothing_that_is_denied() -> Result<()> {
    let users = r#"authorization { users: [
        {user: root, password: pw}
        {user: app, password: pw, permissions: {publish: ["$JS.>", "$KV.b.own"]}}
        {user: leaf, password: pw, permissions: {publish: {deny: ["$JS.API.STREAM.DELETE.>", "$KV.b.secret"]}}}
    ] }"#;
    let hub = Hub::start("", &format!("{HUB}{users}"))?;
    let leaf = start_leaf(hub.port, "leaf:pw", "", EDGE)?;
    let mut root = Api::login(&hub.server, r#""user":"root","pass":"pw""#).await?;
    root.stream("KV_b", json!({"subjects": ["$KV.b.>"]})).await?;
    link(&hub.server, &leaf, "root").await?;

    let mut app = Api::login(&hub.server, r#""user":"app","pass":"pw""#).await?;
    assert_eq!(app.publish_stored("$JS.hub.API.$KV.b.own", "x").await?, 1);
    let refused = app.put("$JS.hub.API.$KV.b.secret", &[], "x").await.unwrap_err();
    assert!(
        format!("{refused:#}").contains("Permissions Violation"),
        "{refused:#}"
    );

    let mut down = Api::open(&leaf).await?;
    down.send_request("$JS.hub.API.$KV.b.secret", &[], b"x").await?;
    down.send_request("$JS.hub.API.STREAM.DELETE.KV_b", &[], b"")
        .await?;
    assert_eq!(down.publish_stored("$JS.hub.API.$KV.b.open", "x").await?, 2);
    let info = call(&mut down, "$JS.hub.API.STREAM.INFO.KV_b", &json!({})).await?;
    assert_eq!(info["state"]["messages"], 2);
    Ok(())
}

#[test]
fn a_shared_domain_is_logged() -> Result<()> {
    let hub = Hub::start("", HUB)?;
    let start =
        |name: &str, domain: &str| start_leaf(hub.port, "", "", &format!("server_name: {name}\n{domain}"));
    let _first = start("first", EDGE)?;
    let log = hub.server.await_log("Leafnode connection established")?;
    assert!(!log.contains("its own JetStream domain"), "{log}");
    let _clone = start("clone", EDGE)?;
    hub.server.await_log(r#"but "first" has "edge" too"#)?;
    let namesake = start("namesake", HUB)?;
    for server in [&hub.server, &namesake] {
        server.await_log(r#"but this server has "hub" too"#)?;
    }
    Ok(())
}

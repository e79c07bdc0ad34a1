//! Tests the monitoring output for leaf links and configured remotes.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::{Cluster, free_ports};
use mainstem_tests::operator::until;
use mainstem_tests::server::Server;
use mainstem_tests::watch::{get_json, get_text, start_with_yaml};
use serde_json::{Value, json};

use super::support::{Hub, await_linked, client, listener, start_leaf};
use crate::management::support::{Api, cli, json_contains};

const HUB: &str = r#"
accounts { A { users: [{user: a, password: pw}] }, $SYS { users: [{user: sys, password: pw}] } }
http: "127.0.0.1:-1"
"#;

fn leaf_ls(server: &Server, password: &str, format: &[&str]) -> Result<String> {
    let output = cli(
        server,
        &[&["leaf", "ls", "--user", "sys", "--password", password], format].concat(),
    )?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test]
async fn links_are_reported_apart_from_clients() -> Result<()> {
    let hub = Hub::start("", HUB)?;
    let leaf = start_leaf(hub.port, "a:pw", "", "server_name: edge")?;
    let mut up = client(&hub.server, "a").await?;
    let mut down = client(&leaf, "").await?;
    up.send("SUB sensors.> 1\r\n").await?;
    await_linked(&mut up, &mut down).await?;
    let get = |path| get_json(&hub.server, path);

    let leafz = get("/leafz?subs=1")?;
    let link = json!({"name": "edge", "account": "A", "is_spoke": false, "user": "a"});
    assert!(
        json_contains(&leafz, &json!({"leafnodes": 1, "leafs": [link]})),
        "{leafz}"
    );
    assert!(leafz["leafs"][0]["subscriptions_list"].is_array(), "{leafz}");
    assert_eq!(get("/leafz?acc=B")?["leafs"], json!([]));
    let varz = get("/varz")?;
    let expected = json!({"leafnodes": 1, "connections": 1, "leaf": {"port": hub.port}});
    assert!(json_contains(&varz, &expected), "{varz}");
    assert!(
        varz["in_msgs"].as_u64() > varz["in_client_msgs"].as_u64(),
        "{varz}"
    );
    let accstatz = get("/accstatz")?;
    let account = json!({"acc": "A", "conns": 1, "leafnodes": 1, "total_conns": 2});
    assert!(
        json_contains(&accstatz["account_statz"][0], &account),
        "{accstatz}"
    );

    let mut system = client(&hub.server, "sys").await?;
    system.send("SUB reply 1\r\n").await?;
    for (subject, count) in [("SERVER.PING", 1), ("ACCOUNT.A", 1), ("ACCOUNT.$G", 0)] {
        system
            .send(format!("PUB $SYS.REQ.{subject}.LEAFZ reply 0\r\n\r\n"))
            .await?;
        let response: Value = serde_json::from_slice(&system.message().await?.payload)?;
        assert_eq!(response["data"]["leafnodes"], count, "{subject}");
    }

    // The hub's leaf traffic counters remain after the leaf disconnects.
    drop(leaf);
    let metrics = until("the link is gone", async || {
        let metrics = get_text(&hub.server, "/metrics")?;
        Ok((!metrics.contains("mainstem_leaf_links{")).then_some(metrics))
    })
    .await?;
    let received = metrics.split_once("mainstem_leaf_messages_total{direction=\"in\"} ");
    assert!(
        received.is_some_and(|(_, count)| !count.starts_with('0')),
        "{metrics}"
    );
    Ok(())
}

#[tokio::test]
async fn remotes_show_their_state_and_no_password() -> Result<()> {
    let hub = Hub::start(
        "authorization { user: edge, password: s3cret }",
        "server_name: hub",
    )?;
    let leaf = start_with_yaml(&format!(
        "
auth:
  users:
    - {{name: admin, password: admin, admin_role: administrator}}
    - {{name: sys, password: sys, account: $SYS}}
leafnodes:
  remotes:
    - {{name: good, urls: ['nats-leaf://edge:s3cret@127.0.0.1:{port}']}}
    - {{name: bad, urls: ['nats-leaf://nobody:s3cret@127.0.0.1:{port}'], account: $SYS}}
    - {{name: idle, urls: ['127.0.0.1:{port}'], disabled: true}}
",
        port = hub.port
    ))?;
    let api = Api::new(&leaf)?;
    let items = json!([
        {"name": "bad", "state": "connecting", "account": "$SYS"},
        {"name": "hub", "state": "connected", "remote": "good", "role": "hub"},
        {"name": "idle", "state": "disabled"},
    ]);
    let system = api.login("sys");
    let page = until("one remote is linked and one refused", async || {
        let page = system.get("leafnodes")?;
        Ok((json_contains(&page["items"], &items) && page["items"][0]["error"].is_string()).then_some(page))
    })
    .await?;
    system.await_names("leafnodes?search=IDL", &["idle"])?;
    assert_eq!(
        api.login("admin")
            .refusal_status("GET", "leafnodes", &Value::Null)?,
        403
    );

    let table = leaf_ls(&leaf, "sys", &[])?;
    assert!(
        table.lines().count() == 4 && table.contains("Authorization"),
        "{table}"
    );
    let metrics = get_text(&leaf, "/metrics")?;
    for (labels, value) in [
        (r#"account="$G",remote="good""#, 1),
        (r#"account="$SYS",remote="bad""#, 0),
    ] {
        let sample = format!("mainstem_leaf_remote_connected{{{labels}}} {value}\n");
        assert!(
            metrics.contains(&sample) && !metrics.contains("remote=\"idle\""),
            "{metrics}"
        );
    }
    let documents = [get_text(&leaf, "/leafz")?, get_text(&leaf, "/varz")?];
    for text in [page.to_string(), table, metrics, leaf.log()]
        .iter()
        .chain(&documents)
    {
        assert!(!text.contains("s3cret"), "{text}");
    }
    Ok(())
}

#[tokio::test]
async fn any_node_lists_the_links_of_all() -> Result<()> {
    let ports = free_ports(3)?;
    let configs: Vec<String> = ports
        .iter()
        .map(|port| listener(*port, "no_advertise: true") + HUB)
        .collect();
    let cluster = Cluster::spawn_each("", &configs)?;
    let _leaves = [
        start_leaf(ports[1], "a:pw", "", "server_name: east")?,
        start_leaf(ports[2], "a:pw", "", "server_name: west")?,
    ];
    let links = until("both links are listed", async || {
        let links: Vec<Value> = serde_json::from_str(&leaf_ls(cluster.node(0), "pw", &["--json"])?)?;
        Ok((links.len() == 2).then_some(links))
    })
    .await?;
    assert_eq!([&links[0]["name"], &links[1]["name"]], ["east", "west"]);
    assert_ne!(links[0]["node"], links[1]["node"]);
    Ok(())
}

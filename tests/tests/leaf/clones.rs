//! Tests leaves that have the same JetStream domain or the same name.

use anyhow::Result;
use mainstem_tests::cluster::{Cluster, free_ports};
use mainstem_tests::jetstream::Api;
use mainstem_tests::operator::until;
use mainstem_tests::server::{Server, Signal};
use mainstem_tests::watch::{get_text, start_with_yaml};
use serde_json::{Value, json};

use super::domains::{EDGE, HUB};
use super::logins::{RawLeaf, linked};
use super::support::*;
use crate::management::support::{Api as Admin, cli};

const CONFLICT: &str = "its own JetStream domain";
const WITHHELD: &str = "withholds this leaf's JetStream API";
const CLOSED: &str = "Leafnode connection closed";
const NAMES: &str = "$JS.edge.API.STREAM.NAMES";

/// Starts a leaf that differs from its clones only in the name of its stream.
async fn start_clone(port: u16, stream: &str) -> Result<Server> {
    let leaf = start_leaf(port, "", "", &format!("{EDGE}server_name: gateway"))?;
    Api::open(&leaf).await?.stream(stream, json!({})).await?;
    Ok(leaf)
}

/// Waits until the domain answers at `hub`, and checks that the answers come from the leaf with `stream`.
async fn expect_holder(hub: &Server, stream: &str) -> Result<()> {
    let mut api = Api::open(hub).await?;
    until("the domain answers", async || {
        Ok(api
            .request(NAMES, &[], b"")
            .await?
            .status()
            .is_none()
            .then_some(()))
    })
    .await?;
    for _ in 0..20 {
        assert_eq!(
            api.request(NAMES, &[], b"").await?.json()?["streams"],
            json!([stream])
        );
    }
    Ok(())
}

/// Links a fake nats-server with the domain `edge` as `user`, and subscribes it to everything.
async fn link_raw(port: u16, user: &str, name: &str) -> Result<RawLeaf> {
    let login = json!({"user": user, "pass": "pw", "name": name, "server_id": name, "domain": "edge", "jetstream": true});
    let mut leaf = linked(port, login).await?;
    leaf.send("LS+ >\r\nPING\r\n").await?;
    leaf.await_line("PONG").await?;
    Ok(leaf)
}

#[tokio::test]
async fn a_hub_cluster_stays_with_the_first_clone_until_it_leaves() -> Result<()> {
    let ports = free_ports(3)?;
    let configs: Vec<_> = ports
        .iter()
        .map(|port| listener(*port, "no_advertise: true") + HUB)
        .collect();
    let mut hub = Cluster::spawn_each("", &configs)?;
    hub.await_ready().await?;
    let proxy = Proxy::start(ports[0]).await?;
    let _first = start_clone(proxy.port, "first").await?;
    expect_holder(hub.node(1), "first").await?;
    let second = start_clone(ports[1], "second").await?;
    second.await_log(WITHHELD)?;
    await_linked(
        &mut client(hub.node(2), "").await?,
        &mut client(&second, "").await?,
    )
    .await?;
    for node in 0..3 {
        expect_holder(hub.node(node), "first").await?;
    }

    // Both links drop. The second leaf returns first, and to a node that has had neither link.
    proxy.cut();
    hub.node(0).await_log(CLOSED)?;
    reload(
        &second,
        &format!("{}{EDGE}server_name: gateway", remote(ports[2], "", "")),
    )?;
    hub.node(2).await_log(WITHHELD)?;
    proxy.restore();
    expect_holder(hub.node(2), "first").await?;

    hub.kill(0)?;
    second.await_log("domain conflict has ended")?;
    expect_holder(hub.node(2), "second").await
}

#[tokio::test]
async fn no_request_or_acknowledgement_passes_between_a_second_leaf_and_the_hub() -> Result<()> {
    let accounts = r#"accounts {
        A { users: [{user: a, password: pw}, {user: sensor, password: pw, permissions: {subscribe: "cmd.>"}}]
            exports: [{service: "$JS.edge.API.>"}] }
        B { users: [{user: b, password: pw}], imports: [{service: {account: A, subject: "$JS.edge.API.>"}, to: "far.>"}] }
        C { users: [{user: c, password: pw}] }
    }"#;
    let hub = Hub::start("", &format!("{HUB}{accounts}"))?;
    // Neither a leaf of another account nor one that may not serve the API takes the domain.
    let _foreign = link_raw(hub.port, "c", "foreign").await?;
    let _sensor = link_raw(hub.port, "sensor", "sensor").await?;
    let first = start_leaf(hub.port, "a:pw", "", EDGE)?;
    let mut up = client(&hub.server, "a").await?;
    await_linked(&mut up, &mut client(&first, "").await?).await?;
    let mut second = link_raw(hub.port, "a", "second").await?;

    let mut importer = Api::login(&hub.server, r#""user":"b","pass":"pw""#).await?;
    assert_eq!(
        importer.request("far.INFO", &[], b"").await?.json()?["domain"],
        "edge"
    );
    let withheld = [
        NAMES,
        "$JS.ACK.edge.H.S.c.1.1.1.1.0",
        "$JS.ACK.S.c.1.1.1.1.0",
        "$JS.FC.edge.H.S.c.1",
        "$JS.FC.S.c.1",
    ];
    for subject in withheld {
        up.publish(subject, "").await?;
    }
    up.publish("$JS.other.API.INFO", "").await?;
    let mut line = second.await_line("LMSG $JS.").await?;
    while line.starts_with("EVENT.") {
        line = second.await_line("LMSG $JS.").await?;
    }
    assert_eq!(line, "other.API.INFO 0");

    up.send("SUB inbox 1\r\nSUB $JS.ACK.> 2\r\n").await?;
    up.round_trip().await?;
    for ack in &withheld[1..3] {
        second
            .send(format!("LMSG {ack} 0\r\n\r\nLMSG inbox {ack}@a.b.c 0\r\n\r\n"))
            .await?;
    }
    second.send("LMSG inbox 4\r\nlive\r\n").await?;
    assert_eq!(up.message().await?.payload, b"live");
    Ok(())
}

async fn await_alarms(admin: &Admin, count: usize) -> Result<()> {
    until("the alarms match the conflicts", async || {
        let alarms = admin.get("overview")?["alarms"].to_string();
        Ok((alarms.matches("leaf_domain_conflict").count() == count).then_some(()))
    })
    .await
}

#[tokio::test]
async fn clones_stay_linked_and_raise_alarms_on_both_sides() -> Result<()> {
    let port = free_ports(1)?[0];
    let hub = start_with_yaml(&format!(
        "
leafnodes: {{host: 127.0.0.1, port: {port}}}
auth:
  accounts: [{{name: B}}]
  users:
    - {{name: own, password: own, admin_role: viewer, permissions: {{}}}}
    - {{name: other, password: other, admin_role: viewer, account: B}}
    - {{name: sys, password: sys, account: $SYS}}
"
    ))?;
    let image = format!(
        "
server_name: gateway
streams: {{domain: edge}}
leafnodes: {{remotes: [{{urls: ['nats-leaf://own:own@127.0.0.1:{port}']}}]}}
"
    );
    let first = start_with_yaml(&image)?;
    first.await_log("Leafnode connection established")?;
    let second = start_with_yaml(&image)?;
    let admin = Admin::new(&hub)?;
    for (user, count) in [("sys", 2), ("own", 2), ("other", 0)] {
        await_alarms(&admin.login(user), count).await?;
    }
    for leaf in [&first, &second] {
        await_alarms(&Admin::new(leaf)?, 1).await?;
    }
    until("the metric counts both links", async || {
        Ok(get_text(&hub, "/metrics")?.find("mainstem_leaf_domain_conflicts 2\n"))
    })
    .await?;
    let links: Value = admin.login("sys").get("leafnodes")?;
    let table = cli(&hub, &["leaf", "ls", "--user", "sys", "--password", "sys"])?;
    for listing in [links.to_string(), String::from_utf8(table.stdout)?] {
        assert_eq!(listing.matches(WITHHELD).count(), 1, "{listing}");
    }
    assert!(!hub.log().contains(CLOSED), "{}", hub.log());

    drop(second);
    await_alarms(&admin.login("sys"), 0).await?;
    await_alarms(&Admin::new(&first)?, 0).await
}

#[tokio::test]
async fn a_restart_behind_a_half_open_link_is_no_conflict() -> Result<()> {
    let hub = Hub::start("no_advertise: true", HUB)?;
    let proxy = Proxy::start(hub.port).await?;
    // The hub recognizes the old link of one leaf by its domain, and that of the other by its name.
    let mut leaves = [
        start_leaf(proxy.port, "", "", EDGE)?,
        start_leaf(proxy.port, "", "", "server_name: plain")?,
    ];
    Api::open(&leaves[0]).await?.stream("kept", json!({})).await?;
    await_log_count(&hub.server, "Leafnode connection established", 2)?;
    proxy.freeze();
    for leaf in &mut leaves {
        leaf.signal(Signal::KILL)?;
        leaf.await_exit()?;
    }
    for leaf in &mut leaves {
        let file = leaf.dir().join("server.conf");
        let config = std::fs::read_to_string(&file)?;
        std::fs::write(
            file,
            config.replace(&proxy.port.to_string(), &hub.port.to_string()),
        )?;
        leaf.start_again()?;
    }
    await_log_count(&hub.server, "closed: Stale Connection", 2)?;
    expect_holder(&hub.server, "kept").await?;
    assert!(!hub.server.log().contains(CONFLICT), "{}", hub.server.log());
    Ok(())
}

#[tokio::test]
async fn the_nodes_of_a_leaf_cluster_are_one_leaf() -> Result<()> {
    let hub = Hub::start("", HUB)?;
    let mut up = client(&hub.server, "").await?;
    let mut nodes = Vec::new();
    for name in ["n0", "n1"] {
        let login =
            json!({"name": name, "server_id": name, "cluster": "plant", "domain": "edge", "jetstream": true});
        let mut node = linked(hub.port, login).await?;
        node.send("LS+ $JS.edge.API.>\r\nPING\r\n").await?;
        node.await_line("PONG").await?;
        up.publish(NAMES, "").await?;
        assert_eq!(node.await_line("LMSG ").await?, format!("{NAMES} 0"));
        nodes.push(node);
    }
    Ok(())
}

//! Tests the transports, configuration reloads, failover and disconnects of leaf links.

use anyhow::{Context, Result};
use mainstem_tests::cluster::{Cluster, free_ports};
use mainstem_tests::deadline::Deadline;
use mainstem_tests::server::Server;
use serde_json::{Value, json};

use super::logins::linked;
use super::support::*;
use crate::certificates::CertificateAuthority;

const ESTABLISHED: &str = "Leafnode connection established";
const CLOSED: &str = "Leafnode connection closed";

fn remotes(remotes: &[String]) -> String {
    format!(
        "leafnodes {{\nreconnect: \"100ms\"\nremotes: [\n{}\n]\n}}\n",
        remotes.join("\n")
    )
}

fn accounts(names: &[&str]) -> String {
    let account = |name: &&str| format!("{name} {{ users: [{{user: {name}, password: pw}}] }}\n");
    format!(
        "accounts {{\n{}}}\n",
        names.iter().map(account).collect::<String>()
    )
}

/// Waits until a hub user and a leaf user can reach each other, then sends a message each way that spans many socket reads.
async fn exchange(hub: (&Server, &str), leaf: (&Server, &str)) -> Result<()> {
    let mut clients = [client(hub.0, hub.1).await?, client(leaf.0, leaf.1).await?];
    let payload: Vec<u8> = (0..300_000_u32).map(|n| (n % 251) as u8).collect();
    for subject in ["down", "up"] {
        let [sender, receiver] = &mut clients;
        receiver.send(format!("SUB {subject} 1\r\n")).await?;
        await_reach(sender, receiver).await?;
        sender.publish(subject, &payload).await?;
        assert!(receiver.message().await?.payload == payload, "{subject}");
        clients.reverse();
    }
    Ok(())
}

#[tokio::test]
async fn links_run_over_tls_and_websocket() -> Result<()> {
    let authority = CertificateAuthority::new()?;
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| authority.path(name));
    let users = accounts(&["localhost", "WS"]);
    let port = free_ports(1)?[0];
    let hub_config = |leaf_tls: &str, websocket_tls: &str| {
        let websocket = format!("websocket {{ listen: \"127.0.0.1:-1\"\n{websocket_tls} }}\n");
        listener(port, &authority.tls_block(leaf_tls)) + &websocket + &users
    };
    let leaf_config = |login: &str, tls: &str, websocket: String| {
        remotes(&[
            format!(
                "{{url: \"nats-leaf://{login}localhost:{port}\", account: localhost, tls {{ ca_file: {ca:?}, {tls} }} }}"
            ),
            format!("{{{websocket}, account: WS}}"),
        ]) + &users
    };

    // With `verify_and_map`, the hub takes the user name from the leaf's client certificate.
    let hub = start(&hub_config("verify_and_map: true", "no_tls: true"))?;
    let ws = format!("url: \"ws://WS:pw@{}\"", hub.address("websocket")?);
    let leaf = start(&leaf_config("localhost:pw@", "", ws.clone()))?;
    leaf.await_log("cannot link account \"localhost\"")?;
    reload(
        &leaf,
        &leaf_config("", &format!("cert_file: {cert:?}, key_file: {key:?}"), ws),
    )?;
    for user in ["localhost", "WS"] {
        exchange((&hub, user), (&leaf, user)).await?;
    }

    drop(hub);
    let hub = start(&hub_config("handshake_first: true", &authority.tls_block("")))?;
    let wss = format!(
        "url: \"wss://WS:pw@{}/edge\", tls {{ ca_file: {ca:?} }}",
        hub.address("websocket")?
    );
    reload(&leaf, &leaf_config("localhost:pw@", "handshake_first: true", wss))?;
    for user in ["localhost", "WS"] {
        exchange((&hub, user), (&leaf, user)).await?;
    }

    let distrusting = CertificateAuthority::new()?;
    let tls = format!(
        "tls {{ ca_file: {:?}, handshake_first: true }}",
        distrusting.path("ca.pem")
    );
    reload(&leaf, &remote(port, "localhost:pw", &tls))?;
    leaf.await_log("TLS handshake error: invalid peer certificate")
        .map(drop)
}

#[tokio::test]
async fn a_reload_changes_only_the_links_that_it_must() -> Result<()> {
    let users = accounts(&["A", "B"]);
    let hub = Hub::start("", &users)?;
    let to = |account: &str, fields: &str| {
        format!(
            "{{url: \"nats-leaf://{account}:pw@127.0.0.1:{}\", account: {account}, {fields}}}",
            hub.port
        )
    };
    let leaf = start(&users)?;
    reload(&leaf, &(remotes(&[to("A", "")]) + &users))?;
    exchange((&hub.server, "A"), (&leaf, "A")).await?;
    reload(&leaf, &(remotes(&[to("B", ""), to("A", "")]) + &users))?;
    reload(&hub.server, &(listener(hub.port, "") + &users))?;
    exchange((&hub.server, "B"), (&leaf, "B")).await?;
    assert!(!leaf.log().contains(CLOSED), "{}", leaf.log());

    reload(&leaf, &(remotes(&[to("A", "deny_exports: [kept]")]) + &users))?;
    await_log_count(&hub.server, CLOSED, 2)?;
    await_log_count(&leaf, ESTABLISHED, 3)?;
    let denying = users.replacen(
        "password: pw",
        "password: pw, permissions: {subscribe: {deny: secret}}",
        1,
    );
    reload(&hub.server, &(listener(hub.port, "") + &denying))?;
    await_log_count(&leaf, ESTABLISHED, 4)?;
    let mut up = client(&hub.server, "A").await?;
    let mut down = client(&leaf, "A").await?;
    up.send("SUB kept 1\r\nSUB open 2\r\n").await?;
    down.send("SUB secret 1\r\nSUB public 2\r\n").await?;
    await_linked(&mut up, &mut down).await?;
    down.send("PUB kept 0\r\n\r\nPUB open 0\r\n\r\n").await?;
    assert_eq!(up.message().await?.subject, "open");
    up.send("PUB secret 0\r\n\r\nPUB public 0\r\n\r\n").await?;
    assert_eq!(down.message().await?.subject, "public");
    Ok(())
}

#[tokio::test]
async fn a_silent_link_is_replaced_and_a_loop_is_cut() -> Result<()> {
    let hub = Hub::start("no_advertise: true", "")?;
    let proxy = Proxy::start(hub.port).await?;
    let own_port = free_ports(1)?[0];
    let url = |port| format!("reconnect: \"100ms\"\nremotes: [{{url: \"nats-leaf://127.0.0.1:{port}\"}}]");
    let leaf = start(&(listener(own_port, &url(proxy.port)) + "ping_interval: \"500ms\""))?;
    exchange((&hub.server, ""), (&leaf, "")).await?;
    proxy.freeze();
    leaf.await_log("Leafnode connection closed: Stale Connection")?;
    proxy.restore();
    hub.server.await_log("Replacing connection from same server")?;
    exchange((&hub.server, ""), (&leaf, "")).await?;

    reload(&hub.server, &listener(hub.port, &url(own_port)))?;
    hub.server
        .await_log("Loop detected for leafnode account=\"$G\"")?;
    leaf.await_log("Loop detected for leafnode account=\"$G\"")
        .map(drop)
}

#[tokio::test]
async fn a_message_above_the_other_sides_limit_is_not_sent() -> Result<()> {
    let hub = Hub::start("", "max_payload: 4096")?;
    let leaf = start_leaf(hub.port, "", "", "max_payload: 1024")?;
    let mut up = client(&hub.server, "").await?;
    let mut down = client(&leaf, "").await?;
    down.send("SUB a 1\r\n").await?;
    await_reach(&mut up, &mut down).await?;
    up.publish("a", [0; 2000]).await?;
    up.publish("a", "small").await?;
    assert_eq!(down.message().await?.payload, b"small");
    assert!(!leaf.log().contains(CLOSED));

    // Act as a nats-server leaf, which does not announce its maximum payload, and closes the link if a message exceeds it.
    let login = json!({"server_id": "N", "name": "real", "remote_account": "$G"});
    let mut first = linked(hub.port, login.clone()).await?;
    first.send("-ERR 'Maximum Payload Violation'\r\n").await?;
    hub.server.await_log("no messages above 2048 bytes")?;
    let mut second = linked(hub.port, login).await?;
    second.send("LS+ b\r\nPING\r\n").await?;
    second.await_line("PONG").await?;
    up.publish("b", [b'x'; 3000]).await?;
    up.publish("b", [b'x'; 2048]).await?;
    assert_eq!(second.await_line("LMSG ").await?, "b 2048");
    Ok(())
}

#[tokio::test]
async fn a_link_is_read_while_its_output_is_blocked() -> Result<()> {
    let hub = Hub::start("write_deadline: \"60s\"", "max_pending: 1MB")?;
    let mut up = client(&hub.server, "").await?;
    up.send("SUB up 1\r\n").await?;
    let mut deaf = linked(hub.port, json!({})).await?;
    deaf.send("LS+ down\r\nPING\r\n").await?;
    deaf.await_line("PONG").await?;
    let deadline = Deadline::start();
    while !hub.server.log().contains("dropped a message") {
        deadline.check()?;
        up.publish("down", vec![0; 300_000]).await?;
        up.round_trip().await?;
    }
    deaf.send("LMSG up 0\r\n\r\n").await?;
    assert_eq!(up.message().await?.subject, "up");
    Ok(())
}

#[tokio::test]
async fn a_leaf_moves_to_an_advertised_node() -> Result<()> {
    let ports = free_ports(3)?;
    let configs: Vec<_> = ports.iter().map(|port| listener(*port, "")).collect();
    let mut cluster = Cluster::spawn_each("", &configs)?;
    cluster.await_ready().await?;
    let leaf = start_leaf(ports[0], "", "", "")?;
    exchange((cluster.node(2), ""), (&leaf, "")).await?;
    let mut watcher = linked(ports[1], json!({})).await?;
    assert_eq!(watcher.info["leafnode_urls"].as_array().context("URLs")?.len(), 3);
    cluster.kill(0)?;
    exchange((cluster.node(2), ""), (&leaf, "")).await?;
    let info: Value = serde_json::from_str(&watcher.await_line("INFO ").await?)?;
    let left = [1, 2].map(|node| format!("127.0.0.1:{}", ports[node]));
    assert_eq!(info["leafnode_urls"], json!(left));
    Ok(())
}

#[tokio::test]
async fn clusters_with_the_default_name_are_told_apart() -> Result<()> {
    const NAME: &str = "name: mainstem";
    let port = free_ports(1)?[0];
    let _hub = Cluster::spawn(1, NAME, &listener(port, ""))?;
    let mut plant = Cluster::spawn(3, NAME, &remote(port, "", ""))?;
    let vehicle = Cluster::spawn(1, NAME, &remote(port, "", ""))?;
    plant.await_ready().await?;
    // Check every node: if a node used a different cluster name than its peers, loop detection would close its leaf link.
    for node in 0..3 {
        exchange((plant.node(node), ""), (vehicle.node(0), "")).await?;
    }
    Ok(())
}

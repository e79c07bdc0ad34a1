//! Reloading bridges with SIGHUP, and listing them with the CLI.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::mqtt::{Broker, Login, Publish};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::Signal;
use mainstem_tests::watch;
use serde_json::Value;
use tokio::net::TcpStream;

use crate::bridges::peer::{
    Mosquitto, assert_forwarded, bridge_yaml, bridges, start_connected, subscriber, until_connected,
    until_status,
};
use crate::bridges::proxy::Proxy;

const USERS: &str =
    "auth:\n  users:\n    - {name: m, password: m}\n    - {name: sys, password: sys, account: $SYS}\n";

fn config(address: SocketAddr, all: &[(&str, &str)]) -> String {
    let mut yaml = format!("{USERS}bridges:\n");
    for (name, filter) in all {
        yaml += &format!("  - {{name: {name}, address: \"{address}\", topics: [{{filter: {filter}}}]}}\n");
    }
    yaml
}

fn reload(broker: &Broker, yaml: &str) -> Result<()> {
    std::fs::write(broker.server.dir().join("mainstem.yaml"), yaml)?;
    broker.server.signal(Signal::HUP)
}

/// Returns each bridge's name and connection count from a `/bridgez` document.
fn connection_counts(bridgez: &Value) -> Vec<(String, u64)> {
    let summarize = |bridge: &Value| {
        let name = bridge["name"].as_str().unwrap_or_default().to_owned();
        (name, bridge["connections"].as_u64().unwrap_or_default())
    };
    bridges(bridgez).iter().map(summarize).collect()
}

#[tokio::test]
async fn a_reload_restarts_only_changed_bridges() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let config = |all: &[_]| config(mosquitto.address(), all);
    let broker = start_connected(&config(&[("stays", "a"), ("changes", "b"), ("goes", "c")])).await?;
    reload(
        &broker,
        &config(&[("stays", "a"), ("changes", "d"), ("comes", "e")]),
    )?;
    let expected = [("changes", 2), ("comes", 1), ("stays", 1)];
    let expected = expected.map(|(name, count)| (name.to_owned(), count));
    watch::until(&broker.server, "/bridgez", |seen| {
        connection_counts(seen) == expected
    })
    .await?;
    until_connected(&broker).await?;
    let mut there = subscriber(mosquitto.address(), "#").await?;
    let mut publisher = Login::v5("p").user("m", "m").connect(broker.address()?).await?;
    for topic in ["a", "b", "c", "d", "e"] {
        publisher.publish(&Publish::new(topic, topic).qos(1)).await?;
    }
    let mut got = there.receive_until("e").await?;
    got.sort();
    assert_eq!(got, ["a", "d"]);
    Ok(())
}

#[tokio::test]
async fn a_reload_restarts_a_bridge_that_stopped_retrying() -> Result<()> {
    let mut mosquitto = Mosquitto::start()?;
    mosquitto.stop()?;
    let yaml = bridge_yaml(mosquitto.address(), "max_attempts: 2,", "{filter: a}");
    let broker = Broker::start_with(&yaml)?;
    broker.server.await_log("bridge b stopped retrying")?;
    mosquitto.start_again()?;
    let deadline = Deadline::start();
    // Poll until mosquitto listens: the bridge has only two attempts, and mosquitto logs "running" before it accepts
    // connections.
    while TcpStream::connect(mosquitto.address()).await.is_err() {
        deadline.check()?;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    reload(&broker, &yaml)?;
    until_connected(&broker).await
}

#[tokio::test]
async fn operators_see_bridges() -> Result<()> {
    let mosquitto = Mosquitto::start()?;
    let broker = start_connected(&config(mosquitto.address(), &[("hub", "a")])).await?;
    let command = |arguments: &[&str]| -> Result<String> {
        let server = format!("nats://{}", broker.server.nats_address()?);
        let output = Command::new(binaries::broker()?)
            .args([
                "bridge",
                "ls",
                "--user",
                "sys",
                "--password",
                "sys",
                "--server",
                &server,
            ])
            .args(arguments)
            .timed_output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{stderr}");
        Ok(String::from_utf8(output.stdout)?)
    };
    let table = command(&[])?;
    ensure!(table.contains("hub") && table.contains("connected"), "{table}");
    let seen: Value = serde_json::from_str(&command(&["--json"])?)?;
    assert_eq!(
        (&seen[0]["name"], &seen[0]["waiting"]),
        (&"hub".into(), &0.into())
    );
    Ok(())
}

#[tokio::test]
async fn a_new_filter_does_not_wait_for_the_backlog() -> Result<()> {
    const CONNECT: u8 = 1;
    const SUBSCRIBE: u8 = 8;
    const PINGREQ: u8 = 12;
    for keys in ["version: 5,", "version: 3.1.1,"] {
        let mosquitto = Mosquitto::start()?;
        let (sender, packets) = mpsc::sync_channel(4096);
        let proxy = Proxy::with_hook(mosquitto.address(), move |kind, body| {
            let _ = sender.send((kind, String::from_utf8_lossy(body).contains("added")));
            true
        })?;
        let broker = start_connected(&bridge_yaml(proxy.address, keys, "{filter: a}")).await?;
        reload(
            &broker,
            &bridge_yaml(proxy.address, keys, "{filter: a}, {filter: added}"),
        )?;
        until_status(&broker, "/connections", 2).await?;
        // The bridge sends PINGREQ when it starts waiting for the backlog, so the SUBSCRIBE must come before that.
        let is_subscribed_first = packets
            .try_iter()
            .skip(1)
            .skip_while(|(kind, _)| *kind != CONNECT)
            .take_while(|(kind, _)| *kind != PINGREQ)
            .any(|packet| packet == (SUBSCRIBE, true));
        assert!(is_subscribed_first, "{keys}");
        assert_forwarded(mosquitto.address(), "added", broker.address()?).await?;
    }
    Ok(())
}

//! Format 4 is refused while any node is older. Once it is active, older nodes are rejected.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::kafka::start_cluster_binary;
use mainstem_tests::protocols::{Endpoint, Kafka, Message, Protocol, retry};
use mainstem_tests::server::{Server, Signal};

use crate::upgrade::UPGRADE_STEPS;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Log line that shows format 4 is active: the end of the upgrade activates format 6, which includes format 4.
const ACTIVATION_LOG_LINE: &str = "format version 6 is now in use";

/// Returns an endpoint whose addresses are valid only for MQTT and Kafka.
fn endpoint(node: &Server) -> Result<Endpoint> {
    let mut addresses = [node.address("mqtt")?; 5];
    addresses[Protocol::Kafka as usize] = node.address("kafka")?;
    Ok(Endpoint {
        addresses,
        user: "user".into(),
        password: "user".into(),
        gateway: None,
        replicas: 3,
        timeout: TIMEOUT / 4,
    })
}

fn publish(node: &Server, subject: &str) -> Result<()> {
    retry(TIMEOUT, || {
        endpoint(node)?
            .connect(Protocol::Mqtt)?
            .publish(subject, &Message::default())
    })
}

fn set_topic_source(node: &Server) -> Result<()> {
    Kafka::connect(&endpoint(node)?)?.configure("readings", "mainstem.from", "sensors.{key}")
}

fn ensure_logged(nodes: &[Server], line: &str) -> Result<()> {
    ensure!(
        nodes.iter().any(|node| node.log().contains(line)),
        "not logged: {line}"
    );
    Ok(())
}

#[test]
#[ignore = "needs a binary of format 2 or 3: make upgrade FROM=4662c1f"]
fn format_4_starts_after_the_last_upgrade() -> Result<()> {
    let previous = binaries::previous()?.canonicalize()?;
    let new = binaries::broker()?.canonicalize()?;
    let mut nodes = start_cluster_binary(&previous)?;
    let first = endpoint(&nodes[0])?;
    retry(TIMEOUT, || {
        first
            .connect(Protocol::Mqtt)?
            .create_durable("offline", "sensors.>")
    })?;
    retry(TIMEOUT, || Kafka::connect(&first)?.create_topic("readings", &[]))?;
    let mut sent = Vec::new();
    for (upgraded, is_upgrade) in UPGRADE_STEPS {
        for node in &nodes {
            let subject = format!("sensors.{}", sent.len());
            publish(node, &subject)?;
            sent.push(subject);
            ensure!(
                set_topic_source(node).is_err(),
                "mainstem.from was accepted in a mixed cluster"
            );
        }
        assert!(ensure_logged(&nodes, "is now in use").is_err());
        nodes[upgraded].set_program(if is_upgrade { &new } else { &previous });
        nodes[upgraded].restart(Signal::TERM)?;
    }
    let last = endpoint(&nodes[2])?;
    let mut session = retry(TIMEOUT, || last.resume(Protocol::Mqtt, "offline", "sensors.>"))?;
    let deadline = Deadline::start();
    while !sent.is_empty() {
        deadline.check()?;
        let received = session.receive()?.subject;
        sent.retain(|subject| *subject != received);
    }

    retry(TIMEOUT, || set_topic_source(&nodes[0]))?;
    retry(TIMEOUT, || ensure_logged(&nodes, ACTIVATION_LOG_LINE))?;
    publish(&nodes[1], "sensors.linked")?;
    let record = last.resume(Protocol::Kafka, "readings", "sensors.>")?.receive()?;
    assert_eq!(record.subject, "sensors.linked");

    nodes[2].signal(Signal::KILL)?;
    nodes[2].await_exit()?;
    std::fs::remove_dir_all(nodes[2].dir().join("mainstem-data"))?;
    nodes[2].set_program(&previous);
    nodes[2].start_again()?;
    retry(TIMEOUT, || {
        ensure_logged(&nodes, "uses format version 6: upgrade it")
    })
}

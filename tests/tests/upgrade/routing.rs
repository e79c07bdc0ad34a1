//! MQTT publishes reach an offline session and a Kafka topic during a rolling upgrade.

use std::time::Duration;

use anyhow::Result;
use mainstem_tests::binaries;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::kafka::start_cluster_binary;
use mainstem_tests::protocols::{Endpoint, Kafka, Message, Protocol, retry};
use mainstem_tests::server::Server;

use crate::upgrade::exercise_during_upgrade;

const TIMEOUT: Duration = Duration::from_secs(60);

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

#[test]
#[ignore = "needs an older binary: make upgrade"]
fn routes_survive_a_rolling_upgrade() -> Result<()> {
    let mut nodes = start_cluster_binary(&binaries::previous()?.canonicalize()?)?;
    let first = endpoint(&nodes[0])?;
    retry(TIMEOUT, || {
        first
            .connect(Protocol::Mqtt)?
            .create_durable("offline", "sensors.>")
    })?;
    retry(TIMEOUT, || Kafka::connect(&first)?.create_topic("readings", &[]))?;
    let mut sent = Vec::new();
    exercise_during_upgrade(&mut nodes, |nodes| {
        for node in nodes {
            retry(TIMEOUT, || set_topic_source(node))?;
            let subject = format!("sensors.{}", sent.len());
            publish(node, &subject)?;
            sent.push(subject);
        }
        Ok(())
    })?;
    let last = endpoint(&nodes[2])?;
    for (protocol, name) in [(Protocol::Mqtt, "offline"), (Protocol::Kafka, "readings")] {
        let mut reader = retry(TIMEOUT, || last.resume(protocol, name, "sensors.>"))?;
        let mut missing = sent.clone();
        let deadline = Deadline::start();
        while !missing.is_empty() {
            deadline.check()?;
            let received = reader.receive()?.subject;
            missing.retain(|subject| *subject != received);
        }
    }
    Ok(())
}

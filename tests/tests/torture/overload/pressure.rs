//! The clients that cause the overload. The broker may refuse or close any of them, so their errors are ignored.

use std::any::Any;
use std::thread::Scope;
use std::time::Duration;

use anyhow::Result;
use mainstem_tests::kafka;
use mainstem_tests::protocols::{Client, Endpoint, Message, Nats, Protocol, pause};
use serde_json::json;

use super::Run;

/// Readers of each protocol that return to the backlog together.
const FLEET_SIZE: usize = 20;
const BACKLOG_MESSAGES: usize = 40;
const BACKLOG_FILTER: &str = "backlog.>";
const MESSAGE_BYTES: usize = 500_000;
/// A fleet stays for this many steps. Every other fleet reads a message per step, and the rest nothing.
const FLEET_STEPS: usize = 5;
const FLEET_STEP: Duration = Duration::from_secs(3);
const SHORT_WAIT: Duration = Duration::from_millis(1);
/// The memory stream is purged after this many publishes, which are more than it can hold.
const PURGE_INTERVAL: usize = 600;

fn large_message() -> Message {
    Message::new("x".repeat(MESSAGE_BYTES))
}

/// The durable destination of a fleet's reader. MQTT needs one for each, while other readers share theirs.
fn destination(protocol: Protocol, reader: usize) -> String {
    let number = if protocol == Protocol::Mqtt { reader } else { 0 };
    format!("backlog-{protocol}-{number}")
}

/// Creates the memory stream, and a backlog on each protocol.
pub fn prepare(run: &Run) -> Result<()> {
    let endpoint = run.endpoint(0);
    Nats::connect(&endpoint)?.create_stream("memory", json!({"storage": "memory"}))?;
    for protocol in Protocol::ALL_VERSIONS {
        let count = if protocol == Protocol::Mqtt { FLEET_SIZE } else { 1 };
        for reader in 0..count {
            endpoint
                .connect(protocol)?
                .create_durable(&destination(protocol, reader), BACKLOG_FILTER)?;
        }
    }
    let mut publisher = endpoint.connect(Protocol::Amqp)?;
    (0..BACKLOG_MESSAGES).try_for_each(|_| publisher.publish("backlog.a", &large_message()))
}

pub fn start<'scope>(scope: &'scope Scope<'scope, '_>, run: &'scope Run) {
    for protocol in Protocol::ALL_VERSIONS {
        scope.spawn(move || run.repeat(Duration::ZERO, |round| visit_with_fleet(run, protocol, round)));
        scope.spawn(move || {
            run.repeat(Duration::from_millis(20), |round| {
                drop(run.endpoint(round).connect(protocol))
            });
        });
    }
    scope.spawn(|| {
        run.repeat(Duration::ZERO, |round| {
            let _stalled: Vec<_> = (0..FLEET_SIZE)
                .map(|_| stall_on_kafka_and_http(run, round))
                .collect();
            pause(FLEET_STEP * FLEET_STEPS as u32);
        });
    });
    scope.spawn(|| flood(run, "backlog.a", Duration::from_secs(1)));
    scope.spawn(|| flood(run, "live.a", Duration::from_millis(50)));
    scope.spawn(|| {
        run.repeat(Duration::ZERO, |round| drop(fill_memory_stream(run, round)));
    });
}

/// An endpoint whose operations give up soon, so that a round takes a bounded time.
fn impatient(run: &Run, node: usize) -> Endpoint {
    Endpoint {
        timeout: FLEET_STEP,
        ..run.endpoint(node)
    }
}

/// Connects a fleet of readers of the backlog and of live messages, which read slowly or not at all, and then vanish.
fn visit_with_fleet(run: &Run, protocol: Protocol, round: usize) {
    let endpoint = impatient(run, round);
    let mut fleet = Vec::new();
    for reader in (0..FLEET_SIZE).take_while(|_| run.is_overloading()) {
        fleet.extend(endpoint.resume(protocol, &destination(protocol, reader), BACKLOG_FILTER));
        // With these protocols, a subscription would leave a queue or topic behind.
        if !matches!(protocol, Protocol::Amqp | Protocol::Kafka)
            && let Ok(mut client) = endpoint.connect(protocol)
            && client.subscribe("live.>").is_ok()
        {
            fleet.push(client);
        }
    }
    for step in (0..FLEET_STEPS).take_while(|_| run.is_overloading()) {
        // A pull consumer asks for its messages in the first poll.
        if step == 0 || round % 2 == 1 {
            fleet.retain_mut(|client| client.poll(SHORT_WAIT).is_ok());
        }
        pause(FLEET_STEP);
    }
}

/// Sends requests with large responses, and returns their connections unread.
fn stall_on_kafka_and_http(run: &Run, round: usize) -> Result<Vec<Box<dyn Any>>> {
    let mut connections: Vec<Box<dyn Any>> = Vec::new();
    // Only the partition's leader returns records.
    for node in 0..run.brokers.node_count() {
        let mut client = kafka::Client::connect(run.endpoint(node).address(Protocol::Kafka), FLEET_STEP)?;
        client.send_fetch(&destination(Protocol::Kafka, 0), 0, 50 << 20)?;
        connections.push(Box::new(client));
    }
    let http = run.brokers.http("http", &run.endpoint(round))?;
    for (accept, path) in [
        ("text/event-stream", "/v1/nats/live.a"),
        ("text/event-stream", "/v1/nats/backlog.a?replay=all"),
        ("application/json", "/v1/nats/backlog.a?replay=all&max=100"),
    ] {
        connections.push(Box::new(
            http.with_header("accept", accept).open("GET", path, b"")?,
        ));
    }
    Ok(connections)
}

fn flood(run: &Run, subject: &str, interval: Duration) {
    let message = large_message();
    run.repeat(interval, |round| {
        let Ok(mut client) = impatient(run, round).connect(Protocol::Nats) else {
            return;
        };
        while run.is_overloading() && client.publish(subject, &message).is_ok() {
            pause(interval);
        }
    });
}

/// Fills the memory stream and keeps it full for a while. The purge then leaves the memory to temporary subscriptions.
fn fill_memory_stream(run: &Run, round: usize) -> Result<()> {
    pause(FLEET_STEP);
    let mut client = Nats::connect(&impatient(run, round))?;
    let message = large_message();
    for _ in (0..PURGE_INTERVAL).take_while(|_| run.is_overloading()) {
        if client.store("memory.a", &message).is_err() {
            pause(Duration::from_millis(50));
        }
    }
    client.call("STREAM.PURGE.memory", &json!({})).map(drop)
}

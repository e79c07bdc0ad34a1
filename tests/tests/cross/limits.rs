//! Tests that account limits apply to every protocol. Each protocol has its own account and user, both named after it.

use anyhow::{Result, bail, ensure};
use mainstem_tests::protocols::{Client, Endpoint, Kafka, Message, Protocol, is_timeout, retry};
use serde_json::{Value, json};

use crate::cross::brokers::{ADMIN, Brokers, in_parallel, user};

fn config(limits: Value, has_streams: bool) -> Value {
    let mut users = vec![user(ADMIN)];
    let mut accounts = Vec::new();
    let mut streams = Vec::new();
    for name in Protocol::ALL.map(Protocol::name) {
        users.push(json!({"name": name, "password": name, "account": name}));
        streams.push(json!({"name": name, "enabled": has_streams}));
        let mut account = limits.clone();
        account["name"] = name.into();
        accounts.push(account);
    }
    json!({"auth": {"users": users, "accounts": accounts}, "streams": {"accounts": streams}})
}

fn on_each_protocol(
    brokers: &Brokers,
    check: impl Fn(Protocol, &Endpoint) -> Result<()> + Sync,
) -> Result<()> {
    let results = in_parallel(&Protocol::ALL, |&protocol| {
        check(protocol, &brokers.endpoint(protocol as usize, protocol.name()))
    });
    brokers.report(
        Protocol::ALL
            .iter()
            .map(Protocol::to_string)
            .zip(results)
            .collect(),
    )
}

fn ensure_refused<T>(result: Result<T>) -> Result<()> {
    match result {
        Ok(_) => bail!("accepted beyond the limit"),
        Err(error) if is_timeout(&error) => Err(error),
        Err(_) => Ok(()),
    }
}

fn check_max_payload(protocol: Protocol, user: &Endpoint) -> Result<()> {
    let mut reader = user.connect(protocol)?;
    if protocol == Protocol::Kafka {
        Kafka::connect(user)?.create_topic("sizes-out", &[])?;
        reader.resume("sizes-out", "")?;
    } else {
        reader.subscribe("sizes.>")?;
    }
    ensure_refused(
        user.connect(protocol)?
            .publish("sizes.large", &Message::new("x".repeat(1025))),
    )?;
    user.connect(protocol)?
        .publish("sizes.small", &Message::new("x".repeat(800)))?;
    ensure!(
        reader.receive()?.body.len() == 800,
        "the refused message was delivered"
    );
    Ok(())
}

fn check_max_connections(protocol: Protocol, user: &Endpoint) -> Result<()> {
    // Retry, because the broker may still count a connection that the client has already closed.
    let connect = || retry(user.timeout, || user.connect(protocol));
    let _first = connect()?;
    let second = connect()?;
    Protocol::ALL
        .into_iter()
        .try_for_each(|other| ensure_refused(user.connect(other)))?;
    drop(second);
    connect().map(drop)
}

/// Stores a message for a durable subscriber and reads it back. For Kafka, only creates a topic and produces to it.
fn store_durably(protocol: Protocol, user: &Endpoint) -> Result<()> {
    if protocol == Protocol::Kafka {
        let mut client = Kafka::connect(user)?;
        client.create_topic("kept", &[])?;
        return client.send("kept", &Message::new("x"));
    }
    user.connect(protocol)?.create_durable("kept", "kept.>")?;
    user.connect(protocol)?.store("kept.key", &Message::new("x"))?;
    user.resume(protocol, "kept", "kept.>")?.receive().map(drop)
}

fn check_limits(nodes: usize) -> Result<()> {
    let brokers = Brokers::start(nodes, &config(json!({}), false))?;
    on_each_protocol(&brokers, |protocol, user| {
        ensure_refused(store_durably(protocol, user))
    })?;
    brokers.reload(&config(json!({"max_payload": "1KiB"}), true))?;
    on_each_protocol(&brokers, store_durably)?;
    on_each_protocol(&brokers, check_max_payload)?;
    brokers.reload(&config(json!({"max_connections": 2}), true))?;
    on_each_protocol(&brokers, check_max_connections)
}

#[test]
fn limits_hold_on_one_node() -> Result<()> {
    check_limits(1)
}

#[test]
fn limits_hold_on_three_nodes() -> Result<()> {
    check_limits(3)
}

//! Tests that the trace of a lost message has one failed span, which gives the reason.

use anyhow::{Result, ensure};
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Message, Mqtt, Nats, Property, Protocol, Stomp};
use serde_json::json;

use super::stored::{Traced, sampled};

/// Sends a message in a new trace, and returns the trace's ID.
fn send(publish: impl FnOnce(Message) -> Result<()>) -> Result<String> {
    let (message, id) = sampled();
    publish(message)?;
    Ok(id)
}

/// Like [`send`], for a message that the broker must refuse.
fn refused(publish: impl FnOnce(Message) -> Result<()>) -> Result<String> {
    send(|message| {
        ensure!(publish(message).is_err(), "the message was accepted");
        Ok(())
    })
}

/// Waits for a chain of spans, and checks the reasons of the failed ones.
fn expect(traced: &Traced, id: &str, names: &[&str], reasons: &[&str]) -> Result<()> {
    let trace = traced.expect_chain(id, names)?;
    let failed = trace.spans.iter().filter(|span| span.error.is_some());
    let found: Vec<_> = failed.map(|span| span.text("mainstem.reason")).collect();
    ensure!(found == reasons, "expected {reasons:?}:\n{trace}");
    Ok(())
}

#[test]
fn lost_messages_on_one_node() -> Result<()> {
    lose_messages(1)
}

#[test]
fn lost_messages_on_three_nodes() -> Result<()> {
    lose_messages(3)
}

fn lose_messages(nodes: usize) -> Result<()> {
    let traced = Traced::start_with(nodes, json!({"mqtt": {"max_session_messages": 2}}))?;
    on_subjects(&traced)?;
    in_exchanges(&traced)?;
    in_queues(&traced)?;
    in_streams(&traced)?;
    in_sessions(&traced)
}

fn on_subjects(traced: &Traced) -> Result<()> {
    // The sessions' stream now stores everything below `shop`.
    traced
        .node(0)
        .connect(Protocol::Mqtt)?
        .create_durable("till", "shop.paid.>")?;
    for gateway in [None, Some(traced.brokers.gateway_address(1))] {
        for writer in Protocol::SUBJECT_BASED_VERSIONS {
            let mut client = Endpoint {
                gateway,
                ..traced.node(1)
            }
            .connect(writer)?;
            let id = send(|message| client.publish("shop.payed.1", &message))?;
            expect(traced, &id, &["receive"], &["unroutable"])?;
            if writer != Protocol::Nats {
                let id = send(|message| client.publish("shop.paid.1", &message))?;
                expect(traced, &id, &["receive", "commit MQTT sessions"], &[])?;
            }
        }
    }
    let mut mqtt = Mqtt::connect(&traced.node(0))?.qos(0);
    let id = send(|message| mqtt.publish("shop.paid.1", &message))?;
    expect(traced, &id, &["receive"], &["unroutable"])?;
    let id = send(|message| mqtt.qos(1).retaining().publish("kept", &message))?;
    expect(traced, &id, &["receive"], &[])
}

fn in_exchanges(traced: &Traced) -> Result<()> {
    let mut amqp = Amqp::connect(&traced.node(0))?;
    let mut stomp = Stomp::connect(&traced.node(1))?;
    for id in [
        send(|message| amqp.publish_to("amq.direct", "oder", &message))?,
        send(|message| amqp.publish_to("", "oders", &message))?,
        send(|message| stomp.send("/exchange/amq.direct/oder", &message))?,
    ] {
        expect(traced, &id, &["receive"], &["unroutable"])?;
    }
    for id in [
        refused(|message| amqp.publish_to("missing", "order", &message))?,
        refused(|message| stomp.send("/exchange/missing/order", &message))?,
    ] {
        expect(traced, &id, &["receive"], &["destination_not_found"])?;
    }
    Ok(())
}

fn in_queues(traced: &Traced) -> Result<()> {
    let mut amqp = Amqp::connect(&traced.node(1))?;
    amqp.declare_queue("short", &[("x-max-length", "1")])?;
    let dropped = ["receive", "commit short", "drop short"];
    let id = send(|message| amqp.send("short", &message.with(Property::Expiry, "1")))?;
    expect(traced, &id, &dropped, &["expired"])?;
    let id = send(|message| amqp.send("short", &message))?;
    amqp.send("short", &Message::new("next"))?;
    expect(traced, &id, &dropped, &["maxlen"])?;

    amqp.declare_queue("full", &[("x-max-length", "1"), ("x-overflow", "reject-publish")])?;
    amqp.declare_queue(
        "brief",
        &[
            ("x-message-ttl", "1"),
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", "full"),
        ],
    )?;
    let id = send(|message| amqp.send("brief", &message))?;
    expect(
        traced,
        &id,
        &["receive", "commit brief", "dead_letter brief", "commit full"],
        &["expired"],
    )?;
    let id = refused(|message| amqp.send("full", &message))?;
    expect(traced, &id, &["receive", "commit full"], &["maxlen"])
}

fn in_streams(traced: &Traced) -> Result<()> {
    let mut nats = Nats::connect(&traced.node(2))?;
    nats.create_stream("LOG", json!({"max_msgs": 1}))?;
    nats.create_consumer("LOG", "other", json!({"filter_subject": "LOG.other"}))?;
    let unwanted = send(|message| nats.store("LOG.order", &message))?;
    nats.store("LOG.order", &Message::new("next"))?;
    for (name, config, reason) in [
        ("AGE", json!({"max_age": 100_000_000}), "expired"),
        (
            "TIMED",
            json!({"max_age": 100_000_000, "allow_msg_ttl": true}),
            "expired",
        ),
        ("COUNT", json!({"max_msgs": 1}), "maxlen"),
        ("MEMORY", json!({"max_msgs": 1, "storage": "memory"}), "maxlen"),
        ("LAST", json!({"max_msgs_per_subject": 1}), "maxlen"),
        ("INTEREST", json!({"retention": "interest"}), "no_interest"),
    ] {
        nats.create_stream(name, config)?;
        if reason != "no_interest" {
            nats.create_consumer(name, "late", json!({}))?;
        }
        let subject = format!("{name}.order");
        let id = send(|message| nats.store(&subject, &message))?;
        nats.store(&subject, &Message::new("next"))?;
        expect(
            traced,
            &id,
            &["receive", &format!("commit {name}"), &format!("drop {name}")],
            &[reason],
        )?;
    }
    expect(traced, &unwanted, &["receive", "commit LOG"], &[])
}

fn in_sessions(traced: &Traced) -> Result<()> {
    let node = traced.node(0);
    node.connect(Protocol::Mqtt)?
        .create_durable("device", "updates.>")?;
    let mut writer = Mqtt::connect(&node)?;
    let oldest = send(|message| writer.store("updates.1", &message))?;
    let expired = send(|message| writer.store("updates.2", &message.with(Property::Expiry, "1000")))?;
    writer.store("updates.3", &Message::new("last"))?;
    // A later message with the same lifetime shows when the first has expired.
    let mut amqp = Amqp::connect(&node)?;
    amqp.declare_queue("timer", &[("x-message-ttl", "1000")])?;
    let timer = send(|message| amqp.send("timer", &message))?;
    traced.expect_chain(&timer, &["receive", "commit timer", "drop timer"])?;
    traced
        .node(1)
        .resume(Protocol::Mqtt, "device", "updates.>")?
        .receive()?;
    let dropped = ["receive", "commit MQTT sessions", "drop MQTT sessions"];
    expect(traced, &oldest, &dropped, &["maxlen"])?;
    expect(traced, &expired, &dropped, &["expired"])?;

    let mut clean = Mqtt::connect(&node)?;
    clean.subscribe("news")?;
    let id = send(|message| writer.store("news", &message))?;
    clean.receive()?;
    expect(
        traced,
        &id,
        &["receive", "deliver MQTT sessions", "ack MQTT sessions"],
        &[],
    )
}

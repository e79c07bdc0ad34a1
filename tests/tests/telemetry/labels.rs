//! Tests what spans copy from their message: its ID, Kafka key, `tracestate` and trace flags.

use anyhow::Result;
use mainstem_tests::protocols::{Client, Kafka, Message, Nats, Property, Protocol};
use serde_json::json;

use super::live::PARENT;
use super::stored::{TRACED, Traced, sampled};

const STATE: &str = "ot=th:c,shop=e%20u";
const ID: &str = "order%20 4711";

#[test]
fn every_span_has_the_id_state_and_flags_of_its_message() -> Result<()> {
    let traced = Traced::start(1)?;
    let node = traced.node(0);
    node.connect(Protocol::Nats)?.create_durable("pull", "shop.>")?;
    let mut reader = node.resume(Protocol::Nats, "pull", "shop.>")?;
    for writer in Protocol::SUBJECT_BASED_VERSIONS {
        let (_, id) = sampled();
        let message = Message::new("order")
            .with(Property::MessageId, ID)
            .with_header("traceparent", &format!("00-{id}-{PARENT}-03"))
            .with_header("tracestate", STATE);
        node.connect(writer)?.store("shop.order", &message)?;
        reader.receive()?;
        let trace = traced.expect_chain(&id, &["receive", "commit shop", "deliver shop", "ack shop"])?;
        for span in &trace.spans {
            assert_eq!(span.text("messaging.message.id"), ID, "{writer}: {trace}");
            assert_eq!(span.json["trace_state"], STATE, "{writer}: {}", span.name);
            assert_eq!(span.json["flags"], if span.name == "receive" { 0x303 } else { 3 });
        }
    }

    let (message, id) = sampled();
    let message = message
        .with_header("Nats-Msg-Id", "once")
        .with_header("tracestate", &"a=b,".repeat(200));
    Nats::connect(&node)?.publish("other", &message)?;
    let span = &traced.expect(&id, &["receive"])?.spans[0];
    assert_eq!(span.text("messaging.message.id"), "once");
    assert_eq!(span.json["trace_state"], "");
    Ok(())
}

#[test]
fn spans_have_a_records_key_unless_keys_are_turned_off() -> Result<()> {
    for (traces, key) in [(json!({}), "ada"), (json!({"record_keys": false}), "")] {
        let traced = Traced::start_with(1, json!({"telemetry": {"traces": traces}}))?;
        let mut kafka = Kafka::connect(&traced.node(0))?;
        kafka.create_topic("t", &[TRACED])?;
        let (message, id) = sampled();
        kafka.send(
            "t",
            &message
                .with(Property::Key, "ada")
                .with(Property::MessageId, ID)
                .with_header("tracestate", STATE),
        )?;
        traced.node(0).resume(Protocol::Kafka, "t", "t.>")?.receive()?;
        for span in traced
            .expect_chain(&id, &["receive t", "commit t", "deliver t"])?
            .spans
        {
            assert_eq!(span.text("messaging.kafka.message.key"), key);
            assert_eq!(span.text("messaging.message.id"), ID);
            assert_eq!(span.json["trace_state"], STATE);
        }
    }
    Ok(())
}

//! Tests that maximally nested input overflows no thread's stack. Stack frames are largest in the unoptimized build.

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Client, Message, Mqtt, Nats, Protocol, Stomp};
use serde_json::{Value, json};

use super::brokers::{ADMIN, Brokers, administrator};

const SUBJECT_TOKENS: usize = 2048;
const SELECTOR_LEVELS: usize = 64;
const DATA_LEVELS: usize = 100;
const JSON_SCHEMA_LEVELS: usize = 127;
const PROTOBUF_LEVELS: usize = 32;

fn nest(levels: usize, opening: &str, innermost: &str, closing: &str) -> String {
    format!("{}{innermost}{}", opening.repeat(levels), closing.repeat(levels))
}

/// Runs `check` on a new node, and adds the node's log to a failure.
fn on_one_node(check: fn(&Brokers) -> Result<()>) -> Result<()> {
    let brokers = Brokers::start(1, &json!({"auth": {"users": [administrator()]}}))?;
    check(&brokers).with_context(|| brokers.server(0).log())
}

#[test]
fn the_deepest_subject_is_authorized_routed_stored_and_recovered() -> Result<()> {
    let subject = nest(SUBJECT_TOKENS - 1, "a.", "a", "");
    let config = json!({"nats": {"max_control_line": "16KiB"}, "auth": {"users": [
        administrator(),
        {"name": "device", "password": "device", "permissions": {"publish": {"allow": [subject]}}},
    ]}});
    let mut brokers = Brokers::start(3, &config)?;
    let outcome = carry_subject(&mut brokers, &subject).and_then(|()| brokers.reload(&config));
    brokers.report(vec![("the deepest subject".to_owned(), outcome)])
}

fn carry_subject(brokers: &mut Brokers, subject: &str) -> Result<()> {
    let admin = brokers.endpoint(0, ADMIN);
    let mut nats = Nats::connect(&admin)?;
    nats.create_stream("a", json!({"subjects": [subject], "retention": "interest"}))?;
    nats.create_consumer("a", "reader", json!({"filter_subject": subject}))?;
    admin.connect(Protocol::Mqtt)?.create_durable("reader", subject)?;
    let mut subscribers = Vec::new();
    for protocol in [Protocol::Nats, Protocol::Mqtt] {
        let mut subscriber = admin.connect(protocol)?;
        subscriber.subscribe(subject)?;
        subscribers.push(subscriber);
    }
    brokers.propagate_interest()?;
    Mqtt::connect(&brokers.endpoint(1, "device"))?
        .retaining()
        .store(subject, &Message::new("deep"))?;
    let expect_message = |mut client: Box<dyn Client>| {
        let message = client.poll(admin.timeout)?.context("no message")?;
        ensure!(message.body == "deep", "{message:?}");
        Ok(())
    };
    subscribers.into_iter().try_for_each(expect_message)?;

    brokers.restart()?;
    for protocol in [Protocol::Nats, Protocol::Mqtt] {
        expect_message(admin.resume(protocol, "reader", subject)?)?;
    }
    let response = Nats::connect(&admin)?.request("$JS.API.STREAM.DELETE.a", &Message::new(""))?;
    ensure!(response.contains(r#""success":true"#), "{response}");
    Ok(())
}

#[test]
fn the_deepest_selectors_filter_topics_and_queues() -> Result<()> {
    on_one_node(|brokers| {
        let endpoint = brokers.endpoint(0, ADMIN);
        let selector = nest(SELECTOR_LEVELS, "(TRUE AND ", "kind = 'book'", ")");
        for destination in ["/topic/deep", "/queue/deep"] {
            let mut reader = Stomp::connect(&endpoint)?;
            let headers = [("id", "1"), ("destination", destination), ("selector", &selector)];
            reader.command("SUBSCRIBE", &headers)?;
            let mut writer = Stomp::connect(&endpoint)?;
            for kind in ["pen", "book"] {
                writer.send(destination, &Message::new(kind).with_header("kind", kind))?;
            }
            assert_eq!(reader.poll(endpoint.timeout)?.context("no message")?.body, "book");
        }
        Ok(())
    })
}

#[test]
fn the_deepest_schemas_are_registered_and_compared() -> Result<()> {
    on_one_node(|brokers| {
        let registry = brokers.http("registry", &brokers.endpoint(0, ADMIN))?;
        let arrays = |item| nest(JSON_SCHEMA_LEVELS - 1, r#"{"type":"array","items":"#, item, "}");
        let messages = |field| nest(PROTOBUF_LEVELS, "message M { ", field, "}");
        for (format, versions) in [
            ("AVRO", [r#"{"type":"int"}"#, r#"{"type":"long"}"#].map(arrays)),
            (
                "JSON",
                [r#"{"type":"integer"}"#, r#"{"type":"number"}"#].map(arrays),
            ),
            (
                "PROTOBUF",
                ["optional int32 a = 1;", "optional int64 a = 1;"].map(messages),
            ),
        ] {
            let path = format!("/subjects/{format}/versions");
            for schema in versions {
                let body = json!({"schemaType": format, "schema": schema});
                registry.json("POST", &path, &body)?.ok().context(format)?;
            }
            assert_eq!(registry.get(&path)?.ok()?, json!([1, 2]));
        }
        Ok(())
    })
}

#[test]
fn the_deepest_records_are_converted_in_both_directions() -> Result<()> {
    on_one_node(|brokers| {
        let rest = brokers.http("rest", &brokers.endpoint(0, ADMIN))?;
        // The request's JSON envelope uses three of the allowed nesting levels.
        let levels = DATA_LEVELS - 3;
        let value: Value = serde_json::from_str(&nest(levels - 1, r#"{"a":"#, "{}", "}"))?;
        let maps = nest(levels, r#"{"type":"map","values":"#, r#""int""#, "}");
        for (format, schema) in [
            ("avro", maps.as_str()),
            ("jsonschema", r##"{"properties":{"a":{"$ref":"#"}}}"##),
            ("protobuf", "message M { optional M a = 1; }"),
        ] {
            crate::http::rest::create_topic(&rest, format, 1)?;
            let media_type = format!("application/vnd.kafka.{format}.v2+json");
            let body = json!({"value_schema": schema, "records": [{"value": value}]});
            let producer = rest.with_header("content-type", &media_type);
            producer
                .json("POST", &format!("/topics/{format}"), &body)?
                .ok()
                .context(format)?;
            let settings = json!({"format": format});
            let consumer = crate::http::rest::create_subscribed_instance(&rest, format, format, settings)?;
            let records = rest.get(&format!("{consumer}/records?timeout=30000"))?.ok()?;
            assert_eq!(records[0]["value"], value, "{format}");
        }
        Ok(())
    })
}

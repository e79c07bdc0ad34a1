//! Tests that user headers cannot forge message properties, and that reply addresses work through queues and under
//! `allow_responses`.

use anyhow::{Context, Result, ensure};
use mainstem_tests::protocols::{Amqp, Client, Endpoint, Message, Mqtt, Nats, Property, Protocol, Stomp};
use serde_json::json;

use crate::cross::brokers::{ADMIN, Brokers, in_parallel, user};

const SERVICE_USER: &str = "service";

fn start(nodes: usize) -> Result<Brokers> {
    let mut service = user(SERVICE_USER);
    service["permissions"] = json!({"allow_responses": {"max": 1}});
    Brokers::start(nodes, &json!({"auth": {"users": [user(ADMIN), service]}}))
}

fn queue_address(protocol: Protocol, queue: &str) -> String {
    match protocol {
        Protocol::Nats => format!("$QUEUE.{queue}"),
        Protocol::Mqtt => format!("$QUEUE/{queue}"),
        Protocol::Stomp => format!("/amq/queue/{queue}"),
        Protocol::Amqp10 => format!("/queues/{queue}"),
        Protocol::Amqp | Protocol::Kafka => queue.to_owned(),
    }
}

fn declare_and_consume(node: &Endpoint, queue: &str) -> Result<Amqp> {
    let mut amqp = Amqp::connect(node)?;
    amqp.declare_queue(queue, &[])?;
    amqp.consume(queue)?;
    Ok(amqp)
}

#[test]
fn user_headers_forge_nothing_in_a_queue() -> Result<()> {
    let brokers = start(1)?;
    let node = brokers.endpoint(0, ADMIN);
    let mut reader = declare_and_consume(&node, "q")?;
    for protocol in Protocol::SUBJECT_BASED_VERSIONS {
        let mut sent = Message::new(protocol.name())
            .with_header("user-id", "boss")
            .with_header("AMQP-Exchange", "payments")
            .with_header("AMQP-Routing-Key", "approved")
            // Encodes the AMQP property `user_id = "boss"`.
            .with_header("AMQP-Properties", "ABAEYm9zcw")
            // Encodes the same user as a section of AMQP 1.0.
            .with_header("AMQP-Sections", "AFNzwAgCQKAEYm9zcw")
            .with_header("x-death", "[]");
        if protocol != Protocol::Stomp {
            sent = sent.with_header("expiration", "0").with_header("priority", "9");
        }
        node.connect(protocol)?
            .send(&queue_address(protocol, "q"), &sent)?;
        let expected = Message {
            subject: "q".into(),
            ..sent.with(Property::Exchange, "")
        };
        assert_eq!(reader.receive()?, expected);
    }
    Nats::connect(&node)?.send(
        "$QUEUE.q",
        &Message::default().with_header("AMQP-Expiration", "600000"),
    )?;
    assert_eq!(reader.receive()?.get(Property::Expiry).as_deref(), Some("600000"));
    Stomp::connect(&node)?.send("/queue/q", &Message::default().with(Property::UserId, ADMIN))?;
    assert_eq!(reader.receive()?.get(Property::UserId).as_deref(), Some(ADMIN));
    Ok(())
}

#[test]
fn mqtt_message_republished_with_its_headers_reaches_mqtt_subscribers() -> Result<()> {
    let brokers = start(1)?;
    let node = brokers.endpoint(0, ADMIN);
    let mut service = Nats::connect(&node)?;
    let mut device = Mqtt::connect(&node)?;
    service.subscribe("in")?;
    device.subscribe("out")?;
    device.publish("in", &Message::new("copy"))?;
    let copy = service.receive()?;
    assert_eq!(copy.headers, [("MQTT-QoS".into(), "1".into())]);
    service.publish("out", &copy)?;
    service.publish("out", &Message::new("end"))?;
    assert_eq!(device.receive()?.body, "copy");
    Ok(())
}

#[test]
fn a_stream_returns_nats_headers_byte_for_byte() -> Result<()> {
    let brokers = start(1)?;
    let mut nats = Nats::connect(&brokers.endpoint(0, ADMIN))?;
    nats.prepare("s")?;
    nats.store("s.a", &Message::default().with_header("priority", "  a%20b"))?;
    let stored = nats.call("STREAM.MSG.GET.s", &json!({"seq": 1}))?;
    // "NATS/1.0\r\npriority:   a%20b\r\n\r\n"
    assert_eq!(
        stored["message"]["hdrs"],
        "TkFUUy8xLjANCnByaW9yaXR5OiAgIGElMjBiDQoNCg=="
    );
    Ok(())
}

#[test]
fn amqp_headers_may_exceed_64_kib() -> Result<()> {
    let brokers = start(1)?;
    let mut amqp = declare_and_consume(&brokers.endpoint(0, ADMIN), "q")?;
    // Each newline is escaped to three bytes in the stored header block.
    let sent = Message::default().with_header("trace", &"\n".repeat(30_000));
    amqp.send("q", &sent)?;
    ensure!(amqp.receive()?.headers == sent.headers);
    Ok(())
}

#[test]
fn the_puback_inbox_is_not_a_reply_address() -> Result<()> {
    let brokers = start(1)?;
    let node = brokers.endpoint(0, ADMIN);
    let mut nats = Nats::connect(&node)?;
    nats.prepare("s")?;
    nats.subscribe("answers")?;
    let mut readers: Vec<Box<dyn Client>> = vec![Box::new(Mqtt::connect(&node)?.qos(0))];
    for protocol in [Protocol::Mqtt, Protocol::Amqp, Protocol::Stomp] {
        readers.push(node.connect(protocol)?);
    }
    readers
        .iter_mut()
        .try_for_each(|reader| reader.subscribe("s.a"))?;
    nats.store("s.a", &Message::new("event"))?;
    nats.store(
        "s.a",
        &Message::new("request").with_header("reply-to", "/topic/answers"),
    )?;
    for reader in &mut readers {
        assert_eq!(reader.receive()?.get(Property::ReplyTo), None);
        let address = reader
            .receive()?
            .get(Property::ReplyTo)
            .context("no reply address")?;
        reader.send(&address, &Message::new("response"))?;
        assert_eq!(nats.receive()?.body, "response");
    }
    Ok(())
}

/// Checks that a responder can send exactly one response. AMQP and STOMP responders read from a queue, the others from a topic.
fn respond_once(brokers: &Brokers, from: Protocol, to: Protocol) -> Result<()> {
    let name = format!("{from}-to-{to}");
    let requester_node = brokers.endpoint(0, ADMIN);
    let responder_node = brokers.endpoint(1, ADMIN);
    let service = brokers.endpoint(1, SERVICE_USER);
    let uses_queue = matches!(to, Protocol::Amqp | Protocol::Amqp10 | Protocol::Stomp);
    if uses_queue {
        Amqp::connect(&requester_node)?.declare_queue(&name, &[])?;
    }
    let mut responder = service.connect(to)?;
    match to {
        Protocol::Amqp | Protocol::Amqp10 => responder.resume(&name, "")?,
        Protocol::Stomp => {
            let mut stomp = Stomp::connect(&service)?;
            stomp.listen(&queue_address(to, &name))?;
            responder = Box::new(stomp);
        }
        _ => responder.subscribe(&name)?,
    }
    let mut requester = requester_node.connect(from)?;
    let inbox = requester.inbox()?;
    responder_node.propagate_interest(&requester_node)?;
    let id = if matches!(from, Protocol::Mqtt | Protocol::Amqp | Protocol::Amqp10) {
        &b"\0\xff%20"[..]
    } else {
        b"c%20"
    };
    let request = Message::new("request").with(Property::CorrelationId, id);
    let request = match from {
        Protocol::Nats if uses_queue => request.with_header("reply-to", &format!("/topic/{inbox}")),
        _ => request.with(Property::ReplyTo, inbox),
    };
    if uses_queue {
        requester.send(&queue_address(from, &name), &request)?;
    } else {
        requester.publish(&name, &request)?;
    }
    let received = responder.receive().context("request")?;
    let address = received.get(Property::ReplyTo).context("no reply address")?;
    let echo = received
        .properties
        .get(&Property::CorrelationId)
        .context("no correlation ID")?;
    let response = Message::new("response").with(Property::CorrelationId, echo);
    requester_node.propagate_interest(&responder_node)?;
    responder.send(&address, &response)?;
    let got = requester.receive().context("response")?;
    ensure!(
        got.properties
            .get(&Property::CorrelationId)
            .is_some_and(|got| got == id),
        "{got:?}"
    );
    ensure!(
        responder.send(&address, &response).is_err(),
        "a second response was accepted"
    );
    Ok(())
}

#[test]
fn allow_responses_permits_one_response_across_nodes() -> Result<()> {
    let brokers = start(3)?;
    let pairs = Protocol::SUBJECT_BASED_VERSIONS
        .map(|from| Protocol::SUBJECT_BASED_VERSIONS.map(|to| (from, to)))
        .concat();
    let results = in_parallel(&pairs, |&(from, to)| respond_once(&brokers, from, to));
    brokers.report(
        pairs
            .iter()
            .map(|(from, to)| format!("{from} to {to}"))
            .zip(results)
            .collect(),
    )
}

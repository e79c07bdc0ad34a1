use proptest::prelude::*;
use wire_amqp::{ShortBytes, Table, Value as Basic};
use wire_amqp10::{Encoded, Header, Map, Symbol, Timestamp};

use super::*;
use crate::deaths::{Death, Deaths};
use crate::{amqp, kafka, mqtt, nats, stomp};

const FIRST: Acquisition = Acquisition {
    is_first: true,
    failed_deliveries: 0,
};

fn encode(properties: &Properties<'_>, application: &[(&str, Value<'_>)], body: Value<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    properties.encode(&mut out);
    let entries = application
        .iter()
        .map(|(name, value)| (Value::String(name), *value));
    Section::ApplicationProperties.write_map(&mut out, entries);
    Section::Value.write(&mut out, body);
    out
}

struct Stored {
    block: Vec<u8>,
    payload: Vec<u8>,
}

fn store(encoded: &[u8]) -> Stored {
    let message = Message::parse(encoded).unwrap();
    let block = amqp::encode(None, &to_basic_properties(&message));
    Stored {
        block: with_sections(&block, &stored_sections(&message)),
        payload: payload(message.body).to_vec(),
    }
}

fn deliver(block: &[u8], payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    StoredMessage::read(block, "q").write(&mut out, payload, FIRST);
    out
}

fn block_of(properties: &wire_amqp::Properties<'_>) -> Vec<u8> {
    let mut raw = Vec::new();
    wire_amqp::encode::properties(&mut raw, properties);
    amqp::encode(None, &raw)
}

#[test]
fn addresses_of_both_versions_parse() {
    let queue = |name: &str, is_declaring| Address::Queue {
        name: name.into(),
        is_declaring,
    };
    let exchange = |name: &str, key: Option<&str>| Address::Exchange {
        name: name.into(),
        key: key.map(Box::from),
    };
    for (text, expected) in [
        ("/queues/a%2Fb%20%C3%A9", queue("a/b é", false)),
        ("/exchanges/x", exchange("x", Some(""))),
        ("/exchanges/x/a.%2A", exchange("x", Some("a.*"))),
        ("a/b", queue("a/b", true)),
        ("amq.gen-1", queue("amq.gen-1", false)),
        ("/queue/a%2Fb", queue("a/b", true)),
        ("/amq/queue/a", queue("a", false)),
        ("/topic/a.#", exchange("amq.topic", Some("a.#"))),
        ("/exchange/x", exchange("x", None)),
        ("/exchange/x/k", exchange("x", Some("k"))),
    ] {
        assert_eq!(Address::parse(text, false), Ok(expected), "{text}");
    }
    assert_eq!(
        Address::parse("a.b", true),
        Ok(exchange("amq.topic", Some("a.b")))
    );
    let long = "q".repeat(256);
    for text in [
        "",
        "/",
        "/queues/",
        "/queues/a/b",
        "/queues/%FF",
        "/exchanges//k",
        "/other/a",
        &long,
    ] {
        assert!(Address::parse(text, false).is_err(), "{text}");
    }
}

#[test]
fn other_protocols_get_plain_text_and_no_sections() {
    let stored = store(&encode(
        &Properties::default(),
        &[("color", Value::String("red"))],
        Value::String("hi"),
    ));
    assert_eq!(stored.payload, b"hi");
    let block = with_annotations(&stored.block, Encoded::fields([("x-a", Value::Null)]).as_bytes());
    assert_eq!(&*nats::decode(&block), b"NATS/1.0\r\ncolor: red\r\n\r\n");
    assert_eq!(stomp::decode(&block, b""), [("color".into(), "red".into())]);
    assert_eq!(kafka::decode(&block).headers.len(), 1);
    let plain = nats::encode(b"NATS/1.0\r\ncolor: red\r\n\r\n");
    assert_eq!(mqtt::decode(&block, b""), mqtt::decode(&plain, b""));
    assert_eq!(
        amqp::DecodedMessage::read(&block, "q"),
        amqp::DecodedMessage::read(&plain, "q")
    );
}

#[test]
fn another_protocol_cannot_forge_sections() {
    let properties = Properties {
        user_id: Some(b"admin"),
        ..Properties::default()
    };
    let forged = encode(&properties, &[], Value::Null);
    let header = format!(
        "NATS/1.0\r\nAMQP-Sections:  {}\r\n\r\n",
        STANDARD_NO_PAD.encode(&forged)
    );
    let encoded_body = block_of(&wire_amqp::Properties {
        kind: Some(ShortBytes(b"amqp-1.0")),
        ..Default::default()
    });
    for block in [nats::encode(header.as_bytes()), encoded_body] {
        let delivered = deliver(&block, &forged);
        let message = Message::parse(&delivered).unwrap();
        assert_eq!(
            (message.properties.user_id, message.body),
            (None, Body::data(&forged))
        );
    }
}

#[test]
fn properties_survive_a_trip_through_amqp_0_9_1() {
    let long_id = "c".repeat(256);
    let properties = Properties {
        message_id: Value::Uuid([7; 16]),
        user_id: Some(b"ann"),
        reply_to: Some("/exchanges/amq.topic/a.b"),
        correlation_id: Value::String(&long_id),
        content_type: Some(Symbol("text/plain")),
        creation_time: Some(Timestamp(5000)),
        group_id: Some("app"),
        ..Properties::default()
    };
    let application = [
        ("a", Value::Int(-1)),
        ("b", Value::Binary(b"\xff")),
        ("c", Value::Bool(true)),
    ];
    let body = Encoded::list([Value::Long(1)]);
    let bare = encode(&properties, &application, body.value());
    let header = Header {
        durable: true,
        priority: Some(9),
        ttl: Some(1500),
        first_acquirer: true,
        delivery_count: None,
    };
    let stored = store(&[Encoded::new(&header).as_bytes(), &bare].concat());
    let raw = amqp::DecodedMessage::read(&stored.block, "q").properties;
    let basic = wire_amqp::Properties::parse(&raw).unwrap();
    let id = b"urn:uuid:07070707-0707-0707-0707-070707070707";
    assert_eq!(
        (basic.message_id, basic.kind),
        (Some(ShortBytes(id)), Some(ShortBytes(b"amqp-1.0")))
    );
    assert_eq!(reply::subject(&stored.block).unwrap(), b"a.b");
    let delivered = deliver(&block_of(&basic), &stored.payload);
    assert!(delivered.ends_with(&bare));
    assert_eq!(Message::parse(&delivered).unwrap().header, header);
}

#[test]
fn headers_become_annotations_or_application_properties() {
    let mut table = Vec::new();
    let fields = [
        ("x-a", Basic::I32(1)),
        ("b", Basic::Text(b"first")),
        ("b", Basic::Text(b"second")),
        ("nested", Basic::Table(Table::default())),
    ];
    let block = block_of(&wire_amqp::Properties {
        headers: Some(Table::build(&mut table, fields)),
        kind: Some(ShortBytes(b"order")),
        reply_to: Some(ShortBytes(b"my replies")),
        ..Default::default()
    });
    let delivered = deliver(&block, b"body");
    let message = Message::parse(&delivered).unwrap();
    let application: Vec<_> = named_entries(message.application_properties).collect();
    assert_eq!(application, [("b", Value::String("first"))]);
    assert_eq!(message.properties.reply_to, Some("/queues/my%20replies"));
    assert_eq!(message.annotations.get("x-a"), Value::Int(1));
    assert_eq!(message.annotations.get("x-basic-type"), Value::String("order"));
    let compound = Map::decode(message.annotations.get("x-opt-headers")).unwrap();
    assert!(matches!(compound.get("nested"), Value::Map(_)));
    assert_eq!(message.body, Body::data(b"body"));
}

#[test]
fn a_dead_letter_has_its_history_and_the_annotations_of_consumers() {
    let mut encoded = Vec::new();
    let ttl = Some(100);
    Header {
        ttl,
        ..Header::default()
    }
    .encode(&mut encoded);
    let published = ["x-a", "x-b", "x-exchange"].map(|name| (Value::Symbol(name), Value::Int(1)));
    Section::MessageAnnotations.write_map(&mut encoded, published);
    let block = store(&encoded).block;
    let block = Deaths(vec![Death::new(&block, "expired", "work", 2)]).write(&block, ("dlx", "k"));
    let added = Encoded::fields([("x-b", Value::Int(2)), ("x-routing-key", Value::Int(2))]);
    let delivered = deliver(&with_annotations(&block, added.as_bytes()), b"");
    let message = Message::parse(&delivered).unwrap();
    assert_eq!((message.header.ttl, message.body), (None, Body::Missing));
    for (name, value) in [
        ("x-a", Value::Int(1)),
        ("x-b", Value::Int(2)),
        ("x-exchange", Value::String("dlx")),
        ("x-routing-key", Value::String("k")),
        ("x-first-death-queue", Value::String("work")),
    ] {
        let found: Vec<_> = named_entries(message.annotations)
            .filter(|entry| entry.0 == name)
            .collect();
        assert_eq!(found, [(name, value)]);
    }
    let death = message.annotations.get("x-opt-deaths").multiple().next().unwrap();
    let death = Map::decode(death).unwrap();
    assert_eq!(
        (death.get("reason"), death.get("ttl")),
        (Value::Symbol("expired"), Value::UInt(100))
    );
}

#[test]
fn another_account_gets_no_user_reply_address_or_request_info() {
    let properties = Properties {
        user_id: Some(b"ann"),
        subject: Some("kept"),
        reply_to: Some("/queues/private"),
        ..Properties::default()
    };
    let application = [("nats-request-info", Value::String("{}")), ("n", Value::Int(1))];
    let stored = store(&encode(&properties, &application, Value::String("hi")));
    let expected = |reply_to| {
        let properties = Properties {
            subject: Some("kept"),
            reply_to,
            ..Properties::default()
        };
        encode(&properties, &application[1..], Value::String("hi"))
    };
    let block = imported::for_stream(&stored.block).unwrap();
    assert!(deliver(&block, &stored.payload).ends_with(&expected(None)));
    let block = imported::for_request(&stored.block, b"_R_.1").unwrap();
    assert!(deliver(&block, &stored.payload).ends_with(&expected(Some("/exchanges/amq.topic/_R_.1"))));
}

proptest! {
    #[test]
    fn the_bare_message_and_footer_arrive_unchanged(
        subject in "\\PC{0,300}", name in "\\PC{0,300}", text in "\\PC{0,300}", number: u64, kind in 0..5_usize,
    ) {
        let list = Encoded::list([Value::String(&text)]);
        let body = [Value::Null, Value::String(&text), Value::Binary(text.as_bytes()), Value::ULong(number), list.value()][kind];
        let properties = Properties { subject: Some(&subject), message_id: Value::ULong(number), ..Properties::default() };
        let mut bare = encode(&properties, &[(&name, Value::ULong(number))], body);
        Section::Footer.write_map(&mut bare, [(Value::Symbol("x-hash"), Value::Binary(name.as_bytes()))]);
        let stored = store(&bare);
        prop_assert!(deliver(&stored.block, &stored.payload).ends_with(&bare));
    }

    #[test]
    fn queue_addresses_round_trip(name in "\\PC{1,60}") {
        let expected = Address::Queue { name: name.as_str().into(), is_declaring: false };
        prop_assert_eq!(Address::parse(&Address::of_queue(name.as_bytes()), true), Ok(expected));
    }
}

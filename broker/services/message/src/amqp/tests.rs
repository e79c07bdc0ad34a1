//! Round trips of AMQP properties through a header block.

use proptest::prelude::*;
use wire_amqp::Array;

use super::*;

fn encode_properties(properties: &Properties<'_>) -> Vec<u8> {
    encode_with_fields(*properties, &[])
}

fn stomp_headers(block: &[u8]) -> Vec<(String, String)> {
    let owned = |(name, value): crate::stomp::Header<'_>| (name.into_owned(), value.into_owned());
    crate::stomp::decode(block, b"").into_iter().map(owned).collect()
}

#[test]
fn other_protocols_read_properties_as_headers() {
    let mut buffer = Vec::new();
    let table = [
        ("kind", Value::Text(b"book")),
        ("price", Value::I32(7)),
        ("rest", Value::Void),
    ];
    let properties = Properties {
        content_type: Some(ShortBytes(b"text/plain")),
        delivery_mode: Some(2),
        headers: Some(Table::build(&mut buffer, table)),
        ..Properties::default()
    };
    let block = encode(Some(("shop", b"a.b")), &encode_properties(&properties));
    let expected = [
        ("content-type", "text/plain"),
        ("persistent", "true"),
        ("AMQP-Exchange", "shop"),
        ("AMQP-Routing-Key", "a.b"),
        ("kind", "book"),
        ("price", "7"),
    ];
    assert_eq!(
        stomp_headers(&block),
        expected.map(|(name, value)| (name.into(), value.into()))
    );
    assert!(encode(None, &encode_properties(&Properties::default())).is_empty());
}

#[test]
fn headers_from_other_protocols_become_properties() {
    let block = b"NATS/1.0\r\ntype: x\r\npriority: 9\r\npriority: high\r\nkind: book\r\n\r\n";
    let stored = DecodedMessage::read(block, "q");
    let properties = Properties::parse(&stored.properties).unwrap();
    assert_eq!(
        (properties.kind, properties.priority),
        (Some(ShortBytes(b"x")), Some(9))
    );
    let table: Vec<_> = properties.headers.unwrap().iter().collect();
    let text = |name, value| (ShortBytes(name), Value::Text(value));
    assert_eq!(table, [text(b"priority", b"high"), text(b"kind", b"book")]);
    assert_eq!(stored.routing_key, b"q");
}

#[test]
fn route_can_be_added_to_any_block() {
    for block in [&b""[..], b"NATS/1.0\r\nkind: x\r\n\r\n"] {
        let stored = DecodedMessage::read(&routing::with_route(block, "amq.topic", b"a.b"), "q");
        assert_eq!(
            (&stored.exchange[..], &stored.routing_key[..]),
            (&b"amq.topic"[..], &b"a.b"[..])
        );
        assert_eq!(stored.properties, DecodedMessage::read(block, "q").properties);
    }
}

#[test]
fn headers_added_by_the_broker_reach_the_consumer() {
    let mut buffer = Vec::new();
    let table = Table::build(&mut buffer, [("n", Value::U8(1))]);
    let properties = Properties {
        headers: Some(table),
        ..Properties::default()
    };
    let block = encode(None, &encode_properties(&properties));
    let block = mainstem_record::headers::Builder::from(&block)
        .line("x-why", "expired")
        .finish();
    let stored = DecodedMessage::read(&block, "q");
    let table = Properties::parse(&stored.properties).unwrap().headers.unwrap();
    assert_eq!(table.get("n"), Some(Value::U8(1)));
    assert_eq!(table.get("x-why"), Some(Value::Text(b"expired")));
}

fn table_value(bytes: &[u8], kind: u8) -> Value<'_> {
    let number = bytes.len() as i64 - 3;
    match kind % 9 {
        0 => Value::Text(bytes),
        1 => Value::Bytes(bytes),
        2 => Value::I64(number),
        3 => Value::U16(number as u16),
        4 => Value::Bool(number > 0),
        5 => Value::F64(number as f64 / 7.0),
        6 => Value::Timestamp(number as u64),
        7 => Value::Decimal { scale: 2, value: 7 },
        _ => Value::Void,
    }
}

proptest! {
    #[test]
    fn properties_round_trip(
        texts in proptest::collection::vec(proptest::option::of("[a %\r\n:é]{0,5}"), 4),
        bytes in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..6)),
        numbers: (Option<u8>, Option<u8>, Option<u64>),
        fields in proptest::option::of(proptest::collection::vec(
            ("([a-c %:]{0,3}|type|priority|AMQP-Properties|MQTT-QoS|AMQP-Exchange)", proptest::collection::vec(any::<u8>(), 0..5), any::<u8>()),
            0..5,
        )),
        place in proptest::option::of(("[a .]{0,3}", "[a %.\r]{0,5}")),
    ) {
        let text = |at: usize| texts[at].as_ref().map(|text| ShortBytes(text.as_bytes()));
        let mut buffer = Vec::new();
        let mut list = Vec::new();
        let mut inner = Vec::new();
        let table = fields.as_ref().map(|fields| {
            let all = || fields.iter().map(|(name, bytes, kind)| (&**name, table_value(bytes, *kind)));
            let list = Array::build(&mut list, all().map(|(_, value)| value));
            let inner = Table::build(&mut inner, all());
            let nested = [("list", Value::Array(list)), ("table", Value::Table(inner))];
            Table::build(&mut buffer, all().chain(nested.into_iter().take(fields.len() % 3)))
        });
        let properties = Properties {
            content_type: text(0),
            reply_to: text(1),
            kind: text(2),
            app_id: text(3),
            correlation_id: bytes.as_deref().map(ShortBytes),
            delivery_mode: numbers.0,
            priority: numbers.1,
            timestamp: numbers.2,
            headers: table,
            ..Properties::default()
        };
        let raw = encode_properties(&properties);
        let place = place.as_ref().map(|(exchange, key)| (&**exchange, key.as_bytes()));
        let stored = DecodedMessage::read(&encode(place, &raw), "q");
        let (exchange, key) = place.unwrap_or(("", b"q"));
        prop_assert_eq!(Properties::parse(&stored.properties), Ok(properties));
        prop_assert_eq!(stored.properties, raw);
        prop_assert_eq!((stored.exchange, stored.routing_key), (exchange.as_bytes().to_vec(), key.to_vec()));
    }
}

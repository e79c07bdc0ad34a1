//! Properties of messages as headers, and back. Clients of other protocols read them under the names that RabbitMQ's STOMP has for
//! them; what these can not say, such as the type of a number, stands in a header of its own.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use mainstem_queues::headers::{self, AMQP_PROPERTIES, EXCHANGE, Header, ROUTING_KEY};
use mainstem_queues::{DEATHS, DELAY, OFFSET};
use mainstem_record::headers::value;
use wire_amqp::{Properties, ShortBytes, Table, Value, encode};

use crate::deaths;

/// Begins the names of headers that say something else.
const OWN: &str = "AMQP-";

const DELIVERY_COUNT: &str = "x-delivery-count";

/// As they are encoded.
const NO_PROPERTIES: [u8; 2] = [0, 0];

/// Where a message was published; `None`: to the queue itself, by the default exchange.
pub(crate) type Place<'a> = Option<(&'a str, &'a [u8])>;

/// The header block of a message; empty: there is nothing to say. `raw`: its properties as they came.
pub(crate) fn to_block(place: Place<'_>, raw: &[u8]) -> Vec<u8> {
    if place.is_none() && raw == NO_PROPERTIES {
        return Vec::new();
    }
    let properties = Properties::parse(raw).unwrap_or_default();
    let readable = readable(&properties);
    let is_exact = from_headers(&headers::read(&headers::to_block(readable.iter().cloned()))) == raw;
    let exact = (!is_exact).then(|| (AMQP_PROPERTIES.into(), STANDARD_NO_PAD.encode(raw).into()));
    let place = place.into_iter().flat_map(|(exchange, key)| {
        [
            (EXCHANGE.into(), exchange.into()),
            (ROUTING_KEY.into(), String::from_utf8_lossy(key)),
        ]
    });
    headers::to_block(readable.iter().cloned().chain(exact).chain(place))
}

/// Adds where a message was published to what somebody else said of it.
pub(crate) fn with_place(block: &[u8], exchange: &str, key: &[u8]) -> Vec<u8> {
    let place = [
        (EXCHANGE, exchange.into()),
        (ROUTING_KEY, String::from_utf8_lossy(key)),
    ];
    let place = headers::to_block(place.into_iter().map(|(name, value)| (name.into(), value)));
    match block.strip_suffix(b"\r\n") {
        // Behind the first line of a block there are only its own lines.
        Some(before) => [before, place.strip_prefix(b"NATS/1.0\r\n").unwrap_or_default()].concat(),
        None => place,
    }
}

/// What a client is told of a message besides its body.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) exchange: Vec<u8>,
    pub(crate) routing_key: Vec<u8>,
    /// Encoded.
    pub(crate) properties: Vec<u8>,
}

impl Stored {
    /// Reads the header block of a message of `queue`, whoever wrote it.
    pub(crate) fn read(block: &[u8], queue: &str) -> Self {
        let mut stored = Self {
            exchange: Vec::new(),
            routing_key: queue.as_bytes().to_vec(),
            properties: NO_PROPERTIES.to_vec(),
        };
        if block.is_empty() {
            return stored;
        }
        let mut headers = headers::read(block);
        headers.retain(|(name, value)| {
            let place = match &**name {
                EXCHANGE => &mut stored.exchange,
                ROUTING_KEY => &mut stored.routing_key,
                _ => return true,
            };
            *place = value.as_bytes().to_vec();
            false
        });
        stored.properties = exact(block, &headers).unwrap_or_else(|| from_headers(&headers));
        stored
    }

    /// The properties, saying that the message was delivered so often before.
    pub(crate) fn counted(&self, before: u64) -> Vec<u8> {
        let mut properties = Properties::parse(&self.properties).unwrap_or_default();
        let table = properties.headers.unwrap_or_default();
        let others = table
            .iter()
            .filter(|(name, _)| name.0 != DELIVERY_COUNT.as_bytes());
        let others: Vec<_> = others
            .map(|(name, value)| (String::from_utf8_lossy(name.0), value))
            .collect();
        let count = (
            DELIVERY_COUNT,
            Value::I64(i64::try_from(before).unwrap_or(i64::MAX)),
        );
        let all = others
            .iter()
            .map(|(name, value)| (&**name, *value))
            .chain([count]);
        let mut buffer = Vec::new();
        properties.headers = Some(Table::build(&mut buffer, all));
        encoded(&properties)
    }
}

/// The properties as they came, with headers that somebody added on the way.
fn exact(block: &[u8], headers: &[Header<'_>]) -> Option<Vec<u8>> {
    let raw = STANDARD_NO_PAD.decode(value(block, AMQP_PROPERTIES)?).ok()?;
    // Anybody may write headers.
    let mut properties = Properties::parse(&raw).ok()?;
    let known = readable(&properties);
    let says = |headers: &[Header<'_>], name: &str| headers.iter().any(|(of, _)| of == name);
    let is_new = |header: &&Header<'_>| match &*header.0 {
        // Each queue that it died in says so, each log where it stands, and that it has waited.
        DEATHS | OFFSET | DELAY => !known.contains(*header),
        name => !says(&known, name),
    };
    let added: Vec<_> = headers.iter().filter(is_new).collect();
    let is_over = properties.expiration.is_some() && !says(headers, "expiration");
    if added.is_empty() && !is_over {
        return Some(raw);
    }
    if is_over {
        properties.expiration = None;
    }
    let table = properties.headers.unwrap_or_default();
    let names: Vec<_> = table
        .iter()
        .filter(|(name, _)| !added.iter().any(|(new, _)| new.as_bytes() == name.0))
        .map(|(name, value)| (String::from_utf8_lossy(name.0), value))
        .collect();
    let before = names.iter().map(|(name, value)| (&**name, *value));
    let mut of_deaths = Vec::new();
    let deaths = deaths_of(headers, &mut of_deaths);
    let added = added.iter().map(|header| field(header, deaths));
    let mut buffer = Vec::new();
    properties.headers = Some(Table::build(&mut buffer, before.chain(added)));
    Some(encoded(&properties))
}

/// How a message died, if its headers say so.
fn deaths_of<'a>(headers: &[Header<'_>], buffer: &'a mut Vec<u8>) -> Option<Value<'a>> {
    let (name, text) = headers.iter().find(|(name, _)| name == DEATHS)?;
    deaths::to_value(name, text, buffer)
}

/// A header as an entry of the table. `deaths`: what `x-death` is.
fn field<'a>((name, text): &'a Header<'_>, deaths: Option<Value<'a>>) -> (&'a str, Value<'a>) {
    let value = match &**name {
        DEATHS => deaths,
        OFFSET | DELAY => text.parse().ok().map(Value::I64),
        _ => None,
    };
    (name, value.unwrap_or(Value::Text(text.as_bytes())))
}

fn encoded(properties: &Properties<'_>) -> Vec<u8> {
    let mut raw = Vec::new();
    encode::properties(&mut raw, properties);
    raw
}

/// Texts of properties, by the names that they have for clients of other protocols.
macro_rules! texts {
    ($of:ident) => {
        [
            ("content-type", &mut $of.content_type),
            ("content-encoding", &mut $of.content_encoding),
            ("correlation-id", &mut $of.correlation_id),
            ("reply-to", &mut $of.reply_to),
            ("expiration", &mut $of.expiration),
            ("message-id", &mut $of.message_id),
            ("type", &mut $of.kind),
            ("user-id", &mut $of.user_id),
            ("app-id", &mut $of.app_id),
            ("cluster-id", &mut $of.cluster_id),
        ]
    };
}

/// What can be said in headers. They may say less than there is.
fn readable<'a>(properties: &Properties<'a>) -> Vec<Header<'a>> {
    let mut of = *properties;
    let mut headers: Vec<Header<'a>> = Vec::new();
    for (name, text) in texts!(of) {
        headers.extend(text.map(|text| (name.into(), String::from_utf8_lossy(text.0))));
    }
    let number =
        |name: &'static str, value: Option<u64>| value.map(|value| (name.into(), value.to_string().into()));
    headers.extend(number("priority", of.priority.map(u64::from)));
    headers.extend(number("timestamp", of.timestamp));
    headers.extend(
        of.delivery_mode
            .map(|mode| ("persistent".into(), (mode == 2).to_string().into())),
    );
    for (name, value) in of.headers.unwrap_or_default().iter() {
        let text = deaths::to_text(name.0, &value).or_else(|| text_of(value));
        headers.extend(text.map(|text| (String::from_utf8_lossy(name.0), text)));
    }
    headers.retain(|(name, _)| !name.is_empty() && !name.starts_with(OWN));
    headers
}

/// `None`: tables, lists and the like have no text.
fn text_of(value: Value<'_>) -> Option<Cow<'_, str>> {
    let text = match value {
        Value::Text(text) | Value::Bytes(text) => return std::str::from_utf8(text).ok().map(Into::into),
        Value::Bool(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        value => value.integer()?.to_string(),
    };
    Some(text.into())
}

/// The encoded properties that headers say.
fn from_headers(headers: &[Header<'_>]) -> Vec<u8> {
    let mut properties = Properties::default();
    let (mut table, mut of_deaths) = (Vec::new(), Vec::new());
    let deaths = deaths_of(headers, &mut of_deaths);
    for header in headers {
        let (name, value) = header;
        let is_short = value.len() <= wire_amqp::MAX_SHORT_BYTES;
        let known = texts!(properties)
            .into_iter()
            .find(|(of, text)| of == name && text.is_none() && is_short);
        if let Some((_, text)) = known {
            *text = Some(ShortBytes(value.as_bytes()));
            continue;
        }
        match &**name {
            "priority" if properties.priority.is_none() && is_number::<u8>(value) => {
                properties.priority = value.parse().ok();
            }
            "timestamp" if properties.timestamp.is_none() && is_number::<u64>(value) => {
                properties.timestamp = value.parse().ok();
            }
            "persistent" if properties.delivery_mode.is_none() => {
                properties.delivery_mode = Some(if value == "true" { 2 } else { 1 });
            }
            _ if name.len() <= wire_amqp::MAX_SHORT_BYTES => {
                table.push(field(header, deaths));
            }
            _ => {}
        }
    }
    let mut buffer = Vec::new();
    if !table.is_empty() {
        properties.headers = Some(Table::build(&mut buffer, table));
    }
    encoded(&properties)
}

fn is_number<N: std::str::FromStr>(value: &str) -> bool {
    value.parse::<N>().is_ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wire_amqp::Array;

    use super::*;

    fn others_read(block: &[u8]) -> Vec<(String, String)> {
        let owned = |(name, value): Header<'_>| (name.into_owned(), value.into_owned());
        headers::read(block).into_iter().map(owned).collect()
    }

    #[test]
    fn others_read_properties_as_headers() {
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
        let block = to_block(Some(("shop", b"a.b")), &encoded(&properties));
        let expected = [
            ("content-type", "text/plain"),
            ("persistent", "true"),
            ("kind", "book"),
            ("price", "7"),
            ("AMQP-Exchange", "shop"),
            ("AMQP-Routing-Key", "a.b"),
        ];
        assert_eq!(
            others_read(&block),
            expected.map(|(name, value)| (name.into(), value.into()))
        );
        assert!(to_block(None, &encoded(&Properties::default())).is_empty());
    }

    #[test]
    fn headers_of_others_are_properties() {
        let block = b"NATS/1.0\r\ntype: x\r\npriority: 9\r\npriority: high\r\nkind: book\r\n\r\n";
        let stored = Stored::read(block, "q");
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
    fn a_place_is_added_to_any_block() {
        for block in [&b""[..], b"NATS/1.0\r\nkind: x\r\n\r\n"] {
            let stored = Stored::read(&with_place(block, "amq.topic", b"a.b"), "q");
            assert_eq!(
                (&stored.exchange[..], &stored.routing_key[..]),
                (&b"amq.topic"[..], &b"a.b"[..])
            );
            assert_eq!(stored.properties, Stored::read(block, "q").properties);
        }
    }

    #[test]
    fn what_is_added_on_the_way_is_there() {
        let mut buffer = Vec::new();
        let table = Table::build(&mut buffer, [("n", Value::U8(1))]);
        let properties = Properties {
            headers: Some(table),
            ..Properties::default()
        };
        let block = to_block(None, &encoded(&properties));
        let block = mainstem_record::headers::Builder::from(&block)
            .line("x-why", "expired")
            .finish();
        let stored = Stored::read(&block, "q");
        let table = Properties::parse(&stored.properties).unwrap().headers.unwrap();
        assert_eq!(table.get("n"), Some(Value::U8(1)));
        assert_eq!(table.get("x-why"), Some(Value::Text(b"expired")));
    }

    fn value(bytes: &[u8], kind: u8) -> Value<'_> {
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
        fn properties_come_back(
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
            let (mut buffer, mut list, mut inner) = (Vec::new(), Vec::new(), Vec::new());
            let table = fields.as_ref().map(|fields| {
                let all = || fields.iter().map(|(name, bytes, kind)| (&**name, value(bytes, *kind)));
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
            let raw = encoded(&properties);
            let place = place.as_ref().map(|(exchange, key)| (&**exchange, key.as_bytes()));
            let stored = Stored::read(&to_block(place, &raw), "q");
            let (exchange, key) = place.unwrap_or(("", b"q"));
            prop_assert_eq!(Properties::parse(&stored.properties), Ok(properties));
            prop_assert_eq!(stored.properties, raw);
            prop_assert_eq!((stored.exchange, stored.routing_key), (exchange.as_bytes().to_vec(), key.to_vec()));
        }
    }
}

//! The properties that the broker reads or adds while it routes and stores a message.

use std::borrow::Cow;

use crate::block::{self, Tag, Writer};
use crate::reply;
use crate::table::{
    BCC, CC, DELAY, DELAYED_BY, DUE, EXCHANGE, EXPIRATION, KAFKA_KEY, MQTT_EXPIRY, MQTT_QOS, OFFSET,
    PRIORITY, REPLY_TO, ROUTING_KEY, VIA,
};

/// Marks a message that MQTT sessions receive from their stream, at QoS 1 or 2.
pub fn with_qos(block: &[u8], qos: u8) -> Vec<u8> {
    let mut writer = Writer::default();
    writer.write_property(MQTT_QOS, [b'0' + qos]);
    block::lines(block)
        .filter(|line| !line.is_trusted(MQTT_QOS))
        .for_each(|line| writer.copy(line));
    writer.finish()
}

/// Whether MQTT sessions receive the message from their stream, and so skip its live copy.
pub fn is_stored_for_sessions(block: &[u8]) -> bool {
    matches!(
        block.strip_prefix(b"NATS/1.0\r\nMQTT-QoS: "),
        Some([b'1' | b'2', b'\r', b'\n', ..] | [b' ', b'1' | b'2', b'\r', b'\n', ..])
    )
}

/// Sets the exchange and the routing key.
pub fn with_route(block: &[u8], exchange: &str, key: &[u8]) -> Vec<u8> {
    let mut writer = Writer::without(block, |line| {
        line.is_trusted(EXCHANGE) || line.is_trusted(ROUTING_KEY)
    });
    writer.write_property(EXCHANGE, exchange);
    writer.write_property(ROUTING_KEY, key);
    writer.finish()
}

/// The exchange and the routing key; `None` if the message was published directly to its queue.
pub fn route(block: &[u8]) -> Option<(String, Vec<u8>)> {
    // Earlier releases appended the real route to whatever the client had sent.
    let last = |name| {
        Some(
            block::lines(block)
                .filter(|line| line.is_trusted(name))
                .last()?
                .decode()
                .value,
        )
    };
    let exchange = String::from_utf8_lossy(&last(EXCHANGE)?).into_owned();
    Some((exchange, last(ROUTING_KEY).unwrap_or_default().into_owned()))
}

/// Replaces the `CC` and `BCC` routing keys that a queue stores with a message (format 5).
pub fn with_cc_keys(block: &[u8], cc: &[Box<[u8]>], bcc: &[Box<[u8]>]) -> Vec<u8> {
    let mut writer = Writer::without(block, |line| line.is_trusted(CC) || line.is_trusted(BCC));
    for (name, keys) in [(CC, cc), (BCC, bcc)] {
        keys.iter().for_each(|key| writer.write_property(name, key));
    }
    writer.finish()
}

/// The keys set by [`with_cc_keys`].
pub fn cc_keys(block: &[u8], with_bcc: bool) -> impl Iterator<Item = Box<str>> {
    block::lines(block)
        .filter(move |line| (line.is(CC) || with_bcc && line.is(BCC)) && line.tag() == Tag::Property)
        .map(|line| String::from_utf8_lossy(&line.decode().value).into())
}

/// Records the reply subject of a core NATS request, for a copy that is stored.
pub fn with_reply<'a>(block: &'a [u8], reply: &[u8]) -> Cow<'a, [u8]> {
    if reply.is_empty() || reply::native_address(block).is_some() {
        return block.into();
    }
    let Some(subject) = reply::resolve(b"", reply) else {
        return block.into();
    };
    let mut writer = Writer::without(block, |_| false);
    writer.write_property(REPLY_TO, reply::to_destination(&subject));
    writer.finish().into()
}

/// Sets user headers, replacing any that the publisher sent under these names.
pub fn with_user_headers(block: &[u8], headers: &[(&str, &str)]) -> Vec<u8> {
    let mut writer = Writer::without(block, |line| {
        headers
            .iter()
            .any(|(name, _)| line.name.eq_ignore_ascii_case(name.as_bytes()))
    });
    for (name, value) in headers {
        writer.write_user(name.as_bytes(), value.as_bytes());
    }
    writer.finish()
}

/// Sets the Kafka record key.
pub fn with_key(block: &[u8], key: &[u8]) -> Vec<u8> {
    let mut writer = Writer::without(block, |line| line.is(KAFKA_KEY));
    writer.write_property(KAFKA_KEY, key);
    writer.finish()
}

/// Adds a `Mainstem-Via` header for the topic that forwards the message. Returns `None` if that topic has already forwarded it,
/// which indicates a loop.
pub fn with_via(block: &[u8], topic: u64) -> Option<Vec<u8>> {
    if block::lines(block).any(|line| line.is_trusted(VIA) && line.decode().number() == Some(topic)) {
        return None;
    }
    let mut writer = Writer::without(block, |_| false);
    writer.write_property(VIA, topic.to_string());
    Some(writer.finish())
}

/// Sets `x-stream-offset`, the message's position in a stream queue.
pub fn with_offset(block: &[u8], offset: u64) -> Vec<u8> {
    let mut writer = Writer::without(block, |line| line.is(OFFSET));
    writer.write_plain(OFFSET, offset.to_string());
    writer.finish()
}

/// Sets the time at which a delayed message is due, in milliseconds since the Unix epoch, and the exchanges that route it then.
pub fn with_due(block: &[u8], due_ms: u64, exchanges: &[Box<str>]) -> Vec<u8> {
    let mut writer = Writer::without(block, is_delay_state);
    writer.write_plain(DUE, due_ms.to_string());
    for exchange in exchanges {
        writer.write_property(DELAYED_BY, &**exchange);
    }
    writer.finish()
}

fn is_delay_state(line: block::Line<'_>) -> bool {
    line.is_trusted(DUE) || line.is_trusted(DELAYED_BY)
}

/// The exchanges set by [`with_due`].
pub fn delayed_by(block: &[u8]) -> impl Iterator<Item = Box<str>> {
    block::lines(block)
        .filter(|line| line.is(DELAYED_BY) && line.tag() == Tag::Property)
        .map(|line| String::from_utf8_lossy(&line.decode().value).into())
}

pub fn due_ms(block: &[u8]) -> Option<u64> {
    block::find_trusted(block, DUE)?.number()
}

/// Undoes [`with_due`] and negates `x-delay`, as RabbitMQ does, so that no exchange delays the message again.
pub fn with_delay_elapsed(block: &[u8]) -> Vec<u8> {
    let mut writer = Writer::default();
    for line in block::lines(block).filter(|line| !is_delay_state(*line)) {
        if line.is(DELAY) && !line.raw_value().starts_with(b"-") {
            writer.write_plain(DELAY, [b"-", line.raw_value()].concat())
        } else {
            writer.copy(line)
        }
    }
    writer.finish()
}

/// The priority in a queue, if the publisher set one.
pub fn priority(block: &[u8]) -> Option<u8> {
    block::find_trusted(block, PRIORITY)?.number()
}

/// The message's time to live in a queue.
pub fn ttl_ms(block: &[u8]) -> Option<u64> {
    let header = block::lines(block).find(|line| is_ttl(*line))?.decode();
    header.to_common().unwrap_or(header).number()
}

pub(crate) fn is_ttl(line: block::Line<'_>) -> bool {
    line.is_trusted(EXPIRATION) || line.is(MQTT_EXPIRY) && line.tag() == Tag::Property
}

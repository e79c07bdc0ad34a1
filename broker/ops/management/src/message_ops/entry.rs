//! A stored message as its own protocol's clients see it, before its payload is decoded.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::subject::is_internal;
use mainstem_message::deaths::Deaths;
use mainstem_message::{amqp, kafka};
use mainstem_mqtt_store::admin::inspect::retained_value;
use mainstem_queues::topics;
use mainstem_streams::{StoredMessage, TrustedClock};
use mainstem_topics::records::Record;
use wire_amqp::{Properties, Value};

use super::lossy_text;
use super::model::{DeadLetter, SourceKind};

/// Approximate memory and JSON for a message or a header, besides its content.
pub(super) const ITEM_OVERHEAD_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct Entry {
    pub(super) position: u64,
    pub(super) partition: Option<i32>,
    pub(super) time_ns: i128,
    pub(super) address: String,
    pub(super) key: Option<Bytes>,
    pub(super) value: Option<Bytes>,
    pub(super) headers: Vec<(String, Option<Bytes>)>,
    pub(super) properties: BTreeMap<String, String>,
    pub(super) dead_letter: Option<DeadLetter>,
    /// Encoded AMQP properties and, in `header_block`, the stored headers, which let an import reproduce the message exactly.
    /// See [`Message`](super::model::Message).
    pub(super) amqp_properties: Option<Vec<u8>>,
    pub(super) header_block: Option<Vec<u8>>,
}

/// The constructors that take a principal return `None` for a message that the principal may not read.
impl Entry {
    pub(super) fn from_stored(
        kind: SourceKind,
        name: &str,
        message: &StoredMessage,
        principal: &Principal,
        clock: &TrustedClock,
    ) -> Option<Self> {
        match kind {
            SourceKind::Queue => Self::from_queue(message, name, principal),
            SourceKind::Bucket => Self::from_bucket(message, principal),
            SourceKind::Retained => Self::from_retained(message, principal, clock),
            SourceKind::Stream | SourceKind::Topic => Self::from_stream(message, principal),
        }
    }

    pub(super) fn from_stream(message: &StoredMessage, principal: &Principal) -> Option<Self> {
        is_readable(message, principal).then(|| Self::new(message))
    }

    pub(super) fn from_bucket(message: &StoredMessage, principal: &Principal) -> Option<Self> {
        let mut entry = Self::from_stream(message, principal)?;
        if let Some(key) = entry.address.splitn(3, '.').nth(2) {
            entry.address = key.to_owned();
        }
        let default = if entry.header("Nats-Marker-Reason").is_some() {
            "PURGE"
        } else {
            "PUT"
        };
        let operation = entry
            .header("KV-Operation")
            .map_or(default.to_owned(), lossy_text);
        entry.properties.insert("operation".into(), operation);
        Some(entry)
    }

    pub(super) fn from_retained(
        message: &StoredMessage,
        principal: &Principal,
        clock: &TrustedClock,
    ) -> Option<Self> {
        let (address, qos) = retained_value(message, principal, clock)?;
        let mut entry = Self {
            address,
            ..Self::new(message)
        };
        entry
            .headers
            .retain(|(name, _)| !matches!(&**name, "MQTT-QoS" | "MQTT-Retain" | "MQTT-Publisher"));
        entry.properties.insert("qos".into(), qos.to_string());
        Some(entry)
    }

    /// Converts a queue's stored message. The caller must have checked that `principal` may read the queue.
    pub(super) fn from_queue(message: &StoredMessage, queue: &str, principal: &Principal) -> Option<Self> {
        if is_from_denied_topic(message, principal) {
            return None;
        }
        let stored = amqp::DecodedMessage::read(&message.headers, queue);
        let fields = Properties::parse(&stored.properties).unwrap_or_default();
        let mut shown = front_clients::Message::default();
        front_clients::amqp::copy_properties(&mut shown, &fields);
        let table = fields.headers.unwrap_or_default();
        let headers = table
            .iter()
            .zip(shown.headers)
            .map(|((_, field), (name, json))| match field {
                Value::Text(bytes) | Value::Bytes(bytes) => (name, Some(Bytes::copy_from_slice(bytes))),
                _ => (name, Some(json.into())),
            });
        let properties = shown.properties.into_iter().map(|(name, value)| {
            (
                name,
                value.as_str().map_or_else(|| value.to_string(), str::to_owned),
            )
        });
        let collected = format!(
            "{}{}",
            mainstem_queues::subject_of(queue),
            mainstem_queues::TOPIC_INFIX
        );
        let death = Deaths::read(&message.headers)
            .0
            .into_iter()
            .next()
            .filter(|death| *death.queue != *queue);
        Some(Self {
            address: lossy_text(
                message
                    .subject
                    .strip_prefix(collected.as_bytes())
                    .unwrap_or(&stored.routing_key),
            ),
            headers: headers.collect(),
            properties: properties
                .chain(shown.reply.map(|to| ("reply_to".into(), to)))
                .chain([("exchange".into(), lossy_text(&stored.exchange))])
                .collect(),
            dead_letter: death.map(|death| DeadLetter {
                queue: death.queue.into(),
                reason: death.reason.into(),
                count: death.count,
            }),
            amqp_properties: Some(stored.properties.clone()),
            header_block: None,
            ..Self::new(message)
        })
    }

    pub(super) fn from_record(record: Record, topic: &str, partition: i32) -> Self {
        Self {
            position: record.offset as u64,
            partition: Some(partition),
            time_ns: i128::from(record.timestamp_ms) * 1_000_000,
            address: topic.to_owned(),
            key: record.key,
            value: record.value,
            headers: record
                .headers
                .into_iter()
                .map(|header| (lossy_text(&header.name), header.value))
                .collect(),
            ..Self::default()
        }
    }

    fn new(message: &StoredMessage) -> Self {
        // Use the Kafka view: it is the only protocol mapping that keeps binary header values.
        let decoded = kafka::decode(&message.headers);
        let shown = decoded
            .headers
            .iter()
            .map(|(name, value)| (&**name, Some(&**value)));
        let is_exact = kafka::encode(decoded.key.as_deref(), shown) == message.headers
            && decoded
                .headers
                .iter()
                .all(|(name, _)| str::from_utf8(name).is_ok());
        Self {
            header_block: (!is_exact).then(|| message.headers.to_vec()),
            position: message.seq,
            time_ns: message.timestamp_ns.into(),
            address: lossy_text(&message.subject),
            key: decoded.key.as_deref().map(Bytes::copy_from_slice),
            // Copy the payload: a slice would keep its whole Raft log entry in memory.
            value: Some(Bytes::copy_from_slice(&message.payload)),
            headers: decoded
                .headers
                .iter()
                .map(|(name, value)| (lossy_text(name), Some(Bytes::copy_from_slice(value))))
                .collect(),
            ..Self::default()
        }
    }

    pub(super) fn header(&self, name: &str) -> Option<&[u8]> {
        self.headers
            .iter()
            .rfind(|(header_name, _)| header_name == name)?
            .1
            .as_deref()
    }

    pub(super) fn bytes(&self) -> usize {
        let size = |name: &str, value: &Option<Bytes>| {
            ITEM_OVERHEAD_BYTES + name.len() + value.as_ref().map_or(0, Bytes::len)
        };
        let headers: usize = self.headers.iter().map(|(name, value)| size(name, value)).sum();
        let encoded = self.amqp_properties.as_ref().or(self.header_block.as_ref());
        headers + encoded.map_or(0, Vec::len) + size(&self.address, &self.key) + size("", &self.value)
    }
}

/// Whether a principal may read a stream's message.
pub(super) fn is_readable(message: &StoredMessage, principal: &Principal) -> bool {
    let subject: &[u8] = &message.subject;
    principal.may_read_stored(subject) && (is_internal(subject) || principal.may_receive(subject))
}

/// Whether a queue's message was originally published to a subject that a deny rule covers. Another user's binding can route it
/// into the queue.
pub(super) fn is_from_denied_topic(message: &StoredMessage, principal: &Principal) -> bool {
    let is_denied = |exchange: &str, key: &[u8]| {
        exchange == topics::EXCHANGE && principal.denies_any(&topics::subject_of(key), WildcardScope::All)
    };
    principal.is_restricted()
        && (principal.denies_subscription_copy(&message.subject)
            || mainstem_message::route(&message.headers)
                .is_some_and(|(exchange, key)| is_denied(&exchange, &key))
            || Deaths::read(&message.headers).0.iter().any(|death| {
                death
                    .routing_keys
                    .iter()
                    .any(|key| is_denied(&death.exchange, key.as_bytes()))
            }))
}

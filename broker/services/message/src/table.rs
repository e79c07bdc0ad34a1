//! The conversion table: property names in a block, which headers may set them, and which source wins.
//!
//! Common names are those of RabbitMQ's STOMP plugin. MQTT's fields are stored under their own names and converted on read.

pub(crate) use mainstem_core::telemetry::{KAFKA_KEY, MESSAGE_ID};
use mainstem_core::telemetry::{NATS_MESSAGE_ID, TRACEPARENT, TRACESTATE};

use crate::block::{self, Header, Tag};

pub(crate) const CONTENT_TYPE: &str = "content-type";
pub(crate) const CORRELATION_ID: &str = "correlation-id";
pub(crate) const REPLY_TO: &str = "reply-to";
/// In milliseconds.
pub(crate) const EXPIRATION: &str = "expiration";
pub(crate) const PRIORITY: &str = "priority";
pub(crate) const USER_ID: &str = "user-id";
/// The ID of a topic that has forwarded the message; one line for each.
pub(crate) const VIA: &str = "Mainstem-Via";

pub(crate) const MQTT_CONTENT_TYPE: &str = "MQTT-Content-Type";
pub(crate) const MQTT_CORRELATION: &str = "MQTT-Correlation-Data";
pub(crate) const MQTT_RESPONSE_TOPIC: &str = "MQTT-Response-Topic";
/// In seconds.
pub(crate) const MQTT_EXPIRY: &str = "MQTT-Expiry";
pub(crate) const MQTT_PAYLOAD_FORMAT: &str = "MQTT-Payload-Format";
pub(crate) const MQTT_QOS: &str = "MQTT-QoS";
pub(crate) const MQTT_RETAIN: &str = "MQTT-Retain";
pub(crate) const MQTT_PUBLISHER: &str = "MQTT-Publisher";

pub(crate) const EXCHANGE: &str = "AMQP-Exchange";
pub(crate) const ROUTING_KEY: &str = "AMQP-Routing-Key";
/// Additional routing keys, one per line, for dead-lettering and delays.
pub(crate) const CC: &str = "AMQP-CC";
pub(crate) const BCC: &str = "AMQP-BCC";
/// The encoded AMQP properties in base64, if the other lines do not reproduce them exactly.
pub(crate) const AMQP_PROPERTIES: &str = "AMQP-Properties";
/// The sections of an AMQP 1.0 message without its payload, in base64 (format 7).
pub(crate) const AMQP_SECTIONS: &str = "AMQP-Sections";
/// The annotations that AMQP 1.0 consumers have added to a message, in base64 (format 7).
pub(crate) const AMQP_ANNOTATIONS: &str = "AMQP-Annotations";
/// The time at which a delayed message is due, in milliseconds since the Unix epoch.
pub(crate) const DUE: &str = "AMQP-Due";
/// The delayed exchanges that route a message when it is due, one per line, unless it was published to one (format 7).
pub(crate) const DELAYED_BY: &str = "AMQP-Delayed-By";
pub(crate) const DEATHS: &str = "x-death";
/// The delay that a delayed-message exchange applies, in milliseconds.
pub const DELAY: &str = "x-delay";
/// A message's position in a stream queue.
pub const OFFSET: &str = "x-stream-offset";

pub(crate) const STOMP_MESSAGE_ID: &str = "amqp-message-id";

/// Properties that the broker acts on or vouches for. A user header never sets them.
const PROTECTED_PROPERTIES: [&str; 5] = [EXPIRATION, PRIORITY, USER_ID, DEATHS, VIA];

/// Properties that only describe a message. A user header of the same name is the fallback for a missing native field.
const DESCRIPTIVE_PROPERTIES: [&str; 11] = [
    CONTENT_TYPE,
    CORRELATION_ID,
    REPLY_TO,
    MESSAGE_ID,
    KAFKA_KEY,
    "content-encoding",
    "type",
    "app-id",
    "cluster-id",
    "timestamp",
    "persistent",
];

fn is_among(names: &[&str], name: &[u8]) -> bool {
    names.iter().any(|known| known.as_bytes() == name)
}

pub(crate) fn has_reserved_prefix(name: &[u8]) -> bool {
    name.starts_with(b"MQTT-") || name.starts_with(b"AMQP-")
}

/// Whether the meaning of this name depends on the line's tag.
pub(crate) fn is_reserved(name: &[u8]) -> bool {
    has_reserved_prefix(name) || is_among(&PROTECTED_PROPERTIES, name) || name == REPLY_TO.as_bytes()
}

pub(crate) fn is_property(name: &[u8]) -> bool {
    is_reserved(name) || is_among(&DESCRIPTIVE_PROPERTIES, name)
}

/// Whether the broker may add a header of this name as a trace context.
pub(crate) fn is_context(name: &[u8]) -> bool {
    is_among(&[TRACEPARENT, TRACESTATE], name)
}

impl Header<'_> {
    /// Whether the header may fill the AMQP property of the same name.
    pub(crate) fn may_set_property(&self) -> bool {
        self.tag.is_trusted() || is_among(&DESCRIPTIVE_PROPERTIES, &self.name)
    }

    /// Ranks headers that set the same property. The lowest rank wins: native fields, then `MQTT-*` headers, then common names.
    pub(crate) fn precedence(&self) -> u8 {
        match self.tag {
            Tag::Property => 0,
            Tag::Plain | Tag::Literal if self.name.starts_with(b"MQTT-") => 1,
            _ => 2,
        }
    }

    /// Converts an `MQTT-*` property header to its cross-protocol name and unit, such as `MQTT-Expiry` (seconds) to `expiration`
    /// (milliseconds).
    pub(crate) fn to_common(&self) -> Option<Self> {
        let (name, value) = match self.tag {
            Tag::User => return None,
            _ if self.is(MQTT_CONTENT_TYPE) => (CONTENT_TYPE, self.value.clone()),
            _ if self.is(MQTT_CORRELATION) => (CORRELATION_ID, self.value.clone()),
            Tag::Property if self.is(MQTT_EXPIRY) => {
                let ttl_ms = u64::from(self.number::<u32>()?) * 1000;
                (EXPIRATION, ttl_ms.to_string().into_bytes().into())
            }
            _ => return None,
        };
        Some(Self {
            tag: self.tag,
            name: name.as_bytes().into(),
            value,
        })
    }

    /// Whether no client sees this as a header: the `MQTT-QoS` marker added by [`with_qos`](crate::with_qos), or a part of an
    /// AMQP 1.0 message.
    pub(crate) fn is_hidden(&self) -> bool {
        self.tag == Tag::Property && is_among(&[MQTT_QOS, AMQP_SECTIONS, AMQP_ANNOTATIONS], &self.name)
    }
}

/// The headers for AMQP and STOMP readers: under common names, and in order of precedence.
pub(crate) fn common_headers(block: &[u8]) -> Vec<Header<'_>> {
    let mut headers: Vec<_> = block::headers(block).collect();
    headers.sort_by_key(Header::precedence);
    headers.retain_mut(|header| {
        if let Some(common) = header.to_common() {
            *header = common;
        }
        let is_private =
            header.name.starts_with(b"MQTT-") || is_among(&[AMQP_PROPERTIES, CC, BCC], &header.name);
        !(header.name.is_empty() || header.is_hidden() || is_private && header.tag.is_trusted())
    });
    headers
}

pub(crate) fn message_id<'h, 'a>(headers: &'h [Header<'a>]) -> Option<&'h Header<'a>> {
    let named = |name| headers.iter().find(|header| header.is(name));
    [MESSAGE_ID, NATS_MESSAGE_ID].into_iter().find_map(named)
}

/// The correlation ID, if the publisher set it in a native field.
pub(crate) fn native_correlation(block: &[u8]) -> Option<Header<'_>> {
    let mut properties = block::lines(block).filter(|line| line.tag() == Tag::Property);
    Some(
        properties
            .find(|line| line.is(CORRELATION_ID) || line.is(MQTT_CORRELATION))?
            .decode(),
    )
}

/// The extra header that NATS and Kafka readers get for a native MQTT field: the same value under its common name, unless a
/// header already has that name.
pub(crate) fn alias<'a>(block: &[u8], header: &Header<'a>) -> Option<Header<'a>> {
    let common = header.to_common().filter(|_| header.tag == Tag::Property)?;
    block::lines(block)
        .all(|line| *line.name != *common.name)
        .then_some(common)
}

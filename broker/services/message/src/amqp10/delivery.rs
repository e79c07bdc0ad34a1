//! Builds the message that an AMQP 1.0 consumer receives, from the header block and payload of any protocol.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use mainstem_core::telemetry::TRACEPARENT;
use wire_amqp10::{Body, Encoded, Field, Header, Map, Message, Section, Value};

use super::convert::{from_basic_properties, named_entries};
use crate::amqp::DecodedMessage;
use crate::block::{self, Tag};
use crate::deaths::{self, Death, Deaths};
use crate::routing;
use crate::table::{AMQP_ANNOTATIONS, AMQP_SECTIONS, DEATHS, EXCHANGE, OFFSET, PRIORITY, ROUTING_KEY};

/// What a consumer is told about the earlier deliveries of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Acquisition {
    pub is_first: bool,
    pub failed_deliveries: u32,
}

/// A decoded header block.
#[derive(Debug, Default)]
pub struct StoredMessage {
    header: Header,
    /// The [stored sections](super::stored_sections).
    sections: Vec<u8>,
    /// Whether an AMQP 1.0 client has published the message.
    is_native: bool,
    exchange: Vec<u8>,
    /// The annotations that the broker adds, such as the routing key.
    broker_annotations: Vec<(Cow<'static, str>, Encoded)>,
    /// The encoded map of annotations that consumers have added.
    consumer_annotations: Vec<u8>,
}

fn text(bytes: &[u8]) -> Encoded {
    Encoded::new(&Value::String(&String::from_utf8_lossy(bytes)))
}

fn encode_death(death: &Death) -> Encoded {
    let keys = Encoded::array(death.routing_keys.iter().map(|key| Value::String(key)));
    let time_ms = i64::try_from(death.time.saturating_mul(1000)).unwrap_or(i64::MAX);
    let ttl_ms = death
        .original_expiration
        .as_ref()
        .and_then(|text| text.parse().ok());
    let fields = [
        ("queue", Value::String(&death.queue)),
        ("reason", Value::Symbol(&death.reason)),
        ("count", Value::ULong(death.count)),
        ("first-time", Value::Timestamp(time_ms)),
        ("exchange", Value::String(&death.exchange)),
        ("routing-keys", keys.value()),
    ];
    Encoded::fields(
        fields
            .into_iter()
            .chain(ttl_ms.map(|ttl_ms| ("ttl", Value::UInt(ttl_ms)))),
    )
}

impl StoredMessage {
    /// Decodes the header block of a message that is stored in `queue`.
    pub fn read(block: &[u8], queue: &str) -> Self {
        let mut message = Self::default();
        let mut key = Cow::from(queue.as_bytes());
        let mut is_dead_letter = false;
        for line in block::lines(block) {
            let tag = line.tag();
            let binary = || STANDARD_NO_PAD.decode(line.raw_value()).unwrap_or_default();
            if line.is(AMQP_SECTIONS) && tag == Tag::Property {
                message.sections = binary();
                message.is_native = true;
            } else if line.is(AMQP_ANNOTATIONS) && tag == Tag::Property {
                message.consumer_annotations = binary();
            } else if line.is("persistent") && tag == Tag::Property {
                message.header.durable = line.raw_value() == b"true";
            } else if !tag.is_trusted() {
                continue;
            } else if line.is(EXCHANGE) {
                message.exchange = line.decode().value.into_owned();
            } else if line.is(ROUTING_KEY) {
                key = line.decode().value;
            } else if line.is(PRIORITY) {
                message.header.priority = line.decode().number();
            } else if routing::is_ttl(line) {
                message.header.ttl =
                    routing::ttl_ms(block).map(|ttl_ms| ttl_ms.try_into().unwrap_or(u32::MAX));
            } else if line.is(OFFSET)
                && let Some(offset) = line.decode().number()
            {
                message.annotate(OFFSET, Encoded::new(&Value::Long(offset)));
            } else if line.is(DEATHS) {
                is_dead_letter = true;
                let deaths: Vec<_> = Deaths::read(block).0.iter().map(encode_death).collect();
                message.annotate("x-opt-deaths", Encoded::array(deaths.iter().map(Encoded::value)));
            } else if deaths::is_history(line.name) && tag == Tag::Property {
                let name = String::from_utf8_lossy(line.name).into_owned();
                message.annotate(name, text(&line.decode().value));
            }
        }
        // A JMS client discards an expired message unseen, which would delete the dead letter.
        if is_dead_letter && let Some(sections) = super::without_expiry(&message.sections) {
            message.sections = sections;
        }
        message.annotate("x-exchange", text(&message.exchange));
        message.annotate("x-routing-key", text(&key));
        if !message.is_native {
            let basic = DecodedMessage::read(block, queue).properties;
            let basic = wire_amqp::Properties::parse(&basic).unwrap_or_default();
            message.header.durable = basic.delivery_mode == Some(2);
            message.sections = from_basic_properties(&basic);
        } else if let Some(context) = block::lines(block).find(|line| line.is(TRACEPARENT))
            && message.sections().application_properties.get(TRACEPARENT) == Value::Null
        {
            // The broker has started this trace, and must not change the bare message.
            message.annotate("x-opt-traceparent", text(context.raw_value()));
        }
        message
    }

    fn annotate(&mut self, name: impl Into<Cow<'static, str>>, value: Encoded) {
        let name = name.into();
        self.broker_annotations.retain(|(known, _)| *known != name);
        self.broker_annotations.push((name, value));
    }

    /// Whether the message's properties have the types that its publisher gave them, because that used AMQP 1.0.
    pub fn is_native(&self) -> bool {
        self.is_native
    }

    /// The message without its payload, and without the annotations that were added after it was published.
    pub fn sections(&self) -> Message<'_> {
        Message {
            header: self.header,
            ..Message::parse(&self.sections).unwrap_or_default()
        }
    }

    /// The exchange that the message was published to.
    pub fn exchange(&self) -> &[u8] {
        &self.exchange
    }

    /// The annotations that consumers have added, if any.
    pub fn consumer_annotations(&self) -> Option<Map<'_>> {
        Value::parse(&mut &*self.consumer_annotations)
            .and_then(Map::decode)
            .ok()
    }

    /// Appends the whole message.
    pub fn write(&self, out: &mut Vec<u8>, payload: &[u8], acquisition: Acquisition) {
        let message = self.sections();
        let header = Header {
            first_acquirer: acquisition.is_first,
            delivery_count: Some(acquisition.failed_deliveries).filter(|count| *count > 0),
            ..self.header
        };
        header.encode(out);

        // The broker's annotations replace those of consumers, which replace the publisher's.
        let is_from_broker = |name: &str| self.broker_annotations.iter().any(|(known, _)| known == name);
        let added = self.consumer_annotations().unwrap_or_default();
        let is_replaced =
            |name: &str| is_from_broker(name) || named_entries(added).any(|(known, _)| known == name);
        let from_publisher = message
            .annotations
            .iter()
            .filter(|(key, _)| !key.text().is_some_and(is_replaced));
        let from_consumers = added
            .iter()
            .filter(|(key, _)| !key.text().is_some_and(is_from_broker));
        let from_broker = self.broker_annotations.iter();
        let from_broker = from_broker.map(|(name, value)| (Value::Symbol(name), value.value()));
        Section::MessageAnnotations.write_map(out, from_publisher.chain(from_consumers).chain(from_broker));

        out.extend_from_slice(message.encoded_properties);
        let body = match message.body {
            Body::Plain { constructor, .. } => Body::Plain {
                constructor,
                bytes: payload,
            },
            Body::Missing if self.is_native => Body::Sections(payload),
            Body::Missing if is_encoded_body(payload) => Body::Sections(payload),
            Body::Missing => Body::data(payload),
            null => null,
        };
        body.write(out);
        out.extend_from_slice(message.footer);
    }
}

/// Whether the payload consists of body sections and nothing else, with which it could forge properties.
fn is_encoded_body(payload: &[u8]) -> bool {
    Message::parse(payload).is_ok_and(|message| {
        let mut body = Vec::new();
        message.body.write(&mut body);
        !body.is_empty() && body.len() == payload.len()
    })
}

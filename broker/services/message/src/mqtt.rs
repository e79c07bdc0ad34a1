//! The flags and MQTT 5 properties of a PUBLISH packet.

use wire_mqtt::{Property, QoS};

use crate::block::{self, Header, Tag, Writer};
use crate::escape::{self, Part};
use crate::reply;
use crate::table::{
    AMQP_PROPERTIES, CONTENT_TYPE, CORRELATION_ID, EXPIRATION, MQTT_CONTENT_TYPE, MQTT_CORRELATION,
    MQTT_EXPIRY, MQTT_PAYLOAD_FORMAT, MQTT_PUBLISHER, MQTT_QOS, MQTT_RESPONSE_TOPIC, MQTT_RETAIN,
};

/// The flags with which a message was published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Envelope {
    pub qos: QoS,
    pub retain: bool,
    /// Identifies the publisher, if it has No Local subscriptions.
    pub publisher: Option<u32>,
}

/// Builds the header block for a PUBLISH packet or a will.
pub fn encode<'a>(envelope: Envelope, properties: impl Iterator<Item = Property<'a>>) -> Vec<u8> {
    let mut writer = Writer::default();
    let is_stored = envelope.qos != QoS::AtMostOnce;
    if is_stored {
        writer.write_plain(MQTT_QOS, [b'0' + envelope.qos as u8]);
    }
    if envelope.retain {
        writer.write_plain(MQTT_RETAIN, "1");
    }
    if let Some(publisher) = envelope.publisher.filter(|_| is_stored) {
        writer.write_plain(MQTT_PUBLISHER, publisher.to_string());
    }
    for property in properties {
        match property {
            Property::PayloadIsText(is_text) => {
                writer.write_property(MQTT_PAYLOAD_FORMAT, [b'0' + u8::from(is_text)])
            }
            Property::ExpiryS(seconds) => writer.write_property(MQTT_EXPIRY, seconds.to_string()),
            Property::ContentType(text) => writer.write_property(MQTT_CONTENT_TYPE, text),
            Property::ResponseTopic(topic) => writer.write_property(MQTT_RESPONSE_TOPIC, topic),
            Property::CorrelationData(data) => writer.write_property(MQTT_CORRELATION, data),
            Property::User(name, value) => writer.write_user(name.as_bytes(), value.as_bytes()),
        }
    }
    writer.finish()
}

/// The flags and properties that an MQTT subscriber receives with the topic and payload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decoded {
    pub envelope: Envelope,
    pub expiry_s: Option<u32>,
    /// The encoded properties, except the expiry, which counts down.
    pub properties: Vec<u8>,
}

/// Converts a header block to MQTT flags and properties. `live_reply` is the reply subject of a message that is delivered
/// without being stored, or empty.
pub fn decode(block: &[u8], live_reply: &[u8]) -> Decoded {
    let mut decoder = Decoder::default();
    let mut rest = Vec::new();
    // Earlier releases did not tag the user properties of the messages that they stored for sessions.
    let mut converts_plain = true;
    for header in block::headers(block) {
        if decoder.read_envelope_header(&header) {
            converts_plain &= header.tag != Tag::Plain;
        } else {
            rest.push(header)
        }
    }
    if rest.is_empty() && live_reply.is_empty() {
        return decoder.decoded;
    }
    let is_native_topic = reply::native_address(block).is_some_and(|header| header.is(MQTT_RESPONSE_TOPIC));
    if !is_native_topic
        && let Some(topic) = reply::resolve(block, live_reply).and_then(|to| reply::to_topic(&to))
    {
        decoder.put_once(Property::ResponseTopic(&topic));
    }
    for header in &rest {
        if !decoder.read_mqtt_property(header) && !header.is_trusted(AMQP_PROPERTIES) && !header.is_hidden() {
            decoder.put_user_property(header);
        }
    }
    rest.retain(|header| header.tag != Tag::User && (converts_plain || header.tag != Tag::Plain));
    rest.iter()
        .for_each(|header| decoder.read_common_property(header));
    decoder.decoded
}

#[derive(Default)]
struct Decoder {
    decoded: Decoded,
    /// Bitmask of the properties that `put_once` has already written.
    written: u8,
}

impl Decoder {
    /// Consumes the header if it is part of the envelope, and returns whether it did.
    fn read_envelope_header(&mut self, header: &Header<'_>) -> bool {
        let envelope = &mut self.decoded.envelope;
        if header.is_trusted(MQTT_QOS) {
            envelope.qos = header.number().and_then(QoS::from_bits).unwrap_or_default();
        } else if header.is_trusted(MQTT_RETAIN) {
            envelope.retain = true;
        } else if header.is_trusted(MQTT_PUBLISHER) {
            envelope.publisher = header.number();
        } else {
            return false;
        }
        true
    }

    /// Consumes the header if it is an MQTT property, and returns whether it did.
    fn read_mqtt_property(&mut self, header: &Header<'_>) -> bool {
        let value = &*header.value;
        match std::str::from_utf8(&header.name) {
            _ if header.tag == Tag::User => return false,
            Ok(MQTT_EXPIRY) => self.decoded.expiry_s = header.number(),
            Ok(MQTT_PAYLOAD_FORMAT) => self.put_once(Property::PayloadIsText(value == b"1")),
            Ok(MQTT_CONTENT_TYPE) => self.put_once(Property::ContentType(&escape::to_text(value))),
            Ok(MQTT_CORRELATION) => self.put_once(Property::CorrelationData(value)),
            Ok(MQTT_RESPONSE_TOPIC) if header.tag.is_trusted() || is_topic(value) => {
                self.put_once(Property::ResponseTopic(&escape::to_text(value)));
            }
            _ => return false,
        }
        true
    }

    /// Sets the content type, correlation data or expiry, if still missing, from a header with the cross-protocol name, such as
    /// `content-type`.
    fn read_common_property(&mut self, header: &Header<'_>) {
        if header.is(CONTENT_TYPE) {
            self.put_once(Property::ContentType(&escape::to_text(&*header.value)));
        } else if header.is(CORRELATION_ID) {
            self.put_once(Property::CorrelationData(&header.value));
        } else if header.is(EXPIRATION) && header.tag == Tag::Property {
            let seconds = |ttl_ms: u64| u32::try_from(ttl_ms.div_ceil(1000).max(1)).unwrap_or(u32::MAX);
            self.decoded.expiry_s = self.decoded.expiry_s.or(header.number().map(seconds));
        }
    }

    fn put_user_property(&mut self, header: &Header<'_>) {
        let value = match header.tag {
            // Keys and IDs are often binary, and some clients disconnect on control characters.
            Tag::Property => escape::to_text(escape::to_printable(&header.value, Part::Value)),
            _ => escape::to_text(&*header.value),
        };
        let name = escape::to_text(&*header.name);
        wire_mqtt::encode::property(&mut self.decoded.properties, &Property::User(&name, &value));
    }

    /// Writes a property unless it was already written, since a repeat would be a protocol error.
    fn put_once(&mut self, property: Property<'_>) {
        let bit = match property {
            Property::ContentType(_) => 1,
            Property::CorrelationData(_) => 2,
            Property::ResponseTopic(_) => 4,
            _ => 8,
        };
        if self.written & bit == 0 {
            self.written |= bit;
            wire_mqtt::encode::property(&mut self.decoded.properties, &property);
        }
    }
}

fn is_topic(name: &[u8]) -> bool {
    !name.is_empty() && !name.iter().any(|byte| matches!(byte, b'+' | b'#'))
}

//! Encodes server packets. All functions append to `out`.
//!
//! A string or binary field holds at most 65,535 bytes ([`MAX_FIELD_BYTES`]), and a packet's remaining length is at most 256
//! MiB.

mod connack;

pub use connack::{ConnAck, connack};

use crate::property::id;
use crate::{Property, QoS, ReasonCode, Version};

/// Maximum length of a topic, string or binary field.
pub const MAX_FIELD_BYTES: usize = u16::MAX as usize;

/// The fields of a PUBLISH that precede its properties.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    pub dup: bool,
    pub qos: QoS,
    pub retain: bool,
    pub topic: &'a [u8],
    /// Ignored for QoS 0.
    pub id: u16,
}

/// Encodes a PUBLISH up to its payload. `properties` are already encoded, without their length, and are ignored for 3.x. Returns
/// the offset of the packet ID within the packet (0 for QoS 0), so that one encoding can be patched for each recipient.
#[inline]
pub fn publish_head(
    out: &mut Vec<u8>,
    version: Version,
    head: &Head<'_>,
    properties: &[u8],
    payload_len: usize,
) -> usize {
    let start = out.len();
    let body_len = publish_body_len(version, head.qos, head.topic.len(), properties.len(), payload_len);
    out.reserve(body_len - payload_len + 5);
    out.push(0x30 | u8::from(head.dup) << 3 | (head.qos as u8) << 1 | u8::from(head.retain));
    var_int(out, body_len);
    write_length_prefixed(out, head.topic);
    let mut id_at = 0;
    if head.qos != QoS::AtMostOnce {
        id_at = out.len() - start;
        out.extend_from_slice(&head.id.to_be_bytes());
    }
    if version == Version::V5 {
        var_int(out, properties.len());
        out.extend_from_slice(properties);
    }
    id_at
}

/// Size of a complete PUBLISH on the wire.
pub fn publish_len(
    version: Version,
    qos: QoS,
    topic_len: usize,
    properties_len: usize,
    payload_len: usize,
) -> usize {
    let body_len = publish_body_len(version, qos, topic_len, properties_len, payload_len);
    1 + var_int_len(body_len) + body_len
}

#[inline]
fn publish_body_len(
    version: Version,
    qos: QoS,
    topic_len: usize,
    properties_len: usize,
    payload_len: usize,
) -> usize {
    let id_len = if qos == QoS::AtMostOnce { 0 } else { 2 };
    let properties_len = match version {
        Version::V5 => var_int_len(properties_len) + properties_len,
        _ => 0,
    };
    2 + topic_len + id_len + properties_len + payload_len
}

/// Encodes a message property. Writes nothing if a value exceeds [`MAX_FIELD_BYTES`].
pub fn property(out: &mut Vec<u8>, property: &Property<'_>) {
    match *property {
        Property::PayloadIsText(is_text) => out.extend_from_slice(&[id::PAYLOAD_FORMAT, u8::from(is_text)]),
        Property::ExpiryS(seconds) => u32_property(out, id::MESSAGE_EXPIRY, seconds),
        Property::ContentType(name) => bytes_property(out, id::CONTENT_TYPE, name.as_bytes()),
        Property::ResponseTopic(topic) => bytes_property(out, id::RESPONSE_TOPIC, topic.as_bytes()),
        Property::CorrelationData(data) => bytes_property(out, id::CORRELATION_DATA, data),
        Property::User(key, value) => {
            if key.len().max(value.len()) <= MAX_FIELD_BYTES {
                out.push(id::USER);
                write_length_prefixed(out, key.as_bytes());
                write_length_prefixed(out, value.as_bytes());
            }
        }
    }
}

/// Encodes a Subscription Identifier property; `id` must not be 0.
pub fn subscription_id(out: &mut Vec<u8>, id: u32) {
    out.push(id::SUBSCRIPTION_ID);
    var_int(out, id as usize);
}

/// Encodes a Topic Alias property; `alias` must not be 0.
pub fn topic_alias(out: &mut Vec<u8>, alias: u16) {
    u16_property(out, id::TOPIC_ALIAS, alias);
}

/// Encodes a PUBACK. `code` is omitted for 3.x, as in PUBREC, PUBREL and PUBCOMP.
pub fn puback(out: &mut Vec<u8>, version: Version, id: u16, code: ReasonCode) {
    ack(out, 0x40, version, id, code);
}

pub fn pubrec(out: &mut Vec<u8>, version: Version, id: u16, code: ReasonCode) {
    ack(out, 0x50, version, id, code);
}

pub fn pubrel(out: &mut Vec<u8>, version: Version, id: u16, code: ReasonCode) {
    ack(out, 0x62, version, id, code);
}

pub fn pubcomp(out: &mut Vec<u8>, version: Version, id: u16, code: ReasonCode) {
    ack(out, 0x70, version, id, code);
}

#[inline]
fn ack(out: &mut Vec<u8>, first: u8, version: Version, id: u16, code: ReasonCode) {
    let [high, low] = id.to_be_bytes();
    if version == Version::V5 && code != ReasonCode::SUCCESS {
        out.extend_from_slice(&[first, 3, high, low, code as u8]);
    } else {
        out.extend_from_slice(&[first, 2, high, low]);
    }
}

/// Encodes a SUBACK. For 3.x, every failure code becomes 0x80.
pub fn suback(out: &mut Vec<u8>, version: Version, id: u16, codes: &[ReasonCode]) {
    packet(out, 0x90, |out| {
        out.extend_from_slice(&id.to_be_bytes());
        if version == Version::V5 {
            out.push(0);
            out.extend(codes.iter().map(|&code| code as u8));
        } else {
            out.extend(
                codes
                    .iter()
                    .map(|&code| if code.is_error() { 0x80 } else { code as u8 }),
            );
        }
    });
}

/// Encodes an UNSUBACK. `codes` are omitted for 3.x.
pub fn unsuback(out: &mut Vec<u8>, version: Version, id: u16, codes: &[ReasonCode]) {
    packet(out, 0xb0, |out| {
        out.extend_from_slice(&id.to_be_bytes());
        if version == Version::V5 {
            out.push(0);
            out.extend(codes.iter().map(|&code| code as u8));
        }
    });
}

pub fn pingresp(out: &mut Vec<u8>) {
    out.extend_from_slice(&[0xd0, 0]);
}

/// Encodes a DISCONNECT. MQTT 5 only: a 3.x server just closes the connection.
pub fn disconnect(out: &mut Vec<u8>, code: ReasonCode, reason: &str, server_reference: Option<&str>) {
    packet(out, 0xe0, |out| {
        out.push(code as u8);
        if !reason.is_empty() || server_reference.is_some() {
            with_length(out, |out| {
                write_reason_and_server_reference(out, reason, server_reference)
            });
        }
    });
}

/// Encodes an AUTH packet (MQTT 5 only).
pub fn auth(out: &mut Vec<u8>, code: ReasonCode, method: &str, data: &[u8]) {
    packet(out, 0xf0, |out| {
        out.push(code as u8);
        with_length(out, |out| {
            bytes_property(out, id::AUTHENTICATION_METHOD, method.as_bytes());
            if !data.is_empty() {
                bytes_property(out, id::AUTHENTICATION_DATA, data);
            }
        });
    });
}

fn write_reason_and_server_reference(out: &mut Vec<u8>, reason: &str, server_reference: Option<&str>) {
    if !reason.is_empty() {
        bytes_property(out, id::REASON, reason.as_bytes());
    }
    if let Some(reference) = server_reference {
        bytes_property(out, id::SERVER_REFERENCE, reference.as_bytes());
    }
}

fn packet(out: &mut Vec<u8>, first: u8, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(first);
    with_length(out, write);
}

/// Prefixes the output of `write` with its length as a variable byte integer. Use it only for short data, because the bytes are
/// moved to make room.
fn with_length(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    write(out);
    let end = out.len();
    var_int(out, end - start);
    let length_len = out.len() - end;
    out[start..].rotate_right(length_len);
}

fn u16_property(out: &mut Vec<u8>, id: u8, value: u16) {
    out.push(id);
    out.extend_from_slice(&value.to_be_bytes());
}

fn u32_property(out: &mut Vec<u8>, id: u8, value: u32) {
    out.push(id);
    out.extend_from_slice(&value.to_be_bytes());
}

/// Encodes a string or binary property, or nothing if it exceeds [`MAX_FIELD_BYTES`].
fn bytes_property(out: &mut Vec<u8>, id: u8, bytes: &[u8]) {
    if bytes.len() <= MAX_FIELD_BYTES {
        out.push(id);
        write_length_prefixed(out, bytes);
    }
}

#[inline]
fn write_length_prefixed(out: &mut Vec<u8>, bytes: &[u8]) {
    debug_assert!(bytes.len() <= MAX_FIELD_BYTES);
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

#[inline]
fn var_int(out: &mut Vec<u8>, mut value: usize) {
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline]
fn var_int_len(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn written(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut out);
        out
    }

    #[test]
    fn publish_head_returns_the_packet_id_offset() {
        let mut out = b"before".to_vec();
        let head = Head {
            dup: false,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: b"a/b",
            id: 0x102,
        };
        let at = publish_head(&mut out, Version::V5, &head, b"", 200);
        assert_eq!(out[b"before".len() + at..], [1, 2, 0]);
    }

    #[test]
    fn responses_use_the_shortest_encoding() {
        use ReasonCode as Code;
        for (out, expected) in [
            (
                written(|out| puback(out, Version::V5, 0x102, Code::SUCCESS)),
                &b"\x40\x02\x01\x02"[..],
            ),
            (
                written(|out| puback(out, Version::V5, 1, Code::NO_MATCHING_SUBSCRIBERS)),
                b"\x40\x03\x00\x01\x10",
            ),
            (
                written(|out| pubrec(out, Version::V3_1_1, 1, Code::QUOTA_EXCEEDED)),
                b"\x50\x02\x00\x01",
            ),
            (
                written(|out| pubrel(out, Version::V3_1, 1, Code::SUCCESS)),
                b"\x62\x02\x00\x01",
            ),
            (
                written(|out| disconnect(out, Code::PROTOCOL_ERROR, "", None)),
                b"\xe0\x01\x82",
            ),
            (
                written(|out| disconnect(out, Code::SERVER_MOVED, "go", Some("b"))),
                b"\xe0\x0b\x9d\x09\x1f\x00\x02go\x1c\x00\x01b",
            ),
            (written(pingresp), b"\xd0\x00"),
        ] {
            assert_eq!(out, expected);
        }
    }

    #[test]
    fn suback_and_unsuback_in_each_version() {
        let codes = [ReasonCode::GRANTED_QOS_1, ReasonCode::NOT_AUTHORIZED];
        for version in [Version::V3_1, Version::V3_1_1] {
            assert_eq!(
                written(|out| suback(out, version, 7, &codes)),
                b"\x90\x04\x00\x07\x01\x80"
            );
            assert_eq!(
                written(|out| unsuback(out, version, 7, &codes)),
                b"\xb0\x02\x00\x07"
            );
        }
        assert_eq!(
            written(|out| suback(out, Version::V5, 7, &codes)),
            b"\x90\x05\x00\x07\x00\x01\x87"
        );
        assert_eq!(
            written(|out| unsuback(out, Version::V5, 7, &codes)),
            b"\xb0\x05\x00\x07\x00\x01\x87"
        );
    }

    #[test]
    fn two_byte_remaining_length_precedes_the_body() {
        let codes = [ReasonCode::SUCCESS; 200];
        let out = written(|out| suback(out, Version::V3_1_1, 7, &codes));
        assert_eq!(out[..5], [0x90, 0xca, 0x01, 0x00, 0x07]);
        assert_eq!(out.len(), 205);
    }

    #[test]
    fn oversized_properties_are_omitted() {
        let long = "x".repeat(MAX_FIELD_BYTES + 1);
        assert!(written(|out| property(out, &Property::User("a", &long))).is_empty());
        assert!(written(|out| property(out, &Property::ContentType(&long))).is_empty());
        assert_eq!(
            written(|out| disconnect(out, ReasonCode::SUCCESS, &long, None)),
            b"\xe0\x02\x00\x00"
        );
    }
}

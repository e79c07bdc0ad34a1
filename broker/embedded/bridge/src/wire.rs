//! Decodes incoming packets of either MQTT version, using rumqttc.

use bytes::{Buf as _, BytesMut};
use rumqttc::mqttbytes::v4;
use rumqttc::v5::mqttbytes::{Error, QoS, v5};

pub(crate) use rumqttc::v5::mqttbytes::v5::Publish;

use crate::config::Version;

/// Maximum size of an MQTT packet.
pub(crate) const MAX_PACKET_BYTES: usize = 268_435_460;

/// A packet from a broker.
#[derive(Debug)]
pub(crate) enum Packet {
    ConnAck(ConnAck),
    /// A CONNACK that refuses the connection, with its code and description.
    Refused(u8, String),
    Publish(Publish),
    Ack(Ack),
    /// The reason code of each filter.
    SubAck(Vec<u8>),
    UnsubAck,
    PingResp,
    /// A DISCONNECT, with its reason code and description.
    Disconnect(Option<u8>, String),
}

/// A successful CONNACK, with the broker's limits.
#[derive(Clone, Debug)]
pub(crate) struct ConnAck {
    pub(crate) session_present: bool,
    pub(crate) limits: Limits,
    /// The broker's Server Keep Alive in seconds, if it overrides the requested one.
    pub(crate) keep_alive_s: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Maximum number of in-flight QoS 1 and 2 messages.
    pub(crate) window: usize,
    pub(crate) packet_bytes: usize,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) subscription_ids: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window: usize::from(u16::MAX),
            packet_bytes: MAX_PACKET_BYTES,
            qos: QoS::ExactlyOnce,
            retain: true,
            subscription_ids: false,
        }
    }
}

/// A packet of the QoS 1 or QoS 2 acknowledgement flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) step: AckKind,
    pub(crate) id: u16,
    pub(crate) code: u8,
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AckKind {
    Ack,
    Rec,
    Rel,
    Comp,
}

impl AckKind {
    pub(crate) fn with_id(self, id: u16) -> Ack {
        Ack {
            step: self,
            id,
            code: 0,
        }
    }
}

/// Removes and decodes the next packet in `input`; `None` if it is incomplete.
pub(crate) fn read(version: Version, input: &mut BytesMut) -> Result<Option<Packet>, String> {
    let Some((length, body)) = varint(input.get(1..).unwrap_or_default())? else {
        return Ok(None);
    };
    let first = input[0];
    let size = input.len() - body.len() + length;
    let Some(body) = body.get(..length) else {
        return Ok(None);
    };
    if let Some(packet) = decode_lenient(version, first >> 4, body) {
        input.advance(size);
        return Ok(Some(packet));
    }
    let codes = (body.first().copied(), body.get(1).copied().unwrap_or_default());
    let unreadable = placeholder_publish(first, body);
    let mut frame = input.split_to(size);
    let packet = match version {
        Version::V5 => v5::Packet::read(&mut frame, None)
            .map(|packet| from_v5(packet, codes))
            .map_err(|error| match error {
                Error::InsufficientBytes(_) => "truncated packet; check that the peer supports MQTT 5".into(),
                error => error.to_string(),
            }),
        Version::V3_1_1 => v4::Packet::read(&mut frame, MAX_PACKET_BYTES)
            .map(|packet| from_v3(packet, codes.1))
            .map_err(|error| error.to_string()),
    };
    match packet {
        Ok(None) => Err("packet type is not valid from a server".into()),
        Err(_) if unreadable.is_some() => Ok(unreadable),
        packet => packet,
    }
}

/// Decodes a variable byte integer, and returns it with the remaining bytes; `None` if it is incomplete.
fn varint(bytes: &[u8]) -> Result<Option<(usize, &[u8])>, String> {
    match bytes.iter().take(4).position(|byte| byte & 0x80 == 0) {
        Some(last) => {
            let (digits, rest) = bytes.split_at(last + 1);
            Ok(Some((
                digits
                    .iter()
                    .rfold(0, |value, digit| value << 7 | usize::from(digit & 0x7F)),
                rest,
            )))
        }
        None if bytes.len() < 4 => Ok(None),
        None => Err("malformed length".into()),
    }
}

/// Decodes the packets that rumqttc parses too strictly: brokers send reason codes that the specification does not list for
/// them.
fn decode_lenient(version: Version, kind: u8, body: &[u8]) -> Option<Packet> {
    Some(match (kind, body) {
        (2, [_, code @ 0x80..=0xFF, ..]) if version == Version::V3_1_1 => {
            Packet::Refused(*code, code_name(*code))
        }
        (4..=7, [high, low, rest @ ..]) => Packet::Ack(Ack {
            step: [AckKind::Ack, AckKind::Rec, AckKind::Rel, AckKind::Comp][usize::from(kind - 4)],
            id: u16::from_be_bytes([*high, *low]),
            code: rest.first().copied().unwrap_or_default(),
        }),
        (9, [_, _, codes @ ..]) if version == Version::V3_1_1 => Packet::SubAck(codes.to_vec()),
        (9, [_, _, rest @ ..]) => {
            let (properties, rest) = varint(rest).ok()??;
            Packet::SubAck(rest.get(properties..)?.to_vec())
        }
        (11, _) => Packet::UnsubAck,
        (14, []) => Packet::Disconnect(None, "disconnected".into()),
        (14, [code]) => Packet::Disconnect(Some(*code), code_name(*code)),
        _ => return None,
    })
}

/// Returns a placeholder for a PUBLISH that does not parse. It has no topic, so it is counted as undeliverable instead of being
/// resent forever.
fn placeholder_publish(first: u8, mut body: &[u8]) -> Option<Packet> {
    let topic_bytes = body.try_get_u16().ok().filter(|_| first >> 4 == 3)?;
    let qos = qos(first >> 1 & 3);
    let pkid = if qos == QoS::AtMostOnce {
        0
    } else {
        body.get(usize::from(topic_bytes)..)?.try_get_u16().ok()?
    };
    Some(Packet::Publish(Publish {
        qos,
        pkid,
        ..Publish::default()
    }))
}

pub(crate) fn code_name(code: u8) -> String {
    if code == 0x88 {
        return "server unavailable".into();
    }
    v5::DisconnectReasonCode::try_from(code)
        .map_or_else(|_| format!("code {code}"), |code| describe_code(&code, None))
}

/// Returns a 64-bit digest: the length in the upper half, and the CRC-32C in the lower. It is 0 only for empty input. Digests
/// are persisted, so this must not change.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    (bytes.len() as u64) << 32 | u64::from(crc_fast::crc32_iscsi(bytes))
}

/// Converts an MQTT 5 packet. `codes` are the first two bytes of the body, which hold the reason codes of DISCONNECT and
/// CONNACK.
fn from_v5(packet: v5::Packet, codes: (Option<u8>, u8)) -> Option<Packet> {
    Some(match packet {
        v5::Packet::ConnAck(ack) if ack.code == v5::ConnectReturnCode::Success => {
            let properties = ack.properties.as_ref();
            let defaults = Limits::default();
            Packet::ConnAck(ConnAck {
                session_present: ack.session_present,
                limits: Limits {
                    window: properties
                        .and_then(|properties| properties.receive_max)
                        .map_or(defaults.window, usize::from),
                    packet_bytes: properties
                        .and_then(|properties| properties.max_packet_size)
                        .map_or(defaults.packet_bytes, |bytes| bytes as usize),
                    qos: match properties.and_then(|properties| properties.max_qos) {
                        Some(0) => QoS::AtMostOnce,
                        Some(1) => QoS::AtLeastOnce,
                        _ => defaults.qos,
                    },
                    retain: properties.and_then(|properties| properties.retain_available) != Some(0),
                    subscription_ids: properties
                        .and_then(|properties| properties.subscription_identifiers_available)
                        != Some(0),
                },
                keep_alive_s: properties.and_then(|properties| properties.server_keep_alive),
            })
        }
        v5::Packet::ConnAck(ack) => {
            let reason = ack.properties.and_then(|properties| properties.reason_string);
            Packet::Refused(codes.1, describe_code(&ack.code, reason))
        }
        v5::Packet::Publish(publish) => Packet::Publish(publish),
        v5::Packet::PingResp(_) => Packet::PingResp,
        v5::Packet::Disconnect(disconnect) => {
            let reason = disconnect
                .properties
                .and_then(|properties| properties.reason_string);
            Packet::Disconnect(codes.0, describe_code(&disconnect.reason_code, reason))
        }
        _ => return None,
    })
}

/// Formats a reason code's name as lower-case words, followed by the broker's reason string.
fn describe_code(code: &impl std::fmt::Debug, reason: Option<String>) -> String {
    let mut text = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_uppercase() && !text.is_empty() {
            text.push(' ');
        }
        text.extend(letter.to_lowercase());
    }
    match reason {
        // Escape it, because it ends up in a log line.
        Some(reason) => format!("{text} ({})", reason.escape_debug()),
        None => text,
    }
}

fn from_v3(packet: v4::Packet, code: u8) -> Option<Packet> {
    Some(match packet {
        v4::Packet::ConnAck(ack) if ack.code == v4::ConnectReturnCode::Success => Packet::ConnAck(ConnAck {
            session_present: ack.session_present,
            limits: Limits::default(),
            keep_alive_s: None,
        }),
        v4::Packet::ConnAck(ack) => Packet::Refused(code, describe_code(&ack.code, None)),
        v4::Packet::Publish(publish) => Packet::Publish(Publish {
            dup: publish.dup,
            qos: qos(publish.qos as u8),
            retain: publish.retain,
            topic: publish.topic.into(),
            pkid: publish.pkid,
            payload: publish.payload,
            properties: None,
        }),
        v4::Packet::PingResp => Packet::PingResp,
        _ => return None,
    })
}

pub(crate) fn qos(number: u8) -> QoS {
    match number {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_is_read_only_when_complete() {
        let mut input = BytesMut::from(&[0x40, 2, 0][..]);
        assert!(read(Version::V5, &mut input).unwrap().is_none());
        input.extend_from_slice(&[7]);
        let packet = read(Version::V5, &mut input).unwrap();
        assert!(matches!(packet, Some(Packet::Ack(ack)) if ack == AckKind::Ack.with_id(7)));
        assert!(input.is_empty());
    }

    #[test]
    fn a_truncated_body_is_an_error() {
        // CONNACK of 3.1.1, read as one of 5.
        let mut input = BytesMut::from(&[0x20, 2, 0, 1][..]);
        assert!(read(Version::V5, &mut input).is_err());
    }

    #[test]
    fn disconnect_is_read_with_and_without_a_reason() {
        for (bytes, expected) in [
            (&[0xE0, 1, 0x8E][..], "session taken over"),
            (&[0xE0, 2, 0x8B, 0][..], "server shutting down"),
            (&[0xE0, 1, 1][..], "code 1"),
            (&[0xE0, 0][..], "disconnected"),
        ] {
            let packet = read(Version::V5, &mut BytesMut::from(bytes));
            assert!(
                matches!(&packet, Ok(Some(Packet::Disconnect(_, why))) if why == expected),
                "{packet:?}"
            );
        }
        let truncated = read(Version::V5, &mut BytesMut::from(&[0xE0, 1][..]));
        assert!(matches!(truncated, Ok(None)));
    }

    #[test]
    fn a_publish_that_does_not_parse_keeps_its_id() {
        let packet = read(
            Version::V3_1_1,
            &mut BytesMut::from(&[0x32, 5, 0, 1, 0xFF, 0, 7][..]),
        );
        assert!(
            matches!(packet, Ok(Some(Packet::Publish(message))) if message.pkid == 7 && message.topic.is_empty())
        );
    }

    #[test]
    fn reason_codes_are_formatted_as_words() {
        let text = describe_code(&v5::ConnectReturnCode::BadUserNamePassword, Some("no\n".into()));
        assert_eq!(text, "bad user name password (no\\n)");
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(bytes: Vec<u8>, kind in 0..16_u8) {
            for version in [Version::V3_1_1, Version::V5] {
                let mut packet = vec![kind << 4, bytes.len().min(127) as u8];
                packet.extend(bytes.iter().take(127));
                let _ = read(version, &mut BytesMut::from(&packet[..]));
                let _ = read(version, &mut BytesMut::from(&bytes[..]));
            }
        }
    }
}

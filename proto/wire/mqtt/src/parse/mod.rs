//! Parses client packets.

mod connect;
#[cfg(test)]
mod malformed;
mod publish;
mod subscribe;

use crate::property::{AllowedProperties, Field, id, ignore_property, properties};
use crate::read::{Reader, var_int};
use crate::{Ack, Auth, Disconnect, Packet, ProtocolError, ReasonCode, Version};

/// Result of parsing the start of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A complete packet and its size on the wire.
    Packet(Packet<'a>, usize),
    /// A valid prefix of a packet.
    Incomplete {
        /// Size of the complete packet; 0 if not yet known.
        total: usize,
    },
}

/// Packet types: the high four bits of the first byte.
mod kind {
    pub const CONNECT: u8 = 1;
    pub const PUBLISH: u8 = 3;
    pub const PUBACK: u8 = 4;
    pub const PUBREC: u8 = 5;
    pub const PUBREL: u8 = 6;
    pub const PUBCOMP: u8 = 7;
    pub const SUBSCRIBE: u8 = 8;
    pub const UNSUBSCRIBE: u8 = 10;
    pub const PINGREQ: u8 = 12;
    pub const DISCONNECT: u8 = 14;
    pub const AUTH: u8 = 15;
}

/// Parses the first packet of `data`, without keeping state or allocating.
///
/// `version` is the connection's protocol version. It is `None` before CONNECT, when any other packet is a protocol error.
///
/// # Errors
/// The packet is invalid. Errors in the fixed header, including a size above `max_packet_bytes`, are reported without waiting
/// for the body.
#[inline]
pub fn parse(
    data: &[u8],
    version: Option<Version>,
    max_packet_bytes: usize,
) -> Result<Parsed<'_>, ProtocolError> {
    let Some((&first, rest)) = data.split_first() else {
        return Ok(Parsed::Incomplete { total: 0 });
    };
    check_first_byte(first, version)?;
    let Some((body_len, length_len)) = var_int(rest)? else {
        return Ok(Parsed::Incomplete { total: 0 });
    };
    let start = 1 + length_len;
    let total = start + body_len as usize;
    if total > max_packet_bytes {
        return Err(ProtocolError::new(
            ReasonCode::PACKET_TOO_LARGE,
            "packet exceeds the server's maximum packet size (see mqtt.max_packet)",
        ));
    }
    let Some(body) = data.get(start..total) else {
        return Ok(Parsed::Incomplete { total });
    };
    let packet = match version {
        Some(version) if first >> 4 == kind::PUBLISH => {
            Packet::Publish(publish::publish(first, body, version)?)
        }
        Some(version) => parse_non_publish(first, body, version)?,
        None => Packet::Connect(connect::connect(first, body)?),
    };
    Ok(Parsed::Packet(packet, total))
}

/// Checks that the packet type is allowed at this point and that its flags are valid.
#[inline]
fn check_first_byte(first: u8, version: Option<Version>) -> Result<(), ProtocolError> {
    if version.is_some() && first >> 4 == kind::PUBLISH {
        return publish::check_flags(first);
    }
    check_non_publish_first_byte(first, version)
}

fn check_non_publish_first_byte(first: u8, version: Option<Version>) -> Result<(), ProtocolError> {
    let flags = match (first >> 4, version) {
        // The valid flags depend on the version, which comes later in the packet.
        (kind::CONNECT, None) => return Ok(()),
        (_, None) => return Err(ProtocolError::protocol("the first packet is not a CONNECT")),
        (kind::CONNECT, Some(_)) => return Err(ProtocolError::protocol("duplicate CONNECT")),
        (kind::PUBREL | kind::SUBSCRIBE | kind::UNSUBSCRIBE, _) => 0b0010,
        (kind::PUBACK | kind::PUBREC | kind::PUBCOMP | kind::PINGREQ | kind::DISCONNECT, _) => 0,
        (kind::AUTH, Some(Version::V5)) => 0,
        _ => return Err(ProtocolError::protocol("packet type is not valid from a client")),
    };
    // In 3.1 these bits are a QoS and a DUP flag, or are unused.
    if first & 0x0f != flags && version != Some(Version::V3_1) {
        return Err(ProtocolError::malformed("invalid fixed header flags"));
    }
    Ok(())
}

#[inline(never)]
fn parse_non_publish(first: u8, body: &[u8], version: Version) -> Result<Packet<'_>, ProtocolError> {
    let reader = Reader::new(body);
    Ok(match first >> 4 {
        kind::PUBACK => Packet::PubAck(parse_ack(reader, version, PUBACK_PUBREC_CODES)?),
        kind::PUBREC => Packet::PubRec(parse_ack(reader, version, PUBACK_PUBREC_CODES)?),
        kind::PUBREL => Packet::PubRel(parse_ack(reader, version, PUBREL_PUBCOMP_CODES)?),
        kind::PUBCOMP => Packet::PubComp(parse_ack(reader, version, PUBREL_PUBCOMP_CODES)?),
        kind::SUBSCRIBE => Packet::Subscribe(subscribe::subscribe(reader, version)?),
        kind::UNSUBSCRIBE => Packet::Unsubscribe(subscribe::unsubscribe(reader, version)?),
        kind::DISCONNECT => Packet::Disconnect(parse_disconnect(reader, version)?),
        kind::AUTH => Packet::Auth(parse_auth(reader)?),
        // `check_first_byte` has refused all other types.
        _ => reader.end().map(|()| Packet::PingReq)?,
    })
}

/// Reason codes valid in PUBACK and PUBREC.
const PUBACK_PUBREC_CODES: &[ReasonCode] = &[
    ReasonCode::SUCCESS,
    ReasonCode::NO_MATCHING_SUBSCRIBERS,
    ReasonCode::UNSPECIFIED_ERROR,
    ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR,
    ReasonCode::NOT_AUTHORIZED,
    ReasonCode::TOPIC_NAME_INVALID,
    ReasonCode::PACKET_IDENTIFIER_IN_USE,
    ReasonCode::QUOTA_EXCEEDED,
    ReasonCode::PAYLOAD_FORMAT_INVALID,
];

/// Reason codes valid in PUBREL and PUBCOMP.
const PUBREL_PUBCOMP_CODES: &[ReasonCode] = &[ReasonCode::SUCCESS, ReasonCode::PACKET_IDENTIFIER_NOT_FOUND];

const ACK_PROPERTIES: AllowedProperties = AllowedProperties::new(&[id::REASON]);

fn parse_ack(mut reader: Reader<'_>, version: Version, codes: &[ReasonCode]) -> Result<Ack, ProtocolError> {
    let id = reader.packet_id()?;
    let mut code = ReasonCode::SUCCESS;
    if version == Version::V5 && !reader.is_empty() {
        code = reason_code(reader.u8()?)?;
        if !codes.contains(&code) {
            return Err(ProtocolError::protocol(
                "reason code is not valid for this packet type",
            ));
        }
        if !reader.is_empty() {
            properties(&mut reader, ACK_PROPERTIES, ignore_property)?;
        }
    }
    reader.end()?;
    Ok(Ack { id, code })
}

fn reason_code(value: u8) -> Result<ReasonCode, ProtocolError> {
    ReasonCode::from_u8(value).ok_or(ProtocolError::protocol("unknown reason code"))
}

fn parse_disconnect(mut reader: Reader<'_>, version: Version) -> Result<Disconnect<'_>, ProtocolError> {
    const ALLOWED: AllowedProperties =
        AllowedProperties::new(&[id::SESSION_EXPIRY, id::SERVER_REFERENCE, id::REASON]);

    let mut disconnect = Disconnect {
        code: ReasonCode::NORMAL_DISCONNECTION,
        session_expiry_s: None,
        reason: "",
    };
    if version == Version::V5 && !reader.is_empty() {
        // Reason codes reserved for servers are accepted: like any nonzero code, they cause the will message to be published.
        disconnect.code = reason_code(reader.u8()?)?;
        if !reader.is_empty() {
            properties(&mut reader, ALLOWED, |field| {
                match field {
                    Field::SessionExpiry(seconds) => disconnect.session_expiry_s = Some(seconds),
                    Field::Reason(reason) => disconnect.reason = reason,
                    _ => {}
                }
                Ok(())
            })?;
        }
    }
    reader.end()?;
    Ok(disconnect)
}

fn parse_auth(mut reader: Reader<'_>) -> Result<Auth<'_>, ProtocolError> {
    const ALLOWED: AllowedProperties =
        AllowedProperties::new(&[id::AUTHENTICATION_METHOD, id::AUTHENTICATION_DATA, id::REASON]);

    let no_method = ProtocolError::protocol("AUTH without an authentication method");
    if reader.is_empty() {
        return Err(no_method);
    }
    let code = reason_code(reader.u8()?)?;
    if !matches!(
        code,
        ReasonCode::CONTINUE_AUTHENTICATION | ReasonCode::RE_AUTHENTICATE
    ) {
        return Err(ProtocolError::protocol(
            "AUTH reason code is not valid from a client",
        ));
    }
    let mut method = None;
    let mut data = &b""[..];
    if !reader.is_empty() {
        properties(&mut reader, ALLOWED, |field| {
            match field {
                Field::AuthenticationMethod(name) => method = Some(name),
                Field::AuthenticationData(bytes) => data = bytes,
                _ => {}
            }
            Ok(())
        })?;
    }
    reader.end()?;
    let method = method.ok_or(no_method)?;
    Ok(Auth { code, method, data })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{Filter, Publish, QoS, RetainHandling};

    fn single_packet(wire: &[u8], version: Option<Version>) -> Packet<'_> {
        match parse(wire, version, 1000) {
            Ok(Parsed::Packet(packet, len)) if len == wire.len() => packet,
            other => panic!("{wire:x?} is {other:?}"),
        }
    }

    #[test]
    fn tolerates_3_1_quirks() {
        // 3.1 tolerates fixed header flags, the reserved flag, and a user name flag without a user name.
        let Packet::Connect(connect) =
            single_packet(b"\x14\x0f\x00\x06MQIsdp\x03\x83\x00\x0a\x00\x01p", None)
        else {
            panic!()
        };
        assert_eq!(
            (connect.version, connect.client_id, connect.username),
            (Version::V3_1, "p", None)
        );
        // A retransmitted PUBREL, with the DUP flag.
        let pubrel = single_packet(b"\x6a\x02\x00\x01", Some(Version::V3_1));
        assert!(matches!(pubrel, Packet::PubRel(Ack { id: 1, .. })));
    }

    #[test]
    fn recognizes_the_mosquitto_bridge_flag() {
        let Packet::Connect(connect) = single_packet(b"\x10\x0d\x00\x04MQTT\x84\x02\x00\x0a\x00\x01p", None)
        else {
            panic!()
        };
        assert!(connect.is_bridge);
        assert_eq!((connect.version, connect.keep_alive_s), (Version::V3_1_1, 10));
    }

    #[test]
    fn publish_with_topic_alias_and_empty_topic() {
        let Packet::Publish(message) =
            single_packet(b"\x31\x08\x00\x00\x03\x23\x00\x07ab", Some(Version::V5))
        else {
            panic!()
        };
        let Publish {
            topic,
            topic_alias,
            payload,
            ..
        } = message;
        assert_eq!((topic, topic_alias, payload), ("", 7, &b"ab"[..]));
        assert!(
            message.properties.is_empty(),
            "the alias is the connection's business"
        );
        assert!(message.retain);
    }

    #[test]
    fn subscription_options() {
        let subscribe = single_packet(
            b"\x82\x0b\x00\x01\x00\x00\x01a\x2d\x00\x01b\x02",
            Some(Version::V5),
        );
        let Packet::Subscribe(subscribe) = subscribe else {
            panic!()
        };
        let plain = Filter {
            filter: "b",
            qos: QoS::ExactlyOnce,
            no_local: false,
            retain_as_published: false,
            retain_handling: RetainHandling::Send,
        };
        let special = Filter {
            filter: "a",
            qos: QoS::AtLeastOnce,
            no_local: true,
            retain_as_published: true,
            retain_handling: RetainHandling::DontSend,
        };
        assert_eq!(subscribe.filters().collect::<Vec<_>>(), [special, plain]);
    }

    const VALID_PACKETS: [&[u8]; 6] = [
        b"\x10\x25\x00\x04MQTT\x05\xc6\x00\x0a\x05\x11\x00\x00\x00\x09\x00\x01c\x05\x18\x00\x00\x00\x01\x00\x01t\x00\x01p\x00\x01u\x00\x01p",
        b"\x32\x12\x00\x03a/b\x00\x01\x07\x26\x00\x01k\x00\x01vabc",
        b"\x82\x16\x00\x01\x02\x0b\x01\x00\x0c$share/g/a/+\x01\x00\x01#",
        b"\xa2\x06\x00\x01\x00\x00\x01a",
        b"\x40\x08\x00\x01\x10\x04\x1f\x00\x01r",
        b"\xe0\x07\x00\x05\x11\x00\x00\x00\x01",
    ];

    /// Generates valid packets with up to three bytes changed.
    fn mutated_packets() -> impl Strategy<Value = Vec<u8>> {
        let changes = proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4);
        (prop::sample::select(&VALID_PACKETS[..]), changes).prop_map(|(sample, changes)| {
            let mut wire = sample.to_vec();
            for (at, byte) in changes {
                *at.get_mut(&mut wire) = byte;
            }
            wire
        })
    }

    proptest! {
        #[test]
        fn never_panics_and_agrees_on_prefixes(
            wire in prop_oneof![mutated_packets(), proptest::collection::vec(any::<u8>(), 0..100)],
            version in prop::sample::select(&[None, Some(Version::V3_1), Some(Version::V3_1_1), Some(Version::V5)][..]),
        ) {
            let whole = parse(&wire, version, 80);
            let end = match whole {
                Ok(Parsed::Packet(_, len)) => len,
                _ => wire.len(),
            };
            prop_assert_eq!(parse(&wire[..end], version, 80), whole);
            for cut in 0..end {
                match parse(&wire[..cut], version, 80) {
                    Ok(Parsed::Incomplete { total }) => prop_assert!(total == 0 || total > cut),
                    early => prop_assert_eq!(early, whole),
                }
            }
        }
    }
}

//! Packets as they come, whichever version the other side speaks. rumqttc reads them.

use bytes::BytesMut;
use rumqttc::mqttbytes::{self as v3, v4};
use rumqttc::v5::mqttbytes::{Error, QoS, v5};

pub(crate) use rumqttc::v5::mqttbytes::v5::Publish;

use crate::config::Version;

/// No packet of MQTT is longer.
pub(crate) const MAX_PACKET_BYTES: usize = 268_435_460;

/// What a broker sends.
#[derive(Debug)]
pub(crate) enum Packet {
    Welcome(Welcome),
    /// No connection, with the reason.
    Refused(String),
    Publish(Publish),
    Ack(Ack),
    /// Which filters were taken.
    Subscribed(Vec<bool>),
    Unsubscribed,
    Pong,
    /// The connection ends, with the reason.
    Bye(String),
}

/// What the other side takes.
#[derive(Clone, Debug)]
pub(crate) struct Welcome {
    pub(crate) session_present: bool,
    pub(crate) limits: Limits,
    /// Seconds without a packet after which the connection ends, if not as long as asked for.
    pub(crate) keep_alive_s: Option<u16>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Messages of QoS 1 and 2 under way.
    pub(crate) window: usize,
    pub(crate) packet_bytes: usize,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            window: usize::from(u16::MAX),
            packet_bytes: MAX_PACKET_BYTES,
            qos: QoS::ExactlyOnce,
            retain: true,
        }
    }
}

/// An answer to a message of QoS 1 or 2, or to such an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ack {
    pub(crate) step: Step,
    pub(crate) id: u16,
    pub(crate) is_refused: bool,
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Ack,
    Rec,
    Rel,
    Comp,
}

impl Step {
    pub(crate) fn of(self, id: u16) -> Ack {
        Ack {
            step: self,
            id,
            is_refused: false,
        }
    }
}

/// Takes the next packet out of what has come; `None`: it is not whole yet.
pub(crate) fn read(version: Version, input: &mut BytesMut) -> Result<Option<Packet>, String> {
    let before = input.len();
    if let (Version::V5, [0xE0, 1, code, ..]) = (version, &input[..]) {
        // DISCONNECT with nothing behind its code, which rumqttc takes for cut off.
        let reason = v5::DisconnectReasonCode::try_from(*code);
        let why = reason.map_or_else(|_| format!("code {code}"), |code| words(&code, None));
        return Ok(Some(Packet::Bye(why)));
    }
    let packet = match version {
        Version::V5 => match v5::Packet::read(input, Some(MAX_PACKET_BYTES as u32)) {
            Ok(packet) => of_v5(packet),
            Err(Error::InsufficientBytes(_)) if input.len() == before => return Ok(None),
            Err(Error::InsufficientBytes(_)) => {
                return Err("truncated packet; check that the peer supports MQTT 5".into());
            }
            // DISCONNECT without a code.
            Err(Error::PayloadRequired) => Some(Packet::Bye("disconnected".into())),
            Err(error) => return Err(error.to_string()),
        },
        Version::V3_1_1 => match v4::Packet::read(input, MAX_PACKET_BYTES) {
            Ok(packet) => of_v3(packet),
            Err(v3::Error::InsufficientBytes(_)) if input.len() == before => return Ok(None),
            Err(error) => return Err(error.to_string()),
        },
    };
    packet
        .map(Some)
        .ok_or_else(|| "packet type is not valid from a server".into())
}

fn of_v5(packet: v5::Packet) -> Option<Packet> {
    let ack = |step: Step, id, is_refused| Packet::Ack(Ack { step, id, is_refused });
    Some(match packet {
        v5::Packet::ConnAck(ack) if ack.code == v5::ConnectReturnCode::Success => {
            let said = ack.properties.as_ref();
            let usual = Limits::default();
            Packet::Welcome(Welcome {
                session_present: ack.session_present,
                limits: Limits {
                    window: said
                        .and_then(|said| said.receive_max)
                        .map_or(usual.window, usize::from),
                    packet_bytes: said
                        .and_then(|said| said.max_packet_size)
                        .map_or(usual.packet_bytes, |bytes| bytes as usize),
                    qos: match said.and_then(|said| said.max_qos) {
                        Some(0) => QoS::AtMostOnce,
                        Some(1) => QoS::AtLeastOnce,
                        _ => usual.qos,
                    },
                    retain: said.and_then(|said| said.retain_available) != Some(0),
                },
                keep_alive_s: said.and_then(|said| said.server_keep_alive),
            })
        }
        v5::Packet::ConnAck(ack) => {
            let reason = ack.properties.and_then(|said| said.reason_string);
            Packet::Refused(words(&ack.code, reason))
        }
        v5::Packet::Publish(publish) => Packet::Publish(publish),
        v5::Packet::PubAck(packet) => {
            let is_taken = matches!(
                packet.reason,
                v5::PubAckReason::Success | v5::PubAckReason::NoMatchingSubscribers
            );
            ack(Step::Ack, packet.pkid, !is_taken)
        }
        v5::Packet::PubRec(packet) => {
            let is_taken = matches!(
                packet.reason,
                v5::PubRecReason::Success | v5::PubRecReason::NoMatchingSubscribers
            );
            ack(Step::Rec, packet.pkid, !is_taken)
        }
        v5::Packet::PubRel(packet) => ack(Step::Rel, packet.pkid, false),
        v5::Packet::PubComp(packet) => ack(Step::Comp, packet.pkid, false),
        v5::Packet::SubAck(ack) => {
            let is_taken = |code: &_| matches!(code, v5::SubscribeReasonCode::Success(_));
            Packet::Subscribed(ack.return_codes.iter().map(is_taken).collect())
        }
        v5::Packet::UnsubAck(_) => Packet::Unsubscribed,
        v5::Packet::PingResp(_) => Packet::Pong,
        v5::Packet::Disconnect(bye) => {
            let reason = bye.properties.and_then(|said| said.reason_string);
            Packet::Bye(words(&bye.reason_code, reason))
        }
        _ => return None,
    })
}

/// A code by its name, with what the other side says of it.
fn words(code: &impl std::fmt::Debug, reason: Option<String>) -> String {
    let mut words = String::new();
    for letter in format!("{code:?}").chars() {
        if letter.is_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.extend(letter.to_lowercase());
    }
    match reason {
        // It stands in a line of the log.
        Some(reason) => format!("{words} ({})", reason.escape_debug()),
        None => words,
    }
}

fn of_v3(packet: v4::Packet) -> Option<Packet> {
    Some(match packet {
        v4::Packet::ConnAck(ack) if ack.code == v4::ConnectReturnCode::Success => Packet::Welcome(Welcome {
            session_present: ack.session_present,
            limits: Limits::default(),
            keep_alive_s: None,
        }),
        v4::Packet::ConnAck(ack) => Packet::Refused(words(&ack.code, None)),
        v4::Packet::Publish(publish) => Packet::Publish(Publish {
            dup: publish.dup,
            qos: qos(publish.qos as u8),
            retain: publish.retain,
            topic: publish.topic.into(),
            pkid: publish.pkid,
            payload: publish.payload,
            properties: None,
        }),
        v4::Packet::PubAck(packet) => Packet::Ack(Step::Ack.of(packet.pkid)),
        v4::Packet::PubRec(packet) => Packet::Ack(Step::Rec.of(packet.pkid)),
        v4::Packet::PubRel(packet) => Packet::Ack(Step::Rel.of(packet.pkid)),
        v4::Packet::PubComp(packet) => Packet::Ack(Step::Comp.of(packet.pkid)),
        v4::Packet::SubAck(ack) => {
            let is_taken = |code: &_| matches!(code, v4::SubscribeReasonCode::Success(_));
            Packet::Subscribed(ack.return_codes.iter().map(is_taken).collect())
        }
        v4::Packet::UnsubAck(_) => Packet::Unsubscribed,
        v4::Packet::PingResp => Packet::Pong,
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
    fn a_packet_is_read_when_it_is_whole() {
        let mut input = BytesMut::from(&[0x40, 2, 0][..]);
        assert!(read(Version::V5, &mut input).unwrap().is_none());
        input.extend_from_slice(&[7]);
        let packet = read(Version::V5, &mut input).unwrap();
        assert!(matches!(packet, Some(Packet::Ack(ack)) if ack == Step::Ack.of(7)));
        assert!(input.is_empty());
    }

    #[test]
    fn what_is_cut_off_inside_is_no_packet() {
        // CONNACK of 3.1.1, read as one of 5.
        let mut input = BytesMut::from(&[0x20, 2, 0, 1][..]);
        assert!(read(Version::V5, &mut input).is_err());
    }

    #[test]
    fn a_goodbye_has_a_reason_or_none() {
        for (bytes, expected) in [
            (&[0xE0, 1, 0x8E][..], "session taken over"),
            (&[0xE0, 2, 0x8B, 0][..], "server shutting down"),
            (&[0xE0, 1, 1][..], "code 1"),
            (&[0xE0, 0][..], "disconnected"),
        ] {
            let packet = read(Version::V5, &mut BytesMut::from(bytes));
            assert!(
                matches!(&packet, Ok(Some(Packet::Bye(why))) if why == expected),
                "{packet:?}"
            );
        }
        let cut = read(Version::V5, &mut BytesMut::from(&[0xE0, 1][..]));
        assert!(matches!(cut, Ok(None)));
    }

    #[test]
    fn codes_are_words() {
        let words = words(&v5::ConnectReturnCode::BadUserNamePassword, Some("no\n".into()));
        assert_eq!(words, "bad user name password (no\\n)");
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

//! A minimal MQTT 3.1.1 codec: encoders for client packets and a scanner for broker packets.

use anyhow::{Result, bail, ensure};

use crate::address::Login;

/// A broker packet, usually with its packet ID. Benchmarks need neither topic nor payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packet {
    /// CONNACK, with its return code.
    ConnAck(u8),
    Publish(Qos, u16),
    PubAck(u16),
    PubRec(u16),
    PubRel(u16),
    PubComp(u16),
    /// SUBACK, with the return code of its only filter.
    SubAck(u8),
}

/// Delivery guarantee of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Qos {
    AtMostOnce = 0,
    AtLeastOnce = 1,
    ExactlyOnce = 2,
}

/// Parses `0`, `1` or `2`.
///
/// # Errors
/// `text` is anything else.
pub fn parse_qos(text: &str) -> Result<Qos> {
    Ok(match text {
        "0" => Qos::AtMostOnce,
        "1" => Qos::AtLeastOnce,
        "2" => Qos::ExactlyOnce,
        _ => bail!("allowed: 0, 1, 2"),
    })
}

/// PUBACK, PUBREC, PUBREL or PUBCOMP; the value is the packet's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckKind {
    Ack = 0x40,
    Rec = 0x50,
    Rel = 0x62,
    Comp = 0x70,
}

/// The largest packet that is accepted, in bytes.
const MAX_PACKET_BYTES: usize = 64 << 20;

/// Scans the first packet of `buf` and returns it with its size, or `None` if it is incomplete.
///
/// # Errors
/// `buf` does not start with a valid broker packet.
pub fn scan(buf: &[u8]) -> Result<Option<(Packet, usize)>> {
    let Some(&first) = buf.first() else {
        return Ok(None);
    };
    // Check the type before the length, so that a server with another protocol is detected immediately.
    ensure!(
        matches!(first, 0x20 | 0x30..=0x35 | 0x38..=0x3D | 0x40 | 0x50 | 0x62 | 0x70 | 0x90),
        "unexpected MQTT packet: first byte {first:#04x}"
    );
    let Some((len, start)) = remaining_length(&buf[1..])? else {
        return Ok(None);
    };
    let end = 1 + start + len;
    let Some(body) = buf.get(1 + start..end) else {
        return Ok(None);
    };
    let packet = match (first, body) {
        (0x20, &[_, code]) => Packet::ConnAck(code),
        (0x30..=0x3D, body) => match scan_publish(first, body) {
            Some(packet) => packet,
            None => bail!("malformed PUBLISH packet"),
        },
        (0x40, &[high, low]) => Packet::PubAck(u16::from_be_bytes([high, low])),
        (0x50, &[high, low]) => Packet::PubRec(u16::from_be_bytes([high, low])),
        (0x62, &[high, low]) => Packet::PubRel(u16::from_be_bytes([high, low])),
        (0x70, &[high, low]) => Packet::PubComp(u16::from_be_bytes([high, low])),
        (0x90, &[_, _, code]) => Packet::SubAck(code),
        _ => bail!("malformed packet: first byte {first:#04x}, remaining length {len} B"),
    };
    Ok(Some((packet, end)))
}

/// Decodes the remaining length, and returns it with its encoded size (up to four bytes).
fn remaining_length(buf: &[u8]) -> Result<Option<(usize, usize)>> {
    let mut len = 0;
    for (index, &byte) in buf.iter().take(4).enumerate() {
        len |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            ensure!(len <= MAX_PACKET_BYTES, "a packet of {len} B is too large");
            return Ok(Some((len, index + 1)));
        }
    }
    ensure!(buf.len() < 4, "malformed remaining length");
    Ok(None)
}

/// Returns `None` if the packet is too short for its topic or packet ID.
fn scan_publish(first: u8, body: &[u8]) -> Option<Packet> {
    let (topic_len, rest) = body.split_first_chunk()?;
    let after_topic = rest.get(usize::from(u16::from_be_bytes(*topic_len))..)?;
    let qos = match first & 0x06 {
        0 => return Some(Packet::Publish(Qos::AtMostOnce, 0)),
        2 => Qos::AtLeastOnce,
        _ => Qos::ExactlyOnce,
    };
    let id = after_topic.first_chunk()?;
    Some(Packet::Publish(qos, u16::from_be_bytes(*id)))
}

/// The Clean Session flag of CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Session {
    Persistent = 0,
    /// A clean session, which also discards an existing persistent session.
    Clean = 0x02,
}

pub const DISCONNECT: [u8; 2] = [0xE0, 0];

/// Encodes a CONNECT with keep-alive disabled, so that idle connections need no pings.
#[must_use]
pub fn connect(client_id: &str, login: &Login, session: Session) -> Vec<u8> {
    const PASSWORD: u8 = 0x40;
    const USER: u8 = 0x80;
    let (flags, user, password) = match login {
        Login::None => (0, None, None),
        Login::Token(user) => (USER, Some(user), None),
        Login::User { name, password } => (USER | PASSWORD, Some(name), Some(password)),
    };
    let mut body = b"\x00\x04MQTT\x04".to_vec();
    body.push(session as u8 | flags);
    body.extend_from_slice(&[0, 0]);
    put_text(&mut body, client_id);
    for text in [user, password].into_iter().flatten() {
        put_text(&mut body, text);
    }
    packet(0x10, &body)
}

/// Encodes a SUBSCRIBE with one filter.
#[must_use]
pub fn subscribe(filter: &str, qos: Qos) -> Vec<u8> {
    let mut body = vec![0, 1];
    put_text(&mut body, filter);
    body.push(qos as u8);
    packet(0x82, &body)
}

/// Encodes a PUBLISH, and returns it with the offset of its packet ID, if it has one.
#[must_use]
pub fn publish(topic: &str, payload_bytes: usize, qos: Qos) -> (Vec<u8>, Option<usize>) {
    let mut body = Vec::with_capacity(topic.len() + payload_bytes + 4);
    put_text(&mut body, topic);
    if qos != Qos::AtMostOnce {
        body.extend_from_slice(&[0, 0]);
    }
    let before_payload = body.len();
    body.resize(before_payload + payload_bytes, b'x');
    let packet = packet(0x30 | (qos as u8) << 1, &body);
    let id_at = (qos != Qos::AtMostOnce).then(|| packet.len() - payload_bytes - 2);
    (packet, id_at)
}

/// Encodes a packet of the QoS 1 or 2 acknowledgement flow.
#[must_use]
pub fn ack(kind: AckKind, id: u16) -> [u8; 4] {
    let [high, low] = id.to_be_bytes();
    [kind as u8, 2, high, low]
}

/// Appends a length-prefixed string. All strings come from the command line and are short enough.
#[allow(clippy::cast_possible_truncation)]
fn put_text(body: &mut Vec<u8>, text: &str) {
    body.extend_from_slice(&(text.len() as u16).to_be_bytes());
    body.extend_from_slice(text.as_bytes());
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut packet = vec![first];
    let mut rest = body.len();
    loop {
        // The remainder is below 128, so it fits a `u8`.
        #[allow(clippy::cast_possible_truncation)]
        let bits = (rest % 128) as u8;
        rest /= 128;
        packet.push(if rest > 0 { bits | 0x80 } else { bits });
        if rest == 0 {
            break;
        }
    }
    packet.extend_from_slice(body);
    packet
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn check(bytes: &[u8], expected: Packet) {
        for end in 0..bytes.len() {
            assert_eq!(scan(&bytes[..end]).unwrap(), None, "the first {end} bytes");
        }
        let more = [bytes, b"\x40"].concat();
        assert_eq!(scan(&more).unwrap(), Some((expected, bytes.len())));
    }

    #[test]
    fn only_complete_packets_are_returned() {
        check(b"\x20\x02\x00\x05", Packet::ConnAck(5));
        check(b"\x90\x03\x00\x01\x80", Packet::SubAck(0x80));
        check(b"\x30\x05\x00\x01ahi", Packet::Publish(Qos::AtMostOnce, 0));
        check(
            b"\x3B\x05\x00\x01a\x01\x02",
            Packet::Publish(Qos::AtLeastOnce, 258),
        );
        check(b"\x40\x02\x01\x02", Packet::PubAck(258));
        check(b"\x50\x02\x01\x02", Packet::PubRec(258));
        check(b"\x62\x02\x01\x02", Packet::PubRel(258));
        check(b"\x70\x02\x01\x02", Packet::PubComp(258));
    }

    #[test]
    fn publish_of_any_size_scans_back() {
        for payload_bytes in [0, 1, 120, 121, 122, 123, 16_384, 2_097_152] {
            for qos in [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce] {
                let (bytes, id_at) = publish("a/b", payload_bytes, qos);
                let found = scan(&bytes).unwrap();
                assert_eq!(
                    found,
                    Some((Packet::Publish(qos, 0), bytes.len())),
                    "{payload_bytes} B"
                );
                assert_eq!(id_at.is_some(), qos != Qos::AtMostOnce);
                assert!(id_at.is_none_or(|at| bytes[at - 3..at + 2] == *b"a/b\x00\x00"));
            }
        }
    }

    #[test]
    fn other_bytes_are_refused() {
        for bytes in [
            &b"INFO {}\r\n"[..],
            b"HTTP/1.1 400 Bad Request\r\n",
            b"\x10",
            b"\x36",
            b"\x20\x03\x00\x00\x00",
            b"\x40\x01\x00",
            b"\x30\x01\x00",
            b"\x30\x03\x00\x02a",
            b"\x32\x04\x00\x01a\x00",
            b"\x30\xFF\xFF\xFF\xFF",
            b"\x30\xFF\xFF\xFF\x7F",
        ] {
            assert!(scan(bytes).is_err(), "{bytes:x?}");
        }
    }

    #[test]
    fn client_packets_are_encoded() {
        assert_eq!(
            connect("me", &Login::None, Session::Clean),
            b"\x10\x0E\x00\x04MQTT\x04\x02\x00\x00\x00\x02me"
        );
        let login = Login::User {
            name: "a".into(),
            password: "b".into(),
        };
        assert_eq!(
            connect("", &login, Session::Clean),
            b"\x10\x12\x00\x04MQTT\x04\xC2\x00\x00\x00\x00\x00\x01a\x00\x01b"
        );
        assert_eq!(
            subscribe("a/+", Qos::ExactlyOnce),
            b"\x82\x08\x00\x01\x00\x03a/+\x02"
        );
        assert_eq!(ack(AckKind::Rel, 258), *b"\x62\x02\x01\x02");
    }
}

//! Parsing of the protocol header and of frames.

use crate::ProtocolError;

/// The first bytes that a client sends. A server that does not support the client's protocol replies with this header and closes
/// the connection.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";

/// The header of AMQP 0-9 clients, which are treated like 0-9-1 clients.
const PROTOCOL_HEADER_0_9: &[u8; 8] = b"AMQP\x01\x01\0\x09";

/// The last byte of each frame.
pub(crate) const FRAME_END: u8 = 0xce;

/// Size of the frame header: type, channel and payload length.
pub(crate) const FRAME_HEAD_BYTES: usize = 7;

/// Size of a frame without its payload.
pub const FRAME_OVERHEAD_BYTES: usize = FRAME_HEAD_BYTES + 1;

/// Result of matching a connection's first bytes against the protocol header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// A complete eight-byte protocol header.
    Amqp,
    /// A prefix of the protocol header.
    Incomplete,
    /// Another protocol, or an unsupported AMQP version.
    Other,
}

pub fn greeting(data: &[u8]) -> Greeting {
    let prefix = &data[..data.len().min(PROTOCOL_HEADER.len())];
    if ![PROTOCOL_HEADER, PROTOCOL_HEADER_0_9]
        .iter()
        .any(|header| header.starts_with(prefix))
    {
        return Greeting::Other;
    }
    if prefix.len() == PROTOCOL_HEADER.len() {
        Greeting::Amqp
    } else {
        Greeting::Incomplete
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: FrameKind,
    pub channel: u16,
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    Method = 1,
    Header = 2,
    Body = 3,
    HeartBeat = 8,
}

/// Result of parsing the start of a buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A complete frame and its size on the wire.
    Frame(Frame<'a>, usize),
    /// A valid prefix of a frame. Parse again once the buffer holds at least `total` bytes.
    Incomplete { total: usize },
}

/// Parses the first frame of `data`, without keeping state or allocating.
///
/// `max_payload_bytes` is the negotiated `frame_max`. By the specification that includes the frame overhead, but some clients
/// send payloads of the full size, and RabbitMQ accepts them.
///
/// # Errors
/// The frame is invalid. An invalid frame header is reported without waiting for the payload.
#[inline]
pub fn parse(data: &[u8], max_payload_bytes: usize) -> Result<Parsed<'_>, ProtocolError> {
    let kind = match data.first() {
        None => {
            return Ok(Parsed::Incomplete {
                total: FRAME_OVERHEAD_BYTES,
            });
        }
        Some(1) => FrameKind::Method,
        Some(2) => FrameKind::Header,
        Some(3) => FrameKind::Body,
        Some(8) => FrameKind::HeartBeat,
        Some(_) => return Err(ProtocolError::frame("unknown frame type")),
    };
    let &[_, high, low, a, b, c, d, ref rest @ ..] = data else {
        return Ok(Parsed::Incomplete {
            total: FRAME_OVERHEAD_BYTES,
        });
    };
    let channel = u16::from_be_bytes([high, low]);
    let len = u32::from_be_bytes([a, b, c, d]) as usize;
    if len > max_payload_bytes {
        return Err(ProtocolError::FRAME_TOO_LARGE);
    }
    if kind == FrameKind::HeartBeat && (channel, len) != (0, 0) {
        return Err(ProtocolError::frame(
            "heartbeat frame must be empty and on channel 0",
        ));
    }
    match rest.get(len) {
        Some(&FRAME_END) => {
            let payload = &rest[..len];
            Ok(Parsed::Frame(
                Frame {
                    kind,
                    channel,
                    payload,
                },
                len + FRAME_OVERHEAD_BYTES,
            ))
        }
        Some(_) => Err(ProtocolError::frame("invalid frame end marker")),
        None => Ok(Parsed::Incomplete {
            total: len + FRAME_OVERHEAD_BYTES,
        }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn recognizes_protocol_headers() {
        for (data, expected) in [
            (&b""[..], Greeting::Incomplete),
            (b"AMQ", Greeting::Incomplete),
            (b"AMQP\0\0\x09\x01", Greeting::Amqp),
            (b"AMQP\x01\x01\0\x09\x01\0\0", Greeting::Amqp),
            // AMQP 1.0, without and with SASL.
            (b"AMQP\0\x01", Greeting::Other),
            (b"AMQP\x03\x01\0\0", Greeting::Other),
            (b"GET /", Greeting::Other),
            (b"\x16\x03", Greeting::Other),
        ] {
            assert_eq!(greeting(data), expected, "{data:x?}");
        }
    }

    #[test]
    fn frames() {
        let frame = Frame {
            kind: FrameKind::Body,
            channel: 258,
            payload: b"abc",
        };
        assert_eq!(
            parse(b"\x03\x01\x02\0\0\0\x03abc\xce\x08", 3),
            Ok(Parsed::Frame(frame, 11))
        );
        for (data, what) in [
            (&b"\x04"[..], "unknown frame type"),
            (b"\x03\0\x01\0\0\0\x04", "frame size exceeds frame-max"),
            (b"\x03\0\x01\0\0\0\x01a\0", "invalid frame end marker"),
            (
                b"\x08\0\x01\0\0\0\0",
                "heartbeat frame must be empty and on channel 0",
            ),
            (
                b"\x08\0\0\0\0\0\x01",
                "heartbeat frame must be empty and on channel 0",
            ),
        ] {
            assert_eq!(parse(data, 3), Err(ProtocolError::frame(what)), "{data:x?}");
        }
    }

    proptest! {
        #[test]
        fn prefix_is_incomplete_or_gives_the_same_result(
            kind in prop::sample::select(&[1, 2, 3, 8, 9_u8][..]),
            len in 0..12_u8,
            payload in proptest::collection::vec(any::<u8>(), 0..12),
            end in prop::sample::select(&[FRAME_END, 0][..]),
        ) {
            let wire = [&[kind, 0, 0, 0, 0, 0, len], &payload[..], &[end]].concat();
            let whole = parse(&wire, 10);
            let end = match whole {
                Ok(Parsed::Frame(_, len)) => len,
                _ => wire.len(),
            };
            for cut in 0..end {
                match parse(&wire[..cut], 10) {
                    Ok(Parsed::Incomplete { total }) => prop_assert!(total > cut),
                    early => prop_assert_eq!(early, whole),
                }
            }
        }
    }
}

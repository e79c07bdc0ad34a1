//! Bytes in, frames out.

use crate::ProtocolError;

/// What a client says first. A server that does not speak what the client asked for answers with it and closes.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";

/// What clients of 0-9 say, which is the same to a server.
const PROTOCOL_HEADER_0_9: &[u8; 8] = b"AMQP\x01\x01\0\x09";

/// The last byte of each frame.
pub(crate) const FRAME_END: u8 = 0xce;

/// Kind, channel and length.
pub(crate) const FRAME_HEAD_BYTES: usize = 7;

/// What a frame has besides its payload.
pub const FRAME_OVERHEAD_BYTES: usize = FRAME_HEAD_BYTES + 1;

/// The beginning of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// The protocol header, which takes eight bytes.
    Amqp,
    /// A part of it.
    Incomplete,
    /// Another protocol, or another version of this one.
    Other,
}

pub fn greeting(data: &[u8]) -> Greeting {
    let begun = &data[..data.len().min(PROTOCOL_HEADER.len())];
    if ![PROTOCOL_HEADER, PROTOCOL_HEADER_0_9]
        .iter()
        .any(|header| header.starts_with(begun))
    {
        return Greeting::Other;
    }
    match begun.len() == PROTOCOL_HEADER.len() {
        true => Greeting::Amqp,
        false => Greeting::Incomplete,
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

/// What the start of a buffer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A whole frame, and how many bytes it took.
    Frame(Frame<'a>, usize),
    /// A valid beginning. At least `total` bytes are needed in all before parsing again makes sense.
    Incomplete { total: usize },
}

/// Parses the first frame of `data`. Nothing is kept between calls, and nothing is allocated.
///
/// `max_payload_bytes`: `frame_max`, once that is agreed on. It counts the frame with all around its payload, but some
/// clients fill the payload up to it, and RabbitMQ lets them.
///
/// # Errors
/// What the beginning of a frame tells is an error before the rest is there.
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
        return Err(ProtocolError::frame("frame size exceeds frame-max"));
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
    fn greetings() {
        for (data, expected) in [
            (&b""[..], Greeting::Incomplete),
            (b"AMQ", Greeting::Incomplete),
            (b"AMQP\0\0\x09\x01", Greeting::Amqp),
            (b"AMQP\x01\x01\0\x09\x01\0\0", Greeting::Amqp),
            // 1.0, with and without SASL.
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
        fn agrees_on_prefixes(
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

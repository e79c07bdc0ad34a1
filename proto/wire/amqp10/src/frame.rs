//! Protocol headers and frames (section 2.3 of the specification).

use crate::{DecodeError, Field, Result, Transfer};

/// The protocol header that starts the SASL exchange.
pub const SASL_HEADER: &[u8; 8] = b"AMQP\x03\x01\x00\x00";
/// The protocol header that starts AMQP itself, after SASL or without it.
pub const AMQP_HEADER: &[u8; 8] = b"AMQP\x00\x01\x00\x00";
/// A frame without a body, which keeps a connection from timing out.
pub const EMPTY_FRAME: &[u8; FRAME_HEADER_BYTES] = b"\x00\x00\x00\x08\x02\x00\x00\x00";
/// The frame size that every peer must accept.
pub const MIN_MAX_FRAME_BYTES: usize = 512;

const FRAME_HEADER_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    Amqp = 0,
    Sasl = 1,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    pub kind: FrameKind,
    pub channel: u16,
    pub body: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed<'a> {
    /// A frame, and its size with the header.
    Frame(Frame<'a>, usize),
    /// The input must have at least this many bytes.
    Incomplete(usize),
}

impl<'a> Frame<'a> {
    /// Parses the frame at the start of `input`.
    ///
    /// # Errors
    /// The frame's header is invalid, or announces more than `max_bytes`.
    #[inline]
    pub fn parse(input: &'a [u8], max_bytes: usize) -> Result<Parsed<'a>> {
        let Some(&[size @ .., offset_words, kind, channel_high, channel_low]) =
            input.first_chunk::<FRAME_HEADER_BYTES>()
        else {
            return Ok(Parsed::Incomplete(FRAME_HEADER_BYTES));
        };
        let bytes = u32::from_be_bytes(size) as usize;
        let offset = 4 * usize::from(offset_words);
        if bytes > max_bytes {
            return Err(DecodeError::FrameTooLarge { bytes, max_bytes });
        }
        if !(FRAME_HEADER_BYTES..=bytes).contains(&offset) {
            return Err(DecodeError::Malformed(
                "a frame has an invalid size or data offset",
            ));
        }
        let kind = match kind {
            0 => FrameKind::Amqp,
            1 => FrameKind::Sasl,
            _ => return Err(DecodeError::Malformed("a frame has an unknown type")),
        };
        let channel = u16::from_be_bytes([channel_high, channel_low]);
        Ok(match input.get(offset..bytes) {
            Some(body) => Parsed::Frame(Self { kind, channel, body }, bytes),
            None => Parsed::Incomplete(bytes),
        })
    }
}

/// Appends a frame with a performative.
pub fn write_frame<'a>(out: &mut Vec<u8>, kind: FrameKind, channel: u16, performative: &impl Field<'a>) {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, 2, kind as u8]);
    out.extend_from_slice(&channel.to_be_bytes());
    performative.encode(out);
    set_size(&mut out[start..]);
}

fn set_size(frame: &mut [u8]) {
    let size = frame.len() as u32;
    frame[..4].copy_from_slice(&size.to_be_bytes());
}

/// Appends a transfer frame with as much of `payload` as fits in `max_bytes`, and returns the size of that part. Sets `more`
/// unless it is all.
pub fn write_transfer(
    out: &mut Vec<u8>,
    channel: u16,
    mut transfer: Transfer<'_>,
    payload: &[u8],
    max_bytes: usize,
) -> usize {
    let start = out.len();
    write_frame(out, FrameKind::Amqp, channel, &transfer);
    if out.len() - start + payload.len() > max_bytes {
        out.truncate(start);
        transfer.more = true;
        write_frame(out, FrameKind::Amqp, channel, &transfer);
    }
    let len = payload.len().min(max_bytes.saturating_sub(out.len() - start));
    out.extend_from_slice(&payload[..len]);
    set_size(&mut out[start..]);
    len
}

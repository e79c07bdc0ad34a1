//! Encodes methods and messages. All functions append to `out`, except [`body`], which yields slices.
//!
//! A method or a message's properties cannot be split across frames, so they are sent in one frame even above `frame_max`.

use crate::content::Properties;
use crate::field::{Field, Writer};
use crate::frame::{FRAME_END, FRAME_HEAD_BYTES, FRAME_OVERHEAD_BYTES};
use crate::{FrameKind, Method, ProtocolError};

/// A heartbeat frame.
pub const HEART_BEAT: &[u8; FRAME_OVERHEAD_BYTES] = b"\x08\0\0\0\0\0\0\xce";

/// The frame-end marker that follows each frame's payload.
pub const END: &[u8] = &[FRAME_END];

/// Appends a method frame.
pub fn method<'a>(out: &mut Vec<u8>, channel: u16, method: impl Into<Method<'a>>) {
    frame(out, FrameKind::Method, channel, |writer| {
        method.into().write(writer)
    });
}

/// Appends a `connection.close` that reports a protocol violation.
pub fn close(out: &mut Vec<u8>, error: &ProtocolError) {
    let close = crate::ConnectionClose {
        reply_code: error.code as u16,
        reply_text: &error.to_string(),
        class_id: error.method.class,
        method_id: error.method.method,
    };
    method(out, 0, close);
}

/// Appends a message's properties as encoded in a header frame. This form is also used for storage.
pub fn properties(out: &mut Vec<u8>, properties: &Properties<'_>) {
    properties.write(&mut Writer::new(out));
}

/// Appends a message's method frame and header frame. `properties` are already encoded.
pub fn content<'a>(
    out: &mut Vec<u8>,
    channel: u16,
    carrier: impl Into<Method<'a>>,
    properties: &[u8],
    body_bytes: usize,
) {
    let carrier = carrier.into();
    let class = carrier.id().class;
    method(out, channel, carrier);
    frame(out, FrameKind::Header, channel, |writer| {
        class.write(writer);
        0_u16.write(writer);
        (body_bytes as u64).write(writer);
        writer.bytes(properties);
    });
}

/// Splits a body into frames, yielding each frame's header and payload. The caller writes [`END`] after each payload. An empty
/// body has no frames. `max_frame_bytes` is `frame_max`; 0 means no limit.
pub fn body(
    channel: u16,
    body: &[u8],
    max_frame_bytes: usize,
) -> impl Iterator<Item = ([u8; FRAME_HEAD_BYTES], &[u8])> {
    let max_payload_bytes = match max_frame_bytes {
        0 => u32::MAX as usize,
        _ => max_frame_bytes.saturating_sub(FRAME_OVERHEAD_BYTES).max(1),
    };
    body.chunks(max_payload_bytes)
        .map(move |payload| (frame_header(FrameKind::Body, channel, payload.len()), payload))
}

fn frame_header(kind: FrameKind, channel: u16, payload_len: usize) -> [u8; FRAME_HEAD_BYTES] {
    let [high, low] = channel.to_be_bytes();
    let [a, b, c, d] = (payload_len as u32).to_be_bytes();
    [kind as u8, high, low, a, b, c, d]
}

fn frame(out: &mut Vec<u8>, kind: FrameKind, channel: u16, write: impl FnOnce(&mut Writer<'_>)) {
    let start = out.len();
    out.extend_from_slice(&frame_header(kind, channel, 0));
    write(&mut Writer::new(out));
    let payload_len = out.len() - start - FRAME_HEAD_BYTES;
    out[start..start + FRAME_HEAD_BYTES].copy_from_slice(&frame_header(kind, channel, payload_len));
    out.extend_from_slice(END);
}

//! Decodes client frames into payload bytes.

use std::borrow::Cow;

use super::deflate::Inflater;
use super::frame::{self, FIN, MASKED, MAX_CONTROL_BYTES, MAX_HEADER_BYTES, RSV1, RSV2, RSV3, opcode};
use super::{Progress, WsError, WsOptions, status};

/// A decode call pauses after appending this many bytes, so that a small input cannot inflate without bound.
pub const OUTPUT_LIMIT_BYTES: usize = 64 * 1024;
/// Input inflated per step. Deflate expands by a factor of at most 1,032, so a call overshoots its output limit by at most 528
/// KiB.
const INFLATE_STEP_BYTES: usize = 512;

/// A control frame that needs a response.
#[derive(Debug)]
pub enum Control<'a> {
    Ping(&'a [u8]),
    /// Status and reason of the close frame to send back; `None` for an empty one.
    Close(Option<(u16, Cow<'a, str>)>),
}

/// Incremental frame decoder.
#[derive(Debug)]
pub struct Decoder {
    options: WsOptions,
    header: [u8; MAX_HEADER_BYTES],
    header_len: usize,
    frame: Option<Frame>,
    control: Vec<u8>,
    message: MessageState,
}

/// The frame whose payload is being read.
#[derive(Clone, Copy, Debug)]
struct Frame {
    first_byte: u8,
    remaining: u64,
    mask: [u8; 4],
}

/// The kind of message in progress.
#[derive(Debug)]
enum MessageState {
    None,
    Plain,
    Deflated(Box<Inflater>),
}

impl Decoder {
    pub fn new(options: WsOptions) -> Self {
        Self {
            options,
            header: [0; MAX_HEADER_BYTES],
            header_len: 0,
            frame: None,
            control: Vec::new(),
            message: MessageState::None,
        }
    }

    /// Decodes `raw`, and calls `respond` for each control frame that needs a response.
    pub fn decode(
        &mut self,
        raw: &[u8],
        plain: &mut Vec<u8>,
        respond: &mut dyn FnMut(Control<'_>),
    ) -> Result<Progress, WsError> {
        let pause_at = plain.len() + OUTPUT_LIMIT_BYTES;
        let mut rest = raw;
        loop {
            let Some(frame) = self.frame else {
                if !self.read_header(&mut rest)? {
                    return Ok(Progress::Done);
                }
                continue;
            };
            if is_control(frame.first_byte) {
                if !self.read_control(frame, &mut rest) {
                    return Ok(Progress::Done);
                }
                if self.finish_control(frame.first_byte, respond)? {
                    return Ok(Progress::Closed);
                }
            } else {
                self.read_payload(frame, &mut rest, plain)?;
                if plain.len() >= pause_at {
                    return Ok(Progress::Paused {
                        used: raw.len() - rest.len(),
                    });
                }
                if self.frame.is_some() && rest.is_empty() {
                    return Ok(Progress::Done);
                }
            }
        }
    }

    /// Buffers a frame header. Returns true once it is complete.
    fn read_header(&mut self, rest: &mut &[u8]) -> Result<bool, WsError> {
        while let Some((&byte, after)) = rest.split_first() {
            self.header[self.header_len] = byte;
            self.header_len += 1;
            *rest = after;
            if self.header_len == 2 {
                self.check_header_start(self.header[0], self.header[1])?;
            }
            if self.header_len >= 2 && self.header_len == frame::header_bytes(self.header[1]) {
                return self.begin_frame().map(|()| true);
            }
        }
        Ok(false)
    }

    /// Validates the first two bytes of a frame.
    fn check_header_start(&self, first: u8, second: u8) -> Result<(), WsError> {
        let deflated = first & RSV1 != 0;
        if first & (RSV2 | RSV3) != 0 {
            return Err(WsError::protocol("RSV2 and RSV3 must be clear"));
        }
        if deflated && !self.options.deflate {
            return Err(WsError::protocol(
                "compressed frame received without negotiated permessage-deflate",
            ));
        }
        if second & MASKED == 0 && !self.options.allow_unmasked {
            return Err(WsError::protocol("mask bit missing"));
        }
        match first & 0x0f {
            opcode::CLOSE | opcode::PING | opcode::PONG => check_control(first, second),
            opcode::TEXT | opcode::BINARY if !matches!(self.message, MessageState::None) => Err(
                WsError::protocol("new message started before final frame for previous message was received"),
            ),
            opcode::CONTINUATION if matches!(self.message, MessageState::None) || deflated => {
                Err(WsError::protocol("invalid continuation frame"))
            }
            opcode::TEXT | opcode::BINARY | opcode::CONTINUATION => Ok(()),
            unknown => Err(WsError::protocol(format!("unknown opcode {unknown}"))),
        }
    }

    fn begin_frame(&mut self) -> Result<(), WsError> {
        let extent = frame::length_and_mask(&self.header[..self.header_len]);
        self.header_len = 0;
        if extent.payload_bytes >> 63 != 0 {
            return Err(WsError::protocol("invalid 64-bit payload length"));
        }
        let first = self.header[0];
        if matches!(first & 0x0f, opcode::TEXT | opcode::BINARY) {
            self.message = if first & RSV1 != 0 {
                MessageState::Deflated(Box::new(Inflater::new(self.options.max_inflated_bytes)))
            } else {
                MessageState::Plain
            };
        }
        let mask = extent.mask.unwrap_or_default();
        self.frame = Some(Frame {
            first_byte: first,
            remaining: extent.payload_bytes,
            mask,
        });
        Ok(())
    }

    /// Buffers a control frame's payload. Returns true once it is complete.
    fn read_control(&mut self, mut frame: Frame, rest: &mut &[u8]) -> bool {
        let part = take(rest, frame.remaining, MAX_CONTROL_BYTES);
        let start = self.control.len();
        self.control.extend_from_slice(part);
        frame.mask = frame::unmask(&mut self.control[start..], frame.mask);
        frame.remaining -= part.len() as u64;
        let complete = frame.remaining == 0;
        self.frame = (!complete).then_some(frame);
        complete
    }

    /// Responds to a complete control frame. Returns true if it was a close frame.
    fn finish_control(&mut self, first: u8, respond: &mut dyn FnMut(Control<'_>)) -> Result<bool, WsError> {
        let payload = std::mem::take(&mut self.control);
        match first & 0x0f {
            opcode::PING => respond(Control::Ping(&payload)),
            opcode::CLOSE => {
                respond(Control::Close(close_response(&payload)?));
                return Ok(true);
            }
            _ => {}
        }
        Ok(false)
    }

    /// Consumes the available payload of a data frame, or at most one inflate step if it is deflated.
    fn read_payload(
        &mut self,
        mut frame: Frame,
        rest: &mut &[u8],
        plain: &mut Vec<u8>,
    ) -> Result<(), WsError> {
        match &mut self.message {
            MessageState::Deflated(inflater) => {
                let part = take(rest, frame.remaining, INFLATE_STEP_BYTES);
                let mut step = [0; INFLATE_STEP_BYTES];
                let step = &mut step[..part.len()];
                step.copy_from_slice(part);
                frame.mask = frame::unmask(step, frame.mask);
                frame.remaining -= part.len() as u64;
                inflater.inflate(step, plain)?;
            }
            _ => {
                let part = take(rest, frame.remaining, usize::MAX);
                let start = plain.len();
                plain.extend_from_slice(part);
                frame.mask = frame::unmask(&mut plain[start..], frame.mask);
                frame.remaining -= part.len() as u64;
            }
        }
        if frame.remaining > 0 {
            self.frame = Some(frame);
            return Ok(());
        }
        self.frame = None;
        if frame.first_byte & FIN != 0
            && let MessageState::Deflated(inflater) = std::mem::replace(&mut self.message, MessageState::None)
        {
            inflater.finish(plain)?;
        }
        Ok(())
    }
}

fn is_control(first: u8) -> bool {
    first & 0x08 != 0
}

fn check_control(first: u8, second: u8) -> Result<(), WsError> {
    if usize::from(second & 0x7f) > MAX_CONTROL_BYTES {
        Err(WsError::protocol(format!(
            "control frame length bigger than maximum allowed of {MAX_CONTROL_BYTES} bytes"
        )))
    } else if first & FIN == 0 {
        Err(WsError::protocol("control frame does not have final bit set"))
    } else if first & RSV1 != 0 {
        Err(WsError::protocol("control frame must not be compressed"))
    } else {
        Ok(())
    }
}

/// Splits off at most `limit` bytes of the remaining payload.
fn take<'a>(rest: &mut &'a [u8], remaining: u64, limit: usize) -> &'a [u8] {
    let len = usize::try_from(remaining)
        .unwrap_or(usize::MAX)
        .min(limit)
        .min(rest.len());
    let (part, after) = rest.split_at(len);
    *rest = after;
    part
}

/// Builds the response to a close frame, echoing its status and reason.
fn close_response(payload: &[u8]) -> Result<Option<(u16, Cow<'_, str>)>, WsError> {
    let (code, reason) = match payload {
        [] => return Ok(None),
        [_] => return Err(WsError::protocol("close frame payload cannot be 1 byte")),
        [high, low, reason @ ..] => (u16::from_be_bytes([*high, *low]), reason),
    };
    if !is_valid_status(code) {
        return Err(WsError::protocol(format!("invalid close status code {code}")));
    }
    Ok(Some(match std::str::from_utf8(reason) {
        Ok(reason) => (code, reason.into()),
        Err(_) => (status::INVALID_PAYLOAD, "invalid utf8 body in close frame".into()),
    }))
}

/// Whether `code` may appear in a close frame (RFC 6455 section 7.4). Codes 1016 to 2999 are reserved.
fn is_valid_status(code: u16) -> bool {
    matches!(code, 1000..=1003 | 1007..=1014 | 3000..=4999)
}

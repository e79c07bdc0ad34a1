//! Sans-I/O WebSocket (RFC 6455, RFC 7692), compatible with nats-server.
//!
//! Payloads are streamed: text and binary frames are treated alike, fragments are not reassembled, and deflated messages are
//! inflated incrementally. A connection therefore holds at most a frame header, a control frame and, during a deflated message,
//! one inflater.

mod decode;
mod deflate;
mod encode;
mod frame;

use std::borrow::Cow;

use thiserror::Error;

pub use decode::Decoder;
pub use encode::{Encoder, MAX_BROWSER_FRAME_BYTES, MIN_DEFLATED_BYTES};
pub use frame::{MAX_CONTROL_BYTES, unmask};

/// Status codes of close frames (RFC 6455 section 7.4.1).
pub mod status {
    pub const NORMAL: u16 = 1000;
    pub const GOING_AWAY: u16 = 1001;
    pub const PROTOCOL_ERROR: u16 = 1002;
    pub const INVALID_PAYLOAD: u16 = 1007;
    pub const POLICY_VIOLATION: u16 = 1008;
    pub const TOO_BIG: u16 = 1009;
    pub const INTERNAL_ERROR: u16 = 1011;
}

/// A fatal WebSocket error. The close frame that reports it to the peer has already been written.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{reason}")]
pub struct WsError {
    /// Close status code; see [`status`].
    pub code: u16,
    pub reason: Cow<'static, str>,
}

impl WsError {
    fn protocol(reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code: status::PROTOCOL_ERROR,
            reason: reason.into(),
        }
    }
}

/// Options negotiated in the upgrade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WsOptions {
    /// permessage-deflate, without context takeover on either side.
    pub deflate: bool,
    /// The peer may leave its frames unmasked (nats-server's `Nats-No-Masking`).
    pub allow_unmasked: bool,
    /// The peer is a browser, which does better with small frames.
    pub browser: bool,
    /// The peer cannot read deflated messages in several frames (Safari).
    pub unfragmented_deflate: bool,
    /// Maximum size of an inflated message; 0 means unlimited.
    pub max_inflated_bytes: usize,
}

/// Outcome of a decode call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// All input was consumed.
    Done,
    /// The output limit was reached after `used` input bytes. Call again with the rest.
    Paused { used: usize },
    /// The peer sent a close frame. Later input is ignored.
    Closed,
}

/// Decoder and encoder of one connection.
#[derive(Debug)]
pub struct WebSocket {
    decoder: Decoder,
    encoder: Encoder,
}

impl WebSocket {
    pub fn new(options: WsOptions) -> Self {
        Self {
            decoder: Decoder::new(options),
            encoder: Encoder::new(options),
        }
    }

    /// The side that opened the connection, without extensions.
    pub(crate) fn client() -> Self {
        let options = WsOptions {
            allow_unmasked: true,
            ..WsOptions::default()
        };
        Self {
            decoder: Decoder::new(options),
            encoder: Encoder::new(options).masking(),
        }
    }

    /// Decodes frames. Appends payloads to `plain`, and responses to ping and close frames to `wire`.
    ///
    /// # Errors
    /// The input violates RFC 6455 or the negotiated options. The close frame is in `wire`.
    pub fn decode(
        &mut self,
        raw: &[u8],
        plain: &mut Vec<u8>,
        wire: &mut Vec<u8>,
    ) -> Result<Progress, WsError> {
        let encoder = &mut self.encoder;
        let result = self.decoder.decode(raw, plain, &mut |control| match control {
            decode::Control::Ping(payload) => encoder.pong(payload, wire),
            decode::Control::Close(Some((code, reason))) => encoder.close(code, &reason, wire),
            decode::Control::Close(None) => encoder.close_without_status(wire),
        });
        result.inspect_err(|error| encoder.close(error.code, &error.reason, wire))
    }

    /// Encodes `plain` as one binary message (several small ones for a browser). Does nothing after a close frame.
    pub fn encode(&mut self, plain: &[u8], wire: &mut Vec<u8>) {
        self.encoder.encode(plain, wire);
    }

    /// Writes the close frame, once.
    pub fn close(&mut self, code: u16, reason: &str, wire: &mut Vec<u8>) {
        self.encoder.close(code, reason, wire);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

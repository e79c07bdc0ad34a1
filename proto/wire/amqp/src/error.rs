//! Protocol errors in a client's input.

use thiserror::Error;

use crate::{MethodId, ReplyCode};

/// A protocol violation. The broker always closes the connection, sending these fields in `connection.close`.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("{code} - {what}")]
pub struct ProtocolError {
    pub code: ReplyCode,
    /// Human-readable description of the violation.
    pub what: &'static str,
    /// The offending method, or the method whose content was invalid; zeros if there is none.
    pub method: MethodId,
}

impl ProtocolError {
    /// A frame is larger than the maximum that the parser was given.
    pub const FRAME_TOO_LARGE: Self = Self::frame("frame size exceeds frame-max");

    pub(crate) const fn new(code: ReplyCode, what: &'static str) -> Self {
        Self {
            code,
            what,
            method: MethodId::NONE,
        }
    }

    pub(crate) const fn frame(what: &'static str) -> Self {
        Self::new(ReplyCode::FRAME_ERROR, what)
    }

    pub(crate) const fn for_method(self, method: MethodId) -> Self {
        Self { method, ..self }
    }
}

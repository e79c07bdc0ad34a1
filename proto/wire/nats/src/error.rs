//! Protocol violations in client input.

use thiserror::Error;

/// A protocol violation. It always closes the connection.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ProtocolError {
    /// The input is not a known command.
    #[error("Unknown Protocol Operation")]
    UnknownOperation,
    /// A protocol line is longer than `max_control_line`.
    #[error("maximum control line exceeded")]
    ControlLine,
    /// A message is larger than `max_payload`.
    #[error("Maximum Payload Violation")]
    Payload { size: usize },
    /// A known command has invalid arguments. Clients get no `-ERR` for this.
    #[error("{verb} Parse Error: {argument:?}")]
    Arguments { verb: &'static str, argument: String },
    /// A size is missing, negative or not a number.
    #[error("{verb} Bad or Missing {what}: {argument:?}")]
    Size {
        verb: &'static str,
        what: &'static str,
        argument: String,
    },
    /// The header size exceeds the total size.
    #[error("processHeaderPub Header Size larger then TotalSize: {argument:?}")]
    HeaderBeyondMessage { argument: String },
    /// `HPUB` on a connection without header support.
    #[error("message headers not supported")]
    HeadersNotSupported,
}

impl ProtocolError {
    /// The `-ERR` text that nats-server sends for this error; `None` if it closes the connection without one.
    pub fn client_text(&self) -> Option<&'static str> {
        match self {
            Self::UnknownOperation => Some("Unknown Protocol Operation"),
            Self::ControlLine => Some("maximum control line exceeded"),
            Self::Payload { .. } => Some("Maximum Payload Violation"),
            _ => None,
        }
    }
}

//! Protocol violations in client input.

use thiserror::Error;

use crate::Command;

/// A protocol violation. It always closes the connection. The text goes into the ERROR's `message` header and the log, so it
/// quotes only the headers that it names; others may hold secrets.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ProtocolError {
    #[error("unknown command {0:?}")]
    UnknownCommand(String),
    #[error("the first frame is {0}, not CONNECT")]
    NotConnected(Command),
    #[error("unexpected {0}: already connected")]
    Connected(Command),
    /// `number` counts headers from 1.
    #[error("header {number} {what}")]
    Header { number: usize, what: &'static str },
    #[error("the headers do not end with an empty line")]
    NoEmptyLine,
    #[error("content-length is not a number: {0:?}")]
    ContentLength(String),
    #[error("missing NUL after the body (content-length is {content_length})")]
    NoNul { content_length: usize },
    #[error("header {number} is longer than {max_bytes} bytes (stomp.max_header)")]
    LineTooLong { number: usize, max_bytes: usize },
    #[error("the frame has more than {max} headers (stomp.max_headers)")]
    TooManyHeaders { max: usize },
    #[error("the frame is longer than {max_bytes} bytes (see stomp.max_frame)")]
    FrameTooLong { max_bytes: usize },
    #[error("{command} requires the {header} header")]
    Missing { command: Command, header: &'static str },
    #[error("invalid {header} {value:?}: expected {expected}")]
    Value {
        header: &'static str,
        value: String,
        expected: &'static str,
    },
}

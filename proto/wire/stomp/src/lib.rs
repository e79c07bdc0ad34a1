//! Server-side sans-I/O codec for STOMP 1.0, 1.1 and 1.2: parses client frames and encodes server frames.
//!
//! Owns the frame formats, their validation and the error message of each violation. It must not depend on sockets, sessions or
//! destinations.
//! Reference: <https://stomp.github.io/stomp-specification-1.2.html> and versions 1.1 and 1.0.
//!
//! Choices left to the server, and leniencies shared with other brokers:
//! - CR LF ends a line in every version, and NULs may appear between frames.
//! - Header values may contain unescaped colons.
//! - Any frame may have a body, even if its command does not use one.
//! - Headers are UTF-8 in 1.0 too. In 1.0, whitespace around a value is trimmed.
//! - Headers cannot contain NUL, which many clients would read as the end of the frame.

pub mod encode;
mod error;
mod escape;
mod frame;
mod parse;
mod version;

pub use error::ProtocolError;
pub use frame::{AckMode, Command, Frame, Headers};
pub use parse::{Limits, Parsed, Parser};
pub use version::{HeartBeat, Version};

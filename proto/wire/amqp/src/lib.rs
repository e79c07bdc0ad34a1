//! Sans-I/O codec for AMQP 0-9-1 with RabbitMQ's extensions: converts between bytes and frames, methods and messages.
//!
//! | Step | Purpose |
//! |---|---|
//! | [`greeting`] | Checks that a connection starts with the protocol header |
//! | [`parse`] | Parses the connection's next frame |
//! | [`Expected::read`] | Interprets a frame on its channel: a [`Method`], a [`ContentHeader`] or part of a body |
//! | [`encode`] | Encodes methods and messages |
//!
//! This crate owns the layout of frames, methods, properties and field tables, and the reply code of each violation. It must
//! never know about sockets, users, exchanges or queues. Bodies are slices of the input and are never copied.
//!
//! Reference: <https://www.rabbitmq.com/amqp-0-9-1-reference> and its errata. Where the specification and RabbitMQ differ, this
//! crate follows RabbitMQ, because clients are tested against it: field tables use its types, an unreadable frame is a
//! `FRAME_ERROR`, and the short strings of messages may contain any bytes.

mod content;
pub mod encode;
mod error;
mod field;
mod frame;
mod method;
#[cfg(test)]
mod oracle;
mod reply;
mod table;
#[cfg(test)]
mod tests;

pub use content::{ContentHeader, Expected, Part, Properties};
pub use error::ProtocolError;
pub use field::{MAX_SHORT_STRING_BYTES, ShortBytes};
pub use frame::{FRAME_OVERHEAD_BYTES, Frame, FrameKind, Greeting, PROTOCOL_HEADER, Parsed, greeting, parse};
pub use method::*;
pub use reply::{ReplyCode, Scope};
pub use table::{Array, MAX_DEPTH, Table, Value};

//! Sans-I/O codec for AMQP 1.0: converts between bytes and values, frames, performatives and messages.
//!
//! | Step | Purpose |
//! |---|---|
//! | [`Frame::parse`] | Splits the next frame off a connection's input |
//! | [`Performative::parse`] | Interprets a frame's body |
//! | [`Message::parse`] | Finds the sections of a message, once its transfers are joined |
//! | [`write_frame`], [`Field::encode`], [`Encoded`] | Encode frames and values |
//!
//! Decoded values borrow from the input, and lists, maps and arrays stay encoded until they are iterated, so decoding allocates
//! nothing. This crate must never know about sockets, users or queues.
//!
//! Reference: OASIS AMQP 1.0, <https://docs.oasis-open.org/amqp/core/v1.0/amqp-core-complete-v1.0.pdf>.

mod composite;
pub mod condition;
mod encode;
mod frame;
mod message;
#[cfg(test)]
mod oracle;
mod performative;
mod terminus;
#[cfg(test)]
mod tests;
mod value;

pub use composite::{Field, Symbol, Timestamp};
pub use encode::Encoded;
pub use frame::{
    AMQP_HEADER, EMPTY_FRAME, Frame, FrameKind, MIN_MAX_FRAME_BYTES, Parsed, SASL_HEADER, write_frame,
    write_transfer,
};
pub use message::{Body, Header, Message, Properties, Section};
pub use performative::*;
pub use terminus::*;
pub use value::{Array, Described, Descriptor, List, MAX_DEPTH, Map, Value};

/// Input that is not valid AMQP 1.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("{0}")]
    Malformed(&'static str),
    /// A mandatory field is missing, or a field has the wrong type.
    #[error("field {field} of {composite} is missing or has the wrong type")]
    InvalidField {
        composite: &'static str,
        field: &'static str,
    },
    #[error("a frame of {bytes} bytes exceeds the maximum of {max_bytes}")]
    FrameTooLarge { bytes: usize, max_bytes: usize },
}

type Result<T> = std::result::Result<T, DecodeError>;

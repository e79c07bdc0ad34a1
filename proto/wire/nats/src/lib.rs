//! Sans-I/O codec for the server side of the NATS client protocol, and for both sides of the [leaf node protocol](leaf).
//!
//! Owns the grammar of control lines (as nats-server 2.14 accepts it, which is more lenient than its documentation), their
//! limits, and the error texts that clients match on. It must not depend on sockets, subscriptions or accounts.
//! Reference: <https://docs.nats.io/reference/reference-protocols/nats-protocol>. Where that is silent, the behavior of
//! nats-server 2.14.5 decides (golden transcripts in `tests/golden`).
//!
//! Deliberate deviations:
//! - A message is delivered with its size in canonical decimal form; nats-server repeats the publisher's digits, including
//!   leading zeros.
//! - Whitespace before the first argument, and bytes after `PING`, `PONG` and `+OK`, are limited to 32 KiB.

pub mod encode;
pub mod error;
pub mod leaf;
pub mod parse;

pub use error::ProtocolError;
pub use parse::{Command, Limits, Parsed, Publish, parse};

/// The nats-server version that this frontend emulates. Clients enable features based on it.
pub const NATS_VERSION: &str = "2.14.5";

//! Conversion of message properties, user headers and reply addresses between protocols.
//!
//! Owns the format of header blocks, which the README describes. Does no I/O, and must not depend on streams or a frontend.

pub mod amqp;
pub mod amqp10;
mod block;
pub mod deaths;
mod escape;
pub mod filter;
pub mod import;
pub mod imported;
pub mod kafka;
pub mod mqtt;
pub mod nats;
pub mod reply;
mod routing;
pub mod stomp;
mod table;
#[cfg(test)]
mod tests;

pub use routing::{
    cc_keys, delayed_by, due_ms, is_stored_for_sessions, priority, route, ttl_ms, with_cc_keys,
    with_delay_elapsed, with_due, with_key, with_offset, with_qos, with_reply, with_route, with_user_headers,
    with_via,
};
pub use table::{DELAY, OFFSET};

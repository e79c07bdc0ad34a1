//! Server-side sans-I/O codec for MQTT 3.1, 3.1.1 and 5.0: parses client packets and encodes server packets.
//!
//! Owns the packet formats, their validation and the reason code of each violation. It must not depend on sockets, sessions,
//! subscriptions, or limits other than the packet size.
//! Reference: <https://docs.oasis-open.org/mqtt/mqtt/v5.0/mqtt-v5.0.html> and version 3.1.1. Where the specification names no
//! reason code, an unparsable packet is malformed (0x81), and a parsable but forbidden one is a protocol error (0x82).
//!
//! Choices that the specification leaves to the server:
//! - Strings may contain control characters and non-characters; only U+0000 is refused.
//! - A payload marked as UTF-8 is not validated.
//! - `$share/` starts a shared subscription in 3.x too.
//! - A client's DISCONNECT may have any known reason code, including those reserved for servers.

pub mod encode;
mod error;
mod packet;
mod parse;
mod property;
mod read;
mod reason;
mod topic;

pub use error::ProtocolError;
pub use packet::{
    Ack, Auth, Connect, Disconnect, Filter, Packet, Publish, QoS, RetainHandling, Subscribe, Unsubscribe,
    Version, Will,
};
pub use parse::{Parsed, parse};
pub use property::{Properties, Property};
pub use reason::ReasonCode;
pub use topic::split_shared_filter;

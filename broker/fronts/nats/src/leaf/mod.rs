//! Leaf nodes: links between an account of this node and an account of another server, using the NATS leaf node protocol.
//!
//! This module owns handshakes, logins, frames and reconnection. What crosses a link is decided in `mainstem_core::leaf`.
//!
//! Deliberate deviations:
//! - A denied or oversized message is dropped and counted, and the link stays.
//! - The `no_auth_user` cannot link, and a standalone hub advertises only a configured address.
//! - There is no compression.

mod accept;
pub mod config;
mod dial;
mod domains;
mod encoder;
mod end;
mod frames;
mod heartbeat;
mod hello;
mod link;
mod login;
mod remote;
mod secrets;
mod serve;
mod session;
mod state;
mod status;
mod timers;
mod url;

pub(crate) use accept::take_websocket;
pub use config::{LeafConfig, LeafUser, RemoteConfig, RemoteTls, Secret};
pub use serve::{LeafServing, PreparedLeafConfig, install};
pub use state::LeafNodes;
pub use status::{LeafCounters, LinkSnapshot, RemoteSnapshot};
pub use url::{RemoteUrl, UrlError};

/// The protocol name of leaf links in events and spans.
pub(crate) const PROTOCOL: &str = "leafnode";

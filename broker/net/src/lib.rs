//! Listeners, TLS, WebSocket and transports. This crate knows no messaging protocol and does not use the disk.
//!
//! A [`Listener`] accepts connections, performs the handshakes that its [`security::Security`] requires, and hands over each
//! socket with its [`layers::Layers`]: the sans-I/O stack that converts between socket bytes and protocol bytes, on whichever
//! runtime the new owner uses.

pub mod accept;
pub mod config;
pub mod dial;
pub mod disconnects;
mod handshake;
pub mod http;
pub mod layers;
mod linger;
pub mod listener;
mod pipe;
pub mod security;
pub mod tls;
pub mod transport;
pub mod upgrade;
pub mod ws;

pub use accept::{Accepted, Greeter, HandshakeFailure, SocketPermit};
pub use layers::{Decoded, LayerError, Layers};
pub use linger::linger;
pub use listener::Listener;
pub use pipe::Pipe;
pub use security::{Security, SharedSecurity};
pub use transport::Transport;

//! Integration tests of the listeners. `descriptors.rs` is a separate program, because it needs its own process.
#![allow(clippy::unwrap_used)]

mod client_certificates;
mod common;
mod layers;
mod tls;
mod websocket;

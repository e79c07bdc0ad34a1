//! Tests with the official NATS client libraries and the `nats` CLI.

mod go;
mod natscli;
mod node;
mod python;
mod rust;
mod rust_buckets;
mod rust_streams;
mod websocket;

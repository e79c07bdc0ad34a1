//! Integration tests of the transport. `descriptors.rs` is a separate program, because it needs its own process.
#![allow(clippy::unwrap_used)]

mod admission;
mod level;
mod streams;
mod tls;

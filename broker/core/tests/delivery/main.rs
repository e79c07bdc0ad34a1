//! Integration tests of the core. `no_allocation.rs` is a separate program, because it replaces the allocator.
#![allow(clippy::unwrap_used)]

mod bounds;
mod common;
mod imports;
mod parked;
mod peers;
mod taps;

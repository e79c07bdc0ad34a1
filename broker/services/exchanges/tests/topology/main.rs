//! Exchanges and bindings on streams that run: on one node, and on several.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod alone;
mod cluster;
mod node;
mod nodes;

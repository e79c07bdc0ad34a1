//! Integration tests of the links between nodes.
#![allow(clippy::unwrap_used)]

mod common;
mod discovery;
mod links;

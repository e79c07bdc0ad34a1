//! Bridges to mosquitto, and to another broker of ours.

mod away;
mod cluster;
#[allow(dead_code)] // it has more than these tests use
#[path = "../common/mod.rs"]
mod common;
mod compatibility;
mod convert;
mod delivery;
mod login;
mod loops;
mod passing;
mod peer;
mod proxy;
mod reload;
mod resubscribe;
mod retained;
mod snapshot;
mod tls;

//! MQTT bridges to mosquitto and to another Mainstem broker.

mod cluster;
#[allow(dead_code)] // these tests use only part of the module
#[path = "../common/mod.rs"]
mod common;
mod compatibility;
mod convert;
mod delivery;
mod forwarding;
mod login;
mod loops;
mod outages;
mod peer;
mod proxy;
mod reload;
mod resubscribe;
mod retained;
mod snapshot;
mod tls;

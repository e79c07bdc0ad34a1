//! MQTT bridges to mosquitto and to another Mainstem broker.

mod cluster;
mod compatibility;
mod convert;
mod delivery;
mod forwarding;
mod login;
mod loops;
mod outages;
pub mod peer;
pub mod proxy;
mod reload;
mod resubscribe;
mod retained;
mod snapshot;
mod tls;

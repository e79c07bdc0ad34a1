//! Harness and black-box tests: brokers run as processes, spoken to over sockets.
//!
//! - [`server`] starts any broker binary on free ports, captures its log and kills it on drop.
//! - [`binaries`] finds the binary under test, and an older one.
//! - [`cluster`] starts several of them as one, and kills, pauses and restarts them.
//! - [`load`] publishes meanwhile, and checks that every node has what was acknowledged.
//! - [`replica`] reads what one node itself has.
//! - [`operator`] gives a cluster orders, and checks what must be there after.
//! - [`clients`] runs the client programs of `clients/`.
//! - [`faultfs`] takes back what a killed process did not sync.
//! - [`link`] limits bandwidth, [`mount`] limits disk space, and [`bulk`] publishes enough to reach those limits.
//! - [`random`] is chance from a seed.
//! - [`jetstream`] is a client that shows what JetStream answers.
//! - [`wire`] is a client that shows every frame.
//! - [`mqtt`] starts a broker for MQTT, and is a client that shows every packet.
//! - [`amqp`] is a client of AMQP 0-9-1 that shows what the broker says.
//! - [`stomp`] starts brokers for STOMP, and is a client that shows every frame.
//! - [`kafka`] starts brokers for Kafka, and runs its clients.
//! - [`http`] is a client for the HTTP frontends.
//! - [`protocols`] writes and reads through any of the five protocols with one interface.
//! - [`watch`] asks a running broker, and the system, how it is.
//! - [`golden`] records and replays transcripts of the NATS client protocol (`golden/*.txt`).

pub mod amqp;
pub mod binaries;
pub mod bulk;
pub mod clients;
pub mod cluster;
mod cursor;
pub mod faultfs;
pub mod golden;
pub mod http;
pub mod jetstream;
pub mod kafka;
pub mod link;
pub mod load;
pub mod mount;
pub mod mqtt;
pub mod operator;
pub mod protocols;
pub mod random;
pub mod replica;
pub mod server;
pub mod stomp;
pub mod watch;
pub mod wire;

/// Where this package is. Two checkouts that share a folder of programs share these: it is the one that cargo runs the tests of,
/// which need not be the one that they were compiled in.
#[must_use]
pub fn package_folder() -> std::path::PathBuf {
    let running = std::env::var_os("CARGO_MANIFEST_DIR");
    running.map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), Into::into)
}

//! Test harness and black-box tests: brokers run as processes and are driven over sockets.
//!
//! - [`server`] starts any broker binary on free ports, captures its log and kills it on drop.
//! - [`binaries`] locates the binary under test, and an older one.
//! - [`process`] runs programs with a timeout, [`deadline`] bounds other waits, and [`backoff`] paces polls.
//! - [`reservation`] keeps test processes from using the same ports and subnets.
//! - [`cluster`] starts a cluster, and kills, pauses and restarts its nodes.
//! - [`load`] publishes in the background, and checks that every node has all acknowledged messages.
//! - [`replica`] reads one node's local copy of the data.
//! - [`operator`] sends administrative commands to a cluster, and checks the resulting state.
//! - [`clients`] runs the client programs in `clients/`.
//! - [`faultfs`] discards the writes that a killed process did not sync.
//! - [`link`] limits bandwidth, [`mount`] limits disk space, and [`bulk`] publishes enough to reach those limits.
//! - [`random`] is a seeded random number generator.
//! - [`jetstream`] is a client that exposes raw JetStream responses.
//! - [`wire`] is a NATS client that exposes every frame.
//! - [`mqtt`] starts a broker for MQTT, and has a client that exposes every packet.
//! - [`amqp`] is an AMQP 0-9-1 client that exposes the broker's methods as events.
//! - [`stomp`] starts brokers for STOMP, and has a client that exposes every frame.
//! - [`kafka`] starts brokers for Kafka, and runs Kafka clients.
//! - [`http`] is a client for the HTTP frontends.
//! - [`issuer`] is an OpenID Connect provider that signs any token.
//! - [`bucket`] has S3 servers: one in memory that injects faults, and SeaweedFS.
//! - [`otlp`] is an OpenTelemetry collector that records spans and metrics.
//! - [`protocols`] writes and reads through any of the five protocols with one interface.
//! - [`watch`] queries a running broker and the operating system for the broker's state.
//! - [`golden`] records and replays transcripts of the NATS client protocol (`golden/*.txt`).

pub mod amqp;
pub mod amqp10;
pub mod backoff;
pub mod binaries;
pub mod bucket;
pub mod bulk;
pub mod clients;
pub mod cluster;
mod cursor;
pub mod deadline;
pub mod faultfs;
pub mod golden;
pub mod http;
pub mod issuer;
pub mod jetstream;
pub mod kafka;
pub mod link;
pub mod load;
pub mod mount;
pub mod mqtt;
pub mod operator;
pub mod otlp;
pub mod process;
pub mod protocols;
pub mod random;
pub mod replica;
pub mod reservation;
pub mod server;
pub mod stomp;
pub mod watch;
pub mod wire;

/// Returns this package's directory. The run-time `CARGO_MANIFEST_DIR` takes precedence: checkouts that share a target directory
/// share test binaries, which may have been compiled in another checkout.
#[must_use]
pub fn package_dir() -> std::path::PathBuf {
    let running = std::env::var_os("CARGO_MANIFEST_DIR");
    running.map_or_else(|| env!("CARGO_MANIFEST_DIR").into(), Into::into)
}

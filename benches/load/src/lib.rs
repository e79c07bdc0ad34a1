//! The load generator behind `mainstem bench`. It runs against any NATS, MQTT, AMQP or Kafka broker.
//!
//! Owns minimal clients over plain sockets, the benchmarks ([`flow`], [`request`], [`latency`], [`idle`], [`listen`],
//! [`jetstream`], [`mqtt`], [`amqp`], [`kafka`]) and their reports. It must use less CPU than the broker, or it would measure
//! itself. So publishers write prebuilt batches, and subscribers of fixed-size messages count bytes without copying them out of
//! the kernel. Every report includes the generator's own CPU use.
//!
//! Linux only, because of epoll, `MSG_TRUNC` and `/proc`. It shares only the AMQP and Kafka codecs with the broker.

pub mod address;
pub mod amqp;
mod args;
mod background;
mod batch;
pub mod cli;
mod connection;
mod counters;
pub mod flow;
mod flow_runner;
mod frames;
mod holder;
pub mod idle;
mod input;
pub mod jetstream;
pub mod job;
pub mod kafka;
pub mod latency;
pub mod listen;
mod meter;
pub mod mqtt;
mod poll;
pub mod progress;
mod publish;
mod receive;
pub mod report;
pub mod request;
mod routes;
mod target;
mod threads;
pub mod units;
mod usage;

pub use background::Background;
pub use publish::Stop;
pub use target::Target;

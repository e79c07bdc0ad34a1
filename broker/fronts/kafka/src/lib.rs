//! The Kafka front: stock clients produce to and consume from replicated streams.
//!
//! Owns Kafka's sessions, what topics and partitions are called as streams, and who is in which group of consumers. A connection here
//! asks and is answered, and hears nothing else: it is a task of its own, and the core's workers do not know it.
//!
//! What a record is, is decided once, when it is produced: batches are stored as their producer wrote them, and go out again as they
//! are. Only others that read them, and who reads others' messages here, has them taken apart and put together.
//!
//! Deliberate deviations:
//! - `acks=1` means what `acks=all` does: fsynced on a majority.
//! - Records have no leader epochs: what a consumer has seen is committed, and never changes.
//! - An abort removes the records of its transaction, also for those who read what is not committed.

mod acls;
mod brokers;
mod changes;
mod cluster;
mod compaction;
pub mod config;
mod configs;
mod connection;
mod desk;
mod error;
mod fetch;
mod front;
mod groups;
mod intake;
mod login;
mod manage;
mod messages;
mod metadata;
mod metrics;
mod numbers;
mod offsets;
mod operate;
mod orders;
mod produce;
mod questions;
mod requests;
mod scan;
mod serve;
mod settings;
mod socket;
mod tickets;
mod times;
mod topics;
mod transactions;

pub use front::{Front, Store};
pub use messages::thin;
pub use metrics::register;
pub use questions::is_question;

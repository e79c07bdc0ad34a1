//! Kafka: stock clients, and requests that no client sends.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod clients;
mod cluster;
mod exact;
mod groups;
mod java;
mod malformed;
mod records;
mod users;

//! Kafka frontend tests, using stock clients and raw protocol requests.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod clients;
mod cluster;
mod common;
mod disk_reads;
mod exact;
mod groups;
mod java;
mod limits;
mod listeners;
mod malformed;
mod parity;
mod records;
mod routes;
mod share;
mod tools;
mod users;

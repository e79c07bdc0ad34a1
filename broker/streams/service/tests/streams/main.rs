//! Integration tests of the service on real stores, standalone and clustered. They share one binary, because linking is slow.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod accounts;
mod batches;
mod calls;
mod cluster;
mod common;
mod consumers;
mod dead_messages;
mod formats;
mod fronts;
mod idle_model;
mod jobs;
mod loss;
mod moves;
mod nodes;
mod owners;
mod reads;
mod records;
mod replication;
mod service;
mod tables;
mod tails;
mod updates;
mod wildcard_conditions;

//! The service on real stores, alone and on several nodes. One program: what it links is large.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod accounts;
mod batches;
mod calls;
mod cluster;
mod common;
mod consumers;
mod dead;
mod fronts;
mod loss;
mod moves;
mod nodes;
mod owners;
mod reads;
mod replication;
mod rests;
mod service;
mod tables;
mod tails;
mod updates;
mod whole;

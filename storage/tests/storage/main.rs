//! What a store promises, on real disks and simulated ones. One program, as each of them links RocksDB.
#![allow(clippy::unwrap_used, reason = "it is a test")]

mod conformance;
mod damage;
mod full;
mod neighbours;
mod sim_crashes;
mod suite;
mod truncation;

//! Tests of the storage contracts on real and simulated disks. They form one binary, so that RocksDB is linked only once.
#![allow(clippy::unwrap_used, reason = "it is a test")]

mod conformance;
mod damage;
mod full;
mod neighbours;
mod sim_crashes;
mod suite;
mod truncation;

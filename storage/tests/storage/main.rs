//! Tests of the storage contracts on real and simulated disks. They form one binary, so that RocksDB is linked only once.
#![allow(clippy::unwrap_used, reason = "it is a test")]

mod background_io;
mod blobs;
mod bulk;
mod conformance;
mod damage;
mod full;
mod integrity;
mod recycling;
mod sim_crashes;
mod suite;
mod truncation;

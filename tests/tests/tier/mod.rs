//! Tiered storage. The tests with SeaweedFS are ignored unless `make test-tier` runs them, and the measurements unless
//! `make bench-tier` does.

mod bench;
mod cluster;
mod commands;
mod faults;
mod readers;
mod refusals;
mod removal;
mod seaweedfs;
mod share_deliveries;
mod support;
mod torture;

//! Tests of groups and their replicas on simulated disks. They form one binary, so that openraft is compiled only once.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod chaos;
mod cluster;
mod crashes;
mod eligibility;
mod groups;
mod quiescence;
mod replicas;
mod rollback;
mod sim;
mod simulation;
mod snapshots;
mod stalls;

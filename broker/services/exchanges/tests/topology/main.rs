//! Topology tests on real streams, on one node and in a cluster.
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

mod cluster;
mod node;
mod standalone;
mod test_cluster;

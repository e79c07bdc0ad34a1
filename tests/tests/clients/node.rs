//! Checks with the official JavaScript client, nats.js: messaging, streams, buckets, and persistence across restarts.

use mainstem_tests::clients::{Client, check, check_restart};
use mainstem_tests::server::Signal;

#[test]
fn every_check_passes() -> anyhow::Result<()> {
    check(Client::Node)
}

#[test]
fn data_outlives_a_restart() -> anyhow::Result<()> {
    check_restart(Client::Node, &[Signal::TERM, Signal::KILL])
}

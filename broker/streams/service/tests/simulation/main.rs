//! Three nodes' stream services in one process, on a simulated network, disk and clock. See docs/internals/testing.md.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a test that can not go on may panic")]

/// Prints an event of the run's history, with its simulated time.
macro_rules! history {
    ($($event:tt)*) => {
        println!("@{:.3} {}", crate::system::elapsed().as_secs_f64(), format_args!($($event)*))
    };
}

mod clients;
mod cluster;
mod executor;
mod ledger;
#[path = "../../../../../raft/tests/raft/sim/net.rs"]
mod net;
mod node;
mod simulation;
mod system;

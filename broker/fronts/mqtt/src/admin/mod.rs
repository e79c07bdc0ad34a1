//! Administration: clients and sessions, retained messages, `$SYS` topics, metrics, and packet tracing.
//!
//! Each function covers only this node's share. The administration service combines the results of all nodes.

mod connected;
mod connections;
pub(crate) mod metrics;
mod mqttz;
pub(crate) mod startup_check;
pub(crate) mod summary;
pub(crate) mod sys;
pub(crate) mod trace;
pub(crate) mod traffic;

pub(crate) use mqttz::handler;

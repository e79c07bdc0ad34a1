//! Administration: clients and sessions, retained messages, `$SYS` topics, metrics, and packet tracing.
//!
//! Each function covers only this node's share. The administration service combines the results of all nodes.

mod census;
mod connected;
pub(crate) mod fit;
pub(crate) mod metrics;
mod mqttz;
pub(crate) mod summary;
pub(crate) mod sys;
pub(crate) mod trace;
pub(crate) mod traffic;

pub(crate) use mqttz::handler;

//! What operators see and do: clients and sessions, retained messages, `$SYS` topics, figures, and the packets of one client.
//!
//! Each function covers what this node answers for. The administration service combines the nodes.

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

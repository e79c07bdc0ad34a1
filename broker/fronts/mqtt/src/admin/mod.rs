//! What operators see and do: clients and sessions, retained messages, `$SYS` topics, figures, and the packets of one client.
//!
//! Each function covers what this node answers for. The administration service combines the nodes.

mod census;
pub mod clients;
pub mod directory;
pub(crate) mod fit;
pub mod inspect;
pub mod kick;
pub(crate) mod metrics;
mod mqttz;
pub mod retained;
pub mod shown;
pub mod stored;
pub(crate) mod summary;
pub(crate) mod sys;
pub(crate) mod tidy;
pub mod trace;
pub(crate) mod traffic;

pub(crate) use mqttz::handler;

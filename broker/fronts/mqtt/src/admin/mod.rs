//! What operators see and do: clients and sessions, retained messages, `$SYS` topics, figures, and the packets of one client.
//!
//! [`mqttz`] answers over HTTP for this node. The [`desk`] answers requests of NATS clients (`mainstem mqtt`), which reach all
//! nodes: each says what it knows, and whoever asks puts it together.

pub(crate) mod clients;
mod desk;
pub(crate) mod fit;
mod kick;
pub(crate) mod metrics;
mod mqttz;
mod retained;
mod shown;
pub(crate) mod stored;
pub(crate) mod summary;
pub(crate) mod sys;
pub(crate) mod tidy;
pub(crate) mod trace;
pub(crate) mod traffic;

pub use desk::Operator;
pub(crate) use desk::{Desk, open};
pub(crate) use mqttz::handler;

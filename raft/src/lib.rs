//! Groups of replicas that agree on a log, each driving a machine.
//!
//! Owns how a proposal becomes a committed entry, what of Raft is kept on disk and how, when rows are written back and
//! when the log is purged. It is the only crate that names openraft. It must never know streams, subjects or a
//! protocol: what is proposed is bytes to it, and what an entry does is the [`Machine`]'s business.
//!
//! A group is [started](Opening::start) alone, with this node as its only voter, or [joined](Opening::join) as one of
//! several replicas. These reach each other over the node's transport.

mod apply;
mod beats;
mod begin;
mod codec;
mod error;
mod floor;
mod flusher;
mod full;
mod group;
mod groups;
mod inbound;
mod lag;
mod log_store;
mod loss;
mod machine;
mod members;
mod network;
mod peer;
mod pipeline;
mod queue;
mod read;
mod recall;
mod rest;
mod retire;
mod role;
mod rollback;
mod rounds;
mod runtime;
mod shared;
mod snapshot;
mod sole;
mod stall;
mod types;
mod voice;
mod window;
mod wire;

use async_recursion::async_recursion as boxed;

pub use apply::Export;
pub use codec::{ROOM, payload, replace_payload};
pub use error::{ProposeError, StartError};
pub use group::{Group, GroupMetrics};
pub use groups::{Groups, Opening, Options};
pub use loss::{accept_loss, check_group, is_complete, is_joined, rebuild, skip};
pub use machine::{Machine, Reply};
pub use members::{MemberError, Members, Membership};
pub use read::ReadError;
pub use recall::Circle;
pub use role::Role;
pub use sole::make_sole;
pub use types::NodeId;

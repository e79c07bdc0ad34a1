//! Raft groups: replicas that agree on a log, each driving a state machine.
//!
//! This crate owns committing proposals, the on-disk form of Raft's state, checkpoints and log purging. It is the only crate
//! that uses openraft. It must not depend on streams, subjects or any protocol: proposals are opaque bytes, which only the
//! [`Machine`] interprets.
//!
//! A group is either [started](PendingGroup::start) with this node as its only voter, or [joined](PendingGroup::join) as one of
//! several replicas, which communicate over the node's transport.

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

//! Raft groups: replicas that agree on a log, each driving a state machine.
//!
//! This crate owns committing proposals, the on-disk form of Raft's state, checkpoints and log purging. It is the only crate
//! that uses openraft. It must not depend on streams, subjects or any protocol: proposals are opaque bytes, which only the
//! [`Machine`] interprets.
//!
//! A group is either [started](PendingGroup::start) with this node as its only voter, or [joined](PendingGroup::join) as one of
//! several replicas, which communicate over the node's transport.

mod apply;
mod bootstrap;
mod coalesce;
mod codec;
mod disk_full;
mod eligibility;
mod enqueue;
mod error;
mod flusher;
mod group;
mod groups;
mod heartbeats;
mod inbound;
mod lag;
mod log_store;
mod loss;
mod machine;
mod members;
mod memory_lag;
mod network;
mod peer;
mod pipeline;
mod quiescence;
mod read;
mod read_ahead;
mod rejoin;
mod repair;
mod retention;
mod retire;
mod role;
mod rollback;
mod runtime;
mod shared;
mod single_voter;
mod snapshot;
mod stall;
mod stalled_node;
mod suppression;
mod types;
mod watchdog;
mod window;
mod wire;

use async_recursion::async_recursion as boxed;

pub use apply::Export;
pub use codec::{TRAILER_BYTES, payload, replace_payload};
pub use eligibility::Eligibility;
pub use error::{ProposeError, StartError};
pub use group::{Group, GroupMetrics};
pub use groups::{Groups, Options, PendingGroup};
pub use loss::{accept_loss, check_group, is_complete, mark_all_applied, rebuild, state_connects_to_log};
pub use machine::{Machine, Reply};
pub use members::{MemberError, Members, Membership};
pub use read::ReadError;
pub use rejoin::RejoinPeers;
pub use repair::{LogCopy, applied_end, committed_end};
pub use role::Role;
pub use single_voter::force_single_voter;
pub use types::NodeId;

//! Turns commands into log entries, with one proposer task per group.
//!
//! Frontends and the service submit chunks of encoded commands to a [`ProposalQueue`]. The task packs them into entries of at
//! most [`ENTRY_BYTES`], proposes these, and returns each outcome to its waiter. Commands accumulate while entries are in
//! flight, so a slow disk produces larger entries instead of more of them. If another node leads the group, commands are
//! forwarded there in order; without a leader, they are held for a while. Publishes to a stream that moves to another group
//! follow it there ([`buffered`]), and those in flight to a lost leader go to its successor ([`fencing`]).

mod batch;
mod buffered;
mod chunk;
mod clock_step;
mod counting;
mod fencing;
mod in_flight;
mod leader_tracker;
mod linger;
mod parts;
mod pipeline;
mod proposal_queue;
mod redirect;
mod responses;
mod rollups;
mod route;
mod run;
mod searches;
#[cfg(test)]
mod tests;
mod tickets;
mod undecided;

pub use batch::{PublishBatch, Sharing, StreamPublisher};
pub(crate) use chunk::ChunkResult;
pub use pipeline::Pipeline;
pub(crate) use proposal_queue::ProposalQueue;
pub(crate) use route::{Leader, LeaderRoute, LocalState, refusal};

/// Maximum size of a log entry, unless a single message is larger.
const ENTRY_BYTES: usize = 64 << 10;

/// Queued bytes that justify proposing another entry while one is in flight. Below this, the per-entry overhead dominates.
const MIN_PIPELINED_BYTES: usize = 16 << 10;

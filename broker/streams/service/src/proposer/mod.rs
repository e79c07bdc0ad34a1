//! Turns commands into log entries, with one proposer task per group.
//!
//! Frontends and the service submit chunks of encoded commands to a [`ProposalQueue`]. The task packs them into entries of at
//! most [`ENTRY_BYTES`], proposes these, and returns each outcome to its waiter. Commands accumulate while entries are in
//! flight, so a slow disk produces larger entries instead of more of them. If another node leads the group, commands are
//! forwarded there in order; without a leader, they are held for a while. Publishes to a stream that moves to another group
//! follow it there ([`buffered`]).

mod answers;
mod aside;
mod batch;
mod chunk;
mod counting;
mod delay;
mod door;
mod flying;
mod follow;
mod lead;
mod pipeline;
mod run;
#[cfg(test)]
mod tests;
mod tickets;
mod way;

pub use batch::{PublishBatch, Publishing, Sharing};
pub(crate) use chunk::Answer;
pub(crate) use counting::Counters;
pub(crate) use door::Door;
pub use pipeline::Pipeline;
pub(crate) use way::{Leader, Way, refusal};

/// Maximum size of a log entry, unless a single message is larger.
const ENTRY_BYTES: usize = 64 << 10;

/// Queued bytes that justify proposing another entry while one is in flight. Below this, the per-entry overhead dominates.
const WORTH_BYTES: usize = 16 << 10;

//! From commands to entries: one proposer a group.
//!
//! Fronts and the service hand chunks of encoded commands over ([`Door`]); a task makes entries of them, at most
//! [`ENTRY_BYTES`] each, proposes them, and gives each outcome to whoever waits for it. While entries are in flight
//! what arrives is collected, so a slow disk makes larger entries, not more of them. Where another node leads the group,
//! the commands go there instead, in the same order; where nobody does, they are held for a while. Publishes to a stream that
//! moves to another group follow it there ([`aside`]).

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

/// An entry is closed at this size.
const ENTRY_BYTES: usize = 64 << 10;

/// While an entry is in flight, so much has to wait before another one follows it: an entry costs more than what it
/// carries.
const WORTH_BYTES: usize = 16 << 10;

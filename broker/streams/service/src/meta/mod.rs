//! The meta group: names of streams, their subjects, and which group holds them.
//!
//! A name is taken here first; the stream itself begins, changes and ends by entries of its data group. What a crash
//! leaves between the two is put right at start ([`Streams::start`](crate::Streams::start)).

mod command;
mod machine;
mod members;
mod mend;
mod names;
mod rows;
pub(crate) mod totals;
mod zones;

pub(crate) use command::{Changed, MetaCommand, MetaOutcome};
pub(crate) use machine::MetaMachine;
pub(crate) use machine::restore::{OperationId, RestoreCommand, Staged};
pub(crate) use members::{FIRST_GROUP, GroupRecord, Members, NodeRecord};
pub use members::{NodeState, Start};
pub(crate) use mend::mend;
pub(crate) use names::{Moves, Names, Placed};
pub(crate) use rows::Invalid;
pub use zones::ZONE_TAG;

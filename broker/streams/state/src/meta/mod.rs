//! The meta group: names of streams, their subjects, and which group holds them.
//!
//! A name is taken here first; the stream itself begins, changes and ends by entries of its data group. What a crash
//! leaves between the two is put right at start (`Streams::start`).

mod catalog;
mod command;
mod machine;
mod members;
mod repair;
mod rows;
pub mod totals;
mod zones;

pub use catalog::{Moves, StreamCatalog, StreamRecord};
pub use command::{MetaChange, MetaCommand, MetaOutcome};
pub use machine::MetaMachine;
pub use machine::restore::{OperationId, RestoreCommand, Staged};
pub use members::{FIRST_GROUP, GroupRecord, Members, NodeRecord};
pub use members::{NodeState, StartId};
pub use repair::repair_catalog;
pub use rows::InvalidMetadata;
pub use zones::ZONE_TAG;

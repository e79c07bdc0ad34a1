//! The metadata group: stream names, subjects and placement, the cluster's nodes and groups, and the directory of
//! managed users.
//!
//! A stream's name is claimed here first; the stream itself is created, updated and deleted by entries of its data group.
//! Inconsistencies that a crash leaves between the two are reconciled at startup (`Streams::start`).

mod catalog;
mod command;
mod directory;
mod machine;
mod members;
mod repair;
mod rows;
mod tiers;
pub mod totals;
mod zones;

pub use catalog::{Moves, StreamCatalog, StreamRecord};
pub use command::{MetaChange, MetaCommand, MetaOutcome};
pub use directory::DirectoryRows;
pub use machine::MetaMachine;
pub use machine::restore::{OperationId, RestoreCommand, StagedStream};
pub use members::{FIRST_CLUSTER_GROUP, GroupRecord, Members, NodeRecord};
pub use members::{NodeState, StartId};
pub use repair::repair_catalog;
pub use rows::InvalidMetadata;
pub use tiers::{TierChange, TierOwner, Tiers};
pub use zones::ZONE_TAG;

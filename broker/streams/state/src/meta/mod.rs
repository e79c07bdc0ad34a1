//! The metadata group: stream names, subjects and placement, and the cluster's nodes and groups.
//!
//! A stream's name is claimed here first; the stream itself is created, updated and deleted by entries of its data group.
//! Inconsistencies that a crash leaves between the two are reconciled at startup (`Streams::start`).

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
pub use machine::restore::{OperationId, RestoreCommand, StagedStream};
pub use members::{FIRST_CLUSTER_GROUP, GroupRecord, Members, NodeRecord};
pub use members::{NodeState, StartId};
pub use repair::repair_catalog;
pub use rows::InvalidMetadata;
pub use zones::ZONE_TAG;

//! Kafka's data model on streams: topics, their settings and records, consumer groups and transactions.
//!
//! A frontend calls [`Topics::scope`] with a principal, and every operation of that [`Scope`] checks its permissions and
//! account limits. The crate uses the codec's record batches, error codes and version-independent structures. It must never
//! know a connection or a request version.
//!
//! Batches are stored and fetched as their producer wrote them, and converted only for other protocols. An abort removes the
//! records of its transaction, also for `read_uncommitted` consumers.

mod admin;
pub mod calls;
mod commands;
pub mod error;
pub mod groups;
mod propagation;
mod quorum;
pub mod records;
pub mod routes;
mod schemas;
mod scope;
mod service;
pub mod settings;
mod topic;
mod transactions;

use async_recursion::async_recursion as boxed;

pub use admin::{MAX_REPLICAS, Operation, TopicSpec};
pub use scope::Scope;
pub use service::{Counts, Options, Topics, broker_id, cluster_id, count};
pub use topic::{
    MARK_KEY, MAX_PARTITIONS, Topic, TopicId, is_valid as is_valid_name, partition_of, partitions_of,
    stream_of,
};

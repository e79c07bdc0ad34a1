//! The versions of streams and consumers: digests of their incarnation and settings, without the broker's bookkeeping.

pub use mainstem_auth::version::{ABSENT, digest};

use crate::api::deletion::INTENT_KEY;
use crate::command::StreamId;
use crate::config::{ConsumerConfig, Metadata, StreamConfig};
use crate::error::Error;
use crate::metadata::replication::{WANTED_REPLICAS_KEY, wanted_replicas};

/// Metadata key of a topic whose partitions are still being created.
pub const INCOMPLETE_KEY: &str = "mainstem.incomplete";

/// Metadata key of a topic whose other partitions may still lack the settings of partition 0.
pub const PROPAGATING_KEY: &str = "mainstem.propagating";

/// The header with the version that a JetStream API request expects. Format 7.
pub const HEADER: &str = "Mainstem-Expected-Version";

/// The refusal of a change that expects another version.
pub const MODIFIED: Error = Error::Api {
    status: 412,
    code: 10003,
    text: std::borrow::Cow::Borrowed("the resource has changed since it was read"),
};

pub fn stream(id: StreamId, config: &StreamConfig) -> u64 {
    let mut settings = config.clone();
    settings.num_replicas = wanted_replicas(config);
    remove_bookkeeping(&mut settings.metadata);
    let mut encoded = Vec::new();
    settings.encode(&mut encoded);
    digest(&[&id.0.to_be_bytes(), &encoded])
}

/// A pause is not part of a consumer's version, because an update keeps it.
pub fn consumer(created_ns: u64, config: &ConsumerConfig) -> u64 {
    let mut settings = config.clone();
    settings.pause_until_ns = 0;
    remove_bookkeeping(&mut settings.metadata);
    let mut encoded = Vec::new();
    settings.encode(&mut encoded);
    digest(&[&created_ns.to_be_bytes(), &encoded])
}

/// Fails with [`MODIFIED`] if a version is expected, and the current one differs.
pub fn check(expected: Option<u64>, current: impl FnOnce() -> u64) -> Result<(), Error> {
    match expected {
        Some(expected) if expected != current() => Err(MODIFIED),
        _ => Ok(()),
    }
}

fn remove_bookkeeping(metadata: &mut Metadata) {
    metadata.retain(|key, _| {
        !key.starts_with("_nats.")
            && ![INTENT_KEY, WANTED_REPLICAS_KEY, INCOMPLETE_KEY, PROPAGATING_KEY].contains(&&**key)
    });
}

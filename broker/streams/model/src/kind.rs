//! Which streams belong to a queue, a topic or the broker. The admin API, the JetStream API and the command line share this rule.

use mainstem_core::reserved::{INTERNAL_PREFIXES, QUEUE_PREFIX};

/// Metadata key that marks a topic's partitions.
pub const TOPIC_KEY: &str = "mainstem.topic";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// A user's stream or bucket.
    Plain,
    Queue,
    /// One partition of a Kafka topic.
    Partition,
    /// The state of a protocol or of the broker.
    Internal,
}

impl StreamKind {
    /// Classifies a stream. `has_topic_key`: its metadata contains [`TOPIC_KEY`].
    pub fn classify(name: &str, has_topic_key: bool) -> Self {
        Self::from_reserved_name(name).unwrap_or(if has_topic_key {
            Self::Partition
        } else {
            Self::Plain
        })
    }

    /// Classifies a stream by name. `None` if the name alone does not decide: the stream is plain or a partition.
    pub fn from_reserved_name(name: &str) -> Option<Self> {
        if name.starts_with(QUEUE_PREFIX) {
            return Some(Self::Queue);
        }
        let is_internal = INTERNAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        is_internal.then_some(Self::Internal)
    }
}

//! A stream's configuration.

use super::{Metadata, SubjectTransform};

/// Policy for when messages are removed from a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// When a size, count or age limit is reached.
    #[default]
    Limits,
    /// When every consumer whose filters match the message has acknowledged it.
    Interest,
    /// When the message's only consumer has acknowledged it.
    WorkQueue,
}

/// A stream's storage type.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Storage {
    #[default]
    File,
    Memory,
}

/// Selects which messages are discarded when a limit is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Discard {
    /// Remove the oldest messages.
    #[default]
    Old,
    /// Refuse the new message.
    New,
}

/// The durability that a publish acknowledgement guarantees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PersistMode {
    /// The message is fsynced.
    #[default]
    Default,
    /// The message was received, but a crash may lose it.
    Async,
}

/// Compression algorithm for a stream's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    #[default]
    None,
    S2,
}

/// Defaults and upper limits for a stream's consumers; 0: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamConsumerLimits {
    pub inactive_threshold_ns: i64,
    pub max_ack_pending: i64,
}

/// Restricts the nodes that may hold a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamPlacement {
    /// Cluster name; empty: any.
    pub cluster: Box<str>,
    /// Each node must have all of these tags.
    pub tags: Vec<Box<str>>,
}

/// A stream that another one mirrors or sources.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamSource {
    pub name: Box<str>,
    pub opt_start_seq: u64,
    pub opt_start_time_ns: Option<i64>,
    pub filter_subject: Box<str>,
    /// Filters that also rewrite the subjects that they match. Mutually exclusive with `filter_subject`.
    pub subject_transforms: Vec<SubjectTransform>,
    pub external: Option<ExternalStream>,
    pub consumer: Option<SourceConsumer>,
}

/// The subject prefixes of a source in another domain or account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalStream {
    pub api: Box<str>,
    pub deliver: Box<str>,
}

/// An existing durable consumer that a source is read through.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceConsumer {
    pub name: Box<str>,
    pub deliver_subject: Box<str>,
}

/// Publishes stored messages again, on other subjects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Republish {
    pub transform: SubjectTransform,
    pub headers_only: bool,
}

/// A stream's configuration. Unset fields are 0 or empty until [`StreamConfig::validate`] fills in the defaults. After that, a
/// limit of -1 means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamConfig {
    pub name: Box<str>,
    pub description: Box<str>,
    /// Subject filters whose messages the stream captures.
    pub subjects: Vec<Box<str>>,
    pub retention: Retention,
    pub max_consumers: i64,
    pub max_msgs: i64,
    pub max_bytes: i64,
    /// Maximum message age; 0: no limit.
    pub max_age_ns: i64,
    pub max_msgs_per_subject: i64,
    /// Maximum size of headers plus payload, in bytes.
    pub max_msg_size: i32,
    pub discard: Discard,
    /// At `max_msgs_per_subject`, refuse new messages instead of removing old ones.
    pub discard_new_per_subject: bool,
    pub storage: Storage,
    pub num_replicas: i32,
    /// `None`: any node may hold the stream.
    pub placement: Option<StreamPlacement>,
    /// Disables publish acknowledgements.
    pub no_ack: bool,
    /// Time for which message IDs are kept for deduplication.
    pub duplicate_window_ns: i64,
    /// Sequence of the first message; 0 means 1.
    pub first_seq: u64,
    /// Allows direct gets, which any replica can serve.
    pub allow_direct: bool,
    /// For a mirror: also serves direct gets for the mirrored stream.
    pub mirror_direct: bool,
    /// Forbids adding and removing messages, permanently.
    pub sealed: bool,
    pub deny_delete: bool,
    pub deny_purge: bool,
    /// Allows a rollup message to replace older messages.
    pub allow_rollup: bool,
    pub consumer_limits: StreamConsumerLimits,
    pub persist_mode: PersistMode,
    /// Compresses the log segments that close from now on.
    pub compression: Compression,
    pub metadata: Metadata,
    /// The stream that this one copies, with its sequences and times.
    pub mirror: Option<Box<StreamSource>>,
    /// Streams whose messages are appended to this one.
    pub sources: Vec<StreamSource>,
    /// Rewrites the subjects of messages before they are stored.
    pub subject_transform: Option<SubjectTransform>,
    pub republish: Option<Republish>,
    /// See [`StreamConfig::owner`]. Clients can neither read nor set it.
    pub owner: Box<str>,
    pub allow_msg_ttl: bool,
    /// The lifetime of the marker that replaces a subject's last message when it expires. 0 disables markers.
    pub subject_delete_marker_ttl_ns: i64,
    pub allow_msg_counter: bool,
    pub allow_atomic: bool,
    pub allow_msg_schedules: bool,
    /// Allows fast-ingest batches.
    pub allow_batched: bool,
}

impl StreamConfig {
    /// Whether messages are fsynced before they are acknowledged.
    pub fn is_synced(&self) -> bool {
        self.storage != Storage::Memory && self.persist_mode != PersistMode::Async
    }

    /// The mirrored stream, or the sources.
    pub fn origins(&self) -> impl Iterator<Item = &StreamSource> {
        self.mirror.as_deref().into_iter().chain(&self.sources)
    }

    /// `republish`, unless it has no destination or a migration is filling the stream.
    #[inline]
    pub fn active_republish(&self) -> Option<&Republish> {
        self.republish
            .as_ref()
            .filter(|republish| !republish.transform.dest().is_empty() && !self.is_importing())
    }

    /// The user whose permissions apply to the mirror, sources, transform and republishing.
    pub fn owner(&self) -> Option<&str> {
        Some(&*self.owner).filter(|owner| !owner.is_empty())
    }

    #[must_use]
    pub fn with_owner(mut self, owner: Option<&str>) -> Self {
        self.owner = owner.filter(|_| self.needs_owner()).unwrap_or_default().into();
        self
    }

    /// Whether the stream copies or renames messages on behalf of the user who configured it.
    pub fn needs_owner(&self) -> bool {
        self.origins().next().is_some() || self.subject_transform.is_some() || self.republish.is_some()
    }

    /// Whether a setting is in use that only version 4 of the encoding has.
    pub(super) fn needs_features_version(&self) -> bool {
        self.needs_owner()
            || self.is_importing()
            || self.allow_msg_ttl
            || self.subject_delete_marker_ttl_ns != 0
            || self.allow_msg_counter
            || self.allow_atomic
            || self.allow_msg_schedules
            || self.allow_batched
    }

    /// Whether creating `wanted` is a no-op because this stream exists.
    pub fn satisfies(&self, wanted: &Self) -> bool {
        let mut existing = self.clone();
        let mut wanted = wanted.clone();
        // Earlier versions did not store `allow_msg_ttl`, which nats.py sets each time that it creates a bucket. So ignore it
        // unless the existing stream has it.
        wanted.allow_msg_ttl &= existing.allow_msg_ttl;
        for config in [&mut existing, &mut wanted] {
            config.owner = Box::default();
            config.metadata.retain(|key, _| !key.starts_with("_nats."));
        }
        existing == wanted
    }
}

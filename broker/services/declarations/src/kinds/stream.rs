//! Streams.

use std::collections::BTreeMap;

use mainstem_streams::config::{self, StreamConfig, StreamLimits};
use mainstem_streams::{CAPTURES_KEY, StreamKind};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::jetstream::{
    Setting, check_limit, check_metadata, enum_setting, is_broker_metadata, is_default, require,
    struct_setting,
};
use super::source::{Republish, Source, SubjectTransform, check_filter, check_name};
use crate::units::{ByteSize, Nanoseconds};
use crate::{Declaration, Invalid, ResourceKind};

/// A JetStream stream. An omitted limit is unlimited.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Stream {
    pub name: String,
    pub description: String,
    /// The subjects whose messages are stored. Required without `mirror` and `sources`.
    pub subjects: Vec<String>,
    /// Keeps a message until a limit is reached, until all consumers acknowledge it, or until one does.
    pub retention: Retention,
    pub storage: Storage,
    /// If omitted, a new stream gets the cluster's default, and an existing one keeps its replicas.
    pub replicas: Option<i32>,
    pub placement: Option<Placement>,
    pub max_age: Option<Nanoseconds>,
    pub max_bytes: Option<ByteSize>,
    pub max_messages: Option<i64>,
    pub max_messages_per_subject: Option<i64>,
    /// The maximum size of one message with its headers.
    pub max_message_bytes: Option<ByteSize>,
    pub max_consumers: Option<i64>,
    /// At `max_bytes` or `max_messages`, deletes old messages or refuses new ones.
    pub discard: Discard,
    /// Also refuses new messages at `max_messages_per_subject`.
    pub discard_new_per_subject: bool,
    /// How long message IDs are remembered. The default is 2m or a lower `max_age`, and none with `mirror` or `sources`.
    pub duplicate_window: Option<Nanoseconds>,
    /// The sequence number of a new stream's first message.
    pub first_sequence: Option<u64>,
    pub compression: Compression,
    /// With `async`, a message is acknowledged before it is fsynced.
    pub persist_mode: PersistMode,
    /// Disables publish acknowledgements.
    pub no_ack: bool,
    /// The stream that this one copies, with its sequence numbers.
    pub mirror: Option<Source>,
    /// Serves direct gets for an origin in another domain or account. Other mirrors inherit their origin's `allow_direct`.
    pub mirror_direct: bool,
    /// The streams whose messages are appended to this one.
    pub sources: Vec<Source>,
    pub subject_transform: Option<SubjectTransform>,
    pub republish: Option<Republish>,
    pub consumer_limits: ConsumerLimits,
    /// Permanently forbids adding and deleting messages.
    pub sealed: bool,
    /// Permanently forbids deleting single messages.
    pub deny_delete: bool,
    /// Permanently forbids purging.
    pub deny_purge: bool,
    /// Lets any replica serve direct gets.
    pub allow_direct: bool,
    /// Lets a message with the `Nats-Rollup` header replace earlier ones.
    pub allow_rollup: bool,
    /// Permanently allows the `Nats-TTL` header.
    pub allow_message_ttl: bool,
    /// Permanently allows scheduled messages.
    pub allow_message_schedules: bool,
    /// Makes each subject a counter.
    pub allow_message_counter: bool,
    /// Allows atomic batches.
    pub allow_atomic: bool,
    /// Allows fast-ingest batches.
    pub allow_batched: bool,
    /// The lifetime of the marker that replaces a subject's last message when it expires.
    pub subject_delete_marker_ttl: Option<Nanoseconds>,
    pub metadata: BTreeMap<String, String>,
}

struct_setting!(Stream => StreamConfig {
    name, description, subjects, retention, storage, placement, max_bytes, max_consumers, discard,
    discard_new_per_subject, compression, persist_mode, no_ack, mirror, mirror_direct, sources, subject_transform,
    republish, consumer_limits, sealed, deny_delete, deny_purge, allow_direct, allow_atomic, allow_batched, metadata;
    replicas => num_replicas as "num_replicas",
    max_age => max_age_ns as "max_age",
    max_messages => max_msgs as "max_msgs",
    max_messages_per_subject => max_msgs_per_subject as "max_msgs_per_subject",
    max_message_bytes => max_msg_size as "max_msg_size",
    duplicate_window => duplicate_window_ns as "duplicate_window",
    first_sequence => first_seq as "first_seq",
    allow_rollup => allow_rollup as "allow_rollup_hdrs",
    allow_message_ttl => allow_msg_ttl as "allow_msg_ttl",
    allow_message_schedules => allow_msg_schedules as "allow_msg_schedules",
    allow_message_counter => allow_msg_counter as "allow_msg_counter",
    subject_delete_marker_ttl => subject_delete_marker_ttl_ns as "subject_delete_marker_ttl",
});

enum_setting!(Retention as "lowercase": Limits, Interest, WorkQueue);
enum_setting!(Storage as "lowercase": File, Memory);
enum_setting!(Discard as "lowercase": Old, New);
enum_setting!(Compression as "lowercase": None, S2);
enum_setting!(PersistMode as "lowercase": Default, Async);

/// Restricts the nodes that hold a stream.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Placement {
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// Each node must have all of these tags.
    #[serde(skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
}

struct_setting!(Placement => config::StreamPlacement { cluster, tags; });

/// Defaults and upper limits for a stream's consumers.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ConsumerLimits {
    #[serde(skip_serializing_if = "is_default")]
    pub inactive_threshold: Option<Nanoseconds>,
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: Option<i64>,
}

struct_setting!(ConsumerLimits => config::StreamConsumerLimits {
    max_ack_pending;
    inactive_threshold => inactive_threshold_ns as "inactive_threshold",
});

impl Stream {
    /// Describes a validated configuration, without defaults and without what the broker maintains.
    pub fn from_config(config: StreamConfig, limits: &StreamLimits) -> Self {
        let mut stream = Self::from_stored(&config.without_defaults(limits));
        stream.metadata.retain(|key, _| !is_broker_metadata(key));
        stream.mirror_direct &= stream.is_external_mirror();
        stream
    }

    /// The configuration before the broker fills in its defaults.
    pub fn config(&self) -> StreamConfig {
        let mut stream = self.clone();
        stream.placement.take_if(|placement| is_default(placement));
        for source in stream.mirror.iter_mut().chain(&mut stream.sources) {
            source.expand_domain();
        }
        if stream.sealed {
            // Sealing implies these, and an update of a sealed stream must repeat them.
            stream.deny_delete = true;
            stream.deny_purge = true;
            stream.allow_rollup = false;
        }
        stream.to_stored()
    }

    /// The configuration for the JetStream API. `num_replicas` is null if the cluster's default applies.
    pub fn api_config(&self) -> Value {
        let mut config = Self::to_api(&self.config());
        if self.persist_mode != PersistMode::Async {
            config["num_replicas"] = self.replicas.into();
        }
        config
    }

    pub fn origins(&self) -> impl Iterator<Item = &Source> {
        self.mirror.iter().chain(&self.sources)
    }

    pub fn is_external_mirror(&self) -> bool {
        self.mirror
            .as_ref()
            .is_some_and(|mirror| mirror.external.is_some() || mirror.domain.is_some())
    }

    /// The part of the validation that fixtures apply when they load a file. They leave the rest to the broker.
    pub fn check_keys(&self) -> Result<(), Invalid> {
        check_name(&self.name, &["name"], "stream name")?;
        require(
            StreamKind::from_reserved_name(&self.name).is_none(),
            &["name"],
            "has a reserved prefix",
        )?;
        self.check_subjects_and_origins()?;
        require(
            matches!(self.replicas, None | Some(1..=5)),
            &["replicas"],
            "must be between 1 and 5",
        )?;
        check_limit("max_messages", self.max_messages)?;
        check_limit("max_messages_per_subject", self.max_messages_per_subject)?;
        check_limit("max_consumers", self.max_consumers)?;
        check_metadata(&self.metadata)?;
        let needs_purge =
            self.allow_message_schedules || self.subject_delete_marker_ttl.is_some_and(|ttl| ttl.0 > 0);
        require(
            self.sealed || !(self.deny_purge && needs_purge),
            &["deny_purge"],
            "delete markers and schedules need to purge",
        )
    }

    fn check_subjects_and_origins(&self) -> Result<(), Invalid> {
        for (index, subject) in self.subjects.iter().enumerate() {
            check_filter(subject, &["subjects", &index.to_string()])?;
        }
        for (index, source) in self.sources.iter().enumerate() {
            source.validate(&["sources", &index.to_string()])?;
        }
        if let Some(mirror) = &self.mirror {
            mirror.validate(&["mirror"])?;
            let reason = "a mirror has only its origin's messages";
            require(self.subjects.is_empty(), &["subjects"], reason)?;
            require(self.sources.is_empty(), &["sources"], reason)?;
        }
        if let Some(republish) = &self.republish
            && let Some(error) = republish.to_stored().transform.error()
        {
            return Err(Invalid::at(&["republish", "dest"], error));
        }
        require(
            !self.mirror_direct || self.is_external_mirror(),
            &["mirror_direct"],
            "needs a mirror with domain or external",
        )
    }
}

impl Declaration for Stream {
    const KIND: ResourceKind = ResourceKind::Stream;
    const SECTION: &str = "streams";

    fn name(&self) -> String {
        self.name.clone()
    }

    fn subjects(&self) -> Vec<&str> {
        self.subjects.iter().map(String::as_str).collect()
    }

    fn validate(&self) -> Result<(), Invalid> {
        self.check_keys()?;
        let has_input = !self.subjects.is_empty() || self.origins().next().is_some();
        require(
            has_input || self.metadata.contains_key(CAPTURES_KEY),
            &["subjects"],
            "set subjects, sources or mirror",
        )?;
        let limits = StreamLimits {
            clustered: true,
            ..StreamLimits::default()
        };
        let mut config = self.config();
        config
            .validate(&limits, false)
            .map_err(|error| Invalid::at(&[], error))
    }
}

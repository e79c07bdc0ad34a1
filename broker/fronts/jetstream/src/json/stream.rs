//! A stream's configuration in nats-server's JSON.

use mainstem_streams::config::{self, Compression, Discard, Metadata, PersistMode, Retention, Storage};
use serde::{Deserialize, Serialize};

use super::is_default;
use super::time::Time;

/// A stream's configuration, in requests and responses.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct StreamConfig {
    pub(crate) name: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    description: Box<str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subjects: Vec<Box<str>>,
    #[serde(with = "RetentionName")]
    retention: Retention,
    max_consumers: i64,
    max_msgs: i64,
    max_bytes: i64,
    max_age: i64,
    max_msgs_per_subject: i64,
    #[serde(skip_serializing_if = "is_default")]
    max_msg_size: i32,
    #[serde(with = "DiscardName")]
    discard: Discard,
    #[serde(with = "StorageName")]
    storage: Storage,
    pub(crate) num_replicas: i32,
    #[serde(skip_serializing_if = "is_default")]
    no_ack: bool,
    #[serde(skip_serializing_if = "is_default")]
    duplicate_window: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    placement: Option<Placement>,
    #[serde(skip_serializing_if = "Option::is_none")]
    mirror: Option<Source>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    sources: Vec<Source>,
    #[serde(with = "CompressionName")]
    compression: Compression,
    #[serde(skip_serializing_if = "is_default")]
    first_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject_transform: Option<Transform>,
    #[serde(skip_serializing_if = "Option::is_none")]
    republish: Option<Republish>,
    allow_direct: bool,
    pub(crate) mirror_direct: bool,
    #[serde(skip_serializing_if = "is_default")]
    discard_new_per_subject: bool,
    pub(crate) sealed: bool,
    deny_delete: bool,
    deny_purge: bool,
    allow_rollup_hdrs: bool,
    consumer_limits: ConsumerLimits,
    allow_msg_ttl: bool,
    #[serde(skip_serializing_if = "is_default")]
    subject_delete_marker_ttl: i64,
    #[serde(skip_serializing_if = "is_default")]
    allow_msg_counter: bool,
    #[serde(skip_serializing_if = "is_default")]
    allow_atomic: bool,
    #[serde(skip_serializing_if = "is_default")]
    allow_msg_schedules: bool,
    #[serde(with = "PersistModeName", skip_serializing_if = "is_default")]
    persist_mode: PersistMode,
    #[serde(skip_serializing_if = "is_default")]
    allow_batched: bool,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    pub(crate) metadata: Metadata,
    /// A request option, not stored: refuses values that would otherwise be adjusted.
    #[serde(skip_serializing)]
    pub(crate) pedantic: bool,
}

/// A mirror or a source.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Source {
    name: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    opt_start_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    opt_start_time: Option<Time>,
    #[serde(skip_serializing_if = "is_default")]
    filter_subject: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    subject_transforms: Vec<Transform>,
    #[serde(skip_serializing_if = "is_default")]
    external: Option<External>,
    #[serde(skip_serializing_if = "is_default")]
    consumer: Option<SourceConsumer>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Transform {
    src: Box<str>,
    dest: Box<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct External {
    api: Box<str>,
    deliver: Box<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct SourceConsumer {
    #[serde(skip_serializing_if = "is_default")]
    name: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    deliver_subject: Box<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct Republish {
    #[serde(skip_serializing_if = "is_default")]
    src: Box<str>,
    dest: Box<str>,
    #[serde(skip_serializing_if = "is_default")]
    headers_only: bool,
}

/// Constraints on the nodes that hold a stream.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct Placement {
    #[serde(skip_serializing_if = "is_default")]
    cluster: Box<str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<Box<str>>,
    /// The preferred leader. Valid only in step-down requests, and refused here.
    #[serde(skip_serializing)]
    preferred: Box<str>,
}

/// Defaults for the stream's consumers.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct ConsumerLimits {
    #[serde(skip_serializing_if = "is_default")]
    inactive_threshold: i64,
    #[serde(skip_serializing_if = "is_default")]
    max_ack_pending: i64,
}

#[derive(Deserialize, Serialize)]
#[serde(remote = "Compression", rename_all = "lowercase")]
enum CompressionName {
    None,
    S2,
}

#[derive(Deserialize, Serialize)]
#[serde(remote = "Retention", rename_all = "lowercase")]
enum RetentionName {
    Limits,
    Interest,
    WorkQueue,
}

#[derive(Deserialize, Serialize)]
#[serde(remote = "Discard", rename_all = "lowercase")]
enum DiscardName {
    Old,
    New,
}

#[derive(Deserialize, Serialize)]
#[serde(remote = "Storage", rename_all = "lowercase")]
enum StorageName {
    File,
    Memory,
}

#[derive(Deserialize, Serialize)]
#[serde(remote = "PersistMode", rename_all = "lowercase")]
enum PersistModeName {
    #[serde(alias = "")]
    Default,
    Async,
}

impl StreamConfig {
    pub(crate) fn is_mirror(&self) -> bool {
        self.mirror.is_some()
    }

    pub(crate) fn has_preferred_leader(&self) -> bool {
        self.placement
            .as_ref()
            .is_some_and(|placement| !placement.preferred.is_empty())
    }

    fn has_placement(&self) -> bool {
        self.placement
            .as_ref()
            .is_some_and(|placement| *placement != Placement::default())
    }
}

impl From<StreamConfig> for config::StreamConfig {
    fn from(json: StreamConfig) -> Self {
        let has_placement = json.has_placement();
        Self {
            placement: json
                .placement
                .filter(|_| has_placement)
                .map(|placement| config::StreamPlacement {
                    cluster: placement.cluster,
                    tags: placement.tags,
                }),
            name: json.name,
            description: json.description,
            subjects: json.subjects,
            retention: json.retention,
            max_consumers: json.max_consumers,
            max_msgs: json.max_msgs,
            max_bytes: json.max_bytes,
            max_age_ns: json.max_age,
            max_msgs_per_subject: json.max_msgs_per_subject,
            max_msg_size: json.max_msg_size,
            discard: json.discard,
            storage: json.storage,
            num_replicas: json.num_replicas,
            no_ack: json.no_ack,
            duplicate_window_ns: json.duplicate_window,
            first_seq: json.first_seq,
            allow_direct: json.allow_direct,
            mirror_direct: json.mirror_direct,
            discard_new_per_subject: json.discard_new_per_subject,
            sealed: json.sealed,
            deny_delete: json.deny_delete,
            deny_purge: json.deny_purge,
            allow_rollup: json.allow_rollup_hdrs,
            consumer_limits: config::StreamConsumerLimits {
                inactive_threshold_ns: json.consumer_limits.inactive_threshold,
                max_ack_pending: json.consumer_limits.max_ack_pending,
            },
            persist_mode: json.persist_mode,
            compression: json.compression,
            metadata: json.metadata,
            allow_msg_ttl: json.allow_msg_ttl,
            allow_msg_counter: json.allow_msg_counter,
            allow_atomic: json.allow_atomic,
            allow_msg_schedules: json.allow_msg_schedules,
            allow_batched: json.allow_batched,
            sources: json.sources.into_iter().map(Into::into).collect(),
            subject_transform: json.subject_transform.map(Into::into),
            mirror: json.mirror.map(|mirror| Box::new(mirror.into())),
            republish: json.republish.map(|republish| config::Republish {
                transform: config::SubjectTransform::new(republish.src, republish.dest),
                headers_only: republish.headers_only,
            }),
            subject_delete_marker_ttl_ns: json.subject_delete_marker_ttl,
            owner: Box::default(),
        }
    }
}

impl From<config::StreamConfig> for StreamConfig {
    fn from(config: config::StreamConfig) -> Self {
        Self {
            placement: config.placement.map(|placement| Placement {
                cluster: placement.cluster,
                tags: placement.tags,
                ..Placement::default()
            }),
            name: config.name,
            description: config.description,
            subjects: config.subjects,
            retention: config.retention,
            max_consumers: config.max_consumers,
            max_msgs: config.max_msgs,
            max_bytes: config.max_bytes,
            max_age: config.max_age_ns,
            max_msgs_per_subject: config.max_msgs_per_subject,
            max_msg_size: config.max_msg_size,
            discard: config.discard,
            storage: config.storage,
            num_replicas: config.num_replicas,
            no_ack: config.no_ack,
            duplicate_window: config.duplicate_window_ns,
            first_seq: config.first_seq,
            allow_direct: config.allow_direct,
            mirror_direct: config.mirror_direct,
            discard_new_per_subject: config.discard_new_per_subject,
            sealed: config.sealed,
            deny_delete: config.deny_delete,
            deny_purge: config.deny_purge,
            allow_rollup_hdrs: config.allow_rollup,
            consumer_limits: ConsumerLimits {
                inactive_threshold: config.consumer_limits.inactive_threshold_ns,
                max_ack_pending: config.consumer_limits.max_ack_pending,
            },
            persist_mode: config.persist_mode,
            compression: config.compression,
            metadata: config.metadata,
            allow_msg_ttl: config.allow_msg_ttl,
            allow_msg_counter: config.allow_msg_counter,
            allow_atomic: config.allow_atomic,
            allow_msg_schedules: config.allow_msg_schedules,
            allow_batched: config.allow_batched,
            sources: config.sources.into_iter().map(Into::into).collect(),
            subject_transform: config.subject_transform.map(Into::into),
            mirror: config.mirror.map(|mirror| (*mirror).into()),
            republish: config.republish.map(|republish| Republish {
                src: republish.transform.src().into(),
                dest: republish.transform.dest().into(),
                headers_only: republish.headers_only,
            }),
            subject_delete_marker_ttl: config.subject_delete_marker_ttl_ns,
            pedantic: false,
        }
    }
}

impl From<Transform> for config::SubjectTransform {
    fn from(json: Transform) -> Self {
        Self::new(json.src, json.dest)
    }
}

impl From<config::SubjectTransform> for Transform {
    fn from(transform: config::SubjectTransform) -> Self {
        Self {
            src: transform.src().into(),
            dest: transform.dest().into(),
        }
    }
}

impl From<config::ExternalStream> for External {
    fn from(config::ExternalStream { api, deliver }: config::ExternalStream) -> Self {
        Self { api, deliver }
    }
}

impl From<Source> for config::StreamSource {
    fn from(json: Source) -> Self {
        Self {
            name: json.name,
            opt_start_seq: json.opt_start_seq,
            opt_start_time_ns: json
                .opt_start_time
                .map(|time| i64::try_from(time.0).unwrap_or(i64::MAX)),
            filter_subject: json.filter_subject,
            subject_transforms: json.subject_transforms.into_iter().map(Into::into).collect(),
            external: json
                .external
                .map(|External { api, deliver }| config::ExternalStream { api, deliver }),
            consumer: json.consumer.map(|consumer| config::SourceConsumer {
                name: consumer.name,
                deliver_subject: consumer.deliver_subject,
            }),
        }
    }
}

impl From<config::StreamSource> for Source {
    fn from(source: config::StreamSource) -> Self {
        Self {
            name: source.name,
            opt_start_seq: source.opt_start_seq,
            opt_start_time: source
                .opt_start_time_ns
                .map(|nanos| Time(u64::try_from(nanos).unwrap_or(0))),
            filter_subject: source.filter_subject,
            subject_transforms: source.subject_transforms.into_iter().map(Into::into).collect(),
            external: source.external.map(Into::into),
            consumer: source.consumer.map(|consumer| SourceConsumer {
                name: consumer.name,
                deliver_subject: consumer.deliver_subject,
            }),
        }
    }
}

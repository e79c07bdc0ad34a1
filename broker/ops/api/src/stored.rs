//! Streams, buckets, topics and queues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{U64, yes};

/// What a stream holds, from its leader. It is null wherever no leader answers.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Stats {
    pub messages: u64,
    pub bytes: u64,
    /// The part of `bytes` that is only in the tiered storage bucket. Omitted if it is 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub remote_bytes: u64,
    /// The part of `bytes` that waits to be uploaded to the tiered storage bucket. Omitted if it is 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub backlog_bytes: u64,
    pub first_sequence: U64,
    /// The stream's last sequence, which grows by one for each stored message.
    pub last_sequence: U64,
    pub last_time: Option<String>,
    pub subjects: u64,
    pub consumers: u64,
    pub leader: String,
    pub followers: Vec<Follower>,
}

fn is_zero(value: &u64) -> bool {
    *value == 0
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Follower {
    pub node: String,
    pub online: bool,
    /// Committed log entries that the replica lacks.
    pub lag: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Stream {
    pub name: String,
    pub description: String,
    /// Whether the stream holds the broker's own state.
    pub internal: bool,
    pub subjects: Vec<String>,
    /// Warnings about subjects that look like MQTT filters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The streams that this stream mirrors or sources.
    pub sources: Vec<String>,
    /// The storage type: `file` or `memory`.
    pub storage: String,
    /// The retention policy: `limits`, `interest` or `workqueue`.
    pub retention: String,
    pub replicas: i32,
    pub max_messages: Option<U64>,
    pub max_bytes: Option<U64>,
    pub max_age_seconds: Option<f64>,
    pub max_messages_per_subject: Option<U64>,
    pub max_message_bytes: Option<U64>,
    pub max_consumers: Option<U64>,
    pub duplicate_window_seconds: Option<f64>,
    /// The discard policy. At a limit, `old` removes the oldest messages, and `new` refuses further ones.
    pub discard: String,
    pub created: String,
    pub stats: Option<Stats>,
    /// The version of the settings, for `If-Match`.
    #[serde(default)]
    pub version: U64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewStream {
    pub name: String,
    #[serde(default)]
    pub subjects: Vec<String>,
    pub description: Option<String>,
    pub storage: Option<String>,
    pub retention: Option<String>,
    /// The number of replicas. By default 3 in a cluster.
    pub replicas: Option<i32>,
    pub max_messages: Option<U64>,
    pub max_bytes: Option<U64>,
    pub max_age_seconds: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BucketKind {
    #[default]
    Kv,
    Object,
}

impl BucketKind {
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Kv => "KV_",
            Self::Object => "OBJ_",
        }
    }

    pub fn stream(self, name: &str) -> String {
        format!("{}{name}", self.prefix())
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Bucket {
    pub name: String,
    pub kind: BucketKind,
    /// The stream that holds the bucket.
    pub stream: String,
    /// Values kept per key.
    pub history: Option<u64>,
    pub ttl_seconds: Option<f64>,
    pub storage: String,
    pub replicas: i32,
    /// For a key-value bucket, `subjects` counts its keys, including deleted ones.
    pub stats: Option<Stats>,
    /// The version of the settings, for `If-Match`.
    #[serde(default)]
    pub version: U64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewBucket {
    pub name: String,
    #[serde(default)]
    pub kind: BucketKind,
    pub history: Option<u8>,
    pub ttl_seconds: Option<u32>,
    pub storage: Option<String>,
    pub replicas: Option<i32>,
    pub max_bytes: Option<U64>,
}

/// A Kafka topic. Its totals are null unless the leaders of all partitions answer.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Topic {
    pub name: String,
    pub partitions: u32,
    pub replicas: i32,
    /// The settings that differ from the defaults.
    pub settings: BTreeMap<String, String>,
    /// The value that each setting has when it is not set. Empty in lists.
    pub defaults: BTreeMap<String, String>,
    pub messages: Option<u64>,
    pub bytes: Option<u64>,
    /// Where the topic's bytes are. Present if the topic has `remote.storage.enable=true` or remote bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tier: Option<TopicTier>,
    /// The sum of the end offsets.
    pub produced: Option<U64>,
    /// Warnings about topic settings that do not have their usual effect.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Names the share groups whose dead-letter topic this is. Absent in lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion_warning: Option<String>,
    /// The topic's partitions. Empty in lists.
    pub partition_list: Vec<Partition>,
    /// The version of the settings, for `If-Match`.
    #[serde(default)]
    pub version: U64,
}

/// A topic's use of tiered storage, without replicas. The sizes are null unless the leaders of all partitions answer.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TopicTier {
    /// The size of the records on disk.
    pub local_bytes: Option<u64>,
    /// The size of the records that are only in the bucket.
    pub remote_bytes: Option<u64>,
    /// The part of `local_bytes` that is not uploaded yet.
    pub backlog_bytes: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Partition {
    pub partition: u32,
    pub start_offset: Option<U64>,
    pub end_offset: Option<U64>,
    pub stats: Option<Stats>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTopic {
    pub name: String,
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    #[serde(default)]
    pub settings: BTreeMap<String, Option<String>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Queue {
    pub name: String,
    /// The queue's type: `classic`, `quorum` or `stream`.
    #[serde(rename = "type")]
    pub kind: String,
    pub durable: bool,
    pub auto_delete: bool,
    pub exclusive: bool,
    pub arguments: BTreeMap<String, Value>,
    /// The names of the arguments that have no effect. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_arguments: Vec<String>,
    pub policy: Option<String>,
    pub replicas: i32,
    pub stats: Option<Stats>,
    pub counts: Option<QueueCounts>,
    /// The version of the settings, for `If-Match`.
    #[serde(default)]
    pub version: U64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct QueueCounts {
    pub ready: u64,
    pub unacknowledged: u64,
    pub consumers: u64,
    /// Messages stored since the queue was created.
    pub published: u64,
    /// Deliveries since the queue was created, including repeated ones.
    pub delivered: u64,
    /// Messages that were acknowledged, or removed otherwise.
    pub settled: u64,
    pub last_delivery: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewQueue {
    pub name: String,
    #[serde(default = "yes")]
    pub durable: bool,
    #[serde(default)]
    pub auto_delete: bool,
    #[serde(default)]
    pub arguments: BTreeMap<String, Value>,
}

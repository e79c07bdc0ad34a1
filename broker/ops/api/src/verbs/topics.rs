//! Kafka topics of the requester's account, under the same permissions as in the Kafka protocol. The requester's node responds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::TopicTier;

super::verbs! {
    "$JS.API.TOPIC.",
    "LIST": ListTopics => Vec<TopicRow>,
    "INFO": GetTopic => TopicInfo,
    "CREATE": CreateTopic => Changed,
    "UPDATE": UpdateTopic => Changed,
    "PURGE": PurgeTopic => Purged,
    "DELETE": DeleteTopic => Changed,
    "PRODUCE": Produce => Produced,
    "PRODUCE_BATCH": ProduceBatch => ProducedBatch,
    "FETCH": Fetch => Fetched,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ListTopics {
    /// Lists only this topic, unless it is empty.
    pub topic: String,
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub struct TopicRow {
    pub topic: String,
    pub partitions: u32,
    pub replicas: i32,
    /// Set if the topic is a JetStream stream that was not created as a topic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    /// Names the groups whose dead-letter topic this is. Only for a topic that was asked for by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_warning: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct GetTopic {
    pub topic: String,
    /// Asks for each partition's first offset at or after this time.
    pub time_ms: Option<i64>,
    /// Asks for the topic's use of tiered storage, which takes a call to every node.
    pub with_tier: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct TopicInfo {
    pub topic: String,
    pub partitions: Vec<Offsets>,
    pub config: Vec<Setting>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tier: Option<TopicTier>,
}

/// A partition's offsets, which are null if it has no leader.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct Offsets {
    pub partition: i32,
    pub start: Option<i64>,
    pub end: Option<i64>,
    /// The first offset at or after the time that the request asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_time: Option<i64>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Setting {
    pub setting: String,
    pub value: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct TopicChange {
    pub topic: String,
    pub partitions: Option<i32>,
    pub replicas: Option<i16>,
    /// Settings by name. `None` restores a default.
    pub config: Vec<(String, Option<String>)>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct CreateTopic(pub TopicChange);

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct UpdateTopic {
    #[serde(flatten)]
    pub change: TopicChange,
    /// Fails, and changes nothing, if the change can delete messages.
    pub refuse_data_loss: bool,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Changed {
    pub topic: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct PurgeTopic {
    pub topic: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Purged {
    pub topic: String,
    pub purged: u64,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DeleteTopic {
    pub topic: String,
}

/// All of a record but its value.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct RecordTemplate {
    pub topic: String,
    pub partition: Option<i32>,
    pub key: Option<String>,
    pub headers: Vec<(String, String)>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Produce {
    #[serde(flatten)]
    pub record: RecordTemplate,
    /// In Base64.
    pub value: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Produced {
    pub partition: i32,
    pub offset: i64,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ProduceBatch {
    #[serde(flatten)]
    pub record: RecordTemplate,
    /// The value of each record, in Base64.
    pub values: Vec<String>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ProducedBatch {
    pub partition: Option<i32>,
    pub stored: usize,
    /// The index and error of the first record that failed.
    pub failed: Option<(usize, String)>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Fetch {
    pub topic: String,
    /// Pairs of partition and offset to fetch from.
    pub cursors: Vec<(i32, i64)>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct Fetched {
    /// The topic's number of partitions.
    pub partitions: u32,
    /// One item for each cursor.
    pub fetched: Vec<FetchedPartition>,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct FetchedPartition {
    pub next: i64,
    pub records: Vec<Record>,
    /// Whether the partition has no leader.
    pub unavailable: bool,
    /// Whether the next records cannot be read from tiered storage now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
}

/// A record, with its key, value and exact headers in Base64.
#[derive(Debug, Deserialize, Serialize)]
pub struct Record {
    pub offset: i64,
    pub timestamp_ms: i64,
    pub key: Option<String>,
    pub value: Option<String>,
    /// The headers as text, which the command line of 0.1.0 requires.
    pub headers: BTreeMap<String, Vec<Option<String>>>,
    pub exact_headers: Vec<(String, Option<String>)>,
}

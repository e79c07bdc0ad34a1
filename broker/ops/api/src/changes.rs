//! The admin API's types for queue policies, and for updates to stream and topic settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::U64;

/// A change to a stream's settings. An omitted field stays as it is. Null removes a limit.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct StreamChange {
    pub description: Option<String>,
    /// The stream's new subjects, which replace all current ones.
    pub subjects: Option<Vec<String>>,
    /// The retention policy: `limits` or `interest`. A work queue's policy cannot be changed.
    pub retention: Option<String>,
    /// At a limit, `old` removes the oldest messages, and `new` refuses further ones.
    pub discard: Option<String>,
    pub replicas: Option<i32>,
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<U64>)]
    pub max_messages: Option<Option<U64>>,
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<U64>)]
    pub max_messages_per_subject: Option<Option<U64>>,
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<U64>)]
    pub max_bytes: Option<Option<U64>>,
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<U64>)]
    pub max_message_bytes: Option<Option<U64>>,
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<U64>)]
    pub max_consumers: Option<Option<U64>>,
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<f64>)]
    pub max_age_seconds: Option<Option<f64>>,
    /// The window for detecting duplicates, which cannot exceed the maximum age. Null restores the default.
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Option<f64>)]
    pub duplicate_window_seconds: Option<Option<f64>>,
}

/// Tells a null field, `Some(None)`, from an omitted one.
fn nullable<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(field).map(Some)
}

#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TopicChange {
    /// The new number of partitions, which must be higher than the current one.
    pub partitions: Option<i32>,
    /// The topic settings to change. Null restores a setting's default. Omitted settings stay as they are.
    pub settings: BTreeMap<String, Option<String>>,
}

#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicySettings {
    /// A regular expression that selects queues and exchanges by name.
    pub pattern: String,
    /// The resources that the policy applies to: `all` (the default), `queues`, `classic_queues`, `quorum_queues`, `streams` or
    /// `exchanges`.
    #[serde(default = "all")]
    pub apply_to: String,
    /// Of the matching policies, only the one with the highest priority applies.
    #[serde(default)]
    pub priority: i64,
    /// Queue arguments without their `x-` prefix, and `alternate-exchange`.
    pub definition: BTreeMap<String, Value>,
}

fn all() -> String {
    "all".to_owned()
}

#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct QueuePolicy {
    pub name: String,
    pub pattern: String,
    pub apply_to: String,
    pub priority: i64,
    pub definition: BTreeMap<String, Value>,
    /// The number of queues that the policy applies to.
    pub queues: usize,
    /// The version of the settings, for `If-Match`.
    pub version: U64,
}

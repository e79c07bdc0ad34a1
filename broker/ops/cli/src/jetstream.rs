//! The responses of the JetStream API, as Mainstem and nats-server send them. Durations are in nanoseconds.
//!
//! A configuration keeps its unknown fields in `other`, because `mainstem migrate` sends it on. For the same reason, a field that
//! a server may omit is not serialized when it is unset.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

pub const STREAM_NOT_FOUND: u64 = 10059;

/// Reads `null` as the default value. nats-server sends it for an empty list or map.
pub fn nullable<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Parses a response, or else the `error` that it reports.
pub fn parse<T: DeserializeOwned, E: DeserializeOwned>(response: &[u8]) -> serde_json::Result<Result<T, E>> {
    #[derive(Deserialize)]
    struct Outcome<E> {
        error: Option<E>,
    }
    match serde_json::from_slice::<Outcome<E>>(response)?.error {
        Some(error) => Ok(Err(error)),
        None => serde_json::from_slice(response).map(Ok),
    }
}

/// An error response to a Mainstem-specific API request. It is displayed without its error code.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("{description}")]
pub struct Refusal {
    #[serde(default)]
    pub err_code: u64,
    pub description: String,
}

/// One page of a list of streams or consumers, or of their names.
#[derive(Debug, Deserialize)]
#[serde(bound = "T: Deserialize<'de>")]
pub struct Page<T> {
    #[serde(default)]
    pub total: usize,
    #[serde(
        default,
        rename = "streams",
        alias = "consumers",
        deserialize_with = "nullable"
    )]
    pub items: Vec<T>,
    /// The names of the streams or consumers that are offline.
    #[serde(default, deserialize_with = "nullable")]
    pub missing: Vec<String>,
}

impl<T> Page<T> {
    /// Fetches all pages, and returns them as one. `fetch` gets the offset of the next page.
    pub async fn all(mut fetch: impl AsyncFnMut(usize) -> anyhow::Result<Self>) -> anyhow::Result<Self> {
        let mut all = fetch(0).await?;
        let mut is_last = all.items.is_empty();
        while !is_last && all.items.len() < all.total {
            let page = fetch(all.items.len()).await?;
            is_last = page.items.is_empty();
            all.total = page.total;
            all.items.extend(page.items);
            for name in page.missing {
                if !all.missing.contains(&name) {
                    all.missing.push(name);
                }
            }
        }
        Ok(all)
    }
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StreamInfo {
    pub config: StreamConfig,
    pub created: String,
    pub state: StreamState,
    #[serde(deserialize_with = "nullable")]
    pub sources: Vec<SourceInfo>,
    pub mirror: Option<SourceInfo>,
    /// The server's clock time when it built the response.
    pub ts: String,
}

/// A JetStream stream's configuration. A limit of 0 or -1 means unlimited.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct StreamConfig {
    pub name: String,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub subjects: Vec<String>,
    pub storage: String,
    pub num_replicas: u64,
    pub retention: String,
    pub discard: String,
    #[serde(skip_serializing_if = "is_default")]
    pub discard_new_per_subject: bool,
    pub max_msgs: i64,
    pub max_msgs_per_subject: i64,
    pub max_bytes: i64,
    pub max_age: i64,
    pub max_msg_size: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub duplicate_window: i64,
    pub sealed: bool,
    pub deny_delete: bool,
    pub allow_rollup_hdrs: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_schedules: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<StreamSource>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<StreamSource>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject_transform: Option<Transform>,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl StreamConfig {
    /// Whether acknowledgements remove messages, as on a work queue or an interest stream.
    pub fn removes_acknowledged(&self) -> bool {
        self.retention != "limits"
    }

    /// The stream's sources and its mirror, in its own account and domain.
    pub fn local_upstreams(&self) -> impl Iterator<Item = &StreamSource> {
        self.upstreams().filter(|source| source.external.is_none())
    }

    /// The stream's sources and its mirror.
    pub fn upstreams(&self) -> impl Iterator<Item = &StreamSource> {
        self.sources.iter().chain(&self.mirror)
    }
}

/// The configuration of a source or a mirror.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct StreamSource {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub opt_start_seq: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub opt_start_time: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    pub subject_transforms: Vec<Transform>,
    /// How to reach the origin stream, if it is in another account or JetStream domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer: Option<SourceConsumer>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl StreamSource {
    /// Whether the origin stream is addressed by JetStream domain, over a leaf link, instead of through an account import.
    pub fn is_in_domain(&self) -> bool {
        let api = self
            .external
            .as_ref()
            .and_then(|external| external["api"].as_str());
        api.is_some_and(|api| matches!(api.split('.').collect::<Vec<_>>()[..], ["$JS", _, "API"]))
    }
}

/// An existing consumer through which a source or a mirror reads.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct SourceConsumer {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Transform {
    pub src: String,
    pub dest: String,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

/// The replication status of a stream's source or mirror.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct SourceInfo {
    pub lag: u64,
    /// Nanoseconds since the last contact with the origin stream; negative if there has been no contact.
    pub active: Option<i64>,
    pub error: Option<Value>,
    /// The part of the configuration that identifies the source.
    #[serde(flatten)]
    pub source: StreamSource,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct StreamState {
    pub messages: u64,
    pub bytes: u64,
    pub first_seq: u64,
    pub first_ts: String,
    pub last_seq: u64,
    pub last_ts: String,
    pub num_subjects: Option<u64>,
    pub num_deleted: Option<u64>,
    pub consumer_count: u64,
    /// Message counts of the subjects that match the request's `subjects_filter`.
    #[serde(deserialize_with = "nullable")]
    pub subjects: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ConsumerInfo {
    pub name: String,
    pub created: String,
    pub config: ConsumerConfig,
    pub delivered: Sequences,
    pub ack_floor: Sequences,
    pub num_ack_pending: u64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct ConsumerConfig {
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    pub ack_policy: String,
    #[serde(skip_serializing_if = "is_default")]
    pub filter_subject: String,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub filter_subjects: Vec<String>,
    pub num_replicas: u64,
    /// This flag and `direct` mark the consumers that a server creates to feed mirrors and sources.
    #[serde(skip_serializing_if = "is_default")]
    pub sourcing: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub direct: bool,
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub metadata: BTreeMap<String, String>,
    #[serde(flatten)]
    pub other: Map<String, Value>,
}

impl ConsumerConfig {
    /// The subject filters; none if the consumer gets every message.
    pub fn filters(&self) -> impl Iterator<Item = &str> {
        let filters = self.filter_subjects.iter().chain([&self.filter_subject]);
        filters.map(String::as_str).filter(|filter| !filter.is_empty())
    }
}

/// A consumer's position, as a consumer sequence and a stream sequence.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Sequences {
    pub consumer_seq: u64,
    pub stream_seq: u64,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::response::WithJson;

    #[test]
    fn a_stream_configuration_keeps_unknown_fields_at_every_level() {
        let transform = json!({"src": "a", "dest": "b", "new": 1});
        let source = json!({"name": "A", "subject_transforms": [transform], "consumer": {"name": "c", "new": 2}, "new": 3});
        let config = json!({
            "name": "S", "storage": "file", "num_replicas": 1, "retention": "limits", "discard": "old",
            "max_msgs": i64::MAX, "max_msgs_per_subject": -1, "max_bytes": -1, "max_age": 0, "max_msg_size": -1,
            "sealed": false, "deny_delete": false, "allow_rollup_hdrs": false, "mirror_direct": false,
            "sources": [source], "mirror": source, "subject_transform": transform,
            "first_seq": u64::MAX, "new": {"nested": [null, 1.5]}, "unset": null,
        });
        let typed: StreamConfig = serde_json::from_value(config.clone()).unwrap();
        assert_eq!(json!(typed), config);
    }

    #[test]
    fn a_consumer_configuration_keeps_unknown_fields() {
        let config = json!({"ack_policy": "all", "num_replicas": 0, "opt_start_seq": u64::MAX, "new": [1]});
        let typed: ConsumerConfig = serde_json::from_value(config.clone()).unwrap();
        assert_eq!(json!(typed), config);
    }

    #[test]
    fn absent_and_null_fields_parse_and_are_printed_as_received() {
        let info = json!({"config": {"subjects": null, "metadata": null, "mirror": null}, "sources": null, "new": 1});
        let page = json!({"streams": [info], "missing": null}).to_string();
        let page: Page<WithJson<StreamInfo>> = serde_json::from_str(&page).unwrap();
        assert_eq!(json!(page.items), json!([info]));
        let empty: Page<ConsumerInfo> = serde_json::from_str(r#"{"consumers":null}"#).unwrap();
        assert!(empty.items.is_empty());
    }
}

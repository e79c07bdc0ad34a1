//! The persisted form of a consumer instance: a JSON row, whose field names are part of on-disk format 5.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_topics::{Scope, Topic, TopicId};
use regex::bytes::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use crate::rest::error::{Code, Result};
use crate::rest::format::Format;

const MAX_PATTERN_BYTES: usize = 1024;
const MAX_COMPILED_BYTES: usize = 64 << 10;

pub(crate) type Partition = (String, i32);
/// Caches the most recent topic pattern with its compiled regex.
pub(super) type PatternCache = Option<(String, Result<Regex>)>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Definition {
    pub(crate) group: String,
    pub(crate) name: String,
    /// The `group.instance.id`, under which a resumed instance replaces its earlier membership.
    pub(crate) member: String,
    /// The grant of the only user who may use the instance.
    pub(crate) owner: Option<String>,
    pub(crate) format: Format,
    pub(crate) reset: Reset,
    pub(crate) auto_commit: bool,
    pub(crate) min_bytes: usize,
    pub(crate) timeout_ms: u64,
}

impl Definition {
    pub(crate) fn user(&self) -> Option<std::borrow::Cow<'_, str>> {
        self.owner.as_deref().map(mainstem_auth::owner_name)
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reset {
    #[serde(alias = "smallest")]
    Earliest,
    #[default]
    #[serde(alias = "largest")]
    Latest,
    None,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Protocol {
    #[default]
    Classic,
    /// The consumer group protocol of KIP-848, in which the broker assigns partitions.
    Consumer,
}

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    #[default]
    None,
    Topics(BTreeSet<String>),
    Pattern(String),
    Partitions(BTreeSet<Partition>),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Position {
    /// Detects a recreated topic, which has a new ID and invalidates the position.
    pub(super) topic_id: TopicId,
    pub(super) offset: i64,
    /// The group's committed offset as last seen, or -1. If it has changed after a rebalance or restart, it replaces `offset`.
    pub(super) committed: i64,
    /// Whether `committed` has been checked against the group since the last assignment.
    #[serde(skip)]
    pub(super) is_verified: bool,
    /// Offset of the first record that the client has polled but may not have processed.
    #[serde(skip)]
    pub(super) unconfirmed: Option<i64>,
}

impl Position {
    pub(super) fn confirmed_offset(&self) -> i64 {
        self.unconfirmed.unwrap_or(self.offset)
    }
}

#[derive(Clone, Default)]
pub(crate) struct PersistedState {
    pub(crate) source: Source,
    pub(super) protocol: Protocol,
    pub(super) positions: BTreeMap<Partition, Position>,
}

#[derive(Serialize, Deserialize)]
enum Row {
    V1 {
        definition: Definition,
        source: Source,
        protocol: Protocol,
        positions: Vec<(Partition, Position)>,
    },
}

pub(super) fn encode(definition: &Definition, stored: &PersistedState) -> serde_json::Result<Vec<u8>> {
    let PersistedState {
        source,
        protocol,
        mut positions,
    } = stored.clone();
    for position in positions.values_mut() {
        position.offset = position.confirmed_offset();
    }
    serde_json::to_vec(&Row::V1 {
        definition: definition.clone(),
        source,
        protocol,
        positions: positions.into_iter().collect(),
    })
}

pub(super) fn decode(row: &[u8]) -> serde_json::Result<(Definition, PersistedState)> {
    let Row::V1 {
        definition,
        source,
        protocol,
        positions,
    } = serde_json::from_slice(row)?;
    Ok((
        definition,
        PersistedState {
            source,
            protocol,
            positions: positions.into_iter().collect(),
        },
    ))
}

impl Source {
    /// Returns the manually assigned partitions; `None` for a subscription, whose partitions the group assigns.
    pub(super) fn manual_assignment(&self) -> Option<BTreeSet<Partition>> {
        match self {
            Self::None => Some(BTreeSet::new()),
            Self::Partitions(partitions) => Some(partitions.clone()),
            Self::Topics(_) | Self::Pattern(_) => None,
        }
    }

    pub(super) fn is_subscription(&self) -> bool {
        matches!(self, Self::Topics(_) | Self::Pattern(_))
    }

    /// The subscribed topics, without those that the principal may not read.
    pub(crate) fn topics(&self, scope: Scope<'_>) -> Vec<String> {
        self.topics_with_cache(scope, &mut None)
    }

    pub(super) fn topics_with_cache(&self, scope: Scope<'_>, cache: &mut PatternCache) -> Vec<String> {
        let may_read = |topic: &Topic| scope.is_permitted(topic, Topic::may_read);
        match self {
            Self::Topics(names) => names
                .iter()
                .filter(|name| scope.topic(name).as_ref().is_none_or(may_read))
                .cloned()
                .collect(),
            Self::Pattern(pattern) => {
                cache.take_if(|cached| cached.0 != *pattern);
                let pattern = &cache
                    .get_or_insert_with(|| (pattern.clone(), compile_topic_pattern(pattern)))
                    .1;
                let names = scope
                    .topics()
                    .into_iter()
                    .filter(may_read)
                    .map(|topic| topic.name);
                names
                    .filter(|name| {
                        pattern
                            .as_ref()
                            .is_ok_and(|pattern| pattern.is_match(name.as_bytes()))
                    })
                    .collect()
            }
            Self::None | Self::Partitions(_) => Vec::new(),
        }
    }
}

/// Compiles a pattern that must match a topic's entire name.
pub(crate) fn compile_topic_pattern(pattern: &str) -> Result<Regex> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(Code::UNPROCESSABLE
            .with_message(format!("topic_pattern is longer than {MAX_PATTERN_BYTES} bytes")));
    }
    let compiled = RegexBuilder::new(&format!("^(?:{pattern})$"))
        .unicode(false)
        .size_limit(MAX_COMPILED_BYTES)
        .build();
    compiled.map_err(|error| Code::UNPROCESSABLE.with_message(format!("invalid topic_pattern: {error}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    #[test]
    fn rows_keep_their_encoding() {
        for source in [
            json!("None"),
            json!({"Topics": ["t"]}),
            json!({"Pattern": "t.*"}),
            json!({"Partitions": [["t", 1]]}),
        ] {
            let row = json!({"V1": {
                "definition": {
                    "group": "g", "name": "n", "member": "m", "owner": "ann", "format": "JSONSCHEMA", "reset": "earliest",
                    "auto_commit": true, "min_bytes": 0, "timeout_ms": 1000,
                },
                "source": source,
                "protocol": "consumer",
                "positions": [[["t", 1], {"topic_id": vec![7; 16], "offset": 5, "committed": -1}]],
            }});
            let (definition, stored) = super::decode(row.to_string().as_bytes()).unwrap();
            let encoded = super::encode(&definition, &stored).unwrap();
            assert_eq!(serde_json::from_slice::<Value>(&encoded).unwrap(), row);
        }
    }
}

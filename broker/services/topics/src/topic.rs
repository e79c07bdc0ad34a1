//! Maps topics and partitions to stream names.
//!
//! Partition 0 of topic `a.b` is the stream `a=b`, and partition 3 is `a=b:3`. Kafka allows neither `=` nor `:` in topic names,
//! and stream names cannot contain dots. Any stream whose name maps to a valid topic name is therefore also a topic, with one
//! partition unless its metadata says otherwise. These names and the metadata are part of the stored format.
//!
//! Partition 0 represents the topic: it is created first and deleted first, and holds the partition count. All partitions share
//! a random incarnation marker (the *mark*), so that leftovers of a deleted topic are not mistaken for partitions of a new one
//! with the same name.

use std::sync::Arc;

use mainstem_core::address;
use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{CAPTURES_KEY, StreamRef, Streams};

use crate::routes::rules::{self, FROM};

/// The metadata key of the partition count, on partition 0.
pub(crate) const PARTITIONS_KEY: &str = "mainstem.partitions";
/// The metadata key of the incarnation marker that all partitions of a topic share.
pub const MARK_KEY: &str = mainstem_streams::TOPIC_KEY;

/// Maximum length of a topic name, as in Kafka.
const MAX_NAME_BYTES: usize = 249;
/// Keeps every partition's stream name within the length limit.
pub const MAX_PARTITIONS: u32 = 10_000;

/// Whether `topic` is a valid topic name.
pub fn is_valid(topic: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !matches!(topic, "" | "." | "..") && topic.len() <= MAX_NAME_BYTES && topic.bytes().all(is_allowed)
}

/// The stream name of a partition.
pub fn stream_of(topic: &str, partition: u32) -> String {
    let name = topic.replace('.', "=");
    match partition {
        0 => name,
        _ => format!("{name}:{partition}"),
    }
}

/// The topic whose partition 0 has this stream name, if any.
pub(crate) fn topic_of(stream: &str) -> Option<String> {
    let topic = stream.replace('=', ".");
    (!stream.contains('.') && is_valid(&topic)).then_some(topic)
}

/// The topic name and partition number for a stream name.
pub fn partition_of(stream: &str) -> Option<(String, i32)> {
    let (first, partition) = stream.split_once(':').unwrap_or((stream, "0"));
    Some((topic_of(first)?, partition.parse().ok()?))
}

/// A topic's UUID: the bytes of "mainstem", then the stream ID of partition 0, which is never reused.
pub type TopicId = [u8; 16];

fn id_of(first: StreamId) -> TopicId {
    (u128::from(u64::from_be_bytes(*b"mainstem")) << 64 | u128::from(first.0)).to_be_bytes()
}

pub(crate) fn first_stream_id(id: &TopicId) -> StreamId {
    StreamId(u128::from_be_bytes(*id) as u64)
}

/// An existing topic.
#[derive(Clone)]
pub struct Topic {
    pub name: String,
    pub id: TopicId,
    pub partitions: u32,
    /// The configuration of partition 0.
    pub config: Arc<StreamConfig>,
}

impl Topic {
    /// The topic whose partition 0 is `stream`.
    pub(crate) fn from_stream(stream: &StreamRef, config: &Arc<StreamConfig>) -> Option<Self> {
        Some(Self {
            name: topic_of(stream.name())?,
            id: id_of(stream.id()),
            partitions: partitions_of(config),
            config: Arc::clone(config),
        })
    }

    /// Looks up a topic in this node's metadata.
    pub(crate) fn find(streams: &Streams, account: &str, name: &str) -> Option<Self> {
        let config = (if is_valid(name) {
            streams.config(account, &stream_of(name, 0))
        } else {
            None
        })?;
        Some(Self {
            name: name.to_owned(),
            id: id_of(streams.find(account, &config.name).ok()?.id()),
            partitions: partitions_of(&config),
            config,
        })
    }

    pub(crate) fn find_by_id(streams: &Streams, account: &str, id: &TopicId) -> Option<Self> {
        let first = streams.by_id(first_stream_id(id))?;
        Self::find(streams, account, &topic_of(first.name())?).filter(|topic| topic.id == *id)
    }

    /// The stream of a partition; `None` if it is out of range or not created yet.
    pub(crate) fn partition(&self, streams: &Streams, account: &str, partition: i32) -> Option<StreamRef> {
        let partition = u32::try_from(partition)
            .ok()
            .filter(|number| *number < self.partitions)?;
        let stream = stream_of(&self.name, partition);
        let is_part = || {
            let config = streams.config(account, &stream);
            config.is_some_and(|config| mark(&config) == self.mark())
        };
        if partition == 0 || is_part() {
            streams.find(account, &stream).ok()
        } else {
            None
        }
    }

    /// The incarnation marker of the topic's partitions; `None` for a stream that was not created as a topic.
    pub(crate) fn mark(&self) -> Option<&str> {
        mark(&self.config)
    }

    /// Whether it was created as a topic rather than as a plain stream.
    pub fn is_created_as_topic(&self) -> bool {
        self.config.metadata.contains_key(CAPTURES_KEY)
    }

    /// Whether permissions on the topic's name as a subject decide its use. A plain stream can have other subjects instead.
    pub fn has_own_subject(&self) -> bool {
        let own = subject_of(&self.name);
        let subjects = &self.config.subjects;
        self.is_created_as_topic() || subjects.iter().all(|subject| subject.as_bytes() == own)
    }

    /// The subject of records produced to the topic. `None` if the stream captures several subjects, since a record cannot
    /// choose one.
    pub fn subject(&self) -> Option<Vec<u8>> {
        match &*self.config.subjects {
            [] => Some(subject_of(&self.name)),
            [subject] if is_literal(subject) => Some(subject.as_bytes().to_vec()),
            _ => None,
        }
    }

    /// Whether the principal may see that the topic exists.
    pub fn may_see(&self, principal: &Principal) -> bool {
        self.may_read(principal) || self.may_write(principal)
    }

    /// Whether the principal may publish to the subject that produced records get.
    pub fn may_write(&self, principal: &Principal) -> bool {
        self.subject().map_or(!principal.is_restricted(), |subject| {
            principal.may_publish(&subject)
        })
    }

    /// Whether the principal may receive every subject of the topic. A group shares its offsets, so its members must all see the
    /// same records.
    pub fn may_read(&self, principal: &Principal) -> bool {
        let subjects = &self.config.subjects;
        let has_own_subject = self.is_created_as_topic() || subjects.is_empty();
        !principal.is_restricted()
            || (subjects
                .iter()
                .all(|filter| principal.may_receive_all(filter.as_bytes(), WildcardScope::All))
                && !rules::patterns(&self.config, FROM)
                    .iter()
                    .any(|from| principal.denies_any(&from.filter, WildcardScope::Topics))
                && (!has_own_subject || principal.may_receive(&subject_of(&self.name))))
    }
}

/// The topic's incarnation marker in a partition's configuration.
pub(crate) fn mark(config: &StreamConfig) -> Option<&str> {
    config.metadata.get(MARK_KEY).map(|mark| &**mark)
}

/// A topic's partition count, from the configuration of partition 0.
pub fn partitions_of(config: &StreamConfig) -> u32 {
    let count = config.metadata.get(PARTITIONS_KEY);
    let count = count.and_then(|count| count.parse().ok()).unwrap_or(1);
    count.clamp(1, MAX_PARTITIONS)
}

pub(crate) fn subject_of(topic: &str) -> Vec<u8> {
    let mut subject = Vec::with_capacity(topic.len());
    address::dotted_to_subject(topic.as_bytes(), &mut subject);
    subject
}

fn is_literal(subject: &str) -> bool {
    !subject.split('.').any(|token| matches!(token, "*" | ">"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn partitions_have_streams_of_their_own() {
        assert_eq!(stream_of("a.b", 0), "a=b");
        assert_eq!(stream_of("a.b", 3), "a=b:3");
        assert_eq!(topic_of("ORDERS").as_deref(), Some("ORDERS"));
        for stream in ["a=b:3", "$QUEUE_a", "a b", "a.b", "", "="] {
            assert_eq!(topic_of(stream), None, "{stream}");
        }
        assert_eq!(subject_of("a..b"), b"a.%00.b");
    }

    proptest! {
        #[test]
        fn stream_names_round_trip(topic in "[a-zA-Z0-9._-]{1,20}", partition in 0..9_u32) {
            if is_valid(&topic) {
                let stream = stream_of(&topic, partition);
                prop_assert_eq!(partition_of(&stream), Some((topic.clone(), partition as i32)));
                prop_assert_eq!(topic_of(&stream), (partition == 0).then_some(topic));
            }
        }
    }
}

//! What topics and partitions are called as streams.
//!
//! Partition 0 of the topic `a.b` is the stream `a=b`, partition 3 is `a=b:3`: Kafka allows neither sign in topics, and no stream has a
//! dot in its name. So each stream whose name has no other signs than a topic may have is a topic as well, of one partition unless its
//! metadata says otherwise. These names are stored, as is the metadata.
//!
//! The first partition is the topic: it is made first and deleted first, and says how many there are. The others have the same mark, so
//! that what is left of a topic is not taken for part of one that is made under its name.

use std::sync::Arc;

use mainstem_core::address;
use mainstem_core::auth::{Principal, Reach};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{CAPTURES_KEY, StreamRef, Streams};

use crate::routes::rules::{self, FROM};

/// Says in the metadata of partition 0 how many there are.
pub(crate) const PARTITIONS_KEY: &str = "mainstem.partitions";
/// The mark in the metadata of all partitions of one topic.
pub const MARK_KEY: &str = mainstem_streams::TOPIC_KEY;

/// Longest name of a topic, as with Kafka.
const MAX_NAME_BYTES: usize = 249;
/// So that the name of each partition's stream is one.
pub(crate) const MAX_PARTITIONS: u32 = 10_000;

/// A topic may be called so.
pub fn is_valid(topic: &str) -> bool {
    let is_sign = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    !matches!(topic, "" | "." | "..") && topic.len() <= MAX_NAME_BYTES && topic.bytes().all(is_sign)
}

/// The stream of a partition.
pub fn stream_of(topic: &str, partition: u32) -> String {
    let name = topic.replace('.', "=");
    match partition {
        0 => name,
        _ => format!("{name}:{partition}"),
    }
}

/// The topic whose first partition is the stream of that name; `None`: there is none.
pub(crate) fn topic_of(stream: &str) -> Option<String> {
    let topic = stream.replace('=', ".");
    (!stream.contains('.') && is_valid(&topic)).then_some(topic)
}

/// The topic and the partition that a stream is.
pub fn partition_of(stream: &str) -> Option<(String, i32)> {
    let (first, partition) = stream.split_once(':').unwrap_or((stream, "0"));
    Some((topic_of(first)?, partition.parse().ok()?))
}

/// A word, and the number of the first partition's stream, which is never used again.
pub type TopicId = [u8; 16];

fn id_of(first: StreamId) -> TopicId {
    (u128::from(u64::from_be_bytes(*b"mainstem")) << 64 | u128::from(first.0)).to_be_bytes()
}

pub(crate) fn first_of(id: &TopicId) -> StreamId {
    StreamId(u128::from_be_bytes(*id) as u64)
}

/// A topic that is there.
#[derive(Clone)]
pub struct Topic {
    pub name: String,
    pub id: TopicId,
    pub partitions: u32,
    /// Of its first partition.
    pub config: Arc<StreamConfig>,
}

impl Topic {
    /// The topic whose partition 0 is `stream`.
    pub(crate) fn of(stream: &StreamRef, config: &Arc<StreamConfig>) -> Option<Self> {
        Some(Self {
            name: topic_of(stream.name())?,
            id: id_of(stream.id()),
            partitions: partitions_of(config),
            config: Arc::clone(config),
        })
    }

    /// A topic, as far as this node has heard.
    pub(crate) fn find(streams: &Streams, account: &str, name: &str) -> Option<Self> {
        let config = match is_valid(name) {
            true => streams.config(account, &stream_of(name, 0)),
            false => None,
        }?;
        Some(Self {
            name: name.to_owned(),
            id: id_of(streams.find(account, &config.name).ok()?.id()),
            partitions: partitions_of(&config),
            config,
        })
    }

    /// The stream of one of its partitions; `None`: there is none, or not yet.
    pub(crate) fn partition(&self, streams: &Streams, account: &str, partition: i32) -> Option<StreamRef> {
        let partition = u32::try_from(partition)
            .ok()
            .filter(|number| *number < self.partitions)?;
        let stream = stream_of(&self.name, partition);
        let is_part = || {
            let config = streams.config(account, &stream);
            config.is_some_and(|config| mark(&config) == self.mark())
        };
        match partition == 0 || is_part() {
            true => streams.find(account, &stream).ok(),
            false => None,
        }
    }

    /// What its partitions have in common; `None`: it was not made as a topic.
    pub(crate) fn mark(&self) -> Option<&str> {
        mark(&self.config)
    }

    /// It was created as a topic, not as a stream.
    pub fn is_own(&self) -> bool {
        self.config.metadata.contains_key(CAPTURES_KEY)
    }

    /// What records that are produced to it have as their subject; `None`: the stream has several, and a record has none.
    pub fn subject(&self) -> Option<Vec<u8>> {
        match &*self.config.subjects {
            [] => Some(subject_of(&self.name)),
            [subject] if is_literal(subject) => Some(subject.as_bytes().to_vec()),
            _ => None,
        }
    }

    /// The client may know of it.
    pub fn may_see(&self, principal: &Principal) -> bool {
        self.may_read(principal) || self.may_write(principal)
    }

    /// Whether the principal may publish to the subject that produced records get.
    pub fn may_write(&self, principal: &Principal) -> bool {
        self.subject().map_or(!principal.is_restricted(), |subject| {
            principal.may_publish(&subject)
        })
    }

    /// Whether the principal may receive every subject of the topic. A group shares its offsets, so its members must all see the same.
    pub fn may_read(&self, principal: &Principal) -> bool {
        let subjects = &self.config.subjects;
        let has_own_subject = self.is_own() || subjects.is_empty();
        !principal.is_restricted()
            || (subjects
                .iter()
                .all(|filter| principal.may_receive_all(filter.as_bytes(), Reach::All))
                && !rules::patterns(&self.config, FROM)
                    .iter()
                    .any(|from| principal.denies_any(&from.filter, Reach::Topics))
                && (!has_own_subject || principal.may_receive(&subject_of(&self.name))))
    }
}

/// The topic's mark in the configuration of a partition.
pub(crate) fn mark(config: &StreamConfig) -> Option<&str> {
    config.metadata.get(MARK_KEY).map(|mark| &**mark)
}

/// How many partitions a topic has, by the configuration of its first one.
pub fn partitions_of(config: &StreamConfig) -> u32 {
    let count = config.metadata.get(PARTITIONS_KEY);
    let count = count.and_then(|count| count.parse().ok()).unwrap_or(1);
    count.clamp(1, MAX_PARTITIONS)
}

/// The subject of a topic.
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
        fn names_come_back(topic in "[a-zA-Z0-9._-]{1,20}", partition in 0..9_u32) {
            if is_valid(&topic) {
                let stream = stream_of(&topic, partition);
                prop_assert_eq!(partition_of(&stream), Some((topic.clone(), partition as i32)));
                prop_assert_eq!(topic_of(&stream), (partition == 0).then_some(topic));
            }
        }
    }
}

//! Message priorities. A priority is part of the message's subject, so that the stream's subject index can find the highest
//! one.

use mainstem_streams::config::StreamConfig;
use mainstem_streams::{StreamRef, Streams};

use crate::arguments::{QUEUE_TYPE, QUORUM};
use crate::names::{self, subject_of_stream};

pub(crate) const MAX_PRIORITY: &str = "x-max-priority";
/// Separates a queue's subject from a message's priority.
const PRIORITY_INFIX: &str = ".priority.";

/// A queue's priority levels, from 0 to `highest`.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Levels {
    highest: u8,
    /// The level of messages without a priority. It uses the queue's own subject.
    default: u8,
}

/// The levels of a quorum queue without `x-max-priority`, as in RabbitMQ 4.3.
const QUORUM_LEVELS: Levels = Levels {
    highest: 31,
    default: 4,
};

impl Levels {
    fn of(config: &StreamConfig) -> Option<Self> {
        let queue_type = config.metadata.get(QUEUE_TYPE)?;
        if let Some(highest) = config.metadata.get(MAX_PRIORITY) {
            return Some(Self {
                highest: highest.trim().parse().ok()?,
                default: 0,
            });
        }
        // A queue with more subjects belongs to a subscription, and stores messages under their topics instead.
        (**queue_type == *QUORUM && config.subjects.len() == 1).then_some(QUORUM_LEVELS)
    }

    fn subject(self, mut queue_subject: String, priority: u8) -> String {
        let level = priority.min(self.highest);
        if level != self.default {
            queue_subject.extend([PRIORITY_INFIX, itoa::Buffer::new().format(level)]);
        }
        queue_subject
    }
}

/// Whether the queue has priorities although no argument asks for them.
pub(crate) fn has_implicit_priorities(config: &StreamConfig) -> bool {
    Levels::of(config) == Some(QUORUM_LEVELS)
}

/// The subject for a message of this priority in a queue. `streams` is consulted only if the message has a priority.
pub fn subject_by_priority(streams: Option<&Streams>, stream: &StreamRef, priority: Option<u8>) -> String {
    let subject = subject_of_stream(stream);
    if let (Some(streams), Some(priority)) = (streams, priority)
        && let Some(config) = streams.config(stream.account(), stream.name())
        && let Some(levels) = Levels::of(&config)
    {
        return levels.subject(subject, priority);
    }
    subject
}

/// Implements [`QueueEvents::priority_subjects`](mainstem_streams::QueueEvents::priority_subjects).
pub fn priority_subjects(config: &StreamConfig) -> Vec<Box<str>> {
    let (true, Some(levels)) = (names::is_queue_name(&config.name), Levels::of(config)) else {
        return Vec::new();
    };
    let subject = names::subject_of_stream_name(&config.name);
    (1..=levels.highest)
        .rev()
        .map(|priority| levels.subject(subject.clone(), priority).into())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Arguments, priority_of};

    #[test]
    fn subjects_are_listed_highest_priority_first() {
        let config = |max| {
            let arguments = Arguments::from_headers([(MAX_PRIORITY, max)]).unwrap().unwrap();
            StreamConfig {
                name: "$QUEUE_q".into(),
                metadata: arguments.to_metadata(),
                ..StreamConfig::default()
            }
        };
        let subjects = priority_subjects(&config("2"));
        assert_eq!(
            subjects,
            ["$QUEUE.q.priority.2".into(), "$QUEUE.q.priority.1".into()] as [Box<str>; 2]
        );
        assert!(priority_subjects(&config("0")).is_empty());
        assert!(priority_subjects(&StreamConfig::default()).is_empty());
    }

    #[test]
    fn priority_is_read_from_the_header() {
        assert_eq!(priority_of(b"NATS/1.0\r\npriority: 7\r\n\r\n"), Some(7));
        assert_eq!(priority_of(b"NATS/1.0\r\npriority: high\r\n\r\n"), None);
        assert_eq!(priority_of(b""), None);
    }
}

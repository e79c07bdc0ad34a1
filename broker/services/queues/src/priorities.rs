//! Message priorities. A priority is part of the message's subject, so that the stream's subject index can find the highest
//! one.

use mainstem_streams::config::StreamConfig;
use mainstem_streams::{StreamRef, Streams};

use crate::arguments::Arguments;
use crate::names::{self, subject_of_stream};

pub(crate) const MAX_PRIORITY: &str = "x-max-priority";
/// Separates a queue's subject from a message's priority.
const PRIORITY_INFIX: &str = ".priority.";

/// The subject for a message of this priority in a queue. `streams` is consulted only for a nonzero priority.
pub fn subject_by_priority(streams: Option<&Streams>, stream: &StreamRef, priority: u8) -> String {
    let subject = subject_of_stream(stream);
    let Some(streams) = streams.filter(|_| priority > 0) else {
        return subject;
    };
    let metadata = streams.metadata(stream.account(), stream.name());
    let arguments = metadata.and_then(|metadata| Arguments::from_metadata(&metadata));
    match arguments.map_or(0, |arguments| arguments.max_priority().min(priority)) {
        0 => subject,
        priority => format!("{subject}{PRIORITY_INFIX}{priority}"),
    }
}

/// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published): passes publish outcomes to the topic
/// service.
pub fn priority_subjects(config: &StreamConfig) -> Vec<Box<str>> {
    let arguments = Arguments::from_metadata(&config.metadata).filter(|_| names::is_queue_name(&config.name));
    let highest = arguments.map_or(0, |arguments| arguments.max_priority());
    let subject = names::subject_of_stream_name(&config.name);
    (1..=highest)
        .rev()
        .map(|priority| format!("{subject}{PRIORITY_INFIX}{priority}").into())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::priority_of;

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
        assert_eq!(priority_of(b"NATS/1.0\r\npriority: 7\r\n\r\n"), 7);
        assert_eq!(priority_of(b"NATS/1.0\r\npriority: high\r\n\r\n"), 0);
        assert_eq!(priority_of(b""), 0);
    }
}

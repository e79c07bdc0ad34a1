//! What the stream of a queue is called, and what it captures.

use mainstem_core::address;
use mainstem_core::reserved;
use mainstem_streams::StreamRef;
use mainstem_streams::config::StreamConfig;
use mainstem_text::url::percent_decode_stored as unescape;

/// Stands before the name of a queue: in its stream's name, and in its subject.
pub(crate) const STREAM: &str = reserved::QUEUE_PREFIX;
const SUBJECT: &str = "$QUEUE.";
/// Stands between the subject of a queue and those of topics that it gets a copy of.
pub const TOPICS: &str = ".topic.";

/// The stream of a queue.
pub fn stream_of(name: &str) -> String {
    token(STREAM, name)
}

/// The queue of a stream.
pub fn name_of(stream: &StreamRef) -> String {
    queue_of(stream.name()).unwrap_or_default()
}

/// The queue that a stream of this name holds, if any.
pub fn queue_of(stream: &str) -> Option<String> {
    stream.strip_prefix(STREAM).map(unescape)
}

/// What is published to a queue has this subject.
pub fn subject_of(name: &str) -> String {
    token(SUBJECT, name)
}

/// Who may write to an exchange may publish to this subject, who may read it subscribe. Nothing is published there.
pub fn subject_of_exchange(name: &str) -> String {
    token("$EXCHANGE.", name)
}

/// What is published to the queue of this stream has this subject.
pub fn subject_of_stream(stream: &StreamRef) -> String {
    subject_of_name(stream.name())
}

pub(crate) fn subject_of_name(stream: &str) -> String {
    let name = stream.strip_prefix(STREAM).unwrap_or_default();
    [SUBJECT, name].concat()
}

/// What a queue got from topics has their subjects behind this.
pub fn topics_of(stream: &StreamRef) -> String {
    subject_of_stream(stream) + TOPICS
}

/// The topic filters of a durable subscription's queue.
pub(crate) fn collected_topics(config: &StreamConfig) -> Vec<Vec<u8>> {
    let prefix = subject_of_name(&config.name) + TOPICS;
    config
        .subjects
        .iter()
        .filter_map(|subject| Some(subject.strip_prefix(&prefix)?.into()))
        .collect()
}

pub fn is_queue(stream: &StreamRef) -> bool {
    is_queue_name(stream.name())
}

pub(crate) fn is_queue_name(stream: &str) -> bool {
    stream.starts_with(STREAM)
}

/// A name as a part of the name of a stream, behind `prefix`. Each message asks for some.
fn token(prefix: &str, name: &str) -> String {
    let mut token = Vec::with_capacity(prefix.len() + name.len());
    token.extend_from_slice(prefix.as_bytes());
    address::to_stream_name(name.as_bytes(), &mut token);
    // What is escaped is ASCII: text stays text.
    String::from_utf8(token).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_any_text_are_one_token() {
        let name = "orders.new/a b%20é";
        assert_eq!(subject_of(name), "$QUEUE.orders%2Enew%2Fa%20b%2520é");
        assert_eq!(unescape(&token("", name)), name);
    }
}

//! Maps queue names to stream names and subjects.

use mainstem_core::address;
use mainstem_core::reserved;
use mainstem_streams::StreamRef;
use mainstem_streams::config::StreamConfig;
use mainstem_text::url::percent_decode_stored as unescape;

/// Prefixes of a queue's stream name and of its subject.
pub(crate) const STREAM_PREFIX: &str = reserved::QUEUE_PREFIX;
const SUBJECT_PREFIX: &str = "$QUEUE.";
/// Separates a queue's subject from the subject of a topic message that it collects.
pub const TOPIC_INFIX: &str = ".topic.";

/// Prefixes of the queues that serve the named subscriptions of AMQP 1.0. Clients cannot declare such queues.
pub const DURABLE_SUBSCRIPTION_PREFIX: &str = "amq.durable.";
pub const SHARED_SUBSCRIPTION_PREFIX: &str = "amq.shared.";

pub(crate) fn is_named_subscription(queue: &str) -> bool {
    queue.starts_with(DURABLE_SUBSCRIPTION_PREFIX) || queue.starts_with(SHARED_SUBSCRIPTION_PREFIX)
}

/// The stream name for a queue name.
pub fn stream_name_of(name: &str) -> String {
    prefixed_token(STREAM_PREFIX, name)
}

/// The queue name for a stream.
pub fn name_of(stream: &StreamRef) -> String {
    queue_of(stream.name()).unwrap_or_default()
}

/// The queue that a stream of this name holds, if any.
pub fn queue_of(stream: &str) -> Option<String> {
    stream.strip_prefix(STREAM_PREFIX).map(unescape)
}

/// The subject for publishing to a queue.
pub fn subject_of(name: &str) -> String {
    prefixed_token(SUBJECT_PREFIX, name)
}

/// The subject that represents an exchange in permissions: publish means write access, subscribe means read access. Nothing is
/// published to it.
pub fn subject_of_exchange(name: &str) -> String {
    prefixed_token("$EXCHANGE.", name)
}

/// The subject for publishing to the queue that this stream holds.
pub fn subject_of_stream(stream: &StreamRef) -> String {
    subject_of_stream_name(stream.name())
}

pub(crate) fn subject_of_stream_name(stream: &str) -> String {
    let name = stream.strip_prefix(STREAM_PREFIX).unwrap_or_default();
    [SUBJECT_PREFIX, name].concat()
}

/// The subject prefix of the topic messages that a queue collects.
pub fn topic_prefix_of(stream: &StreamRef) -> String {
    subject_of_stream(stream) + TOPIC_INFIX
}

/// The topic filters of a durable subscription's queue.
pub fn collected_topics(config: &StreamConfig) -> Vec<Vec<u8>> {
    let prefix = subject_of_stream_name(&config.name) + TOPIC_INFIX;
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
    stream.starts_with(STREAM_PREFIX)
}

/// Escapes `name` as a single token and prepends `prefix`. This is on the per-message path.
fn prefixed_token(prefix: &str, name: &str) -> String {
    let mut token = Vec::with_capacity(prefix.len() + name.len());
    token.extend_from_slice(prefix.as_bytes());
    address::to_stream_name(name.as_bytes(), &mut token);
    // Only ASCII bytes are escaped, so the result is valid UTF-8.
    String::from_utf8(token).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_any_text_are_one_token() {
        let name = "orders.new/a b%20é";
        assert_eq!(subject_of(name), "$QUEUE.orders%2Enew%2Fa%20b%2520é");
        assert_eq!(unescape(&prefixed_token("", name)), name);
    }
}

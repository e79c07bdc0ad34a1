//! Translates queue arguments into stream limits and a [`QueuePolicy`].

use std::time::Duration;

use mainstem_streams::QueuePolicy;
use mainstem_streams::config::{Discard, Retention, StreamConfig};
use mainstem_streams::machine::{MAX_READY_BYTES_KEY, MAX_READY_KEY, PADDED_FROM_KEY};

use crate::arguments::{Arguments, DEAD_LETTER_EXCHANGE, MAX_AGE, REJECT_PUBLISH_DLX, Value};
use crate::names;
use crate::priorities::has_implicit_priorities;
use crate::stream_queues::{self, interval_ns};

const MILLISECOND: Duration = Duration::from_millis(1);

impl Arguments {
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        match self.get(name)? {
            Value::Integer(number) => u64::try_from(number).ok(),
            _ => None,
        }
    }

    pub(crate) fn text(&self, name: &str) -> Option<Box<str>> {
        match self.get(name)? {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Whether a full queue rejects new messages instead of dropping old ones.
    pub(crate) fn refuses_new(&self) -> bool {
        let overflow = self.text("x-overflow");
        overflow.is_some_and(|overflow| overflow.starts_with("reject-publish"))
    }

    /// Whether rejected publishes are dead-lettered.
    pub(crate) fn dead_letters_rejected(&self) -> bool {
        self.text("x-overflow").as_deref() == Some(REJECT_PUBLISH_DLX)
            && self.text(DEAD_LETTER_EXCHANGE).is_some()
    }

    /// Sets the limits that the stream itself enforces.
    pub(crate) fn apply_limits(&self, config: &mut StreamConfig) {
        if self.is_stream() {
            let narrow = |limit: Option<u64>| limit.and_then(|limit| i64::try_from(limit).ok());
            let max_age_ns = self.text(MAX_AGE).and_then(|text| interval_ns(&text));
            config.retention = Retention::Limits;
            config.max_age_ns = narrow(max_age_ns).unwrap_or_default();
            config.max_bytes = narrow(self.number(MAX_LENGTH_BYTES)).unwrap_or_default();
            stream_queues::mark_as_stream_queue(&mut config.metadata);
            return;
        }
        config
            .metadata
            .retain(|key, _| ![MAX_READY_KEY, MAX_READY_BYTES_KEY].contains(&&**key));
        if self.refuses_new() {
            let limit = |name| self.number(name).and_then(|limit| i64::try_from(limit).ok());
            config.discard = Discard::New;
            config.max_msgs = limit(MAX_LENGTH).unwrap_or_default();
            config.max_bytes = limit(MAX_LENGTH_BYTES).unwrap_or_default();
        }
    }

    fn policy(&self, config: &StreamConfig) -> QueuePolicy {
        let limit = |name| self.number(name).filter(|_| !self.refuses_new());
        QueuePolicy {
            max_age_ns: self.number("x-message-ttl").map(ms_to_ns),
            max_msgs: limit(MAX_LENGTH),
            max_bytes: limit(MAX_LENGTH_BYTES),
            // The argument limits redeliveries, so add one for the first delivery.
            max_deliver: self
                .number("x-delivery-limit")
                .map(|limit| limit.saturating_add(1)),
            has_dead_letter_target: self.text(DEAD_LETTER_EXCHANGE).is_some(),
            unused_ns: self.number("x-expires").map(ms_to_ns),
            is_single_active: self.get("x-single-active-consumer") == Some(Value::Boolean(true)),
            has_implicit_priorities: has_implicit_priorities(config),
            delayed_retry: self.delayed_retry(),
        }
    }
}

const MAX_LENGTH: &str = "x-max-length";
const MAX_LENGTH_BYTES: &str = "x-max-length-bytes";

/// Cap on durations (over a century), so that adding a timestamp cannot overflow.
const MAX_DURATION_NS: u64 = u64::MAX / 4;

pub(crate) fn ms_to_ns(ms: u64) -> u64 {
    ms.saturating_mul(MILLISECOND.as_nanos() as u64)
        .min(MAX_DURATION_NS)
}

/// Implements [`QueueEvents::queue_policy`](mainstem_streams::QueueEvents::queue_policy).
pub fn policy_of(config: &StreamConfig) -> QueuePolicy {
    let arguments = Arguments::effective(&config.metadata).filter(|_| names::is_queue_name(&config.name));
    arguments.map_or_else(QueuePolicy::default, |arguments| arguments.policy(config))
}

/// Returns a message's own TTL from its header block. As in RabbitMQ, `expiration` is in milliseconds.
pub fn message_ttl_ns(block: &[u8]) -> Option<u64> {
    if block.is_empty() {
        return None;
    }
    mainstem_message::ttl_ms(block).map(ms_to_ns)
}

/// Makes a queue's length limits count only ready messages, and its byte limit count only message bodies from `next_seq` on.
pub(crate) fn refine_limits(config: &mut StreamConfig, next_seq: u64) {
    let arguments = Arguments::effective(&config.metadata).unwrap_or_default();
    let limits_bytes = arguments.number(MAX_LENGTH_BYTES).is_some();
    if arguments.is_stream() {
        return;
    }
    if limits_bytes {
        config
            .metadata
            .entry(PADDED_FROM_KEY.into())
            .or_insert_with(|| next_seq.to_string().into());
    }
    if arguments.refuses_new() {
        (config.max_msgs, config.max_bytes) = (-1, -1);
        for (name, key) in [
            (MAX_LENGTH, MAX_READY_KEY),
            (MAX_LENGTH_BYTES, MAX_READY_BYTES_KEY),
        ] {
            config.metadata.extend(
                arguments
                    .number(name)
                    .map(|limit| (key.into(), limit.to_string().into())),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(given: &[(&str, &str)]) -> StreamConfig {
        let arguments = Arguments::from_headers(given.iter().copied()).unwrap().unwrap();
        let mut config = StreamConfig {
            name: "$QUEUE_q".into(),
            metadata: arguments.to_metadata(),
            ..StreamConfig::default()
        };
        arguments.apply_limits(&mut config);
        config
    }

    #[test]
    fn overflow_mode_selects_the_enforcing_limit() {
        let first = config(&[("x-max-length", "5")]);
        assert_eq!((policy_of(&first).max_msgs, first.max_msgs), (Some(5), 0));
        let new = config(&[("x-max-length", "5"), ("x-overflow", "reject-publish")]);
        assert_eq!((policy_of(&new).max_msgs, new.max_msgs), (None, 5));
        assert_eq!(new.discard, Discard::New);
    }

    #[test]
    fn stream_queue_uses_limits_retention() {
        let log = config(&[
            ("x-queue-type", "stream"),
            ("x-max-age", "1m"),
            ("x-max-length-bytes", "9"),
        ]);
        assert_eq!(log.retention, Retention::Limits);
        assert_eq!((log.max_age_ns, log.max_bytes), (60_000_000_000, 9));
        assert!(stream_queues::is_stream_queue(&log.metadata));
    }

    #[test]
    fn expiration_header_sets_the_ttl() {
        let ttl = |value: &str| message_ttl_ns(format!("NATS/1.0\r\nexpiration: {value}\r\n\r\n").as_bytes());
        assert_eq!(ttl("1500"), Some(1_500_000_000));
        assert_eq!(ttl("soon"), None);
        assert_eq!(message_ttl_ns(b""), None);
    }
}

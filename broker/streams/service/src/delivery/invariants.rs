//! The invariants that hold for an active consumer between engine operations. Only builds with debug assertions check them.

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;

impl ConsumerEngine {
    /// Panics if a consumer's state contradicts itself or the engine's indexes. The check does not scan the consumer's messages.
    pub(super) fn assert_invariants(&self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        assert!(
            self.by_stream.get(&key.0).is_some_and(|keys| keys.contains(&key)),
            "changes of its stream must reach an active consumer"
        );
        assert!(
            consumer.delta.is_empty() || self.dirty.contains(&key),
            "uncommitted progress must be waiting for a proposal"
        );
        consumer.assert_invariants();
    }
}

impl Consumer {
    fn assert_invariants(&self) {
        assert!(
            self.delivered.stream < self.next_seq,
            "the search for new messages must start after the delivered ones"
        );
        assert!(
            self.reservation.committed <= self.reservation.requested,
            "a reservation must be requested before it commits"
        );
        assert!(
            self.pending.last_seq().is_none_or(|seq| seq < self.next_seq),
            "an unacknowledged message must not be found again as a new one"
        );
        assert!(
            self.takes_acks() || self.pending.is_empty(),
            "a consumer without acknowledgements must not wait for one"
        );
        assert!(
            self.pending.queued() + self.pending.delayed().len() <= self.pending.len(),
            "each queued or delayed message must be pending, and only one of the two"
        );
        assert!(
            self.is_queue() || self.pending.delayed().is_empty(),
            "only a queue may delay retries"
        );
        assert!(
            self.waiting.is_empty() || !(self.is_push() || self.is_share()),
            "push and share consumers must not hold pull requests"
        );
    }
}

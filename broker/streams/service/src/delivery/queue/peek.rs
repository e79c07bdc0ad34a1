//! Finds a queue's ready messages without changing its delivery state.

use std::sync::Arc;

use crate::delivery::ConsumerEngine;
use crate::delivery::activation::restore_consumer;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::error::Error;
use crate::from_storage;
use crate::machine::Position;

impl ConsumerEngine {
    /// Returns the ready messages among `candidates`, each with a flag that is `true` if its next delivery would be a redelivery.
    pub(crate) fn ready_among(
        &mut self,
        key: ConsumerKey,
        candidates: Vec<Position>,
    ) -> Result<Vec<(Position, bool)>, Error> {
        if let Some(consumer) = self.consumers.get(&key) {
            return Ok(consumer.ready_among(candidates));
        }
        // Restore a temporary copy of the inactive consumer, because activating the consumer would count as using the queue.
        let stream = self.stream(key.0).ok_or(Error::NotAvailable)?;
        let times = self.times();
        let events = Arc::clone(&self.parts.events);
        let restored = self
            .parts
            .machine
            .with(|view| restore_consumer(view, &*events, (key, stream), times))
            .map_err(from_storage)?;
        Ok(restored.ok_or(Error::NotAvailable)?.ready_among(candidates))
    }
}

impl Consumer {
    fn ready_among(&self, candidates: Vec<Position>) -> Vec<(Position, bool)> {
        candidates
            .into_iter()
            .filter(|position| self.would_deliver(position.seq))
            .map(|position| {
                (
                    position,
                    self.pick(position).count > 1 || self.is_marked_redelivered(position.seq),
                )
            })
            .collect()
    }

    /// Whether message `seq` is ready for delivery. Presence in the stream is not enough, because an acknowledged message stays
    /// there until its removal is committed.
    fn would_deliver(&self, seq: u64) -> bool {
        match (self.pending.get(seq), self.kind.priorities()) {
            (Some(unacked), _) => unacked.is_queued(),
            (None, Some(priorities)) => !priorities.is_settled(seq),
            (None, None) => seq >= self.next_seq,
        }
    }
}

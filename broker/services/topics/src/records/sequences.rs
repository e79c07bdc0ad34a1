//! Keeps the batches of idempotent producers in order on one connection.
//!
//! A producer has several batches in flight and retries failed ones. After a failure, later batches fail too until the failed
//! one is retried, so that none overtakes it. If no retry arrives within a few seconds, it went to another node or was
//! abandoned.

use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use foldhash::fast::FixedState;
use mainstem_streams::{StreamRef, Streams, WriteChain};
use parking_lot::{Mutex, MutexGuard};
use wire_kafka::ErrorCode;

use crate::records::validate::Refusal;

/// Maximum (producer, partition) pairs tracked per connection.
const MAX_TRACKED: usize = 10_000;

/// How long to wait for a failed batch to be retried. Producers retry within a second.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// A producer ID, and a hash of the topic and partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ProducerPartition(i64, u64);

#[derive(Clone, Default)]
pub struct ProducerSequences(Arc<Mutex<HashMap<ProducerPartition, SequenceState>>>);

/// The ordering state of one producer on one partition.
#[derive(Default)]
struct SequenceState {
    /// `None` until a batch is submitted.
    chain: Option<WriteChain>,
    /// Batches in the chain that have no outcome yet.
    in_flight: usize,
    /// The base sequence of the batch that must be retried next, and the deadline for that.
    failed: Option<(i32, Instant)>,
}

/// A submitted batch of an idempotent producer.
pub(crate) struct SequencedBatch {
    key: ProducerPartition,
    base_sequence: i32,
    chain: WriteChain,
}

impl ProducerPartition {
    pub(crate) fn new(producer: i64, topic: &str, partition: i32) -> Self {
        Self(producer, FixedState::default().hash_one((topic, partition)))
    }
}

impl SequencedBatch {
    pub(crate) fn chain(&self) -> &WriteChain {
        &self.chain
    }
}

/// Whether `number` comes after `other`. Sequences have 31 bits and wrap around.
fn is_after(number: i32, other: i32) -> bool {
    number.wrapping_sub(other) << 1 > 0
}

/// Whether producers retry a batch after this error.
fn is_retriable(error: ErrorCode) -> bool {
    [
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::REQUEST_TIMED_OUT,
        ErrorCode::NOT_ENOUGH_REPLICAS,
        ErrorCode::KAFKA_STORAGE_ERROR,
    ]
    .contains(&error)
}

impl SequenceState {
    /// Records a failed batch. The earliest failed one must be retried first.
    fn fail(&mut self, base_sequence: i32) {
        let deadline = self
            .failed
            .map_or_else(|| Instant::now() + RETRY_TIMEOUT, |(_, deadline)| deadline);
        if self
            .failed
            .is_none_or(|(failed, _)| is_after(failed, base_sequence))
        {
            self.failed = Some((base_sequence, deadline));
        }
    }

    /// Whether an earlier batch has failed and is still awaited.
    fn is_too_early(&self, base_sequence: i32) -> bool {
        let failed = self.failed.filter(|(_, deadline)| Instant::now() < *deadline);
        failed.is_some_and(|(failed, _)| is_after(base_sequence, failed))
    }
}

impl ProducerSequences {
    /// Orders a batch after the producer's earlier ones, or refuses it if one of them must be retried first.
    pub(crate) fn next(
        &self,
        streams: &Streams,
        stream: &StreamRef,
        (key, base_sequence): (ProducerPartition, i32),
    ) -> Result<SequencedBatch, Refusal> {
        let retry_later = |reason: &str| Refusal::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, reason);
        let mut states = self.lock();
        if states.len() >= MAX_TRACKED && !states.contains_key(&key) {
            states.retain(|_, state| state.in_flight > 0 || state.failed.is_some());
            if states.len() >= MAX_TRACKED {
                return Err(retry_later("too many partitions for one connection"));
            }
        }
        let state = states.entry(key).or_default();
        let open_chain = state
            .chain
            .as_ref()
            .filter(|chain| state.failed.is_none() && streams.publishing().is_chain_valid(chain, stream));
        let chain = match open_chain {
            Some(chain) => chain.clone(),
            None if state.is_too_early(base_sequence) || (state.failed.is_none() && state.in_flight > 0) => {
                return Err(retry_later("an earlier batch failed and must be retried first"));
            }
            None => {
                let chain = streams.publishing().start_chain(stream);
                let chain = chain.ok_or_else(|| retry_later("another node leads the partition"))?;
                *state = SequenceState {
                    chain: Some(chain.clone()),
                    ..SequenceState::default()
                };
                chain
            }
        };
        state.in_flight += 1;
        Ok(SequencedBatch {
            key,
            base_sequence,
            chain,
        })
    }

    /// Records a batch that was refused before it was submitted.
    pub(crate) fn on_refused(&self, (key, base_sequence): (ProducerPartition, i32), error: ErrorCode) {
        let mut states = self.lock();
        if is_retriable(error) && (states.len() < MAX_TRACKED || states.contains_key(&key)) {
            states.entry(key).or_default().fail(base_sequence);
        }
    }

    /// Records the outcome of a submitted batch.
    pub(crate) fn on_outcome(&self, batch: &SequencedBatch, error: Option<ErrorCode>) {
        let mut states = self.lock();
        let state = states.get_mut(&batch.key);
        // A retry starts a new chain, so ignore outcomes from the old one.
        let is_current = |state: &&mut SequenceState| {
            state
                .chain
                .as_ref()
                .is_some_and(|chain| chain.is_same(&batch.chain))
        };
        if let Some(state) = state.filter(is_current) {
            state.in_flight -= 1;
            if error.is_some_and(is_retriable) {
                state.fail(batch.base_sequence);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<ProducerPartition, SequenceState>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_batches_wait_for_the_retry_of_a_refused_one() {
        let sequences = ProducerSequences::default();
        let key = ProducerPartition::new(7, "t", 0);
        let is_too_early = |base_sequence| {
            sequences
                .lock()
                .entry(key)
                .or_default()
                .is_too_early(base_sequence)
        };
        sequences.on_refused((key, 10), ErrorCode::MESSAGE_TOO_LARGE);
        assert!(!is_too_early(12));
        // The earliest failure applies, regardless of reporting order.
        for base_sequence in [12, 10, 14] {
            sequences.on_refused((key, base_sequence), ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        assert!(is_too_early(12) && is_too_early(11) && !is_too_early(10));
        assert!(!sequences.lock().contains_key(&ProducerPartition::new(7, "t", 1)));
        // Sequences wrap around.
        assert!(is_after(0, i32::MAX) && !is_after(i32::MAX, 0));
    }
}

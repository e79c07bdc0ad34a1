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
use mainstem_streams::{Chain, Error, StreamRef, Streams};
use parking_lot::{Mutex, MutexGuard};
use wire_kafka::ErrorCode;

use crate::error::code;
use crate::records::validate::Refusal;

/// Maximum (producer, partition) pairs tracked per connection.
const MAX_LINES: usize = 10_000;

/// How long to wait for a failed batch to be retried. Producers retry within a second.
const PATIENCE: Duration = Duration::from_secs(3);

/// A producer ID, and a hash of the topic and partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Place(i64, u64);

#[derive(Clone, Default)]
pub struct Sequences(Arc<Mutex<HashMap<Place, Line>>>);

/// The ordering state of one producer on one partition.
#[derive(Default)]
struct Line {
    /// `None` until a batch is submitted.
    chain: Option<Chain>,
    /// Batches in the chain that have no outcome yet.
    under_way: usize,
    /// The base sequence of the batch that must be retried next, and the deadline for that.
    failed: Option<(i32, Instant)>,
}

/// A submitted batch of an idempotent producer.
pub(crate) struct Numbered {
    place: Place,
    first: i32,
    chain: Chain,
}

impl Place {
    pub(crate) fn of(producer: i64, topic: &str, partition: i32) -> Self {
        Self(producer, FixedState::default().hash_one((topic, partition)))
    }
}

impl Numbered {
    pub(crate) fn chain(&self) -> &Chain {
        &self.chain
    }
}

/// Whether `number` comes after `other`. Sequences have 31 bits and wrap around.
fn is_behind(number: i32, other: i32) -> bool {
    number.wrapping_sub(other) << 1 > 0
}

/// Whether producers retry a batch after this error.
fn comes_again(error: ErrorCode) -> bool {
    [
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::REQUEST_TIMED_OUT,
        ErrorCode::NOT_ENOUGH_REPLICAS,
        ErrorCode::KAFKA_STORAGE_ERROR,
    ]
    .contains(&error)
}

impl Line {
    /// Records a failed batch. The earliest failed one must be retried first.
    fn fail(&mut self, first: i32) {
        let until = self
            .failed
            .map_or_else(|| Instant::now() + PATIENCE, |(_, until)| until);
        if self.failed.is_none_or(|(failed, _)| is_behind(failed, first)) {
            self.failed = Some((first, until));
        }
    }

    /// Whether an earlier batch has failed and is still awaited.
    fn is_too_early(&self, first: i32) -> bool {
        let failed = self.failed.filter(|(_, until)| Instant::now() < *until);
        failed.is_some_and(|(failed, _)| is_behind(first, failed))
    }
}

impl Sequences {
    /// Orders a batch after the producer's earlier ones, or refuses it if one of them must be retried first.
    pub(crate) fn next(
        &self,
        streams: &Streams,
        stream: &StreamRef,
        (place, first): (Place, i32),
    ) -> Result<Numbered, Refusal> {
        let not_now = |why: &str| Refusal::new(ErrorCode::NOT_LEADER_OR_FOLLOWER, why);
        let mut lines = self.lock();
        if lines.len() >= MAX_LINES && !lines.contains_key(&place) {
            lines.retain(|_, line| line.under_way > 0 || line.failed.is_some());
            if lines.len() >= MAX_LINES {
                return Err(not_now("too many partitions for one connection"));
            }
        }
        let line = lines.entry(place).or_default();
        let goes_on = line
            .chain
            .as_ref()
            .filter(|chain| line.failed.is_none() && streams.may_go_on(chain, stream));
        let chain = match goes_on {
            Some(chain) => chain.clone(),
            None if line.is_too_early(first) || (line.failed.is_none() && line.under_way > 0) => {
                return Err(not_now("an earlier batch failed and must be retried first"));
            }
            None => {
                let chain = streams.chain(stream);
                let chain = chain.ok_or_else(|| not_now("another node leads the partition"))?;
                *line = Line {
                    chain: Some(chain.clone()),
                    ..Line::default()
                };
                chain
            }
        };
        line.under_way += 1;
        Ok(Numbered { place, first, chain })
    }

    /// Records a batch that was refused before it was submitted.
    pub(crate) fn refused(&self, (place, first): (Place, i32), error: ErrorCode) {
        let mut lines = self.lock();
        if comes_again(error) && (lines.len() < MAX_LINES || lines.contains_key(&place)) {
            lines.entry(place).or_default().fail(first);
        }
    }

    /// Records the outcome of a submitted batch.
    pub(crate) fn note(&self, of: &Numbered, error: Option<&Error>) {
        let mut lines = self.lock();
        let line = lines.get_mut(&of.place);
        // A retry starts a new chain, so ignore outcomes from the old one.
        let is_current = |line: &&mut Line| line.chain.as_ref().is_some_and(|chain| chain.is(&of.chain));
        if let Some(line) = line.filter(is_current) {
            line.under_way -= 1;
            if error.is_some_and(|error| comes_again(code(error))) {
                line.fail(of.first);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Place, Line>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_follows_a_refused_batch_waits_for_it() {
        let numbers = Sequences::default();
        let place = Place::of(7, "t", 0);
        let is_too_early = |first| numbers.lock().entry(place).or_default().is_too_early(first);
        numbers.refused((place, 10), ErrorCode::MESSAGE_TOO_LARGE);
        assert!(!is_too_early(12));
        // The earliest failure applies, regardless of reporting order.
        for first in [12, 10, 14] {
            numbers.refused((place, first), ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        assert!(is_too_early(12) && is_too_early(11) && !is_too_early(10));
        assert!(!numbers.lock().contains_key(&Place::of(7, "t", 1)));
        // Sequences wrap around.
        assert!(is_behind(0, i32::MAX) && !is_behind(i32::MAX, 0));
    }
}

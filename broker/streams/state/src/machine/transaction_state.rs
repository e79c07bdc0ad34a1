//! A stream's start and stable sequences, producer timestamps and leader epochs, and removals that do not advance the start.

use std::collections::VecDeque;

use mainstem_storage::StorageError;

use super::context::Context;
use super::remove::{MAX_MESSAGES_PER_COMMAND, Removal};
use super::selections::Rule;
use super::stream::StreamState;
use super::{Position, View};
use crate::command::{Outcome, StreamId};
use crate::error::Error;
use crate::keys::transaction_state::{TimestampPeriod, TransactionState};
use crate::matching::Filters;

/// Maximum producer timestamp periods per stream. Each spans at least `MIN_PERIOD_SEQS` sequences. Both are small in tests.
const MAX_PERIODS: usize = if cfg!(test) { 4 } else { 64 };
const MIN_PERIOD_SEQS: u64 = if cfg!(test) { 2 } else { 1024 };
/// Maximum leader epochs tracked per stream.
const MAX_EPOCHS: usize = 256;

impl StreamState {
    /// The log start sequence: a reader that starts here misses no messages.
    #[inline]
    pub fn start_seq(&self) -> u64 {
        self.txn_state
            .as_ref()
            .map_or(self.first_seq, |txn_state| txn_state.start_seq)
    }

    /// The last sequence before any message of an open transaction. Readers stop there unless they ask for uncommitted messages.
    #[inline]
    pub fn stable_seq(&self) -> u64 {
        let open = self
            .txn_state
            .iter()
            .flat_map(|txn_state| txn_state.open.values());
        let first = open
            .filter_map(|open| open.ranges.front())
            .map(|(first, _)| *first)
            .min();
        first.map_or(self.last_seq, |first| first.max(self.start_seq()) - 1)
    }

    /// Returns the transaction state for modification, creating it if needed.
    pub(super) fn txn_state_mut(&mut self, cx: &mut Context) -> &mut TransactionState {
        self.mark_state_dirty(cx);
        let start_seq = self.first_seq;
        self.txn_state.get_or_insert_with(|| {
            Box::new(TransactionState {
                start_seq,
                ..TransactionState::default()
            })
        })
    }

    /// Advances the start sequence to `seq`, after a removal that counts as data loss for readers behind it. Remote messages
    /// precede all local ones, so the start stays while there are any.
    pub(super) fn advance_start(&mut self, seq: u64) {
        if !self.has_remote()
            && let Some(txn_state) = &mut self.txn_state
        {
            txn_state.start_seq = txn_state.start_seq.max(seq);
            self.state_changed = true;
        }
    }

    /// Removes aborted, compacted or evicted messages without advancing the start sequence, up to the per-command limit. The remainder
    /// stays in `ranges`.
    pub(super) fn remove_keeping_start(
        &mut self,
        cx: &mut Context,
        ranges: &mut VecDeque<(u64, u64)>,
    ) -> Result<Removal, StorageError> {
        let start_seq = self.start_seq();
        let mut removed = 0;
        while let Some((first, last)) = ranges.front_mut() {
            match self.first_live_in(&cx.rows, *first, *last)? {
                None => drop(ranges.pop_front()),
                Some(_) if removed == MAX_MESSAGES_PER_COMMAND => break,
                Some(seq) => {
                    self.remove(cx, seq)?;
                    *first = seq;
                    removed += 1;
                }
            }
        }
        self.txn_state_mut(cx).start_seq = start_seq;
        Ok(Removal {
            removed,
            is_complete: ranges.is_empty(),
        })
    }

    pub(super) fn compact(
        &mut self,
        cx: &mut Context,
        ranges: Vec<(u64, u64)>,
        note: Box<[u8]>,
    ) -> Result<Outcome, StorageError> {
        if self.config.sealed || self.config.deny_delete || self.has_objects() {
            return Ok(Outcome::Refused(Error::DeleteFailed(
                "message delete not permitted".into(),
            )));
        }
        let removal = self.remove_keeping_start(cx, &mut ranges.into())?;
        if removal.is_complete && !note.is_empty() {
            self.txn_state_mut(cx).compaction_note = note;
        }
        Ok(removal.outcome())
    }
}

impl TransactionState {
    pub(super) fn record_epoch(&mut self, epoch: u32, first_seq: u64) {
        if epoch > self.epochs.last().map_or(0, |(last, _)| *last) {
            self.epochs.push((epoch, first_seq));
            self.epochs.drain(..self.epochs.len().saturating_sub(MAX_EPOCHS));
        }
    }

    /// Merges in the producer timestamp of a record that was just stored.
    pub(super) fn record_producer_time(&mut self, new: TimestampPeriod) {
        let width = new.first_seq.saturating_sub(self.start_seq) / MAX_PERIODS as u64;
        let periods = &mut self.periods;
        match periods.last_mut() {
            Some(last) if new.first_seq - last.first_seq < width.max(MIN_PERIOD_SEQS) => {
                return last.join(new);
            }
            _ => periods.push(new),
        }
        let started = periods.partition_point(|period| period.first_seq <= self.start_seq);
        periods.drain(..started.saturating_sub(1));
        let joined_seqs = |at: &usize| periods[at + 1].first_seq - periods[at - 1].first_seq;
        if periods.len() > MAX_PERIODS
            && let Some(at) = (1..MAX_PERIODS).min_by_key(joined_seqs)
        {
            let later = periods.remove(at);
            periods[at - 1].join(later);
        }
    }
}

impl TimestampPeriod {
    fn join(&mut self, later: Self) {
        self.max_produced_ms = self.max_produced_ms.max(later.max_produced_ms);
        self.max_ahead_ms = self.max_ahead_ms.max(later.max_ahead_ms);
    }
}

impl View {
    /// See [`StreamState::stable_seq`]; 0 if the stream does not exist.
    #[inline]
    pub fn stable_seq(&self, id: StreamId) -> u64 {
        self.stream(id).map_or(0, StreamState::stable_seq)
    }

    /// The last matching message at or below the stable sequence.
    #[inline]
    pub fn last_stable(&mut self, id: StreamId, filters: &Filters) -> Result<Option<Position>, StorageError> {
        let local = self.last_stable_local(id, filters)?;
        match self.stream_and_context(id) {
            Some((stream, cx)) if local.is_none() => stream.last_remote_match(cx, filters),
            _ => Ok(local),
        }
    }

    #[inline]
    fn last_stable_local(
        &mut self,
        id: StreamId,
        filters: &Filters,
    ) -> Result<Option<Position>, StorageError> {
        match (self.last_match(id, filters)?, self.stable_seq(id)) {
            (_, 0) => Ok(None),
            (Some(last), stable) if last.seq > stable => {
                if let Some((stream, cx)) = self.stream_and_context(id) {
                    if let Some(seqs) = stream.subjects.selections.get(filters, Rule::All) {
                        let last = seqs.last_to(stable);
                        return last.map_or(Ok(None), |seq| stream.position(&cx.rows, seq));
                    }
                    stream.defer_long_scan(&cx.rows, filters, Rule::All)?;
                }
                Ok(self.last_per_subject(id, filters, stable)?.pop())
            }
            (last, _) => Ok(last),
        }
    }
}

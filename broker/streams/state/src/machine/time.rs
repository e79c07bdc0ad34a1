//! A Raft group's replicated time, and its correction after a node's clock was wrong.
//!
//! The time is the latest timestamp of any entry, so a clock that was ahead leaves it in the future. A *rewind* sets it back, and
//! gives the messages from the future the new time. No index is rewritten: each stream keeps a short list of corrections.
//!
//! A clock that is wrongly behind also causes a rewind, and once that clock is corrected all messages would seem too old. So a
//! rewind is undone if the time jumps back to where it was, rather than passing it gradually.

use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

use super::MoveState;
use super::concerned::Scope;
use super::context::Context;
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{StreamId, TimeChange, UnconfirmedStep};
use crate::keys::group::Rewind;
use crate::keys::stream::Correction;

/// The most by which a group's time may lead the clock without being rewound. It exceeds the skew that nodes tolerate among
/// themselves, so that a change of leader causes no rewind.
pub const MAX_LEAD_NS: u64 = 5_000_000_000;

/// Maximum time rewinds per group that can be undone separately. Further rewinds are undone together with the last recorded one.
const MAX_REWINDS: usize = 8;

/// Maximum timestamp corrections per stream. Beyond it the two oldest are merged, which only moves timestamps forward.
const MAX_CORRECTIONS: usize = 32;

/// The low bits of a timestamp (about 1 ms), which are all set to mark it as shared by several log entries.
const SHARED_BITS: u64 = (1 << 20) - 1;

/// Whether several log entries may share this timestamp, because their group's time was ahead of the clock.
pub(super) fn may_be_shared(timestamp_ns: u64) -> bool {
    timestamp_ns & SHARED_BITS == SHARED_BITS
}

impl Rewind {
    fn span_ns(&self) -> u64 {
        self.from_ns.saturating_sub(self.to_ns)
    }

    /// The group time at which this rewind ends: slightly before the time that the group was rewound from.
    fn end_ns(&self) -> u64 {
        self.from_ns - self.span_ns() / 16
    }
}

impl View {
    /// Whether a log entry at `now_ns` may undo a rewind of the group's time. The leader must apply such an entry before it
    /// expires anything at that time.
    #[inline]
    pub fn ends_rewind(&self, now_ns: u64) -> bool {
        self.rewinds
            .last()
            .is_some_and(|rewind| rewind.end_ns() <= now_ns)
    }

    /// The time at which the group needs its next log entry, so that an idle period does not look like a jump that undoes a
    /// rewind. Each rewind needs four such entries.
    #[inline]
    pub fn next_tick_ns(&self) -> Option<u64> {
        let ticks = self.rewinds.iter().map(|rewind| {
            let interval_ns = rewind.span_ns().div_ceil(4).max(1);
            let passed_ns = self.last_ns.saturating_sub(rewind.to_ns) % interval_ns;
            self.last_ns.saturating_add(interval_ns - passed_ns)
        });
        ticks.min()
    }

    /// The unconfirmed clock step that a leader has recorded, until it is withdrawn or its timestamps are corrected.
    #[inline]
    pub fn unconfirmed_step(&self) -> Option<UnconfirmedStep> {
        self.unconfirmed_step
    }

    /// The log index of the latest correction of the stream's timestamps; 0 if its messages have none.
    pub fn last_correction_index(&self, id: StreamId) -> u64 {
        self.stream(id)
            .and_then(|stream| stream.runs.corrections.last())
            .map_or(0, |correction| correction.index)
    }

    /// Advances the group's time to an entry's timestamp. A stepped entry with an older timestamp gets the group's time
    /// instead, rounded up so that it is [recognizable](may_be_shared) as shared after the entry is gone.
    #[inline]
    pub(super) fn pass_time_of(&mut self, index: u64, entry: &EntryReader<'_>) -> Result<(), StorageError> {
        let is_shared = entry.is_stepped() && entry.timestamp_ns() < self.last_ns;
        let now_ns = if is_shared {
            self.last_ns | SHARED_BITS
        } else {
            entry.timestamp_ns()
        };
        self.pass_time(index, now_ns)
    }

    /// Advances the group's time to `now_ns`, unless it is later already, and ends the rewinds that it has caught up with.
    #[inline]
    fn pass_time(&mut self, index: u64, now_ns: u64) -> Result<(), StorageError> {
        let jump_ns = now_ns.saturating_sub(self.last_ns);
        self.last_ns += jump_ns;
        while self.ends_rewind(self.last_ns) {
            // A forward jump of more than half the rewind means that the clock behind the rewind was wrong, so undo the rewind.
            if let Some(rewind) = self.rewinds.pop()
                && jump_ns > rewind.span_ns() / 2
            {
                self.undo_rewind(index, rewind)?;
            }
        }
        Ok(())
    }

    pub(super) fn set_time(&mut self, index: u64, change: TimeChange) -> Result<(), StorageError> {
        match change {
            TimeChange::Rewind { to_ns } => self.rewind(index, to_ns),
            TimeChange::UnconfirmedStep(step) => {
                self.unconfirmed_step = step;
                Ok(())
            }
            TimeChange::Advance { to_ns, late_ns } => {
                self.pass_time(index, to_ns)?;
                self.unconfirmed_step.take_if(|step| late_ns.0 <= step.late_ns.0);
                // In each stream, move the timestamps in the range `late_ns` forward.
                self.for_each_served(|stream, cx| {
                    if stream.last_ns < late_ns.0 {
                        return Ok(());
                    }
                    let next_seq = stream.first_stamped_from(&cx.rows, late_ns.1)?;
                    // Cap at the next message's timestamp to keep the order: another leader may have accepted
                    // the clock step earlier.
                    let next = stream.runs.run_from(&cx.rows, stream.id, next_seq)?;
                    let to_ns = next.map_or(to_ns, |next| next.timestamp_ns.min(to_ns));
                    let correction = Correction {
                        index,
                        first_seq: stream.first_stamped_from(&cx.rows, late_ns.0)?,
                        last_seq: next_seq.saturating_sub(1),
                        timestamp_ns: to_ns,
                    };
                    if correction.first_seq <= correction.last_seq {
                        stream.last_ns = stream.last_ns.max(to_ns);
                        stream.correct(cx, correction, correction.first_seq)?;
                    }
                    Ok(())
                })
            }
        }
    }

    fn rewind(&mut self, index: u64, to_ns: u64) -> Result<(), StorageError> {
        // A mirror keeps the timestamps of its origin, so it can be ahead of its group.
        let served = self.streams().filter(|stream| stream.is_served());
        let from_ns = served.map(|stream| stream.last_ns).fold(self.last_ns, u64::max);
        if from_ns <= to_ns {
            return Ok(());
        }
        let lead_ns = self.last_ns.saturating_sub(to_ns);
        self.last_ns = to_ns;
        self.unconfirmed_step = None;
        // Subtract 1 ns, so that the corrected messages are older than anything that the group creates from now on.
        let to_ns = to_ns.saturating_sub(1);
        for earlier in &mut self.rewinds {
            earlier.to_ns = earlier.to_ns.min(to_ns);
        }
        if self.rewinds.len() < MAX_REWINDS {
            self.rewinds.push(Rewind {
                index,
                from_ns,
                to_ns,
            });
        }
        self.for_each_served(|stream, cx| stream.rewind(cx, index, to_ns, lead_ns))
    }

    /// Restores the timestamps from before a rewind. Messages stored since the rewind get a later timestamp, to keep the order.
    fn undo_rewind(&mut self, index: u64, rewind: Rewind) -> Result<(), StorageError> {
        self.last_ns = self.last_ns.max(rewind.from_ns);
        // Cap the new timestamp, so that a long idle period after a short rewind does not move messages far forward.
        let timestamp_ns = self.last_ns.min(rewind.from_ns.saturating_add(rewind.span_ns()));
        self.for_each_served(|stream, cx| {
            if stream.last_ns < rewind.to_ns {
                return Ok(());
            }
            let changed_seq = stream.first_stamped_from(&cx.rows, rewind.to_ns)?;
            // Replace the corrections made since the rewind with a single one for the messages stored after it.
            let corrections = &mut stream.runs.corrections;
            let own = corrections.iter().rfind(|undone| undone.index == rewind.index);
            let correction = Correction {
                index,
                first_seq: own.map_or(changed_seq, |own| own.last_seq + 1),
                last_seq: stream.last_seq,
                timestamp_ns,
            };
            corrections.retain(|kept| kept.index < rewind.index);
            stream.correct(cx, correction, changed_seq)?;
            let last = stream.position(&cx.rows, stream.last_seq)?;
            stream.last_ns = last.map_or(timestamp_ns, |last| last.timestamp_ns);
            Ok(())
        })
    }

    /// Visits the group's streams, including those frozen for a move, in a deterministic order. Skips streams that are moving in,
    /// whose timestamps their source group corrects.
    fn for_each_served(
        &mut self,
        mut visit: impl FnMut(&mut StreamState, &mut Context) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut served: Vec<_> = self
            .streams
            .values_mut()
            .filter(|stream| stream.is_served())
            .collect();
        served.sort_unstable_by_key(|stream| stream.id);
        for stream in served {
            visit(stream, &mut self.cx)?;
        }
        Ok(())
    }
}

impl StreamState {
    fn is_served(&self) -> bool {
        matches!(self.move_state, MoveState::Resident | MoveState::Frozen(_))
    }

    /// The first sequence with a timestamp of at least `at_ns`, or the next sequence. Its message may have been removed.
    pub(super) fn first_stamped_from(&mut self, rows: &Rows, at_ns: u64) -> Result<u64, StorageError> {
        let mut low = self.first_seq;
        let mut high = self.last_seq + 1;
        while low < high {
            let middle = low + (high - low) / 2;
            match self.runs.run_from(rows, self.id, middle)? {
                Some(run) if run.timestamp_ns < at_ns => low = run.last_seq() + 1,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Sets back the stream's message and delivery times that are later than `to_ns`. The group's time was `lead_ns` ahead.
    fn rewind(&mut self, cx: &mut Context, index: u64, to_ns: u64, lead_ns: u64) -> Result<(), StorageError> {
        self.deadline_cursors = None;
        for consumer in self.consumers.values_mut() {
            let mut is_changed = false;
            // A deferred message has a delivery time in the future, and keeps what is left of its delay.
            for pending in consumer.pending.values_mut() {
                if pending.delivered_ns > to_ns {
                    pending.delivered_ns = pending.delivered_ns.saturating_sub(lead_ns).max(to_ns);
                    is_changed = true;
                }
            }
            if is_changed {
                consumer.changed = true;
                cx.changed_bytes += consumer.row_bytes();
            }
        }
        if self.last_ns <= to_ns {
            return Ok(());
        }
        self.last_ns = to_ns;
        if let Some(state) = &mut self.txn_state {
            state.rewind(to_ns);
        }
        let correction = Correction {
            index,
            first_seq: self.first_stamped_from(&cx.rows, to_ns)?,
            last_seq: self.last_seq,
            timestamp_ns: to_ns,
        };
        self.correct(cx, correction, correction.first_seq)
    }

    /// Adds a timestamp correction, and marks the TTLs from `changed_seq` on for reindexing by the leader.
    fn correct(
        &mut self,
        cx: &mut Context,
        correction: Correction,
        changed_seq: u64,
    ) -> Result<(), StorageError> {
        let corrections = &mut self.runs.corrections;
        corrections.retain(|kept| kept.last_seq >= self.first_seq);
        corrections.push(correction);
        if corrections.len() > MAX_CORRECTIONS {
            let oldest = corrections.remove(0);
            corrections[0].first_seq = corrections[0].first_seq.min(oldest.first_seq);
        }
        if self.config.has_message_deadlines() {
            let unindexed = self.unindexed_range(&cx.rows)?;
            let from = unindexed.map_or(changed_seq, |seqs| seqs.start.min(changed_seq));
            self.set_unindexed_range(&mut cx.rows, from, self.last_seq + 1);
        }
        self.mark_state_dirty(cx);
        self.record_message_change(cx, Scope::Stream, |change| change.stored = true);
        Ok(())
    }
}

//! Checks whether a source stream still has the message that a forwarding position refers to.
//!
//! A stream reuses sequences when it is recreated, repaired or restored, or loses messages that were not synced. The order of
//! timestamps cannot reveal reuse, since the clock may have been set back. So timestamps are compared for equality: a timestamp
//! identifies one log entry.

use std::cmp::Ordering;

use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

use super::context::Context;
use super::rows::Rows;
use super::stream::StreamState;
use super::time::may_be_shared;
use super::view::View;
use crate::command::{SourceSeq, StreamId};

/// The result of looking up a forwarding position in its source stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    /// The stream stored the message, so the position is valid.
    Found,
    /// The position has the timestamp of an earlier message, for example after a transaction marker. The position is valid up
    /// to that message.
    Earlier,
    /// The message at that sequence was removed, along with its timestamp.
    Removed,
    /// The timestamps differ, but the message was first stored elsewhere. A migration imports only approximate positions.
    Imported,
    /// The stream has a different message at the sequence, has not reached the sequence, or cannot prove that the message is
    /// the same.
    Lost,
}

impl View {
    /// Looks for the message at `position`. Set `may_lose_tail` if the stream's group can lose its newest log entries.
    pub fn trace(
        &mut self,
        id: StreamId,
        position: SourceSeq,
        may_lose_tail: bool,
    ) -> Result<Trace, StorageError> {
        match self.stream_and_context(id) {
            Some((stream, cx)) if position.stored_ns > 0 => stream.trace(cx, position, may_lose_tail),
            _ => Ok(Trace::Lost),
        }
    }
}

impl StreamState {
    fn trace(
        &mut self,
        cx: &mut Context,
        position: SourceSeq,
        may_lose_tail: bool,
    ) -> Result<Trace, StorageError> {
        if let Some(trace) = self.trace_remote(cx, position)? {
            return Ok(trace);
        }
        let SourceSeq { seq, stored_ns } = position;
        // Look for the timestamp at the position's own sequence first, and then anywhere in the stream.
        let original_ns = self.original_ns(&cx.rows, seq)?;
        let is_match = original_ns.is_some_and(|ns| self.runs.had_timestamp(seq, ns, stored_ns));
        let found = if is_match || self.is_in_outbox(&cx.rows, position)? {
            Some(seq)
        } else {
            self.last_stamped(&cx.rows, stored_ns)?.map(|last| last.min(seq))
        };
        Ok(match found {
            Some(last) if may_lose_tail && self.shares_time(cx, last, stored_ns)? => Trace::Lost,
            Some(last) if last == seq => Trace::Found,
            Some(_) => Trace::Earlier,
            None if original_ns.is_none() && seq <= self.last_seq => Trace::Removed,
            None if original_ns.unwrap_or(self.last_ns) < self.created_ns => Trace::Imported,
            None if self.compare_to_entry(cx, seq)? == Some(Ordering::Less) => Trace::Imported,
            None => Trace::Lost,
        })
    }

    /// The timestamp that a message was stored with, before any correction; `None` if the sequence index lacks the message.
    fn original_ns(&mut self, rows: &Rows, seq: u64) -> Result<Option<u64>, StorageError> {
        let run = self.runs.stored_run_from(rows, self.id, seq)?;
        Ok(run.filter(|run| run.first_seq <= seq).map(|run| run.timestamp_ns))
    }

    /// The last sequence with exactly this timestamp.
    fn last_stamped(&mut self, rows: &Rows, at_ns: u64) -> Result<Option<u64>, StorageError> {
        let last = self
            .first_stamped_from(rows, at_ns.saturating_add(1))?
            .saturating_sub(1);
        let run = self.runs.run_from(rows, self.id, last)?;
        Ok(run.filter(|run| run.timestamp_ns == at_ns).map(|_| last))
    }

    /// Whether a message was stored while its group's time was ahead of the clock. Such entries share one timestamp, which a
    /// lost message may have had too. A removed message has no log entry to check, so the answer is inferred from its timestamp
    /// or, for a message from before format 6, from the latest entry.
    fn shares_time(&mut self, cx: &mut Context, seq: u64, stored_ns: u64) -> Result<bool, StorageError> {
        let is_suspect = may_be_shared(stored_ns) || (1..stored_ns).contains(&cx.proposed_ns);
        Ok(self
            .compare_to_entry(cx, seq)?
            .map_or(is_suspect, Ordering::is_gt))
    }

    /// Compares a message's original timestamp to the leader's clock when its log entry was proposed. `None` if the message
    /// does not exist.
    fn compare_to_entry(&mut self, cx: &mut Context, seq: u64) -> Result<Option<Ordering>, StorageError> {
        let Some(position) = self.position(&cx.rows, seq)? else {
            return Ok(None);
        };
        let entry = cx.entry(position.index)?;
        let entry = EntryReader::new(&entry).map_err(|error| cx.bad_entry_error(position.index, &error))?;
        let original_ns = self.original_ns(&cx.rows, seq)?;
        Ok(original_ns.map(|ns| ns.cmp(&entry.timestamp_ns())))
    }
}

//! Releases the log space of a large stream in steps, after a purge or deletion has removed all its messages at once.
//!
//! Subtracting the messages from the log's [live bytes](super::live_bytes) takes a visit to each run. So the stream leaves its
//! runs and deletion bitmaps behind, below its new first sequence, where no reader looks. Each step accounts for a range of them
//! and deletes their rows. The last bitmap also covers the stream's next messages, so its range is accounted for at once.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::context::Context;
use super::deleted::Deleted;
use super::rows::{Row, Rows};
use super::runs::Runs;
use super::stream::StreamState;
use crate::command::StreamId;
use crate::keys::deleted::{self, SEQS_PER_ROW};
use crate::keys::{Kind, prefix_end, reclaim, run, stream_prefix};

/// Sequences whose log space one reclaim step releases. A stream with fewer messages is released at once.
const SEQS_PER_STEP: u64 = if cfg!(test) { 16 } else { 32_768 };

/// The first sequence of the deletion bitmap that contains `end_seq`.
fn bitmap_start(end_seq: u64) -> u64 {
    end_seq - end_seq % SEQS_PER_ROW
}

impl StreamState {
    /// Releases the log space of all messages, now or in later log entries. The caller must then reset the stream to empty.
    pub(super) fn release_all(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        let end_seq = self.last_seq + 1;
        let is_deferred =
            cx.jobs.is_stepped && self.msgs > SEQS_PER_STEP && bitmap_start(end_seq) > self.first_seq;
        let from = if is_deferred {
            bitmap_start(end_seq)
        } else {
            self.first_seq
        };
        self.for_each_run(cx, from, |live, run, bytes| live.remove(run.index, bytes))?;
        if is_deferred {
            // Later steps read only the store, so write out the cached sequence index and deletion bitmaps first.
            let group = cx.rows.group();
            if let Some(first) = self.runs.tail.first() {
                let key = run::key(group, self.id, first.first_seq);
                cx.rows.put(key, run::encode(&self.runs.tail));
            }
            self.deleted.flush(&mut cx.rows, self.id);
            let key = reclaim::key(group, self.id, end_seq);
            cx.rows.put(key, reclaim::encode(self.first_seq));
            cx.jobs.reclaims.insert(self.id, end_seq);
        }
        Ok(())
    }

    /// Drops an emptied stream's sequence index and deletion bitmaps, except the rows still needed to release its log space.
    pub(super) fn clear_positions(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        let Some(&end_seq) = cx.jobs.reclaims.get(&self.id) else {
            self.runs.clear(&mut cx.rows, self.id);
            self.deleted.clear(&mut cx.rows, self.id);
            return Ok(());
        };
        self.runs = Runs::default();
        self.deleted.clear_cache();
        let group = cx.rows.group();
        for (kind, from) in [
            (Kind::Runs, run::key(group, self.id, end_seq)),
            (
                Kind::Deleted,
                deleted::key(group, self.id, end_seq / SEQS_PER_ROW),
            ),
        ] {
            let to = prefix_end(&stream_prefix(group, kind, self.id));
            for (key, _) in read_rows(&cx.rows, &from, &to)? {
                cx.rows.delete(key);
            }
        }
        Ok(())
    }
}

impl Context {
    /// Releases the next part of the stream's oldest range of unreleased log space.
    pub(super) fn reclaim_step(&mut self, id: StreamId) -> Result<(), StorageError> {
        let prefix = stream_prefix(self.rows.group(), Kind::Reclaim, id);
        if let Some((key, value)) = self.rows.first_at_or_after(&prefix, &prefix)? {
            let from =
                reclaim::decode(&value).map_err(|error| self.rows.damaged("unreleased range", error))?;
            match self.release_range(id, from, reclaim::end_of(&key))? {
                Some(next) => self.rows.put(key, reclaim::encode(next)),
                None => self.rows.delete(key),
            }
        }
        if self.rows.first_at_or_after(&prefix, &prefix)?.is_none() {
            self.jobs.reclaims.remove(&id);
        }
        Ok(())
    }

    /// Releases the log space of a deleted copy of a stream, before a new copy writes rows for the same sequences. Returns
    /// whether all space is released: a log entry with bounded work (`is_stepped`) releases only one part.
    pub(super) fn release_earlier_copy(&mut self, id: StreamId) -> Result<bool, StorageError> {
        if !self.jobs.is_stepped {
            self.finish_reclaim(id)?;
        } else if self.jobs.reclaims.contains_key(&id) {
            self.reclaim_step(id)?;
        }
        Ok(!self.jobs.reclaims.contains_key(&id))
    }

    /// Releases all of a stream's unreleased log space at once.
    pub(super) fn finish_reclaim(&mut self, id: StreamId) -> Result<(), StorageError> {
        while self.jobs.reclaims.contains_key(&id) {
            self.reclaim_step(id)?;
        }
        Ok(())
    }

    /// Releases the log space of one step's sequences, starting at `from`. Returns the sequence to continue at, if any.
    fn release_range(&mut self, id: StreamId, from: u64, end_seq: u64) -> Result<Option<u64>, StorageError> {
        let Self { rows, live, .. } = self;
        let group = rows.group();
        let mut deleted = Deleted::default();
        let to = deleted
            .next_live(rows, id, from)?
            .saturating_add(SEQS_PER_STEP)
            .min(bitmap_start(end_seq));
        let is_last = to == bitmap_start(end_seq);
        // Start at the index block that contains `from`, whose key may have an earlier sequence.
        let from_key = run::key(group, id, from);
        let first = rows.last_at_or_before(&from_key, &stream_prefix(group, Kind::Runs, id))?;
        let from_key = first.map_or(from_key, |(key, _)| key);
        let to_key = run::key(group, id, if is_last { end_seq } else { to });
        for (key, value) in read_rows(rows, &from_key, &to_key)? {
            let runs = run::decode(&value).map_err(|error| rows.damaged("sequence index block", error))?;
            // Subtract each run's messages from the live bytes. Messages that were deleted earlier are already subtracted.
            for run in &runs {
                let first = run.first_seq.max(from);
                let end = to.min(run.last_seq() + 1);
                if first < end {
                    deleted.load_range(rows, id, first, end - 1)?;
                    let messages = end - first - deleted.count(rows, id, first, end - 1)?;
                    live.remove(run.index, messages * u64::from(run.size));
                }
            }
            // Keep a block that extends into the next step's range.
            if is_last || runs.last().is_none_or(|run| run.last_seq() < to) {
                rows.delete(key);
            }
        }
        deleted.trim(rows, id, from, to)?;
        Ok((!is_last).then_some(to))
    }
}

fn read_rows(rows: &Rows, from: &[u8], to: &[u8]) -> Result<Vec<Row>, StorageError> {
    let mut found = Vec::new();
    rows.scan(from, to, |key, value| {
        found.push((key.to_vec(), value.clone()));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

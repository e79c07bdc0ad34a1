//! Repairs a state that lost rows, for `mainstem doctor`. The group must not be running.

use std::ops::Range;

use mainstem_storage::{Batch, StateStore, StorageError};

use super::GroupMachine;
use super::context::Context;
use super::live_bytes::LiveBytes;
use super::stream::StreamState;
use super::view::View;
use crate::command::StreamId;
use crate::keys::{Kind, kind_prefix};

/// Messages reindexed between two checkpoints.
const MESSAGES_PER_CHECKPOINT: usize = 10_000;

impl GroupMachine {
    /// Rebuilds the message counts and subject indexes of the `damaged` streams from their runs and the log, and recomputes the
    /// log's live bytes. Returns the number of messages that each of them lost.
    pub fn repair(
        &self,
        state: &dyn StateStore,
        damaged: &[StreamId],
    ) -> Result<Vec<(StreamId, u64)>, StorageError> {
        self.with(|view| view.repair(state, damaged))
    }
}

impl View {
    /// The sequence ranges of a stream's messages that can no longer be read.
    pub fn unreadable_ranges(&mut self, id: StreamId) -> Result<Vec<Range<u64>>, StorageError> {
        let mut lost: Vec<Range<u64>> = Vec::new();
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(lost);
        };
        let mut next = stream.first_seq;
        while let Some(seq) = stream.next_live(&cx.rows, next)? {
            next = seq + 1;
            match stream
                .runs
                .position(&cx.rows, id, seq)?
                .map(|position| cx.subject_at(&position))
            {
                Some(Ok(_)) => {}
                None | Some(Err(StorageError::Missing { .. } | StorageError::Damaged { .. })) => {
                    match lost.last_mut() {
                        Some(last) if last.end == seq => last.end = next,
                        _ => lost.push(seq..next),
                    }
                }
                Some(Err(error)) => return Err(error),
            }
        }
        Ok(lost)
    }

    fn repair(
        &mut self,
        state: &dyn StateStore,
        damaged: &[StreamId],
    ) -> Result<Vec<(StreamId, u64)>, StorageError> {
        while let Some(&id) = self.cx.jobs.reclaims.keys().next() {
            self.cx.finish_reclaim(id)?;
        }
        let buckets = kind_prefix(self.cx.rows.group(), Kind::Bucket);
        self.cx.rows.delete_prefix(&buckets);
        self.cx.live = LiveBytes::default();
        let mut ids: Vec<StreamId> = self.streams.keys().copied().collect();
        ids.sort_unstable();
        let mut lost = Vec::new();
        for id in ids {
            if damaged.contains(&id) {
                lost.push((id, self.repair_stream(state, id)?));
            } else if let Some((stream, cx)) = self.stream_and_context(id) {
                stream.for_each_run(cx, stream.first_seq, |live, run, bytes| {
                    live.add(run.index, bytes)
                })?;
            }
            self.write_checkpoint(state)?;
        }
        Ok(lost)
    }

    fn repair_stream(&mut self, state: &dyn StateStore, id: StreamId) -> Result<u64, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(0);
        };
        let old_count = stream.msgs;
        let first = stream.first_seq;
        stream.clear_message_index(cx);
        let mut next = first;
        while let Some((stream, cx)) = self
            .stream_and_context(id)
            .filter(|(stream, _)| next <= stream.last_seq)
        {
            next = stream.reindex(cx, next)?;
            self.write_checkpoint(state)?;
        }
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(0);
        };
        stream.trim_to_first(cx, first)?;
        stream.recount_remote(cx)?;
        stream.enforce_subject_limits(cx)?;
        while !stream.enforce_limits(cx)?.is_complete {}
        stream.skip_removed(cx)?;
        stream.update_usage(cx);
        Ok(old_count.saturating_sub(stream.msgs))
    }

    fn write_checkpoint(&mut self, state: &dyn StateStore) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        self.checkpoint(&mut batch)?;
        state.write(batch)?;
        self.written();
        Ok(())
    }
}

impl StreamState {
    fn clear_message_index(&mut self, cx: &mut Context) {
        self.subjects.clear(&mut cx.rows, self.id);
        (self.msgs, self.bytes, self.num_subjects) = (0, 0, 0);
        self.sole_subject = None;
        self.state_changed = true;
    }

    /// Reindexes a batch of the readable messages from `seq` on. Returns the sequence to continue at.
    fn reindex(&mut self, cx: &mut Context, mut seq: u64) -> Result<u64, StorageError> {
        for _ in 0..MESSAGES_PER_CHECKPOINT {
            seq = self.deleted.next_live(&cx.rows, self.id, seq)?;
            if seq > self.last_seq {
                break;
            }
            let Some(position) = self.runs.position(&cx.rows, self.id, seq)? else {
                let run = self.runs.run_from(&cx.rows, self.id, seq)?;
                let end = run.map_or(self.last_seq + 1, |run| run.first_seq);
                self.mark_lost(cx, seq, end)?;
                seq = end;
                continue;
            };
            match cx.subject_at(&position) {
                Ok(subject) => {
                    let pushed = self.subjects.push(&mut cx.rows, self.id, &subject, position, 0)?;
                    self.num_subjects += u64::from(pushed.is_new);
                    self.on_new_subject(&subject);
                    if self.msgs == 0 {
                        self.first_seq = seq;
                    }
                    self.msgs += 1;
                    self.bytes += u64::from(position.size);
                    cx.live.add(position.index, u64::from(position.size));
                    cx.changed_bytes += pushed.changed_bytes;
                }
                Err(StorageError::Missing { .. } | StorageError::Damaged { .. }) => {
                    self.mark_lost(cx, seq, seq + 1)?;
                }
                Err(error) => return Err(error),
            }
            seq += 1;
        }
        self.state_changed = true;
        Ok(seq)
    }

    /// Marks the lost messages in `from..to` as deleted. Those before the first surviving message need no mark.
    fn mark_lost(&mut self, cx: &mut Context, from: u64, to: u64) -> Result<(), StorageError> {
        if self.msgs == 0 {
            return Ok(());
        }
        for seq in from..to {
            cx.changed_bytes += self.deleted.set(&cx.rows, self.id, seq)?.changed_bytes;
        }
        Ok(())
    }

    /// Trims the indexes up to the first surviving message. `before` is the previous first sequence.
    fn trim_to_first(&mut self, cx: &mut Context, before: u64) -> Result<(), StorageError> {
        if self.msgs == 0 {
            return self.reset_to_empty(cx, self.last_seq);
        }
        let first = self.first_seq;
        self.deleted.trim(&mut cx.rows, self.id, before, first)?;
        self.runs.trim(&mut cx.rows, self.id, before, first)
    }
}

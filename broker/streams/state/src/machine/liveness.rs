//! Determines which parts of the log are still needed, for log cleaning.

use std::ops::Range;

use bytes::Bytes;
use mainstem_raft::{payload, replace_payload};
use mainstem_record::{Batch, EntryBuilder, EntryReader, Record, Writer as _};
use mainstem_storage::{Liveness, StorageError};

use super::GroupMachine;
use super::view::View;
use crate::command::{Conditions, Publish, Share, StreamId, record_at};
use crate::keys::run::Run;

/// Search hint for one stream: its messages at or after `log_position` have sequences from `seq` on, and earlier ones have lower
/// sequences.
#[derive(Default)]
pub(super) struct SearchHint {
    /// Entry index and ordinal.
    log_position: (u64, u32),
    seq: u64,
}

impl Liveness for GroupMachine {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        let end = self.log.bounds(self.group).next;
        let bytes = self.lookup(|view| view.cx.live.bytes(&view.cx.rows, range.clone(), end));
        bytes.unwrap_or_else(|error| {
            tracing::error!(group = self.group().0, %error, "cannot determine the live bytes in the log");
            self.with(|view| view.cx.live.mark_all_changed());
            u64::MAX
        })
    }

    fn take_changed(&self) -> Option<Vec<Range<u64>>> {
        self.with(|view| view.cx.live.take_changed())
    }

    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes> {
        let data = payload(entry);
        if data.is_empty() {
            return None;
        }
        let stripped = self.lookup(|view| view.strip(index, &data));
        match stripped {
            Ok(stripped) => stripped.and_then(|stripped| replace_payload(entry, &stripped)),
            Err(error) => {
                tracing::error!(group = self.group().0, index, %error, "cannot compact log entry: keeping it unchanged");
                Some(entry.clone())
            }
        }
    }
}

impl GroupMachine {
    /// Rewrites the batch records of a stripped entry without their removed messages. `None` if the entry is unchanged.
    ///
    /// `rewrite` returns a batch's data without the messages of the given numbers, or `None` if that is no shorter.
    pub fn compact_batches(
        &self,
        index: u64,
        entry: &Bytes,
        rewrite: impl Fn(&Batch<'_>, &[u64]) -> Option<Vec<u8>>,
    ) -> Option<Bytes> {
        let data = payload(entry);
        let reader = EntryReader::new(&data).ok()?;
        let compact = |ordinal: usize| {
            let (id, Record::Batch(batch)) = record_at(&reader, ordinal).ok()?? else {
                return None;
            };
            let deleted =
                self.lookup(|view| view.deleted_in_batch(id, (index, ordinal as u32), batch.messages));
            let deleted = deleted.ok().filter(|deleted| !deleted.is_empty())?;
            let data = &rewrite(&batch, &deleted)?;
            let mut first_bytes = Vec::new();
            let mut command = Vec::new();
            first_bytes.put_varint(batch.original_bytes() as u64);
            let record = Record::Batch(Batch {
                properties: &first_bytes,
                data,
                ..batch
            });
            Publish {
                conditions: Conditions::default(),
                record,
            }
            .encode(id, &mut command);
            // A removed message may have to be erased, even if the batch compresses worse without it.
            (command.len() < reader.command(ordinal)?.len() || self.erasure_count() > 0)
                .then_some((ordinal, command))
        };
        let mut compacted = (0..reader.count()).filter_map(compact).peekable();
        compacted.peek()?;
        let mut builder = EntryBuilder::new(reader.timestamp_ns());
        for ordinal in 0..reader.count() {
            match compacted.next_if(|(at, _)| *at == ordinal) {
                Some((_, command)) => builder.push(&command),
                None => builder.push(reader.command(ordinal)?),
            }
        }
        replace_payload(entry, &builder.finish())
    }
}

impl View {
    /// Offsets of the removed messages within a batch record. Empty unless the stream has transaction state or the group has had an
    /// erasure, which proves that all nodes can read compacted batches.
    fn deleted_in_batch(
        &mut self,
        id: StreamId,
        (index, ordinal): (u64, u32),
        messages: u32,
    ) -> Result<Vec<u64>, StorageError> {
        let has_txn_state = self.stream(id).is_some_and(|stream| stream.txn_state.is_some());
        if !has_txn_state && self.cx.erasure_count == 0 {
            return Ok(Vec::new());
        }
        let Some(first) = self.seq_at(id, index, ordinal)? else {
            return Ok(Vec::new());
        };
        let deleted = self.missing_seqs(id, first..first + u64::from(messages))?;
        Ok(deleted.into_iter().map(|seq| seq - first).collect())
    }

    /// Returns the entry with only the records that are still needed; `None` if there are none.
    fn strip(&mut self, index: u64, data: &Bytes) -> Result<Option<Bytes>, StorageError> {
        let entry = EntryReader::new(data).map_err(|error| self.cx.bad_entry_error(index, &error))?;
        let mut needed = vec![false; entry.count()];
        for ordinal in 0..entry.count() {
            if self.is_needed(index, ordinal as u32, &entry)? {
                needed[ordinal] = true;
                if let Some((_, share)) = entry.command(ordinal).and_then(Share::from_command) {
                    needed[ordinal.saturating_sub(share.distance)] = true;
                }
            }
        }
        mainstem_record::strip(data, |ordinal, _| needed[ordinal])
            .map_err(|error| self.cx.bad_entry_error(index, &error))
    }

    fn is_needed(&mut self, index: u64, ordinal: u32, entry: &EntryReader<'_>) -> Result<bool, StorageError> {
        let record =
            record_at(entry, ordinal as usize).map_err(|error| self.cx.bad_entry_error(index, &error))?;
        let Some((id, record)) = record else {
            return Ok(false);
        };
        let Some(first) = self.seq_at(id, index, ordinal)? else {
            return Ok(false);
        };
        let last = first + u64::from(record.messages()) - 1;
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(false);
        };
        stream.load_deletions_near(&self.cx.rows, first)?;
        Ok(stream.first_live_in(&self.cx.rows, first, last)?.is_some())
    }

    /// The first sequence of the record at a log position; `None` if it is no longer indexed or was never stored.
    fn seq_at(&mut self, id: StreamId, index: u64, ordinal: u32) -> Result<Option<u64>, StorageError> {
        let View {
            streams,
            cx,
            search_hints: hints,
            ..
        } = self;
        let Some(stream) = streams.get_mut(&id) else {
            return Ok(None);
        };
        let hint = hints.entry(id).or_default();
        if hint.log_position > (index, ordinal) {
            *hint = SearchHint::default();
        }
        let is_before = |run: &Run| (run.index, run.last_ordinal()) < (index, ordinal);
        let mut low = hint.seq.max(stream.first_seq);
        let mut high = stream.last_seq + 1;
        let mut next = high;
        let mut found = None;
        // Galloping search: entries are stripped in order, so the message is usually at or shortly after the hint.
        let mut step = 0;
        while low < high && found.is_none() {
            let middle = low + step.min((high - low) / 2);
            step = 2 * step + 1;
            match stream.runs.run_from(&cx.rows, id, middle)? {
                Some(run) if is_before(&run) => low = run.last_seq() + 1,
                run => {
                    high = middle;
                    next = run.map_or(next, |run| run.first_seq);
                    found = run.and_then(|run| run.seq_at(index, ordinal));
                }
            }
        }
        *hint = SearchHint {
            log_position: (index, ordinal + 1),
            seq: found.map_or(low.max(next), |seq| seq + 1),
        };
        Ok(found)
    }
}

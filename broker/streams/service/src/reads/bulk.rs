//! Reads the log entries of a fetch: on the caller's task as far as they are in memory, and the rest on a reader thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstem_storage::{Blocking, GroupId, LogStore, StorageError, Wanted};

use crate::error::Error;
use crate::from_storage;
use crate::machine::{RecordSpan, is_remote_index};
use crate::replica_manager::replica::{ReadEntry, Replica};

/// A pass over entries ends once it has this size. It counts whole entries, because a record keeps its entry in memory.
const MAX_PASS_BYTES: usize = 5 << 18;

/// Reading this much on the caller's task costs one of the 128 units after which tokio makes it yield.
const BYTES_PER_BUDGET_UNIT: usize = 32 << 10;

/// The entries that one pass has read.
#[derive(Default)]
struct Pass {
    entries: Vec<ReadEntry>,
    bytes: usize,
    /// Whether it ended at an entry that needs a reader thread.
    would_block: bool,
}

impl Pass {
    fn read(
        log: &dyn LogStore,
        group: GroupId,
        wanted: &[Wanted],
        blocking: Blocking,
    ) -> Result<Pass, StorageError> {
        let mut pass = Pass {
            entries: Vec::with_capacity(wanted.len()),
            ..Pass::default()
        };
        while let rest @ [first, ..] = &wanted[pass.entries.len()..]
            && pass.bytes < MAX_PASS_BYTES
            && !pass.would_block
        {
            match log.get_bulk(group, rest, blocking) {
                Ok(found) => {
                    for (wanted, stored) in rest.iter().zip(found) {
                        pass.bytes += stored.len();
                        pass.entries
                            .push((wanted.index, Some(mainstem_raft::payload(&stored))));
                    }
                }
                Err(StorageError::Missing { .. }) => pass.entries.push((first.index, None)),
                Err(StorageError::NotCached) => pass.would_block = true,
                // Entries before a damaged one stay readable. The next read reports the error.
                Err(_) if !pass.entries.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        Ok(pass)
    }
}

impl Replica {
    /// Reads the entries of a non-empty prefix of `spans`, for a response with room for `bytes`.
    pub(super) async fn bulk_entries(
        &self,
        spans: &[RecordSpan],
        bytes: u64,
    ) -> Result<Vec<ReadEntry>, Error> {
        let wanted = wanted_within(spans, bytes);
        if wanted.is_empty() {
            return self
                .entries(spans.iter().map(|span| span.position.index).collect())
                .await;
        }
        self.read_wanted(wanted).await
    }

    /// Loads the entries of `spans` into the log cache, and clears `has_slow_reads` if that needs no reader thread.
    pub(super) async fn cache_entries(&self, spans: &[RecordSpan]) {
        self.has_slow_reads.store(false, Ordering::Relaxed);
        // The fetch that follows reports any error.
        let _ = self.read_wanted(for_cache(wanted_entries(spans))).await;
    }

    async fn read_wanted(&self, mut wanted: Vec<Wanted>) -> Result<Vec<ReadEntry>, Error> {
        let group = self.group.id();
        let mut pass = Pass::read(&*self.log, group, &wanted, Blocking::Never).map_err(from_storage)?;
        for _ in 0..pass.bytes / BYTES_PER_BUDGET_UNIT {
            tokio::task::coop::consume_budget().await;
        }
        if !pass.would_block {
            return Ok(pass.entries);
        }
        self.has_slow_reads.store(true, Ordering::Relaxed);
        let rest = wanted.split_off(pass.entries.len());
        let log = Arc::clone(&self.log);
        let read = move || Pass::read(&*log, group, &rest, Blocking::Allowed);
        match self.readers.read_log(read).await {
            Ok(rest) => pass.entries.extend(rest.entries),
            Err(error) if pass.entries.is_empty() => return Err(error),
            // The next read reports the error.
            Err(_) => {}
        }
        Ok(pass.entries)
    }
}

/// Lists the log entries of the records, up to the first record that is in tiered storage.
fn wanted_entries(spans: &[RecordSpan]) -> Vec<Wanted> {
    let by_entry = spans.chunk_by(|a, b| a.position.index == b.position.index);
    let wanted = by_entry.map(|spans| Wanted {
        index: spans[0].position.index,
        used_bytes: spans.iter().map(RecordSpan::bytes).sum(),
    });
    wanted
        .take_while(|wanted| !is_remote_index(wanted.index))
        .collect()
}

/// Marks entries as unused by their reader, so that the store caches them.
fn for_cache(mut wanted: Vec<Wanted>) -> Vec<Wanted> {
    wanted.iter_mut().for_each(|wanted| wanted.used_bytes = 0);
    wanted
}

/// Lists the entries of the records that fit in `bytes`. A last record that exceeds them will probably start the next response, so
/// it gets a read of its own, which caches it.
fn wanted_within(spans: &[RecordSpan], bytes: u64) -> Vec<Wanted> {
    let is_exceeded = spans.iter().map(RecordSpan::bytes).sum::<u64>() > bytes;
    match spans {
        [_] if is_exceeded => for_cache(wanted_entries(spans)),
        [fitting @ .., _] if is_exceeded => wanted_entries(fitting),
        _ => wanted_entries(spans),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Position;

    /// A record of 100 bytes in the entry `index`.
    fn span(index: u64) -> RecordSpan {
        RecordSpan {
            position: Position {
                index,
                size: 100,
                ..Position::default()
            },
            first_seq: 1,
            last_seq: 1,
            is_batch: true,
            deleted: Vec::new(),
        }
    }

    #[test]
    fn record_that_does_not_fit_is_read_alone_and_cached() {
        let spans = [7, 7, 9].map(span);
        let wanted = |index, used_bytes| Wanted { index, used_bytes };
        assert_eq!(wanted_within(&spans, 300), [wanted(7, 200), wanted(9, 100)]);
        assert_eq!(wanted_within(&spans, 299), [wanted(7, 200)]);
        assert_eq!(wanted_within(&spans[2..], 99), [wanted(9, 0)]);
    }
}

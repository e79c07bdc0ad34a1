//! The list of secure deletions (erasures). The list is replicated state, so a replica that installs a snapshot also learns
//! which log entries to erase.

use std::ops::Range;
use std::sync::atomic::Ordering;

use mainstem_storage::StorageError;

use super::GroupMachine;
use super::rows::Rows;
use super::view::View;
use crate::command::{Outcome, StreamId};
use crate::keys::{Kind, erasure, kind_prefix};

/// Maximum erasures kept in the list. A replica that has missed more rewrites its whole log.
const MAX_LISTED: u64 = if cfg!(test) { 3 } else { 1 << 20 };

pub(super) fn load_count(rows: &Rows) -> Result<u64, StorageError> {
    let last = rows.last_at_or_before(
        &erasure::key(rows.group(), u64::MAX),
        &kind_prefix(rows.group(), Kind::Erasure),
    )?;
    Ok(last.and_then(|(key, _)| erasure::number_of(&key)).unwrap_or(0))
}

impl View {
    pub(super) fn erase_message(&mut self, id: StreamId, seq: u64) -> Result<Outcome, StorageError> {
        let position = match self.stream_and_context(id) {
            Some((stream, cx)) => stream.position(&cx.rows, seq)?,
            None => None,
        };
        let outcome = self.with_resident(id, |stream, cx| stream.apply_delete(cx, seq))?;
        if let (Outcome::Done { .. }, Some(position)) = (&outcome, position) {
            self.cx.erasure_count += 1;
            let number = self.cx.erasure_count;
            let rows = &mut self.cx.rows;
            rows.put(
                erasure::key(rows.group(), number),
                erasure::encode(position.index),
            );
            if number > MAX_LISTED {
                rows.delete(erasure::key(rows.group(), number - MAX_LISTED));
            }
        }
        Ok(outcome)
    }
}

impl GroupMachine {
    /// The number of messages that have ever been securely deleted in this group.
    pub fn erasure_count(&self) -> u64 {
        self.erasure_count.load(Ordering::Relaxed)
    }

    /// Returns the log entries that hold the messages of erasures `done + 1..=count`, or `None` if some of these erasures are
    /// no longer listed. Blocks.
    pub fn entries_to_erase(&self, done: u64, count: u64) -> Result<Option<Vec<Range<u64>>>, StorageError> {
        let mut entries = Vec::new();
        for number in done + 1..=count {
            let index = self.lookup(|view| {
                let rows = &view.cx.rows;
                let row = rows.get(&erasure::key(rows.group(), number))?;
                row.map(|row| erasure::decode(&row).map_err(|error| rows.damaged("erasure", error)))
                    .transpose()
            })?;
            let Some(index) = index else { return Ok(None) };
            entries.push(index..index + 1);
        }
        Ok(Some(entries))
    }
}

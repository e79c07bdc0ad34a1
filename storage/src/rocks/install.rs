//! Log operations for installing and sending snapshots: notes, reset, restore and pins.

use std::sync::mpsc;

use bytes::Bytes;

use super::log::{FollowUp, RocksLog};
use super::op::Op;
use crate::log::{Completion, Durability, Entry, GroupId, LogStore, Note, StorageError};
use crate::pins::Pin;

impl RocksLog {
    /// Sets or removes a note. Without `done`, the change is written with the next batch.
    pub(super) fn change_note(
        &self,
        group: GroupId,
        note: Note,
        value: Option<Bytes>,
        done: Option<Completion>,
    ) {
        let is_awaited = done.is_some();
        let done = done.unwrap_or_else(|| Box::new(|_| ()));
        self.change_group(group, done, |group, done| {
            group.lock().set_note(note, value.clone());
            if group.durability() == Durability::Memory {
                return FollowUp::complete(done, Ok(()));
            }
            FollowUp::write(Op::Note {
                group: group.clone(),
                note,
                value,
                done: is_awaited.then_some(done),
            })
        });
    }

    pub(super) fn reset_group(&self, group: GroupId, next: u64, note: Bytes, done: Completion) {
        self.change_group(group, done, |group, done| {
            let mut state = group.lock();
            state.reset(next);
            state.set_note(Note::Purged, Some(note.clone()));
            if group.durability() == Durability::Memory {
                state.written = next;
                return FollowUp::complete(done, Ok(()));
            }
            state.begin_reset();
            FollowUp::write(Op::Reset {
                group: group.clone(),
                next,
                note,
                done,
            })
        });
    }

    pub(super) fn restore_entries(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        self.change_group(group, done, |group, done| {
            let mut state = group.lock();
            // An empty list is queued too, so that it completes in order.
            let last = entries.last().map(|entry| entry.index);
            let is_first_free = entries
                .first()
                .is_none_or(|entry| entry.index >= state.next_restorable);
            let is_in_order = entries.is_sorted_by(|a, b| a.index < b.index);
            if !is_first_free || !is_in_order || last.is_some_and(|last| last >= state.first) {
                let from = state.next_restorable;
                let first = state.first;
                let error = format!(
                    "entries for group {} do not cover the range {from}..{first}",
                    group.id.0
                );
                return FollowUp::complete(done, Err(StorageError::Io(error)));
            }
            state.next_restorable = last.map_or(state.next_restorable, |last| last + 1);
            if group.durability() == Durability::Memory {
                for Entry { index, data } in entries {
                    state.restore_in_memory(index, data);
                }
                return FollowUp::complete(done, Ok(()));
            }
            FollowUp::write(Op::Restore {
                group: group.clone(),
                entries,
                done,
            })
        });
    }

    /// Takes a pin. For an on-disk group this happens on the writer thread, so that it cannot race with a relocation.
    pub(super) fn pin_group(&self, id: GroupId) -> Result<Pin, StorageError> {
        let group = self.group(id)?;
        if group.durability() == Durability::Memory || self.shared().read_only().is_some() {
            let state = group.lock();
            return Ok(group.pins.acquire(state.next));
        }
        let (sender, receiver) = mpsc::sync_channel(1);
        self.sync(
            id,
            Box::new(move |result| {
                let pin = result.map(|()| {
                    let next = group.lock().next;
                    group.pins.acquire(next)
                });
                // The receiver is waiting below, so this cannot fail.
                let _ = sender.send(pin);
            }),
        );
        receiver
            .recv()
            .unwrap_or_else(|_| Err(StorageError::Io("log writer has stopped".into())))
    }
}

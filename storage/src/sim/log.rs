//! The log on the simulated disk: a journal of records.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::codec::{self, ENTRY, NOTE, PURGE, REMOVE_NOTE, RESET, RESTORED, Record, TRUNCATE};
use super::disk::{Disk, File};
use super::group::Group;
use crate::log::{
    Bounds, CleanStats, Completion, Durability, Entry, GroupId, LiveEntries, Liveness, LogStore, Note,
    StorageError,
};
use crate::pins::Pin;
use crate::watermark::{self, Marks};

/// The simulated log of all groups. Each operation syncs immediately, unless syncs are [paused](SimLog::pause_syncs) and left to
/// [`step`](SimLog::step).
pub struct SimLog {
    disk: Disk,
    inner: Mutex<Inner>,
}

#[derive(Default)]
pub(super) struct Inner {
    pub(super) groups: BTreeMap<GroupId, Group>,
    pending: Vec<PendingOp>,
    is_paused: bool,
    min_free_bytes: u64,
    read_only: Option<StorageError>,
}

/// A pending completion, and its group's durable index after the sync.
struct PendingOp {
    group: GroupId,
    written: u64,
    done: Option<Completion>,
}

impl SimLog {
    pub fn open(disk: &Disk) -> Result<SimLog, StorageError> {
        let (records, length) = codec::decode(disk.read(File::Log));
        let mut groups: BTreeMap<GroupId, Group> = BTreeMap::new();
        for record in records {
            groups.entry(record.group).or_default().apply(record);
        }
        groups.values_mut().for_each(|group| group.written = group.next);
        let marks = if disk.is_empty(File::Watermark) {
            Marks::new()
        } else {
            let (_, marks) = watermark::decode(&disk.read(File::Watermark)).ok_or(StorageError::Damaged {
                file: "watermark".into(),
                offset: 0,
                detail: "no valid watermark slot".into(),
            })?;
            marks
        };
        let next = |group: &GroupId| groups.get(group).map_or(0, |group| group.next);
        let short = marks.iter().find(|(group, mark)| next(group) < **mark);
        let read_only = short.map(|(group, mark)| StorageError::Truncated {
            group: group.0,
            last: next(group).saturating_sub(1),
            watermark: mark - 1,
        });
        if read_only.is_none() {
            disk.truncate(File::Log, length);
        }
        let inner = Inner {
            groups,
            read_only,
            ..Inner::default()
        };
        Ok(SimLog {
            disk: disk.clone(),
            inner: Mutex::new(inner),
        })
    }

    /// The reason that the log is read-only, if it is.
    pub fn read_only(&self) -> Option<StorageError> {
        self.lock().read_only.clone()
    }

    /// Stops automatic syncs, so that nothing becomes durable until [`step`](SimLog::step) is called.
    pub fn pause_syncs(&self) {
        self.lock().is_paused = true;
    }

    /// Resumes automatic syncs, and syncs all pending operations.
    pub fn resume_syncs(&self) {
        self.lock().is_paused = false;
        self.step();
    }

    /// Sets the free space below which the log counts as full.
    pub fn set_min_free(&self, bytes: u64) {
        self.lock().min_free_bytes = bytes;
    }

    /// Syncs and completes all pending operations.
    pub fn step(&self) {
        let pending = {
            let mut inner = self.lock();
            self.disk.sync(File::Log);
            let pending = std::mem::take(&mut inner.pending);
            for op in &pending {
                if let Some(group) = inner.groups.get_mut(&op.group) {
                    group.written = op.written;
                }
            }
            self.write_watermark(&inner);
            pending
        };
        for done in pending.into_iter().filter_map(|pending| pending.done) {
            done(Ok(()));
        }
    }

    fn write_watermark(&self, inner: &Inner) {
        let groups = inner.groups.iter().filter(|(_, group)| !group.is_memory());
        let marks = groups.map(|(id, group)| (*id, group.written)).collect();
        self.disk.replace(File::Watermark, watermark::encode(1, &marks));
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Applies the records that `make` returns, and journals them unless the group is in memory only.
    pub(super) fn change_group(
        &self,
        id: GroupId,
        done: Completion,
        make: impl FnOnce(&Group) -> Result<Vec<Record>, StorageError>,
    ) {
        let mut inner = self.lock();
        let made = match (inner.read_only.clone(), inner.groups.get(&id)) {
            (Some(error), _) => Err(error),
            (None, Some(group)) => make(group),
            (None, None) => Err(group_not_open_error(id)),
        };
        let is_paused = inner.is_paused;
        let (records, group) = match (made, inner.groups.get_mut(&id)) {
            (Ok(records), Some(group)) => (records, group),
            (Err(error), _) => {
                drop(inner);
                return done(Err(error));
            }
            (Ok(_), None) => return,
        };
        let truncates = records
            .iter()
            .any(|record| matches!(record.kind, TRUNCATE | RESET));
        let appends = records.iter().all(|record| record.kind == ENTRY);
        let mut bytes = Vec::new();
        for record in records {
            record.encode(&mut bytes);
            group.apply(record);
        }
        if group.is_memory() {
            group.written = group.next;
            drop(inner);
            return done(Ok(()));
        }
        let (now, later) = if group.durability == Some(Durability::Async) && !bytes.is_empty() && appends {
            (Some(done), None)
        } else {
            (None, Some(done))
        };
        let written = group.next;
        if truncates {
            // Lower the watermark first, so that it never exceeds the truncated log.
            group.written = group.written.min(written);
            self.write_watermark(&inner);
        }
        self.disk.append(File::Log, &bytes);
        inner.pending.push(PendingOp {
            group: id,
            written,
            done: later,
        });
        drop(inner);
        if let Some(done) = now {
            done(Ok(()));
        }
        if !is_paused {
            self.step();
        }
    }

    fn with_group<T>(&self, id: GroupId, read: impl FnOnce(&Group) -> T) -> Option<T> {
        self.lock().groups.get(&id).map(read)
    }
}

fn group_not_open_error(group: GroupId) -> StorageError {
    StorageError::Io(format!("group {} is not open", group.0))
}

impl LogStore for SimLog {
    fn open_group(&self, group: GroupId, durability: Durability) -> Result<(), StorageError> {
        let mut inner = self.lock();
        let group = inner.groups.entry(group).or_default();
        if durability == Durability::Memory {
            *group = Group::default();
        }
        group.durability = Some(durability);
        Ok(())
    }

    fn is_full(&self) -> Option<StorageError> {
        let inner = self.lock();
        if let Some(reason) = &inner.read_only {
            return Some(StorageError::ReadOnly(reason.to_string()));
        }
        let free_bytes = self.disk.free_bytes();
        let min_free_bytes = inner.min_free_bytes;
        (free_bytes < min_free_bytes).then_some(StorageError::Full {
            free_bytes,
            min_free_bytes,
        })
    }

    fn append(&self, id: GroupId, entries: Vec<Entry>, done: Completion) {
        self.change_group(id, done, |group| {
            if !(group.next..)
                .zip(&entries)
                .all(|(index, entry)| index == entry.index)
            {
                return Err(StorageError::Io(format!(
                    "entries for group {} do not start at index {}",
                    id.0, group.next
                )));
            }
            let record = |entry: Entry| Record {
                kind: ENTRY,
                group: id,
                index: entry.index,
                data: entry.data,
            };
            Ok(entries.into_iter().map(record).collect())
        });
    }

    fn truncate(&self, group: GroupId, from: u64, done: Completion) {
        let record = Record {
            kind: TRUNCATE,
            group,
            index: from,
            data: Bytes::new(),
        };
        self.change_group(group, done, |_| Ok(vec![record]));
    }

    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Completion) {
        let record = Record {
            kind: PURGE,
            group,
            index: first,
            data: note,
        };
        self.change_group(group, done, |_| Ok(vec![record]));
    }

    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Completion) {
        let record = Record {
            kind: NOTE,
            group,
            index: note as u64,
            data: value,
        };
        self.change_group(group, done, |_| Ok(vec![record]));
    }

    fn remove_note(&self, group: GroupId, note: Note, done: Completion) {
        let record = Record {
            kind: REMOVE_NOTE,
            group,
            index: note as u64,
            data: Bytes::new(),
        };
        self.change_group(group, done, |_| Ok(vec![record]));
    }

    fn note(&self, group: GroupId, note: Note) -> Result<Option<Bytes>, StorageError> {
        let value = self.with_group(group, |group| group.notes.get(&(note as u8)).cloned());
        value.ok_or_else(|| group_not_open_error(group))
    }

    fn bounds(&self, group: GroupId) -> Bounds {
        let bounds = self.with_group(group, |group| Bounds {
            first: group.first,
            next: group.next,
        });
        bounds.unwrap_or(Bounds { first: 0, next: 0 })
    }

    fn durable(&self, group: GroupId) -> u64 {
        self.with_group(group, |group| group.written).unwrap_or(0)
    }

    fn sync(&self, group: GroupId, done: Completion) {
        self.change_group(group, done, |_| Ok(Vec::new()));
    }

    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError> {
        let inner = self.lock();
        let id = group.0;
        let group = inner
            .groups
            .get(&group)
            .ok_or_else(|| group_not_open_error(group))?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in range.start..range.end.min(group.next) {
            if bytes >= max_bytes && !entries.is_empty() {
                break;
            }
            let data = group
                .entries
                .get(&index)
                .ok_or(StorageError::Missing { group: id, index })?
                .clone();
            bytes += data.len();
            entries.push(Entry { index, data });
        }
        Ok(entries)
    }

    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        let data = self
            .with_group(group, |group| group.entries.get(&index).cloned())
            .flatten();
        data.ok_or(StorageError::Missing {
            group: group.0,
            index,
        })
    }

    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Completion) {
        let record = Record {
            kind: RESET,
            group,
            index: next,
            data: note,
        };
        self.change_group(group, done, |_| Ok(vec![record]));
    }

    fn restore(&self, id: GroupId, entries: Vec<Entry>, done: Completion) {
        self.change_group(id, done, |group| {
            let below = group.entries.range(..group.first).next_back();
            let from = below.map_or(0, |(index, _)| index + 1);
            let is_in_order = entries.is_sorted_by(|a, b| a.index < b.index);
            let is_between = |entry: &Entry| (from..group.first).contains(&entry.index);
            if !is_in_order || !entries.iter().all(is_between) {
                let first = group.first;
                return Err(StorageError::Io(format!(
                    "entries for group {} do not cover the range {from}..{first}",
                    id.0
                )));
            }
            let record = |entry: Entry| Record {
                kind: RESTORED,
                group: id,
                index: entry.index,
                data: entry.data,
            };
            Ok(entries.into_iter().map(record).collect())
        });
    }

    fn pin(&self, id: GroupId) -> Result<Pin, StorageError> {
        let pin = self.with_group(id, |group| group.pins.acquire(group.next));
        pin.ok_or_else(|| group_not_open_error(id))
    }

    fn live_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let inner = self.lock();
        let group = inner
            .groups
            .get(&group)
            .ok_or_else(|| group_not_open_error(group))?;
        let mut found = LiveEntries {
            entries: Vec::new(),
            next: range.end.max(range.start),
        };
        let mut bytes = 0;
        for (index, data) in group.entries.range(range.start..found.next) {
            if bytes >= max_bytes && !found.entries.is_empty() {
                found.next = *index;
                break;
            }
            bytes += data.len();
            found.entries.push(Entry {
                index: *index,
                data: data.clone(),
            });
        }
        Ok(found)
    }

    fn bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let bytes = |group: &Group| {
            range
                .filter_map(|index| group.entries.get(&index))
                .map(Bytes::len)
                .sum()
        };
        self.with_group(group, bytes)
            .map_or(0, |bytes: usize| bytes as u64)
    }

    fn dead_bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let liveness = self.with_group(group, |group| group.liveness.clone()).flatten();
        let live = liveness.map_or(0, |liveness| liveness.live_bytes(range.clone()));
        self.bytes(group, range).saturating_sub(live)
    }

    fn set_liveness(&self, group: GroupId, liveness: Arc<dyn Liveness>) {
        if let Some(group) = self.lock().groups.get_mut(&group) {
            group.liveness = Some(liveness);
        }
    }

    fn clean(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError> {
        self.clean_purged(checkpoint)
    }
}

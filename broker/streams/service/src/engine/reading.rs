//! Old messages: threads for that read them from the disk, and who waits for them is served when they are there. Everybody else
//! has their turns meanwhile.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};
use mainstem_storage::{GroupId, LogStore, StorageError};

use super::Engine;
use super::consumer::Consumer;
use super::input::Key;
use crate::clock::Clock;
use crate::machine::{Missed, Position};
use crate::unpack::Unpacked;

/// Reads of one engine at once: with more, who reads a single message would wait for them all.
const AT_ONCE: usize = 8;

/// After this time, what was read of a slice is delivered.
const READ_NS: u64 = 5_000_000;

/// What is read beyond a slice for who reads in order, while that is delivered.
const AHEAD_BYTES: usize = 1 << 20;

/// After too many reads were waiting.
const BUSY_NS: u64 = 2_000_000;

/// What has to be read before a consumer gets its next slice.
pub(super) enum Unread {
    /// Messages, by the entries that hold them, in the order of their turns.
    Entries(Vec<u64>),
    /// What tells which messages are next, and how many bytes beyond it.
    State(Missed, usize),
}

/// Entries that were read for a slice; without data: not there any more.
pub(super) type Entries = HashMap<u64, Option<Bytes>>;

/// The reads of an engine.
#[derive(Default)]
pub(super) struct Reading {
    at_work: usize,
    /// Those that begin when others have ended.
    waiting: VecDeque<(Key, Unread)>,
}

impl Engine {
    /// Has something read for a consumer, which is served when it is there.
    pub(super) fn read_for(&mut self, key: Key, unread: Unread) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.is_reading = true;
            match self.reading.at_work < AT_ONCE {
                true => self.begin_read(key, unread),
                false => self.reading.waiting.push_back((key, unread)),
            }
        }
    }

    /// Has a large batch decompressed for a consumer, and then serves it.
    pub(super) fn decompress_for(&mut self, key: Key, position: Position, entry: Bytes) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.is_reading = true;
        let (readers, outlet, desk) = (
            self.parts.readers.clone(),
            self.parts.outlet.clone(),
            self.parts.desk.clone(),
        );
        let entries = Entries::from_iter([(position.index, Some(entry.clone()))]);
        tokio::spawn(async move {
            let unpacked = readers
                .decompress(move || Unpacked::at(&*outlet, &entry, &position))
                .await;
            let unpacked = unpacked
                .ok()
                .flatten()
                .map(|unpacked| Box::new(((position.index, position.ordinal), unpacked)));
            desk.run(move |engine| {
                if unpacked.is_none() {
                    engine.hold(key, BUSY_NS);
                }
                if let Some(consumer) = engine.consumers.get_mut(&key) {
                    (consumer.is_reading, consumer.unpacked) = (false, unpacked);
                    engine.serve_with(key, &entries);
                }
                if let Some(consumer) = engine.consumers.get_mut(&key) {
                    consumer.unpacked = None;
                }
            });
        });
    }

    fn begin_read(&mut self, key: Key, unread: Unread) {
        let parts = &self.parts;
        let (group, log, machine) = (GroupId(parts.group), parts.log.clone(), parts.machine.clone());
        let (clock, desk) = (parts.clock.clone(), parts.desk.clone());
        // Those who read beside each other would push what is ahead of them out of the cache.
        let ahead = self.consumers.get(&key).and_then(|of| of.reads_on(&unread));
        let ahead = ahead.filter(|_| self.reading.at_work == 0 && parts.readers.are_idle());
        let is_taken = self.parts.readers.read(move || {
            let read = match unread {
                Unread::Entries(indexes) => read_entries(&*log, group, &indexes, &*clock),
                Unread::State(missed, ahead_bytes) => {
                    machine.fetch(&missed, ahead_bytes).map(|()| Entries::default())
                }
            };
            desk.run(move |engine| engine.has_read(key, read));
            if let Some(from) = ahead {
                read_ahead(&*log, group, from);
            }
        });
        if is_taken {
            self.reading.at_work += 1;
        } else if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.is_reading = false;
            self.hold(key, BUSY_NS);
            self.arm(key);
        }
    }

    /// Has something of the state read, and goes on with `then`. Where too many reads wait, whoever asked gets no answer.
    pub(super) fn read_then(
        &self,
        (missed, ahead_bytes): (Missed, usize),
        then: impl FnOnce(&mut Engine) + Send + 'static,
    ) {
        let (machine, desk) = (self.parts.machine.clone(), self.parts.desk.clone());
        self.parts.readers.read(move || {
            // Who looks again sees the error as well.
            let _ = machine.fetch(&missed, ahead_bytes);
            desk.run(then);
        });
    }

    fn has_read(&mut self, key: Key, read: Result<Entries, StorageError>) {
        // One that an engine before this one began counts for nothing here.
        self.reading.at_work = self.reading.at_work.saturating_sub(1);
        if let Some((next, unread)) = self.reading.waiting.pop_front() {
            self.begin_read(next, unread);
        }
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.is_reading = false;
        match read {
            Ok(entries) => self.serve_with(key, &entries),
            Err(error) => {
                self.broken(key, &error);
                self.arm(key);
            }
        }
    }
}

impl Consumer {
    /// The entry behind what is read for it, if it goes through the log in order.
    fn reads_on(&self, unread: &Unread) -> Option<u64> {
        let Unread::Entries(indexes) = unread else {
            return None;
        };
        let (first, last) = (*indexes.first()?, *indexes.last()?);
        let is_next = self.last_index.checked_add(1) == Some(first);
        let is_whole = last.checked_sub(first) == Some(indexes.len() as u64 - 1);
        (is_next && is_whole).then_some(last + 1)
    }
}

/// Brings entries into the log's cache. Who needs one that can not be read is told then.
fn read_ahead(log: &dyn LogStore, group: GroupId, from: u64) {
    let mut bytes = 0;
    for entry in (from..).map_while(|index| log.get(group, index).ok()) {
        bytes += entry.len();
        if bytes >= AHEAD_BYTES {
            break;
        }
    }
}

/// Reads entries, at least one.
fn read_entries(
    log: &dyn LogStore,
    group: GroupId,
    indexes: &[u64],
    clock: &dyn Clock,
) -> Result<Entries, StorageError> {
    let end_ns = clock.steady_ns() + READ_NS;
    let mut entries = Entries::with_capacity(indexes.len());
    for &index in indexes {
        if !entries.is_empty() && clock.steady_ns() > end_ns {
            break;
        }
        let entry = match log.get(group, index) {
            Ok(stored) => Some(mainstem_raft::payload(&stored)),
            Err(StorageError::Missing { .. }) => None,
            Err(error) => return Err(error),
        };
        entries.insert(index, entry);
    }
    Ok(entries)
}

//! The log of many groups: what it promises.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::pins::{Pin, Pins};

/// A group of replicas that share one log. Numbers are never used again for another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u32);

/// How a group's appends are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kept {
    /// Complete when fsynced.
    Synced,
    /// Complete when handed to the writer; written and fsynced with the next batch. A crash may lose the end.
    Async,
    /// In RAM alone; complete at once, and empty after a restart.
    Memory,
}

/// One entry of a log. What the bytes mean is its owner's business.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    pub data: Bytes,
}

/// Small facts of a group, each overwritten as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Note {
    Vote = 1,
    Committed = 2,
    /// What the owner wants to know about the last purged entry.
    Purged = 3,
    /// A snapshot is being installed: until it is removed, log and rows may be neither the old ones nor the new ones.
    Installing = 4,
    /// The node gives its replica up: until it is removed, there may be more of it, and none of it counts.
    Leaving = 5,
    /// The store was opened to go on without what is lost: of what is needed of the log, something may be missing.
    Lossy = 6,
    /// The last entry of a log that was discarded to make room for a snapshot.
    Discarded = 7,
}

/// What a log holds as a log. Entries below `first` may still be readable (see [`LogStore::purge`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// First index that is not purged.
    pub first: u64,
    /// Next index to append; equal to `first` when there is nothing.
    pub next: u64,
}

/// Free disk space, as last measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// What can be written before the store is full.
    pub free_bytes: u64,
    /// What can be written without touching the reserve for deletions and cleaning.
    pub spare_bytes: u64,
}

impl Room {
    /// A fast writer could fill the disk within a few seconds.
    pub fn is_low(self) -> bool {
        self.free_bytes < 2 << 30
    }
}

/// A piece of what is readable of a log ([`LogStore::live_entries`]).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveEntries {
    /// In the order of their indexes, with gaps.
    pub entries: Vec<Entry>,
    /// Where to go on; the end of the range when that was all.
    pub next: u64,
}

/// Told once, from any thread: the operation is durable, or it failed.
pub type Done = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// What went wrong with the disk or what is on it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// What is on disk is not what was written. Never served as data.
    #[error("{file} is damaged at offset {offset}: {what}", file = .file.display())]
    Damaged {
        file: PathBuf,
        offset: u64,
        what: String,
    },
    /// The log ends before what was durable: unsynced writes were reported as synced, or a file was cut.
    #[error("the log of group {group} ends at {last}, but was durable up to {watermark}")]
    Truncated { group: u32, last: u64, watermark: u64 },
    /// Free space is below the mark; appends are refused until there is more.
    #[error("the disk is full{}", shortfall(*.free_bytes, *.mark_bytes))]
    Full { free_bytes: u64, mark_bytes: u64 },
    /// The store was opened read-only because it is damaged.
    #[error("the store is read-only: {0}")]
    ReadOnly(String),
    /// The process, or the machine, has no file left to open. It passes when others are closed.
    #[error("open file limit reached: {0}")]
    NoFiles(String),
    #[error("the data directory {folder} is in use by another process", folder = .0.display())]
    Locked(PathBuf),
    /// It is on the disk, and whoever asked does not wait for that ([`LogStore::get_held`], [`crate::StateStore::get_held`]).
    #[error("data is not cached and must be read from disk")]
    OnDisk,
    /// No such entry: purged and cleaned, or never there.
    #[error("entry {index} of group {group} not found")]
    Missing { group: u32, index: u64 },
    #[error("{0}")]
    Io(String),
}

/// A mark of 1 stands for unknown figures: the error came from RocksDB, or concerns a peer's disk.
fn shortfall(free_bytes: u64, mark_bytes: u64) -> String {
    match mark_bytes {
        1 => String::new(),
        _ => {
            format!(": {free_bytes} bytes free, {mark_bytes} (`streams.min_free`) plus the ballast required")
        }
    }
}

/// The log of all groups of a node.
///
/// # Durability
/// - An entry can be read as soon as [`append`](LogStore::append) returns.
/// - `done` is called after the entry, and everything that was handed over for the same group before it, is durable:
///   fsynced for a [`Kept::Synced`] group, at once for the others. Operations of one group become durable in the
///   order they were handed over, and a crash keeps a prefix of them.
/// - What was durable is there after any crash, kill or power loss. If the disk lied, opening says so
///   ([`StorageError::Truncated`]).
/// - A failed fsync ends the process: what it left on disk is unknown, and trying again would hide it. A full disk, or no
///   file left to open, does not: it is waited for. Whoever adds to what is stored asks [`is_full`](LogStore::is_full) first,
///   and whoever removes does not.
pub trait LogStore: Send + Sync + 'static {
    /// Names how a group's appends are kept. To be called once for each group, before anything else of it.
    fn open_group(&self, group: GroupId, kept: Kept) -> Result<(), StorageError>;

    /// Why nothing new should be appended now: the disk is below its mark ([`StorageError::Full`]), or the store is
    /// read-only. Cheap. To be asked before an entry is proposed that makes the store larger: what was proposed is appended
    /// whatever this says, because a log can not refuse what its group has already decided on; the mark leaves room for
    /// it, and for entries that remove something.
    fn is_full(&self) -> Option<StorageError>;

    /// Cheap. Unlimited for a store without a disk.
    fn room(&self) -> Room {
        Room {
            free_bytes: u64::MAX,
            spare_bytes: u64::MAX,
        }
    }

    /// Appends entries with consecutive indexes, the first at `bounds().next`. Never blocks on the disk.
    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Done);

    /// Removes the entries from `from` on. Durable when `done` is called.
    fn truncate(&self, group: GroupId, from: u64, done: Done);

    /// Entries below `first` are no longer part of the log. They stay readable by [`get`](LogStore::get) for as long as
    /// something in them is needed ([`Liveness`]). Beyond the log's end, the log goes on at `first`.
    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Done);

    /// Sets a note. Durable when `done` is called.
    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Done);

    /// Sets a note that may be lost: it is written together with what is handed over next, and costs no fsync of its own.
    fn set_note_with_next(&self, group: GroupId, note: Note, value: Bytes) {
        self.set_note(group, note, value, Box::new(|_| ()));
    }

    /// Removes a note. Durable when `done` is called.
    fn remove_note(&self, group: GroupId, note: Note, done: Done) {
        let _ = (group, note);
        done(Err(unsupported()));
    }

    fn note(&self, group: GroupId, note: Note) -> Result<Option<Bytes>, StorageError>;

    fn bounds(&self, group: GroupId) -> Bounds;

    /// Last index that is on disk, in the sense of the group's [`Kept`] as `Synced` has it, plus one. For a memory group
    /// the same as `bounds().next`.
    fn durable(&self, group: GroupId) -> u64;

    /// Waits until everything that was handed over for the group before is on disk (also for an async group).
    fn sync(&self, group: GroupId, done: Done);

    /// Consecutive entries from `range.start` on, up to about `max_bytes` of them, at least one if there is one.
    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError>;

    /// One entry, also one that is purged and has not been cleaned away. A slice of a frame in the tail where it is
    /// there, else of a frame that is read from disk once and kept in a small cache.
    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError>;

    /// The same where that takes no look at the disk; else [`StorageError::OnDisk`]. What [`get`](LogStore::get) read lately is
    /// mostly found. A store that has all in RAM need not tell them apart.
    fn get_held(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        self.get(group, index)
    }

    /// Drops the whole log of a group, also what is still readable below its purge point, and begins it anew: empty, with
    /// `next` as the index of its first entry, and `note` as its [`Note::Purged`]. Other notes stay. Nothing of the old log
    /// can be read from the call on. All of it is durable when `done` is called; after a crash before that, the log is
    /// either the old one or the new one, whole.
    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Done) {
        let _ = (group, next, note);
        done(Err(unsupported()));
    }

    /// Puts entries below the log's first index, with gaps, in the order of their indexes: behind all that is there below
    /// it, so that what begins with a [`reset`](LogStore::reset), or a [`purge`](LogStore::purge) beyond the log's end, is one
    /// sequence of calls. They are not part of the log:
    /// they are like purged ones, readable by [`get`](LogStore::get) for as long as the group's [`Liveness`] needs them.
    /// Readable and durable, also in an async group, when `done` is called; a crash before keeps some of them, each whole.
    /// A call is one write: about 1 MiB is a good size. Whoever restores holds a [`pin`](LogStore::pin) that was taken after
    /// the reset, until the group's [`Liveness`] knows of the entries: else cleaning takes them for dead.
    fn restore(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
        let _ = (group, entries);
        done(Err(unsupported()));
    }

    /// Keeps cleaning from taking away what is readable of a group now, or is [restored](LogStore::restore) below the log's
    /// end as it is now, until the pin is dropped. What is appended later,
    /// and other groups, are cleaned as always, so that a pin costs no more space than it found. A truncation or a reset
    /// goes through it. What the group's [`Liveness`] said of the pinned entries before, or says meanwhile, is not acted upon
    /// when the pin is dropped either. Waits for the writer: not to be called where nothing may block.
    fn pin(&self, group: GroupId) -> Result<Pin, StorageError> {
        let _ = group;
        Ok(Pins::default().take(0))
    }

    /// What is readable of a range, purged or not, up to about `max_bytes` of it, at least one entry if there is one.
    /// Entries that nothing needs may be among them. Does not fill the cache of frames.
    fn live_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let _ = (group, range, max_bytes);
        Err(unsupported())
    }

    /// About how many bytes the entries of a range take. Cheap: reads nothing, and asks nobody. 0 where a store can not tell.
    fn bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let _ = (group, range);
        0
    }

    /// About how many of these bytes purging the range lets cleaning free: those that the group's [`Liveness`] does not
    /// need. Blocking: it is asked.
    fn dead_bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        self.bytes(group, range)
    }

    /// Some ranges below `end`, in order, of which the group's [`Liveness`] needs nothing. Blocking.
    fn dead_ranges(&self, group: GroupId, end: u64) -> Vec<Range<u64>> {
        let _ = (group, end);
        Vec::new()
    }

    /// Who knows which entries below a purge point are needed. To be set before cleaning begins.
    fn set_liveness(&self, group: GroupId, liveness: Arc<dyn Liveness>);

    /// Whether segments that close from now on are compressed. Both kinds are always readable. It does not block.
    fn set_compression(&self, _is_enabled: bool) {}

    /// Frees what nothing needs any more, and copies the rest of mostly dead segments forward. Blocking; called from a
    /// thread of its own, at intervals. `checkpoint` makes the state durable as it is now: it is called between finding
    /// out what is dead and removing it, so that no state that still needs it can come back after a crash.
    fn clean(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<Cleaned, StorageError>;
}

fn unsupported() -> StorageError {
    StorageError::Io("this store does not support snapshots".into())
}

/// What a cleaning did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    pub segments_freed: u64,
    pub bytes_freed: u64,
    pub bytes_copied: u64,
}

/// Who needs purged entries.
pub trait Liveness: Send + Sync {
    /// About how many bytes of the entries `range` are still needed.
    fn live_bytes(&self, range: Range<u64>) -> u64;
    /// The entry with all that is no longer needed left out; `None`: nothing of it is needed. What is left keeps its
    /// place: [`LogStore::get`] then returns the result instead of the entry.
    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes>;
}

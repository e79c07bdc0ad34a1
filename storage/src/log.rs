//! The [`LogStore`] trait: one log shared by all groups, and its durability contract.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::integrity::Integrity;
use crate::pins::{Pin, Pins};

/// The ID of a replication group. It is never reused for another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId(pub u32);

/// The point at which a group's appends complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Appends complete after the fsync.
    Synced,
    /// Appends complete once queued, and are synced with the next batch. A crash may lose the end of the log.
    Async,
    /// Appends complete immediately and are never written. The log is empty after a restart.
    Memory,
}

/// A log entry. Its data is opaque to this crate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    pub data: Bytes,
}

/// An entry that a [bulk read](LogStore::get_bulk) asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub index: u64,
    /// About how many of the entry's bytes the caller uses. Frames of which it uses little are cached for other readers.
    pub used_bytes: u64,
}

/// Whether a read may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blocking {
    Allowed,
    /// The read uses only the store's caches and the page cache, so an async task can make it.
    Never,
}

/// The kinds of notes: small per-group metadata values that are stored with the log and overwritten whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Note {
    Vote = 1,
    Committed = 2,
    /// The owner's record of the last purged entry.
    Purged = 3,
    /// A snapshot is being installed. While this is set, the log and rows may be a mix of old and new.
    Installing = 4,
    /// The replica is being removed. While this is set, any remaining data is invalid.
    Removing = 5,
    /// The store was opened with `accept_loss`, so live entries may be missing.
    Lossy = 6,
    /// The last entry of a log that was discarded to make room for a snapshot.
    Discarded = 7,
    /// The owner's count of the erasures that this replica has completed.
    Erased = 8,
}

/// The range of unpurged entries. Entries below `first` may still be readable (see [`LogStore::purge`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// First index that is not purged.
    pub first: u64,
    /// Next index to append; equal to `first` if the log is empty.
    pub next: u64,
}

/// Free disk space, as last measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FreeSpace {
    /// Bytes that can be written before the store counts as full.
    pub free_bytes: u64,
    /// Bytes that can be written without using the reserve for deletions and cleaning.
    pub spare_bytes: u64,
}

impl FreeSpace {
    /// Whether a fast writer could fill the disk within a few seconds.
    pub fn is_low(self) -> bool {
        self.free_bytes < 2 << 30
    }
}

/// One page of results from [`LogStore::live_entries`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveEntries {
    /// Entries in index order, possibly with gaps.
    pub entries: Vec<Entry>,
    /// The index at which to continue. Equals the end of the range after the last page.
    pub next: u64,
}

/// A callback that runs once, on any thread, when an operation is durable or has failed.
pub type Completion = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// A disk error, or a problem with the stored data.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// Stored data is corrupt. It is never returned to readers.
    #[error("{file} is damaged at offset {offset}: {detail}", file = .file.display())]
    Damaged {
        file: PathBuf,
        offset: u64,
        detail: String,
    },
    /// The log ends before its durable position: the disk lost synced writes, or a file was truncated.
    #[error("the log of group {group} ends at {last}, but was durable up to {watermark}")]
    Truncated { group: u32, last: u64, watermark: u64 },
    /// Free space is below the minimum. New writes are refused until space is freed.
    #[error("the disk is full{}", format_shortfall(*.free_bytes, *.min_free_bytes))]
    Full { free_bytes: u64, min_free_bytes: u64 },
    /// The store was opened read-only because it is damaged.
    #[error("the store is read-only: {0}")]
    ReadOnly(String),
    /// The process or system has run out of file descriptors. This is transient.
    #[error("open file limit reached: {0}")]
    TooManyOpenFiles(String),
    #[error("the data directory {} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// A cache-only read would need the disk ([`LogStore::get_cached`], [`crate::StateStore::get_cached`]).
    #[error("data is not cached and must be read from disk")]
    NotCached,
    /// The entry never existed, or was purged and cleaned away.
    #[error("entry {index} of group {group} not found")]
    Missing { group: u32, index: u64 },
    #[error("{0}")]
    Io(String),
}

impl StorageError {
    pub fn is_damage(&self) -> bool {
        matches!(self, StorageError::Damaged { .. })
    }
}

/// Formats the free and required space. A minimum of 1 means that they are unknown: the error came from RocksDB, or concerns a
/// peer's disk.
fn format_shortfall(free_bytes: u64, min_free_bytes: u64) -> String {
    match min_free_bytes {
        1 => String::new(),
        _ => {
            format!(
                ": {free_bytes} bytes free, {min_free_bytes} (`streams.min_free`) plus the ballast required"
            )
        }
    }
}

/// The log of all groups of a node.
///
/// # Durability
/// - An entry is readable as soon as [`append`](LogStore::append) returns.
/// - `done` runs once the entry and all earlier operations of its group are durable: after the fsync for a
///   [`Durability::Synced`] group, immediately for the others. A group's operations become durable in submission order, and a
///   crash keeps a prefix of them.
/// - Durable data survives any crash, kill or power loss. If the disk loses synced writes, opening the store reports
///   [`StorageError::Truncated`].
/// - A failed fsync terminates the process: the on-disk state is unknown, and a retry would hide that. After a full disk or
///   running out of file descriptors, writes wait instead. Callers check [`is_full`](LogStore::is_full) before adding data, but
///   not before deleting any.
pub trait LogStore: Send + Sync + 'static {
    /// Sets a group's durability. Call it once per group, before any other operation on it.
    fn open_group(&self, group: GroupId, durability: Durability) -> Result<(), StorageError>;

    /// Returns the reason not to append new data: the disk is full ([`StorageError::Full`]) or the store is read-only. This is
    /// cheap; call it before proposing an entry that grows the store. A proposed entry is appended even on a full disk, because
    /// the log cannot refuse its group's decision. The reserve leaves space for such entries and for deletions.
    fn is_full(&self) -> Option<StorageError>;

    /// Returns the last measured free space, which is cheap. It is unlimited for a store without a disk.
    fn free_space(&self) -> FreeSpace {
        FreeSpace {
            free_bytes: u64::MAX,
            spare_bytes: u64::MAX,
        }
    }

    /// The bytes of all groups' appended entries that wait in memory to be written. This is cheap.
    fn unwritten_bytes(&self) -> u64 {
        0
    }

    /// Appends entries with consecutive indexes, starting at `bounds().next`. Never blocks on the disk.
    fn append(&self, group: GroupId, entries: Vec<Entry>, done: Completion);

    /// Removes the entries from `from` on. Durable when `done` is called.
    fn truncate(&self, group: GroupId, from: u64, done: Completion);

    /// Removes the entries below `first` from the log, and sets `note` as [`Note::Purged`]. They stay readable through
    /// [`get`](LogStore::get) while any part of them is live ([`Liveness`]). If `first` is beyond the end, the log continues
    /// there.
    fn purge(&self, group: GroupId, first: u64, note: Bytes, done: Completion);

    /// Sets a note. Durable when `done` is called.
    fn set_note(&self, group: GroupId, note: Note, value: Bytes, done: Completion);

    /// Sets a note together with the next write, without an fsync of its own. A crash may lose it.
    fn set_note_with_next(&self, group: GroupId, note: Note, value: Bytes) {
        self.set_note(group, note, value, Box::new(|_| ()));
    }

    /// Removes a note. Durable when `done` is called.
    fn remove_note(&self, group: GroupId, note: Note, done: Completion) {
        let _ = (group, note);
        done(Err(unsupported_error()));
    }

    fn note(&self, group: GroupId, note: Note) -> Result<Option<Bytes>, StorageError>;

    fn bounds(&self, group: GroupId) -> Bounds;

    /// One past the last index that has been synced to disk. For an in-memory group it equals `bounds().next`.
    fn durable(&self, group: GroupId) -> u64;

    /// Calls `done` once all earlier operations of the group are on disk, even for an async group. That excludes
    /// [deferred notes](LogStore::set_note_with_next).
    fn sync(&self, group: GroupId, done: Completion);

    /// Reads consecutive entries from `range.start`, up to about `max_bytes`. Returns at least one unless the range is empty.
    fn read(&self, group: GroupId, range: Range<u64>, max_bytes: usize) -> Result<Vec<Entry>, StorageError>;

    /// Reads one entry, even a purged one that has not been cleaned away. It comes from the in-memory tail if possible, or else
    /// from a frame that is read from disk and cached.
    fn get(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError>;

    /// Reads the `wanted` entries, which are ascending, as far as one pass over a file has them. Returns at least the first, or
    /// its error. That is [`StorageError::NotCached`] if the read would block and must not.
    fn get_bulk(
        &self,
        group: GroupId,
        wanted: &[Wanted],
        blocking: Blocking,
    ) -> Result<Vec<Bytes>, StorageError> {
        let get = |first: &Wanted| match blocking {
            Blocking::Allowed => self.get(group, first.index),
            Blocking::Never => self.get_cached(group, first.index),
        };
        wanted.iter().take(1).map(get).collect()
    }

    /// Like [`get`](LogStore::get), but fails with [`StorageError::NotCached`] instead of reading the disk. Recently read
    /// entries are usually cached. The default suits stores that are entirely in memory.
    fn get_cached(&self, group: GroupId, index: u64) -> Result<Bytes, StorageError> {
        self.get(group, index)
    }

    /// Drops a group's whole log, including readable purged entries, and restarts it empty at index `next`. `note` becomes its
    /// [`Note::Purged`], and other notes are kept. The old entries are unreadable from the call on. The reset is atomic, and
    /// durable when `done` is called.
    fn reset(&self, group: GroupId, next: u64, note: Bytes, done: Completion) {
        let _ = (group, next, note);
        done(Err(unsupported_error()));
    }

    /// Inserts snapshot entries below the log's first index, after a [`reset`](LogStore::reset) or a [`purge`](LogStore::purge)
    /// beyond its end. Indexes may have gaps, but must ascend, within and across calls, from above any entry already there. The
    /// entries behave like purged ones: [`get`](LogStore::get) returns them while the group's [`Liveness`] reports them as live.
    ///
    /// They are readable and durable when `done` is called, even in an async group. An earlier crash keeps some of them, each
    /// complete. Each call is one write, and about 1 MiB is a good size. The caller must hold a [`pin`](LogStore::pin), taken
    /// after the reset, until the group's [`Liveness`] knows the entries. Otherwise the cleaner considers them dead.
    fn restore(&self, group: GroupId, entries: Vec<Entry>, done: Completion) {
        let _ = (group, entries);
        done(Err(unsupported_error()));
    }

    /// Protects all indexes below the group's current end from cleaning until the pin is dropped, including entries
    /// [restored](LogStore::restore) later. Later appends and other groups are cleaned as usual, so the pinned space does not
    /// grow. Truncations and resets ignore pins. Cleaning decisions about pinned entries that were made before or during the pin
    /// are discarded, even after it is dropped. Blocks until the writer responds.
    fn pin(&self, group: GroupId) -> Result<Pin, StorageError> {
        let _ = group;
        Ok(Pins::default().acquire(0))
    }

    /// Reads the remaining entries of a range, purged or not, up to about `max_bytes`. Returns at least one if there is any, and
    /// may include dead ones. Bypasses the frame cache.
    fn live_entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        max_bytes: usize,
    ) -> Result<LiveEntries, StorageError> {
        let _ = (group, range, max_bytes);
        Err(unsupported_error())
    }

    /// Approximate size of the entries in a range, or 0 if unknown. This is cheap: it uses neither the disk nor [`Liveness`].
    fn bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        let _ = (group, range);
        0
    }

    /// Approximate bytes that cleaning could free if the range were purged. Blocks, because it consults the group's
    /// [`Liveness`].
    fn dead_bytes(&self, group: GroupId, range: Range<u64>) -> u64 {
        self.bytes(group, range)
    }

    /// Returns ranges below `end`, in order, that have no live data. The list may be incomplete. Blocks.
    fn dead_ranges(&self, group: GroupId, end: u64) -> Vec<Range<u64>> {
        let _ = (group, end);
        Vec::new()
    }

    /// Sets the source of liveness for a group's purged entries. Call it before cleaning starts.
    fn set_liveness(&self, group: GroupId, liveness: Arc<dyn Liveness>);

    /// Whether segments that close from now on are compressed. Both kinds are always readable. It does not block.
    fn set_compression(&self, _is_enabled: bool) {}

    fn integrity(&self) -> &dyn Integrity {
        &()
    }

    /// Frees dead segments, and copies the live remainder of mostly dead ones forward. Blocks; a dedicated thread calls it
    /// periodically. `checkpoint` must make the current state durable. It is called after dead data is identified and before it
    /// is deleted, so that a state recovered after a crash never refers to deleted data.
    fn clean(
        &self,
        checkpoint: &mut dyn FnMut() -> Result<(), StorageError>,
    ) -> Result<CleanStats, StorageError>;

    /// Lets the store use the file layouts of format 7, after which older builds cannot open it. It does not block.
    fn allow_format_7(&self) {}
}

fn unsupported_error() -> StorageError {
    StorageError::Io("this store does not support snapshots".into())
}

/// Statistics of one cleaning pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleanStats {
    pub segments_freed: u64,
    pub bytes_freed: u64,
    pub bytes_copied: u64,
}

/// Reports which parts of a group's purged entries are still needed.
pub trait Liveness: Send + Sync {
    /// Approximate live bytes in the entries of `range`.
    fn live_bytes(&self, range: Range<u64>) -> u64;

    /// Returns the entries whose live bytes may have changed since the last call, or `None` if any may have.
    fn take_changed(&self) -> Option<Vec<Range<u64>>> {
        None
    }
    /// Returns the entry without its dead parts, or `None` if it is entirely dead. [`LogStore::get`] later returns this in place
    /// of the original, so the live parts must remain addressable as before.
    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes>;
}

//! State that all streams of a group share while an entry is applied.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{EntryReader, Record};
use mainstem_storage::{GroupId, LogStore, StateStore, StorageError};

use super::Position;
use super::cached_read::CacheMiss;
use super::damage::IndexedSubjects;
use super::erasure;
use super::jobs::Jobs;
use super::live_bytes::LiveBytes;
use super::losses::Loss;
use super::rows::Rows;
use super::tier::BlockCache;
use super::usage::UsageTracker;
use super::wildcard_condition::Searches;
use crate::command::{ConsumerId, StreamId, record_at};

/// The group's rows, log and change tracking.
pub(crate) struct Context {
    pub(crate) rows: Rows,
    pub(crate) live: LiveBytes,
    pub(crate) usage: UsageTracker,
    pub(super) jobs: Jobs,
    pub(super) searches: Searches,
    pub(crate) changed: Changed,
    pub(super) losses: Vec<Loss>,
    /// Whether this node leads the group, and so takes `losses`.
    pub(super) notes_losses: bool,
    /// Estimated checkpoint size of the changes to streams and subjects.
    pub(crate) changed_bytes: usize,
    /// Whether the group has had a counter stream since it was opened.
    pub(super) has_counters: bool,
    /// Index of the last log entry in which a counter total was refused as outdated. Its later increments are refused too.
    pub(super) stale_entry: Option<u64>,
    /// The leader's clock when it proposed the current entry. Unlike the group's time, it is right before a rewind too.
    pub(super) proposed_ns: u64,
    pub(super) erasure_count: u64,
    pub(super) indexed_subjects: IndexedSubjects,
    pub(super) blocks: Arc<BlockCache>,
    log: Arc<dyn LogStore>,
    /// The log entry that was read last, cached with its index.
    entry: Option<(u64, Bytes)>,
}

/// The changes to a stream since the consumer engine last took them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Messages were stored.
    pub stored: bool,
    /// Messages were removed.
    pub removed: bool,
    /// Number of interior deletions: removed messages that were not the stream's first.
    pub interior_deletions: u64,
    /// Some messages were removed by a purge or rollup.
    pub purged: bool,
    /// The stream was created, reconfigured or deleted, or its move state changed.
    pub configured: bool,
    /// A consumer made progress, or was reset or deleted.
    pub consumers: bool,
    /// Consumers that were created or updated.
    pub consumers_configured: Vec<ConsumerId>,
    pub(super) concerned: super::concerned::Concerned,
}

/// Streams with changes that have not been taken yet. The details are in each stream's `change`, unless it was deleted.
pub(crate) type Changed = Vec<StreamId>;

impl Context {
    pub(crate) fn open(
        group: GroupId,
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateStore>,
    ) -> Result<Self, StorageError> {
        let rows = Rows::new(group.0, state);
        Ok(Self {
            jobs: Jobs::load(&rows)?,
            erasure_count: erasure::load_count(&rows)?,
            indexed_subjects: IndexedSubjects::default(),
            rows,
            searches: Searches::default(),
            live: LiveBytes::default(),
            usage: UsageTracker::default(),
            changed: Changed::new(),
            losses: Vec::new(),
            notes_losses: false,
            changed_bytes: 0,
            has_counters: false,
            stale_entry: None,
            proposed_ns: 0,
            blocks: Arc::default(),
            log,
            entry: None,
        })
    }

    /// Reads a log entry's payload.
    pub(crate) fn entry(&mut self, index: u64) -> Result<Bytes, StorageError> {
        if let Some((_, entry)) = self.entry.as_ref().filter(|(cached, _)| *cached == index) {
            return Ok(entry.clone());
        }
        let group = GroupId(self.rows.group());
        let read_mode = &self.rows.read_mode;
        let stored = if read_mode.is_cache_only() {
            // Fetching a damaged entry would fail the query, which may need only a subject.
            let cached = self.log.get_cached(group, index).map_err(|error| {
                self.log
                    .integrity()
                    .damage_at(group, index)
                    .map_or(error, |damage| damage.error)
            });
            cached.inspect_err(|error| read_mode.record(error, || CacheMiss::Entry(index)))?
        } else {
            self.log.get(group, index)?
        };
        let entry = mainstem_raft::payload(&stored);
        self.entry = Some((index, entry.clone()));
        Ok(entry)
    }

    /// The subject of a stored message.
    pub(crate) fn subject_at(&mut self, position: &Position) -> Result<Bytes, StorageError> {
        let entry = self.entry(position.index)?;
        match record_at_position(&entry, position) {
            Some(Record::Native(native)) => Ok(entry.slice_ref(native.subject)),
            Some(Record::Batch(batch)) => Ok(entry.slice_ref(batch.subject)),
            _ => Err(self.missing_record_error(position)),
        }
    }

    /// The error for a record that is missing from its log entry.
    pub(crate) fn missing_record_error(&self, position: &Position) -> StorageError {
        StorageError::Damaged {
            file: PathBuf::from(format!("the log of group {}", self.rows.group())),
            offset: position.index,
            detail: format!(
                "entry {} has no message at position {} (sequence {})",
                position.index, position.ordinal, position.seq
            ),
        }
    }

    /// The error for a log entry that cannot be decoded.
    pub(crate) fn bad_entry_error(&self, index: u64, error: &dyn std::error::Error) -> StorageError {
        StorageError::Damaged {
            file: PathBuf::from(format!("the log of group {}", self.rows.group())),
            offset: index,
            detail: format!("entry {index}: {error}"),
        }
    }

    /// The error for a message that is missing from the index.
    pub(crate) fn missing_from_index(&self, stream: StreamId, seq: u64) -> StorageError {
        StorageError::Damaged {
            file: PathBuf::from(format!("the state of group {}", self.rows.group())),
            offset: seq,
            detail: format!("message {seq} of stream {} is missing from the index", stream.0),
        }
    }
}

/// The record at `position` in a log entry.
pub(crate) fn record_at_position<'a>(entry: &'a Bytes, position: &Position) -> Option<Record<'a>> {
    let reader = EntryReader::new(entry).ok()?;
    record_at(&reader, position.ordinal as usize)
        .ok()
        .flatten()
        .map(|(_, record)| record)
}

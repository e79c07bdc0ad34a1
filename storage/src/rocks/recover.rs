//! Recovers the log's in-memory state from its database at startup.

use std::collections::BTreeMap;

use bytes::Bytes;
use rocksdb::IteratorMode;

use super::damage::Suspect;
use super::db::{self, LogDb};
use super::frame_rows::{FrameRows, Unindexed};
use super::meta::{self, MetaRow};
use super::reindex::find_unindexed;
use crate::blob::{Adopted, Listed, Pointer};
use crate::frame::{FRAME_OVERHEAD, Frame, key, parse_key};
use crate::group::RecoveredGroup;
use crate::log::{GroupId, StorageError};
use crate::segment_index::{COLD_FLAG, Run};

/// The log's state as recovered from disk.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// The segment that was active last.
    pub active: u64,
    /// Whether that segment has any frames, or a blob.
    pub is_active_used: bool,
    /// The indexed length of each segment's blob.
    pub blob_lengths: BTreeMap<u64, u64>,
    /// The end of the last record in the active segment's blob. A recycled file is longer than that.
    pub blob_end: u64,
    pub unindexed: Unindexed,
    /// The records that hold the unindexed frames.
    pub adopted: Vec<Adopted>,
    /// RocksDB's sequence number of the last recovered write.
    pub sequence: u64,
    /// The number of the next cold segment.
    pub next_cold: u64,
    /// Damaged entries that the store's owner will repair.
    pub damaged: Vec<Suspect>,
}

/// Reads the notes and the segment index, and scans the active segment. The database must be read-only.
pub fn recover(db: &LogDb) -> Result<Recovered, StorageError> {
    recover_with(db, Err)
}

/// Like [`recover`], but skips unreadable data.
pub fn recover_skipping_damage(db: &LogDb) -> Result<Recovered, StorageError> {
    recover_with(db, |error| {
        tracing::warn!("skipping unreadable data: {error}");
        Ok(())
    })
}

fn recover_with(
    db: &LogDb,
    on_damage: impl Fn(StorageError) -> Result<(), StorageError>,
) -> Result<Recovered, StorageError> {
    let mut recovered = Recovered {
        active: 1,
        sequence: db.raw().latest_sequence_number(),
        next_cold: COLD_FLAG,
        ..Recovered::default()
    };
    read_meta(db, &mut recovered).or_else(&on_damage)?;
    find_unindexed(db, &mut recovered).or_else(&on_damage)?;
    db.include_unindexed(&recovered.unindexed);
    // After corruption in one group's frames, continue with the next group.
    let mut from = GroupId(0);
    while let Err((group, error)) = read_active_segment(db, &mut recovered, from) {
        on_damage(error)?;
        let Some(next) = group.0.checked_add(1) else { break };
        from = GroupId(next);
    }
    let active = recovered.active;
    recovered.is_active_used |= db.blobs.contains(active) || recovered.blob_lengths.contains_key(&active);
    for log in recovered.groups.values_mut() {
        log.runs.merge(active, log.first);
    }
    if let Some(last) = last_cold_segment(db)? {
        recovered.next_cold = last + 1;
    }
    Ok(recovered)
}

pub fn read_meta(db: &LogDb, recovered: &mut Recovered) -> Result<(), StorageError> {
    for row in db
        .raw()
        .iterator_cf(db.family(db::META_FAMILY)?, IteratorMode::Start)
    {
        let (key, value) = row.map_err(|error| db.error(&error))?;
        let parsed = meta::parse(&key, &value);
        match parsed.ok_or_else(|| damaged_error(db, "malformed log metadata row".into()))? {
            MetaRow::Note(group, note, value) => {
                let log = recovered.groups.entry(group).or_default();
                log.notes.push((note, Bytes::copy_from_slice(value)));
            }
            MetaRow::First(group, first) => recovered.groups.entry(group).or_default().first = first,
            MetaRow::Active(segment) => recovered.active = segment,
            MetaRow::BlobLength { segment, length } => drop(recovered.blob_lengths.insert(segment, length)),
            MetaRow::SegmentIndex(group, runs) => {
                let log = recovered.groups.entry(group).or_default();
                runs.into_iter().for_each(|run| log.runs.insert(run));
            }
        }
    }
    Ok(())
}

/// Adds the active segment's frames of the groups from `from` on. An error includes the group that was being read.
fn read_active_segment(
    db: &LogDb,
    recovered: &mut Recovered,
    from: GroupId,
) -> Result<(), (GroupId, StorageError)> {
    let mut at = from;
    let source = db.frames(false).map_err(|error| (at, error))?;
    let mut rows = source.scan();
    rows.seek(key(recovered.active, from, 0));
    while let Some((key, value)) = rows.item() {
        let (group, run) = describe(&source, key, value).map_err(|error| (at, error))?;
        at = group;
        recovered.is_active_used = true;
        recovered.active = run.segment;
        if let Some(pointer) = Pointer::decode(value) {
            recovered.blob_end = recovered.blob_end.max(pointer.end());
        }
        recovered.groups.entry(group).or_default().runs.append(run);
        rows.next();
    }
    rows.status().map_err(|error| (at, source.error(&error)))
}

/// Returns a frame's group and extent. A frame in a blob is not read, so its damage does not hide those behind it.
fn describe(source: &db::FrameFamily<'_>, key: &[u8], value: &[u8]) -> Result<(GroupId, Run), StorageError> {
    let (segment, group, first, next, bytes) = match parse_key(key).zip(Pointer::decode(value)) {
        Some(((segment, group, first), Pointer { entries, length, .. })) => (
            segment,
            group,
            first,
            first.saturating_add(entries.into()),
            length as usize,
        ),
        None => {
            let (segment, group, frame) = decode(source, key, value)?;
            (segment, group, frame.first(), frame.next(), frame.size())
        }
    };
    let run = Run {
        first,
        last: next - 1,
        segment,
        bytes: (bytes + FRAME_OVERHEAD) as u64,
    };
    Ok((group, run))
}

/// Iterates over a segment's frames in key order, verifying each.
pub struct FrameScanner<'a> {
    source: db::FrameFamily<'a>,
    rows: FrameRows<'a>,
    segment: u64,
}

impl<'a> FrameScanner<'a> {
    pub fn new(db: &'a LogDb, segment: u64) -> Result<FrameScanner<'a>, StorageError> {
        let source = db.frames(segment & COLD_FLAG != 0)?;
        let mut rows = source.scan();
        rows.seek(key(segment, GroupId(0), 0));
        Ok(FrameScanner {
            source,
            rows,
            segment,
        })
    }

    /// Returns the next frame with its group, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<(GroupId, Frame)>, StorageError> {
        let is_inside = |key: &[u8]| parse_key(key).is_none_or(|(segment, ..)| segment == self.segment);
        let Some((key, value)) = self.rows.item().filter(|(key, _)| is_inside(key)) else {
            return self
                .rows
                .status()
                .map(|()| None)
                .map_err(|error| self.source.error(&error));
        };
        let (_, group, frame) = decode(&self.source, key, value)?;
        self.rows.next();
        Ok(Some((group, frame)))
    }
}

/// Parses a frame's key and verifies the frame, which is the value or in the blob that the value points into.
pub fn decode(
    source: &db::FrameFamily<'_>,
    key: &[u8],
    value: &[u8],
) -> Result<(u64, GroupId, Frame), StorageError> {
    let unreadable = || source.damaged("malformed log key".into());
    let (segment, group, first) = parse_key(key).ok_or_else(unreadable)?;
    let frame = match Pointer::decode(value) {
        Some(pointer) => source.blobs.frame(
            segment,
            Listed {
                group,
                first,
                pointer,
            },
        )?,
        None => Frame::decode(group, first, Bytes::copy_from_slice(value)).map_err(|detail| {
            source.damaged(format!(
                "{detail}: segment {segment}, group {}, index {first}",
                group.0
            ))
        })?,
    };
    Ok((segment, group, frame))
}

/// Returns the highest cold segment in any table file, even one that the segment index does not list.
fn last_cold_segment(db: &LogDb) -> Result<Option<u64>, StorageError> {
    let files = db.frames(true)?.file_ranges()?;
    Ok(files.last().and_then(parse_key).map(|(segment, ..)| segment))
}

pub fn damaged_error(db: &LogDb, detail: String) -> StorageError {
    StorageError::Damaged {
        file: db.dir().into(),
        offset: 0,
        detail,
    }
}

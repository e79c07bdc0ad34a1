//! The log writer thread. It implements group commit: all pending operations share one batch and one fsync, and then complete.
//! Where it pays, the frames go to a [blob](crate::blob), which gets that fsync.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use crossbeam::channel::Receiver;
use rocksdb::WriteBatch;

use super::db;
use super::error::WriteFailure;
use super::frame_builder::{FrameBuilder, NewFrame};
use super::meta;
use super::op::Op;
use super::pace::Pacer;
use super::retry::WriteRetry;
use super::shared::Shared;
use crate::blob::{ActiveSegment, BlobWriter, Header};
use crate::group::Group;
use crate::log::{Entry, GroupId, Note, StorageError};

/// Bytes written between free space checks. Checks are more frequent when space is low.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// Room for the keys and notes of a batch.
const BATCH_SPARE_BYTES: usize = 256;

/// A written append whose entries are still in the in-memory tail.
struct TailChunk {
    group: Arc<Group>,
    last: u64,
    bytes: usize,
}

/// How a batch is written.
#[derive(Clone, Copy)]
pub(super) enum Commit {
    /// With an fsync. `bytes` is the batch's expected size.
    Synced { bytes: usize },
    /// With an fsync, and with the blob's [indexed length](super::reindex), for a batch that removes frames or closes the segment.
    Indexed,
    /// Without an fsync, because the batch only has pointers and deferred notes. The write of the blob began at `started_ns`.
    Unsynced { started_ns: u64 },
}

/// The writer thread's state.
pub struct Writer {
    pub(super) shared: Arc<Shared>,
    ops: Receiver<Op>,
    /// The active segment's number and size.
    pub(super) active_segment: u64,
    pub(super) active_bytes: u64,
    /// Bytes written since the last free space check.
    bytes_since_space_check: u64,
    active_groups: BTreeMap<GroupId, Arc<Group>>,
    tail: VecDeque<TailChunk>,
    tail_bytes: usize,
    frame: Vec<u8>,
    blob: BlobWriter,
    pacer: Pacer,
}

impl Writer {
    pub fn new(shared: Arc<Shared>, ops: Receiver<Op>, active_segment: u64) -> Writer {
        Writer {
            pacer: Pacer::new(shared.options.env.clock.now_ns()),
            blob: BlobWriter::new(&shared.options),
            shared,
            ops,
            active_segment,
            active_bytes: 0,
            bytes_since_space_check: 0,
            active_groups: BTreeMap::new(),
            tail: VecDeque::new(),
            tail_bytes: 0,
            frame: Vec::new(),
        }
    }

    /// Writes until the queue is closed. After an unrecoverable error, fails all further operations.
    pub fn run(mut self) {
        let mut next = None;
        while let Some(op) = next.take().or_else(|| self.ops.recv().ok()) {
            let written = if op.needs_own_batch() {
                self.write_exclusive(op)
            } else {
                let (batch, bytes, following) = self.collect_batch(op);
                next = following;
                self.write_batch(batch, bytes)
            };
            if let Err(error) = written {
                return self.refuse(next, &error);
            }
        }
    }

    /// Collects queued operations into a batch. Returns them, their size, and the following operation if it needs its own batch.
    fn collect_batch(&self, op: Op) -> (Vec<Op>, usize, Option<Op>) {
        let mut bytes = op.bytes();
        let mut is_deferrable = op.is_deferrable();
        let mut batch = vec![op];
        while bytes < self.shared.options.batch_bytes {
            let following = if is_deferrable {
                self.ops.recv().ok()
            } else {
                self.ops.try_recv().ok()
            };
            match following {
                Some(op) if op.needs_own_batch() => return (batch, bytes, Some(op)),
                Some(op) => {
                    bytes += op.bytes();
                    is_deferrable &= op.is_deferrable();
                    batch.push(op);
                }
                None => break,
            }
        }
        (batch, bytes, None)
    }

    fn refuse(&self, next: Option<Op>, error: &StorageError) {
        for op in next.into_iter().chain(self.ops.iter()) {
            refuse(op, error);
        }
    }

    fn write_batch(&mut self, ops: Vec<Op>, bytes: usize) -> Result<(), StorageError> {
        debug_assert!(
            !ops.iter().any(Op::needs_own_batch),
            "an exclusive operation must not share a batch"
        );
        let frames = self.build_frames(&ops);
        let record = self.write_blob(&ops, &frames, bytes);
        let commit = match record {
            Some((_, started_ns)) => Commit::Unsynced { started_ns },
            None => Commit::Synced { bytes },
        };
        let written = self.persist(commit, |writer, batch| {
            writer.put_frames(&frames, record.as_ref().map(|(header, _)| header), batch)?;
            writer.put_notes(&ops, batch)?;
            Ok(!batch.is_empty())
        });
        let wrote_anything = match written {
            Ok(written) => written,
            Err(error) => {
                ops.into_iter().for_each(|op| refuse(op, &error));
                return Err(error);
            }
        };
        if wrote_anything {
            self.shared.metrics.batch_bytes.record(bytes as u64);
            self.shared.metrics.batch_ops.record(ops.len() as u64);
        }
        self.record_runs(frames);
        for op in ops {
            self.complete(op);
        }
        self.shared.watermark_changed();
        self.evict();
        self.check_space_if_due(bytes as u64);
        if self.active_bytes >= self.segment().limit {
            self.rotate()
        } else {
            Ok(())
        }
    }

    /// Packs the operations' entries into frames. Those of a group are adjacent, so that they can be read together.
    fn build_frames(&mut self, ops: &[Op]) -> Vec<NewFrame> {
        let segment = self.active_segment;
        let frame_bytes = self.shared.options.frame_bytes;
        let mut builders: BTreeMap<GroupId, FrameBuilder> = BTreeMap::new();
        let mut frames = Vec::new();
        let mut add = |group: &Arc<Group>, index: u64, data: &Bytes| {
            let builder = builders.entry(group.id).or_insert_with(|| {
                self.active_groups
                    .entry(group.id)
                    .or_insert_with(|| group.clone());
                FrameBuilder::new(group.id)
            });
            if !builder.fits(index, data.len(), frame_bytes) {
                frames.extend(builder.finish(segment));
            }
            builder.push(index, data.clone());
        };
        for op in ops {
            match op {
                Op::Append {
                    group,
                    first,
                    entries,
                    ..
                } => (*first..)
                    .zip(entries)
                    .for_each(|(index, data)| add(group, index, data)),
                Op::Restore { group, entries, .. } => {
                    entries
                        .iter()
                        .for_each(|Entry { index, data }| add(group, *index, data));
                }
                _ => (),
            }
        }
        frames.extend(
            builders
                .values_mut()
                .filter_map(|builder| builder.finish(segment)),
        );
        frames.sort_by_key(|frame| frame.group);
        frames
    }

    fn segment(&self) -> ActiveSegment {
        let closed = self.shared.closed_segments.load(Ordering::Relaxed);
        ActiveSegment {
            number: self.active_segment,
            bytes: self.active_bytes,
            limit: self.shared.options.segment_limit(closed),
        }
    }

    /// Makes the frames durable in the blob, if that pays. Returns their record, and the time at which the write began.
    fn write_blob(&mut self, ops: &[Op], frames: &[NewFrame], bytes: usize) -> Option<(Header, u64)> {
        let shared = &*self.shared;
        // Compression happens when a segment is flushed. A recycled WAL needs no new space.
        let is_possible = !frames.is_empty()
            && !shared.db.wants_compression()
            && shared.space.is_full().is_none()
            && !ops.iter().any(Op::needs_synced_rows);
        let segment = self.segment();
        if !is_possible || !self.blob.accepts(&shared.db.blobs, segment, bytes) {
            return None;
        }
        let started_ns = shared.options.env.clock.now_ns();
        let offset = self.blob.end().unwrap_or(0);
        let header = self
            .blob
            .append(&shared.db.blobs, segment.number, shared.synced_sequence(), frames);
        let Some(header) = header else {
            shared.metrics.blob_fallbacks.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        shared
            .metrics
            .blob_bytes
            .fetch_add(header.end() - offset, Ordering::Relaxed);
        Some((header, started_ns))
    }

    /// Adds a row for each frame: its pointer if it is in a record of the blob, or else the frame itself.
    fn put_frames(
        &mut self,
        frames: &[NewFrame],
        record: Option<&Header>,
        batch: &mut WriteBatch,
    ) -> Result<(), StorageError> {
        let hot = self.shared.db.family(db::HOT_FAMILY)?;
        for (at, frame) in frames.iter().enumerate() {
            match record {
                Some(record) => batch.put_cf(hot, frame.key(), record.frames[at].pointer.encode()),
                None => {
                    frame.parts.copy_to(&mut self.frame);
                    batch.put_cf(hot, frame.key(), &self.frame);
                }
            }
        }
        Ok(())
    }

    fn put_notes(&self, ops: &[Op], batch: &mut WriteBatch) -> Result<(), StorageError> {
        let meta = self.shared.db.family(db::META_FAMILY)?;
        for op in ops {
            match op {
                Op::Purge {
                    group, first, note, ..
                } => {
                    batch.put_cf(meta, meta::first_key(group.id), first.to_le_bytes());
                    batch.put_cf(meta, meta::note_key(group.id, Note::Purged), note);
                }
                Op::Note {
                    group, note, value, ..
                } => {
                    let key = meta::note_key(group.id, *note);
                    match value {
                        Some(value) => batch.put_cf(meta, key, value),
                        None => batch.delete_cf(meta, key),
                    }
                }
                _ => (),
            }
        }
        Ok(())
    }

    /// Builds and commits a batch, retrying after transient failures. An empty batch is not written.
    ///
    /// # Errors
    /// No further write can succeed: data is corrupt, or the store is closing.
    pub(super) fn persist<T>(
        &mut self,
        commit: Commit,
        mut build: impl FnMut(&mut Writer, &mut WriteBatch) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let shared = self.shared.clone();
        let mut retry = WriteRetry::new(&shared.space);
        loop {
            let mut batch = match commit {
                Commit::Synced { bytes } => {
                    WriteBatch::with_capacity_bytes(bytes + bytes / 8 + BATCH_SPARE_BYTES)
                }
                Commit::Indexed | Commit::Unsynced { .. } => WriteBatch::default(),
            };
            let built = build(self, &mut batch)
                .and_then(|built| self.put_blob_length(commit, &mut batch).map(|()| built));
            let failure = match built {
                Ok(built) if batch.is_empty() => return Ok(built),
                Ok(built) => match self.commit(batch, commit) {
                    Ok(()) => return Ok(built),
                    Err(error) => WriteFailure::classify(shared.db.dir(), &error),
                },
                Err(error) => WriteFailure::from(error),
            };
            // Record the error before returning it, so that callbacks already see the store as read-only.
            retry
                .back_off(failure)
                .inspect_err(|error| shared.on_error(error))?;
        }
    }

    fn put_blob_length(&self, commit: Commit, batch: &mut WriteBatch) -> Result<(), StorageError> {
        if let (Commit::Indexed, Some(length)) = (commit, self.blob.end()) {
            let meta = self.shared.db.family(db::META_FAMILY)?;
            batch.put_cf(
                meta,
                meta::blob_length_key(self.active_segment),
                length.to_le_bytes(),
            );
        }
        Ok(())
    }

    fn commit(&self, batch: WriteBatch, commit: Commit) -> Result<(), rocksdb::Error> {
        let db = &self.shared.db;
        let clock = &self.shared.options.env.clock;
        let started_ns = if let Commit::Unsynced { started_ns } = commit {
            db.write_unsynced(batch)?;
            started_ns
        } else {
            let started_ns = clock.now_ns();
            // The pointers may be in an earlier WAL file, whose end a crash could lose while it keeps this batch.
            if matches!(commit, Commit::Indexed) && self.blob.end().is_some() {
                db.raw().flush_wal(true)?;
            }
            db.write_synced(batch)?;
            self.shared.record_synced();
            started_ns
        };
        let elapsed = clock.now_ns().saturating_sub(started_ns);
        self.shared.metrics.sync_ns.record(elapsed);
        Ok(())
    }

    fn record_runs(&mut self, frames: Vec<NewFrame>) {
        for NewFrame { group, run, .. } in frames {
            debug_assert_eq!(
                run.segment, self.active_segment,
                "the segment must not rotate during a batch"
            );
            self.active_bytes += run.bytes;
            let Some(group) = self.active_groups.get(&group) else {
                continue;
            };
            let mut state = group.lock();
            state.runs.append(run);
            if run.first < state.first {
                let first = state.first;
                state.runs.merge(run.segment, first);
            }
        }
    }

    pub(super) fn complete(&mut self, op: Op) {
        match op {
            Op::Append {
                group,
                first,
                entries,
                done,
            } => {
                let next = first + entries.len() as u64;
                let data_bytes: usize = entries.iter().map(Bytes::len).sum();
                self.shared
                    .unwritten_bytes
                    .fetch_sub(data_bytes as u64, Ordering::Relaxed);
                let bytes = data_bytes + size_of_val(entries.as_slice());
                {
                    let mut state = group.lock();
                    state.written = state.written.max(next);
                }
                self.tail_bytes += bytes;
                self.tail.push_back(TailChunk {
                    group,
                    last: next - 1,
                    bytes,
                });
                if let Some(done) = done {
                    done(Ok(()));
                }
            }
            Op::Purge {
                group, first, done, ..
            } => {
                let mut state = group.lock();
                state.written = state.written.max(first);
                drop(state);
                done(Ok(()));
            }
            op => op.into_done().into_iter().for_each(|done| done(Ok(()))),
        }
    }

    fn check_space_if_due(&mut self, bytes: u64) {
        self.bytes_since_space_check += bytes;
        if self.bytes_since_space_check >= SPACE_CHECK_BYTES.min(self.shared.space.bytes_until_next_check()) {
            self.bytes_since_space_check = 0;
            self.shared.space.check();
        }
    }

    /// Evicts the oldest entries from the in-memory tail until it is within its limit.
    fn evict(&mut self) {
        while self.tail_bytes > self.shared.options.tail_bytes {
            let Some(oldest) = self.tail.pop_front() else {
                break;
            };
            self.tail_bytes -= oldest.bytes;
            oldest.group.lock().evict(oldest.last);
        }
        debug_assert!(
            !self.tail.is_empty() || self.tail_bytes == 0,
            "an empty tail must have no bytes"
        );
        self.shared
            .metrics
            .tail_bytes
            .store(self.tail_bytes as u64, Ordering::Relaxed);
    }

    /// Closes the active segment: writes its index rows, starts its flush, and begins the next segment.
    pub(super) fn rotate(&mut self) -> Result<(), StorageError> {
        let deleted = self.shared.db.blobs.take_deleted();
        self.persist(Commit::Indexed, |writer, batch| {
            writer.put_segment_index(&deleted, batch)
        })?;
        let segment = self.segment();
        self.blob.close(&self.shared.db.blobs, segment);
        WriteRetry::new(&self.shared.space).wait_for_descriptors()?;
        let db = &self.shared.db;
        let now_ns = self.shared.options.env.clock.now_ns();
        if let Some(pace) = self
            .pacer
            .on_segment_closed(now_ns, self.active_bytes, db.is_flushing())
        {
            self.shared.pace.store(pace);
            db.set_pace(false, pace);
        }
        if let Err(error) = db.rotate() {
            // The segment stays in the WAL and in memory until there is space to flush it.
            tracing::warn!("cannot flush log segment: {error}");
        }
        self.active_segment += 1;
        self.shared.active.store(self.active_segment, Ordering::Release);
        self.active_bytes = 0;
        self.active_groups.clear();
        Ok(())
    }

    fn put_segment_index(&self, deleted_blobs: &[u64], batch: &mut WriteBatch) -> Result<(), StorageError> {
        let meta = self.shared.db.family(db::META_FAMILY)?;
        for segment in deleted_blobs {
            batch.delete_cf(meta, meta::blob_length_key(*segment));
        }
        for (id, group) in &self.active_groups {
            let runs = group.lock().runs.in_segment(self.active_segment);
            if !runs.is_empty() {
                batch.put_cf(
                    meta,
                    meta::segment_index_key(self.active_segment, *id),
                    meta::encode_runs(&runs),
                );
            }
        }
        batch.put_cf(
            meta,
            [meta::ACTIVE_SEGMENT_TAG],
            (self.active_segment + 1).to_le_bytes(),
        );
        Ok(())
    }
}

/// Completes an operation with an error.
pub(super) fn refuse(op: Op, error: &StorageError) {
    if let Some(done) = op.into_done() {
        done(Err(error.clone()));
    }
}

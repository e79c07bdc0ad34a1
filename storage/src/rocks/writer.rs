//! The log writer thread. It implements group commit: all pending operations share one batch and one fsync, and then complete.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use crossbeam::channel::Receiver;
use rocksdb::WriteBatch;

use super::db;
use super::error::WriteFailure;
use super::frame_builder::FrameBuilder;
use super::meta;
use super::op::Op;
use super::pace::Pacer;
use super::retry::WriteRetry;
use super::shared::Shared;
use crate::frame;
use crate::group::Group;
use crate::log::{Entry, GroupId, Note, StorageError};
use crate::segment_index::Run;

/// Bytes written between free space checks. Checks are more frequent when space is low.
const SPACE_CHECK_BYTES: u64 = 8 << 20;

/// A written append whose entries are still in the in-memory tail.
struct TailChunk {
    group: Arc<Group>,
    last: u64,
    bytes: usize,
}

/// The writer thread's state.
pub struct Writer {
    pub(super) shared: Arc<Shared>,
    ops: Receiver<Op>,
    /// The active segment's number and size.
    pub(super) active_segment: u64,
    active_bytes: u64,
    /// Bytes written since the last free space check.
    bytes_since_space_check: u64,
    active_groups: BTreeMap<GroupId, Arc<Group>>,
    tail: VecDeque<TailChunk>,
    tail_bytes: usize,
    frame: Vec<u8>,
    pacer: Pacer,
}

impl Writer {
    pub fn new(shared: Arc<Shared>, ops: Receiver<Op>, active_segment: u64) -> Writer {
        Writer {
            pacer: Pacer::new(shared.options.env.clock.now_ns()),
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
        let written = self.persist(|writer, batch| {
            let mut appended = Vec::new();
            writer.build_batch(&ops, batch, &mut appended)?;
            Ok((appended, !batch.is_empty()))
        });
        let (appended, wrote_anything) = match written {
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
        self.record_runs(appended);
        for op in ops {
            self.complete(op);
        }
        self.shared.watermark_changed();
        self.evict();
        self.check_space_if_due(bytes as u64);
        let closed = self.shared.closed_segments.load(Ordering::Relaxed);
        if self.active_bytes >= self.shared.options.segment_limit(closed) {
            self.rotate()
        } else {
            Ok(())
        }
    }

    fn build_batch(
        &mut self,
        ops: &[Op],
        batch: &mut WriteBatch,
        appended: &mut Vec<(GroupId, Run)>,
    ) -> Result<(), StorageError> {
        let shared = self.shared.clone();
        let mut builders: BTreeMap<GroupId, FrameBuilder> = BTreeMap::new();
        let meta = shared.db.family(db::META_FAMILY)?;
        for op in ops {
            match op {
                Op::Append {
                    group,
                    first,
                    entries,
                    ..
                } => {
                    let builders = self.builder_for(&mut builders, group);
                    for (index, data) in (*first..).zip(entries) {
                        self.add_entry(builders, index, data, batch, appended)?;
                    }
                }
                Op::Restore { group, entries, .. } => {
                    let builders = self.builder_for(&mut builders, group);
                    for Entry { index, data } in entries {
                        self.add_entry(builders, *index, data, batch, appended)?;
                    }
                }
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
                Op::Sync { .. } | Op::Truncate { .. } | Op::Reset { .. } | Op::Relocate { .. } => (),
            }
        }
        for mut builder in builders.into_values() {
            self.finish_frame(&mut builder, batch, appended)?;
        }
        Ok(())
    }

    fn builder_for<'a>(
        &mut self,
        builders: &'a mut BTreeMap<GroupId, FrameBuilder>,
        group: &Arc<Group>,
    ) -> &'a mut FrameBuilder {
        self.active_groups
            .entry(group.id)
            .or_insert_with(|| group.clone());
        builders
            .entry(group.id)
            .or_insert_with(|| FrameBuilder::new(group.id))
    }

    fn add_entry(
        &mut self,
        builder: &mut FrameBuilder,
        index: u64,
        data: &Bytes,
        batch: &mut WriteBatch,
        appended: &mut Vec<(GroupId, Run)>,
    ) -> Result<(), StorageError> {
        if !builder.fits(index, data.len(), self.shared.options.frame_bytes) {
            self.finish_frame(builder, batch, appended)?;
        }
        builder.push(index, data.clone());
        Ok(())
    }

    fn finish_frame(
        &mut self,
        builder: &mut FrameBuilder,
        batch: &mut WriteBatch,
        appended: &mut Vec<(GroupId, Run)>,
    ) -> Result<(), StorageError> {
        let hot = self.shared.db.family(db::HOT_FAMILY)?;
        if let Some(run) = builder.finish(self.active_segment, &mut self.frame) {
            batch.put_cf(
                hot,
                frame::key(self.active_segment, builder.group(), run.first),
                &self.frame,
            );
            self.active_bytes += run.bytes;
            appended.push((builder.group(), run));
        }
        Ok(())
    }

    /// Builds and commits a batch, retrying after transient failures. An empty batch is not written.
    ///
    /// # Errors
    /// No further write can succeed: data is corrupt, or the store is closing.
    pub(super) fn persist<T>(
        &mut self,
        mut build: impl FnMut(&mut Writer, &mut WriteBatch) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let shared = self.shared.clone();
        let mut retry = WriteRetry::new(&shared.space);
        loop {
            let mut batch = WriteBatch::default();
            let failure = match build(self, &mut batch) {
                Ok(built) if batch.is_empty() => return Ok(built),
                Ok(built) => match self.commit(batch) {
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

    fn commit(&self, batch: WriteBatch) -> Result<(), rocksdb::Error> {
        let clock = &self.shared.options.env.clock;
        let start = clock.now_ns();
        self.shared.db.write_synced(batch)?;
        self.shared.record_synced();
        let elapsed = clock.now_ns().saturating_sub(start);
        self.shared.metrics.sync_ns.record(elapsed);
        Ok(())
    }

    fn record_runs(&self, appended: Vec<(GroupId, Run)>) {
        for (group, run) in appended {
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
                let bytes: usize = entries.iter().map(|data| data.len() + size_of::<Bytes>()).sum();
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
        self.shared
            .metrics
            .tail_bytes
            .store(self.tail_bytes as u64, Ordering::Relaxed);
    }

    /// Closes the active segment: writes its index rows, starts its flush, and begins the next segment.
    fn rotate(&mut self) -> Result<(), StorageError> {
        self.persist(|writer, batch| writer.put_segment_index(batch))?;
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

    fn put_segment_index(&self, batch: &mut WriteBatch) -> Result<(), StorageError> {
        let meta = self.shared.db.family(db::META_FAMILY)?;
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

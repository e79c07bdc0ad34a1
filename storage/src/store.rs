//! Opens a node's store, checks its integrity, and repairs it on request.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use rocksdb::WriteBatch;
use rocksdb::statistics::Ticker;

use crate::blob::Spares;
use crate::data_dir::{DataDir, DirLock};
use crate::group::MEMORY_ENTRY_OVERHEAD_BYTES;
use crate::inspect::{check_staged, find_mismatches, inspect};
use crate::log::{GroupId, LogStore, Note, StorageError};
use crate::metrics::{Snapshot, WrittenBytes};
use crate::options::Options;
use crate::rocks::clean::closed_segment_stats;
use crate::rocks::db::{self, Access, LogDb};
use crate::rocks::error::storage_error;
use crate::rocks::log::{LogParts, RocksLog};
use crate::rocks::meta;
use crate::rocks::recover::{Recovered, recover_skipping_damage};
use crate::rocks::reindex::{evict_log, store_unindexed};
use crate::rocks::salvage::{LostRows, remove_quarantined, salvage};
use crate::rocks::state::RocksState;
use crate::rocks::verify::{VerifyScope, verify};
use crate::space::SpaceMonitor;
use crate::state::StateStore;
use crate::watermark::{DatabaseMarks, Marks, Watermark};

/// A node's log and state. They are closed when this and all other handles are dropped.
pub struct Storage {
    pub log: Arc<dyn LogStore>,
    pub state: Arc<dyn StateStore>,
    rocks_log: Arc<RocksLog>,
    rocks_state: Arc<RocksState>,
    dir: DataDir,
    lost_rows: Vec<LostRows>,
    durable_at_open: Marks,
}

impl Storage {
    /// Opens the store in a data directory, creating it if necessary.
    ///
    /// An unreadable store fails with [`StorageError::Damaged`], which names the file. One that is readable but has lost data is
    /// opened read-only, without changing anything on disk: see [`read_only`](Storage::read_only).
    pub fn open(dir: &Path, options: Options) -> Result<Storage, StorageError> {
        let dir = DataDir::open(dir)?;
        let lock = Arc::new(dir.lock()?);
        if dir.is_new()? {
            create_store(&dir, &options, &lock)?;
        }
        Spares::remove_leftovers(&dir.blobs());
        let disk = options.env.disk.clone();
        let space = SpaceMonitor::new(dir.path(), disk, options.min_free_bytes, options.ballast_bytes);
        let (recovered, mut read_only, lost_rows) = if options.accept_loss {
            space.prepare_open();
            let (recovered, lost_rows) = repair(&dir, &options)?;
            (recovered, None, lost_rows)
        } else {
            let (recovered, damage) = inspect(&dir, &options)?;
            (recovered, damage, Vec::new())
        };
        let mut access = if read_only.is_some() {
            Access::Read
        } else {
            space.prepare_open();
            Access::Write
        };
        let open = |access| OpenedFiles::new(&dir, access, &options, &lock, &recovered);
        let mut opened = open(access);
        // Opening for writing flushes the WAL, which needs space.
        if matches!(opened, Err(StorageError::Full { .. })) {
            space.release_ballast();
            opened = open(access);
        }
        if let Err(error @ StorageError::Full { .. }) = opened {
            (access, read_only) = (Access::Read, Some(error));
            opened = if options.accept_loss {
                open(access)
            } else {
                evict_log(&dir, recovered.active)?;
                let (on_disk, damage) = inspect(&dir, &options)?;
                read_only = damage.or(read_only);
                OpenedFiles::new(&dir, access, &options, &lock, &on_disk)
            };
        }
        let OpenedFiles {
            db,
            state,
            watermark,
            recovered,
            durable: durable_at_open,
        } = opened?;
        if access == Access::Write {
            space.check();
        }
        let state = Arc::new(state);
        let parts = LogParts {
            frozen_marks: options.accept_loss.then(|| durable_at_open.clone()),
            dir: dir.clone(),
            db,
            options,
            space,
            watermark,
            recovered,
            read_only,
            lock,
        };
        let log = Arc::new(RocksLog::start(parts, &state)?);

        Ok(Storage {
            log: log.clone(),
            state: state.clone(),
            rocks_log: log,
            rocks_state: state,
            dir,
            lost_rows,
            durable_at_open,
        })
    }

    /// The rows lost in a store opened with `accept_loss`. The caller must rebuild them before [closing](Storage::close) it.
    pub fn lost_rows(&self) -> &[LostRows] {
        &self.lost_rows
    }

    /// For each group, the index after the last entry that was known to be durable when the store was opened.
    pub fn durable_at_open(&self) -> &BTreeMap<GroupId, u64> {
        &self.durable_at_open
    }

    /// The reason that the store is permanently read-only, if it is.
    pub fn read_only(&self) -> Option<StorageError> {
        self.rocks_log.shared().read_only()
    }

    /// The reason that the store must be reopened to accept writes again. It is set only once there is space to reopen it.
    pub fn reopen_reason(&self) -> Option<&str> {
        self.rocks_log.shared().space.reopen_reason()
    }

    /// Calls `listener` after [`read_only`](Self::read_only) or [`reopen_reason`](Self::reopen_reason) is set. It must not block.
    /// Only the first listener is kept.
    pub fn on_failure(&self, listener: impl Fn() + Send + Sync + 'static) {
        let space = &self.rocks_log.shared().space;
        space.failure_listener.get_or_init(|| Box::new(listener));
    }

    /// Makes all current and future writes that are blocked on the disk fail. Call it before the process exits.
    pub fn fail_blocked_writes(&self) {
        self.rocks_log.shared().space.fail_blocked_writes();
    }

    /// The memory that the entries of in-memory groups take in addition to their data.
    pub fn memory_entry_overhead_bytes(&self) -> u64 {
        let groups = self.rocks_log.shared().groups.load();
        let entries = groups.values().map(|group| group.lock().entries_in_memory());
        entries.sum::<u64>() * MEMORY_ENTRY_OVERHEAD_BYTES
    }

    /// Returns a snapshot of the metrics.
    pub fn metrics(&self) -> Snapshot {
        let shared = self.rocks_log.shared();
        shared.resume_space_checks();
        let metrics = &shared.metrics;
        let read = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let (segments, segment_bytes) = closed_segment_stats(&self.rocks_log);
        Snapshot {
            sync_ns: metrics.sync_ns.read(),
            batch_bytes: metrics.batch_bytes.read(),
            batch_ops: metrics.batch_ops.read(),
            appended_bytes: read(&metrics.appended_bytes),
            written: WrittenBytes {
                blob: read(&metrics.blob_bytes),
                blob_prepare: shared.db.blobs.spares.prepared_bytes(),
                wal: shared.db.ticker(Ticker::WalFileBytes),
                flush: shared.db.ticker(Ticker::FlushWriteBytes),
                compaction: shared.db.ticker(Ticker::CompactWriteBytes),
                cold: read(&metrics.cold_bytes),
                watermark: read(&metrics.watermark_bytes),
                state_flush: self.rocks_state.ticker(Ticker::FlushWriteBytes),
                state_compaction: self.rocks_state.ticker(Ticker::CompactWriteBytes),
            },
            blob_fallbacks: read(&metrics.blob_fallbacks),
            memtable_bytes: shared.db.memtable_bytes() + self.rocks_state.memtable_bytes(),
            tail_bytes: read(&metrics.tail_bytes),
            frame_cache_bytes: shared.cache.bytes() as u64,
            block_cache_bytes: shared.db.block_cache.get_usage() as u64,
            state_cache_bytes: self.rocks_state.cache_bytes(),
            tail_hits: read(&metrics.tail_hits),
            cache_hits: read(&metrics.cache_hits),
            disk_reads: read(&metrics.disk_reads),
            segments,
            segments_freed: read(&metrics.segments_freed),
            segment_bytes,
            free_bytes: read(&metrics.free_bytes),
        }
    }

    /// Makes the state durable and completes any repair. The files are closed when the last handle is dropped.
    pub fn close(self) -> Result<(), StorageError> {
        if self.read_only().is_some() {
            return Ok(());
        }
        self.state.flush()?;
        let shared = self.rocks_log.shared();
        if shared.frozen_marks.swap(None).is_some() {
            shared.lower_watermark()?;
        }
        if self.lost_rows.is_empty() {
            Ok(())
        } else {
            remove_quarantined(&self.dir)
        }
    }
}

/// A store's open databases and watermark.
struct OpenedFiles {
    db: LogDb,
    state: RocksState,
    watermark: Watermark,
    recovered: Recovered,
    durable: Marks,
}

impl OpenedFiles {
    fn new(
        dir: &DataDir,
        access: Access,
        options: &Options,
        lock: &Arc<DirLock>,
        recovered: &Recovered,
    ) -> Result<OpenedFiles, StorageError> {
        let db = LogDb::open(dir, access, options)?;
        let state = RocksState::open(&dir.state(), access, options, Some(lock.clone()))?;
        if options.accept_loss {
            check_staged(&state, recovered)?;
        }
        let (watermark, marks) = open_watermark(dir, access, options)?;
        let mut recovered = recovered.clone();
        if access.is_read() {
            db.include_unindexed(&recovered.unindexed);
        } else {
            dir.sync_names()?;
            store_unindexed(&db, &mut recovered)?;
            recovered = start_new_segment(&db, discard_lost_entries(&db, recovered, &marks, options)?)?;
            // Later blobs exist only if a repair has given up their segments, whose numbers will be used again.
            if db.blobs.delete(|segment| segment >= recovered.active)? {
                db.blobs.sync_names()?;
                db.blobs.take_deleted();
            }
            for (&segment, &end) in &recovered.blob_lengths {
                db.blobs.insert(segment);
                // Reads report a blob that cannot be opened.
                db.blobs
                    .tails
                    .record(segment, end, db.blobs.size(segment).unwrap_or(0));
            }
            if options.accept_loss {
                // A repair restarts the databases' sequence and manifest numbers.
                *watermark.databases() = DatabaseMarks::default();
                watermark.lower(|| marks.clone())?;
            }
        }
        Ok(OpenedFiles {
            db,
            state,
            watermark,
            recovered,
            durable: marks,
        })
    }
}

/// With `accept_loss`, removes unreadable entries from the segment index, and marks every group as [`Note::Lossy`].
fn discard_lost_entries(
    db: &LogDb,
    mut recovered: Recovered,
    marks: &Marks,
    options: &Options,
) -> Result<Recovered, StorageError> {
    if !options.accept_loss {
        return Ok(recovered);
    }
    let meta = db.family(db::META_FAMILY)?;
    let mut batch = WriteBatch::default();
    for lost in verify(db, &recovered, VerifyScope::All)?.lost {
        let group = lost.group.0;
        let indexes = &lost.indexes;
        tracing::warn!(
            group,
            from = indexes.start,
            to = indexes.end - 1,
            "discarding lost entries: {}",
            lost.error
        );
        let Some(log) = recovered.groups.get_mut(&lost.group) else {
            continue;
        };
        log.runs.remove_range(lost.indexes);
        let runs = log.runs.in_segment(lost.segment);
        batch.put_cf(
            meta,
            meta::segment_index_key(lost.segment, lost.group),
            meta::encode_runs(&runs),
        );
    }
    // A group that lost all its data appears only in the watermark.
    for group in marks.keys() {
        recovered.groups.entry(*group).or_default();
    }
    for (group, log) in &mut recovered.groups {
        let marker = Bytes::from_static(&[1]);
        batch.put_cf(meta, meta::note_key(*group, Note::Lossy), &marker);
        log.notes.push((Note::Lossy as u8, marker));
    }
    db.write_synced(batch).map_err(|error| db.error(&error))?;
    Ok(recovered)
}

fn create_store(dir: &DataDir, options: &Options, lock: &Arc<DirLock>) -> Result<(), StorageError> {
    drop(LogDb::open(dir, Access::Create, options)?);
    drop(RocksState::open(
        &dir.state(),
        Access::Create,
        options,
        Some(lock.clone()),
    )?);
    drop(Watermark::create(&dir.watermark())?);
    dir.mark_initialized()
}

/// Repairs the store from its remaining files: has RocksDB rebuild the log's manifests, and salvages the state.
fn repair(dir: &DataDir, options: &Options) -> Result<(Recovered, Vec<LostRows>), StorageError> {
    let (watermark, _) = open_watermark(dir, Access::Read, options)?;
    let [log, cold, state] = watermark.databases().manifests;
    for (mark, path) in [(log, dir.log()), (cold, dir.cold())] {
        let opened = mark
            .check(&path)
            .and_then(|()| LogDb::open(dir, Access::Read, options));
        if let Err(StorageError::Damaged { file, .. }) = opened
            && file.starts_with(&path)
        {
            tracing::warn!("rebuilding {} from its remaining files", path.display());
            let is_table = file.extension().is_some_and(|extension| extension == "sst");
            let repaired = if path == dir.log() {
                db::repair_hot(&path, options, is_table)
            } else {
                rocksdb::DB::repair(&rocksdb::Options::default(), &path)
            };
            repaired.map_err(|error| storage_error(&path, &error))?;
        }
    }
    let recovered = recover_skipping_damage(&LogDb::open(dir, Access::Read, options)?)?;
    let stale = state.check(&dir.state()).err().or_else(|| {
        let state = RocksState::open(&dir.state(), Access::Read, options, None).ok()?;
        state.verify().ok()?;
        find_mismatches(dir, &state, &recovered, options)
            .into_iter()
            .find(|error| matches!(error, StorageError::Damaged { .. }))
    });
    Ok((recovered, salvage(dir, options, stale)?))
}

fn open_watermark(
    dir: &DataDir,
    access: Access,
    options: &Options,
) -> Result<(Watermark, Marks), StorageError> {
    match Watermark::open(&dir.watermark(), access != Access::Read) {
        Err(StorageError::Damaged { .. }) if options.accept_loss => {
            Ok((Watermark::create(&dir.watermark())?, Marks::new()))
        }
        opened => opened,
    }
}

/// Closes the previously active segment. RocksDB flushes the memtable that it recovers from the WAL, and later files must not
/// overlap it.
fn start_new_segment(db: &LogDb, mut recovered: Recovered) -> Result<Recovered, StorageError> {
    if !recovered.is_active_used {
        return Ok(recovered);
    }
    let meta = db.family(db::META_FAMILY)?;
    let mut batch = WriteBatch::default();
    for (group, log) in &recovered.groups {
        let runs = log.runs.in_segment(recovered.active);
        if !runs.is_empty() {
            batch.put_cf(
                meta,
                meta::segment_index_key(recovered.active, *group),
                meta::encode_runs(&runs),
            );
        }
    }
    recovered.active += 1;
    batch.put_cf(meta, [meta::ACTIVE_SEGMENT_TAG], recovered.active.to_le_bytes());
    db.write_synced(batch).map_err(|error| db.error(&error))?;
    Ok(recovered)
}

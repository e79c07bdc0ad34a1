//! RocksDB configuration and access for the log's two databases, hot and cold.
//!
//! The cleaner's copies have their own database because they are written without a WAL. A database that recycles WAL files
//! cannot allow that: a gap in the WAL would look like its end.

use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use bytes::Bytes;
use rocksdb::properties::{NUM_IMMUTABLE_MEM_TABLE, SIZE_ALL_MEM_TABLES};
use rocksdb::statistics::Ticker;
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, DB, DBCompressionType, DBRecoveryMode,
    DEFAULT_COLUMN_FAMILY_NAME, FlushOptions, LiveFile, LogLevel, ReadOptions, WriteBatch, WriteOptions,
};

use super::error::storage_error;
use super::frame_rows::{FrameRows, Unindexed};
use super::manifest;
use super::pace::FlushPace;
use super::pinned;
use crate::blob::Blobs;
use crate::data_dir::{DataDir, io_error};
use crate::files::open_tables;
use crate::frame::{key, parse_key};
use crate::log::{GroupId, StorageError};
use crate::options::Options;
use crate::segment_index::Run;

/// Column family of appended frames.
pub const HOT_FAMILY: &str = "log";
/// Column family of the notes and the segment index.
pub const META_FAMILY: &str = "meta";
const FAMILIES: [&str; 3] = [DEFAULT_COLUMN_FAMILY_NAME, HOT_FAMILY, META_FAMILY];

/// WAL files kept for reuse. Overwriting a block syncs faster than allocating a new one.
const RECYCLED_WALS: usize = 4;
/// One active memtable of frames and two being flushed. Beyond that, appends wait for the disk.
pub const MAX_MEMTABLES: i32 = 3;

/// Memtable size of the column families with few rows.
const SMALL_MEMTABLE_BYTES: usize = 4 << 20;

/// The mode in which a database is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read-write, creating the database if it is missing.
    Create,
    Write,
    /// Read-only. Nothing on disk is changed.
    Read,
    /// Read-only, tolerating table files that cannot be opened. Reading from them fails.
    Salvage,
}

impl Access {
    pub fn is_read(self) -> bool {
        matches!(self, Access::Read | Access::Salvage)
    }
}

/// The log's open hot and cold databases.
pub struct LogDb {
    db: DB,
    cold: DB,
    pub block_cache: Cache,
    block_cache_bytes: usize,
    pub blobs: Blobs,
    /// Set only while the database is read-only.
    unindexed: OnceLock<Unindexed>,
    options: rocksdb::Options,
    cold_options: rocksdb::Options,
    dir: PathBuf,
    cold_dir: PathBuf,
    synced_write_options: WriteOptions,
    no_wal_write_options: WriteOptions,
    wants_compression: AtomicBool,
    /// Whether compression is currently enabled in the hot and in the cold database, in that order.
    is_compressed: [AtomicBool; 2],
}

impl LogDb {
    pub fn open(dir: &DataDir, access: Access, options: &Options) -> Result<LogDb, StorageError> {
        let path = dir.log();
        let cold_path = dir.cold();
        manifest::check(&path)?;
        manifest::check(&cold_path)?;
        let blobs = Blobs::open(dir)?;
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let base = db_options(access, options);
        // The default family is empty, but needs a small memtable too, or RocksDB would reserve space for a large one.
        let families = FAMILIES.map(|name| {
            let mut family = family_options(&base, name, options, &cache);
            if name != HOT_FAMILY {
                family.set_write_buffer_size(SMALL_MEMTABLE_BYTES.min(memtable_bytes(options)));
            }
            (name, family)
        });
        let opened = match access {
            Access::Read | Access::Salvage => {
                DB::open_cf_with_opts_for_read_only(&base, &path, families, false)
            }
            Access::Create | Access::Write => DB::open_cf_with_opts(&base, &path, families),
        };
        let db = opened.map_err(|error| storage_error(&path, &error))?;
        let mut cold_base = base_options(access, options);
        cold_base.set_write_buffer_size(memtable_bytes(options));
        let cold_options = family_options(&cold_base, DEFAULT_COLUMN_FAMILY_NAME, options, &cache);
        // Name the default family explicitly, to get a handle for it.
        let families_of_cold = [(DEFAULT_COLUMN_FAMILY_NAME, cold_options.clone())];
        let opened = match access {
            Access::Read | Access::Salvage => {
                DB::open_cf_with_opts_for_read_only(&cold_options, &cold_path, families_of_cold, false)
            }
            Access::Create | Access::Write => {
                DB::open_cf_with_opts(&cold_options, &cold_path, families_of_cold)
            }
        };
        let cold = opened.map_err(|error| storage_error(&cold_path, &error))?;
        let mut synced_write_options = WriteOptions::default();
        synced_write_options.set_sync(true);
        let mut no_wal_write_options = WriteOptions::default();
        no_wal_write_options.disable_wal(true);
        let dir = path;
        let cold_dir = cold_path;
        Ok(LogDb {
            db,
            cold,
            block_cache: cache,
            block_cache_bytes: options.block_cache_bytes,
            blobs,
            unindexed: OnceLock::new(),
            options: base,
            cold_options,
            dir,
            cold_dir,
            synced_write_options,
            no_wal_write_options,
            wants_compression: AtomicBool::new(false),
            is_compressed: Default::default(),
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn raw(&self) -> &DB {
        &self.db
    }

    /// Makes a read-only database serve the frames that it has no rows for. Only the first call has an effect.
    pub fn include_unindexed(&self, unindexed: &Unindexed) {
        self.unindexed.get_or_init(|| unindexed.clone());
    }

    /// Returns the column family of the hot or the cold frames.
    pub fn frames(&self, is_cold: bool) -> Result<FrameFamily<'_>, StorageError> {
        let (db, name, dir) = if is_cold {
            (&self.cold, DEFAULT_COLUMN_FAMILY_NAME, &self.cold_dir)
        } else {
            (&self.db, HOT_FAMILY, &self.dir)
        };
        static NONE: Unindexed = Unindexed::new();
        Ok(FrameFamily {
            block_cache: &self.block_cache,
            block_cache_bytes: self.block_cache_bytes,
            blobs: &self.blobs,
            unindexed: self.unindexed.get().filter(|_| !is_cold).unwrap_or(&NONE),
            db,
            name,
            family: find_family(db, name, dir)?,
            dir,
        })
    }

    pub fn family(&self, name: &str) -> Result<&ColumnFamily, StorageError> {
        find_family(&self.db, name, &self.dir)
    }

    /// Writes and syncs a batch. Returns the raw error, so that the caller can distinguish a full disk from a failed one.
    pub fn write_synced(&self, batch: WriteBatch) -> Result<(), rocksdb::Error> {
        self.db.write_opt(batch, &self.synced_write_options)
    }

    /// Writes a batch that becomes durable with the next synced write.
    pub fn write_unsynced(&self, batch: WriteBatch) -> Result<(), rocksdb::Error> {
        self.db.write(batch)
    }

    /// Writes the cleaner's copies, which become durable with [`flush_cold`](LogDb::flush_cold).
    pub fn write_cold(&self, batch: WriteBatch) -> Result<(), StorageError> {
        let written = self.cold.write_opt(batch, &self.no_wal_write_options);
        written.map_err(|error| storage_error(&self.cold_dir, &error))
    }

    pub fn flush_cold(&self) -> Result<(), StorageError> {
        self.apply_compression(true);
        self.cold
            .flush()
            .map_err(|error| storage_error(&self.cold_dir, &error))
    }

    /// Starts flushing the memtables without waiting, so that later appends go into new files.
    pub fn rotate(&self) -> Result<(), StorageError> {
        self.apply_compression(false);
        let mut wait = FlushOptions::default();
        wait.set_wait(false);
        let families = [self.family(HOT_FAMILY)?, self.family(META_FAMILY)?];
        self.db
            .flush_cfs_opt(&families, &wait)
            .map_err(|error| self.error(&error))
    }

    /// Flushes the memtables, and empties all WAL files. Nothing may be written meanwhile. The current file then has no record yet,
    /// but like those that wait to be recycled, it holds the bytes of its earlier uses.
    pub fn clear_wal(&self) -> Result<(), StorageError> {
        let families = [self.family(HOT_FAMILY)?, self.family(META_FAMILY)?];
        self.db
            .flush_cfs_opt(&families, &FlushOptions::default())
            .map_err(|error| self.error(&error))?;
        let clear = || -> io::Result<()> {
            for file in fs::read_dir(&self.dir)? {
                let path = file?.path();
                if path.extension().is_some_and(|extension| extension == "log") {
                    match fs::File::options().write(true).truncate(true).open(path) {
                        Err(error) if error.kind() == io::ErrorKind::NotFound => (),
                        file => file?.sync_all()?,
                    }
                }
            }
            Ok(())
        };
        clear().map_err(|error| io_error(&self.dir, &error))
    }

    pub fn set_compression(&self, is_enabled: bool) {
        self.wants_compression.store(is_enabled, Ordering::Relaxed);
    }

    pub fn wants_compression(&self) -> bool {
        self.wants_compression.load(Ordering::Relaxed)
    }

    /// Applies the requested compression setting to the hot or the cold database. Called before each flush, so a failure is
    /// retried.
    fn apply_compression(&self, is_cold: bool) {
        let wanted = self.wants_compression();
        let current = &self.is_compressed[usize::from(is_cold)];
        let (db, name) = if is_cold {
            (&self.cold, DEFAULT_COLUMN_FAMILY_NAME)
        } else {
            (&self.db, HOT_FAMILY)
        };
        let Some(family) = db
            .cf_handle(name)
            .filter(|_| current.load(Ordering::Relaxed) != wanted)
        else {
            return;
        };
        let codec = if wanted {
            "kLZ4Compression"
        } else {
            "kNoCompression"
        };
        match db.set_options_cf(
            family,
            &[("compression", codec), ("bottommost_compression", codec)],
        ) {
            Ok(()) => current.store(wanted, Ordering::Relaxed),
            Err(error) => tracing::warn!("cannot change the compression of the log: {error}"),
        }
    }

    /// Sets the pacing of future flushes of the hot or the cold database.
    pub fn set_pace(&self, is_cold: bool, pace: FlushPace) {
        if let Err(error) = pace.set(if is_cold { &self.cold } else { &self.db }) {
            tracing::debug!("cannot change the flush rate: {error}");
        }
    }

    /// Whether a closed segment has yet to be flushed.
    pub fn is_flushing(&self) -> bool {
        let waiting = |hot| self.db.property_int_value_cf(hot, NUM_IMMUTABLE_MEM_TABLE).ok()?;
        self.db.cf_handle(HOT_FAMILY).and_then(waiting) != Some(0)
    }

    pub fn error(&self, error: &rocksdb::Error) -> StorageError {
        storage_error(&self.dir, error)
    }

    /// The memory of both databases' memtables, including those that are being flushed.
    pub fn memtable_bytes(&self) -> u64 {
        let families = FAMILIES.iter().filter_map(|name| self.db.cf_handle(name));
        families
            .map(|family| self.db.property_int_value_cf(family, SIZE_ALL_MEM_TABLES))
            .chain([self.cold.property_int_value(SIZE_ALL_MEM_TABLES)])
            .filter_map(|bytes| bytes.ok().flatten())
            .sum()
    }

    /// Sums a RocksDB statistics counter over both databases.
    pub fn ticker(&self, ticker: Ticker) -> u64 {
        self.options.get_ticker_count(ticker) + self.cold_options.get_ticker_count(ticker)
    }
}

/// The column family that holds the hot or the cold frames.
pub struct FrameFamily<'a> {
    block_cache: &'a Cache,
    block_cache_bytes: usize,
    pub blobs: &'a Blobs,
    unindexed: &'a Unindexed,
    db: &'a DB,
    name: &'static str,
    family: &'a ColumnFamily,
    dir: &'a Path,
}

impl<'a> FrameFamily<'a> {
    /// Returns an iterator for scans. It bypasses the block cache, so that index blocks stay cached.
    pub fn scan(&self) -> FrameRows<'a> {
        let mut read_options = ReadOptions::default();
        read_options.fill_cache(false);
        FrameRows::new(
            self.db.raw_iterator_cf_opt(self.family, read_options),
            self.unindexed,
        )
    }

    /// Returns an iterator for point lookups. It fills the block cache, or each lookup would reread the file's index.
    pub fn lookup(&self) -> FrameRows<'a> {
        FrameRows::new(self.db.raw_iterator_cf(self.family), self.unindexed)
    }

    /// Returns the value of a key if it is large, without a copy. RocksDB has verified the checksum of its block.
    pub fn get_large(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        pinned::get_large(
            self.db,
            self.family,
            self.block_cache,
            self.block_cache_bytes,
            key,
        )
        .map_err(|error| self.error(&error))
    }

    /// Deletes the files that contain only these segments, except those still in level 0.
    pub fn delete_files(&self, segments: Range<u64>) -> Result<(), StorageError> {
        let first = key(segments.start, GroupId(0), 0);
        let last = key(segments.end - 1, GroupId(u32::MAX), u64::MAX);
        let deleted = self.db.delete_file_in_range_cf(self.family, first, last);
        deleted.map_err(|error| self.error(&error))
    }

    /// Returns the paths of the files whose first key is in one of these segments.
    pub fn paths(&self, segments: &BTreeSet<u64>) -> Result<Vec<PathBuf>, StorageError> {
        let path = |file: LiveFile| {
            let (segment, ..) = parse_key(&file.start_key?)?;
            let name = file.name.trim_start_matches('/');
            segments.contains(&segment).then(|| self.dir.join(name))
        };
        Ok(self.live_files()?.into_iter().filter_map(path).collect())
    }

    /// Returns the segments of each table file. A file has several if they were flushed together.
    pub fn segments_by_file(&self) -> Result<Vec<RangeInclusive<u64>>, StorageError> {
        let segments = |file: LiveFile| Some(parse_key(&file.start_key?)?.0..=parse_key(&file.end_key?)?.0);
        Ok(self.live_files()?.into_iter().filter_map(segments).collect())
    }

    /// Returns the key ranges of the table files, from RocksDB's metadata.
    pub fn file_ranges(&self) -> Result<FileRanges, StorageError> {
        let files = self.live_files()?.into_iter();
        let spans = files.filter_map(|file| Some((file.start_key?, file.end_key?)));
        Ok(FileRanges::new(spans.collect()))
    }

    fn live_files(&self) -> Result<Vec<LiveFile>, StorageError> {
        let mut files = self.db.live_files().map_err(|error| self.error(&error))?;
        files.retain(|file| file.column_family_name == self.name);
        Ok(files)
    }

    pub fn error(&self, error: &rocksdb::Error) -> StorageError {
        storage_error(self.dir, error)
    }

    pub fn damaged(&self, detail: String) -> StorageError {
        StorageError::Damaged {
            file: self.dir.into(),
            offset: 0,
            detail,
        }
    }
}

/// Key ranges of table files, sorted by first key. Each end key is the running maximum of the ends so far.
pub struct FileRanges(Vec<(Vec<u8>, Vec<u8>)>);

impl FileRanges {
    fn new(mut spans: Vec<(Vec<u8>, Vec<u8>)>) -> FileRanges {
        spans.sort();
        for at in 1..spans.len() {
            if spans[at].1 < spans[at - 1].1 {
                spans[at].1 = spans[at - 1].1.clone();
            }
        }
        FileRanges(spans)
    }

    /// The highest key in any file.
    pub fn last(&self) -> Option<&[u8]> {
        self.0.last().map(|(_, end)| end.as_slice())
    }

    /// Whether any file overlaps the run's keys. If not, the run may still be in a memtable.
    pub fn may_hold(&self, group: GroupId, run: &Run) -> bool {
        let first = key(run.segment, group, 0);
        let last = key(run.segment, group, run.last);
        let before = self
            .0
            .partition_point(|(start, _)| start.as_slice() <= last.as_slice());
        before > 0 && self.0[before - 1].1.as_slice() >= first.as_slice()
    }
}

fn find_family<'a>(db: &'a DB, name: &str, dir: &Path) -> Result<&'a ColumnFamily, StorageError> {
    db.cf_handle(name).ok_or_else(|| StorageError::Damaged {
        file: dir.into(),
        offset: 0,
        detail: format!("the column family `{name}` is missing"),
    })
}

/// Rebuilds the hot database's manifest from its readable files.
///
/// RocksDB learns the column families from the tables. It forgets a family that has no readable table, and drops that family's
/// writes from the WAL. So the WAL is flushed first if the manifest can be trusted, and missing families are created afterwards.
pub fn repair_hot(path: &Path, options: &Options, is_manifest_intact: bool) -> Result<(), rocksdb::Error> {
    let reopen = |access| {
        let mut base = db_options(access, options);
        base.set_disable_auto_compactions(true);
        let cache = Cache::new_lru_cache(options.block_cache_bytes);
        let families = FAMILIES.map(|name| (name, family_options(&base, name, options, &cache)));
        DB::open_cf_with_opts(&base, path, families).map(drop)
    };
    if is_manifest_intact && let Err(error) = reopen(Access::Salvage) {
        tracing::warn!("cannot flush the WAL before the repair: {error}");
    }
    DB::repair(&rocksdb::Options::default(), path)?;
    reopen(Access::Create)
}

/// Options common to all databases.
pub fn base_options(access: Access, options: &Options) -> rocksdb::Options {
    let mut base = rocksdb::Options::default();
    base.create_if_missing(access == Access::Create);
    base.create_missing_column_families(access == Access::Create);
    base.set_paranoid_checks(access != Access::Salvage);
    base.set_max_open_files(open_tables());
    base.set_max_background_jobs(options.background_jobs as i32);
    base.set_bytes_per_sync(1 << 20);
    base.set_ttl(0);
    base.set_periodic_compaction_seconds(0);
    base.set_max_log_file_size(1 << 20);
    base.set_keep_log_file_num(3);
    base.set_log_level(LogLevel::Warn);
    base.set_stats_dump_period_sec(0);
    base.set_max_manifest_file_size(16 << 20);
    base.set_manifest_preallocation_size(64 << 10);
    base.enable_statistics();
    base.set_statistics_level(rocksdb::statistics::StatsLevel::ExceptHistogramOrTimers);
    base
}

fn db_options(access: Access, options: &Options) -> rocksdb::Options {
    let mut base = base_options(access, options);
    base.set_recycle_log_file_num(RECYCLED_WALS);
    // WAL recycling needs this mode. It silently drops a corrupt tail, which the watermark detects.
    base.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Closing a segment switches the memtable, so the memtable must be larger than a segment.
    base.set_write_buffer_size(memtable_bytes(options));
    base
}

fn memtable_bytes(options: &Options) -> usize {
    usize::try_from(options.segment_bytes).unwrap_or(usize::MAX / 4) / 4 * 5 + 2 * options.batch_bytes
}

fn family_options(base: &rocksdb::Options, name: &str, options: &Options, cache: &Cache) -> rocksdb::Options {
    let mut family = base.clone();
    let mut table = BlockBasedOptions::default();
    table.set_block_size(16 << 10);
    table.set_block_cache(cache);
    table.set_cache_index_and_filter_blocks(true);
    table.set_format_version(5);
    family.set_block_based_table_factory(&table);
    // Use the same compression on all levels, so that compaction can move a file without rewriting it.
    family.set_compression_type(DBCompressionType::None);
    family.set_bottommost_compression_type(DBCompressionType::None);
    if name == META_FAMILY {
        return family;
    }
    family.set_max_write_buffer_number(MAX_MEMTABLES);
    family.set_target_file_size_base(2 * memtable_bytes(options) as u64);
    // Compact eagerly, because files can be deleted only once they have left level 0.
    family.set_level_zero_file_num_compaction_trigger(1);
    family
}

//! The [`StateStore`] implementation on RocksDB.

mod snapshot;

use std::fs::{self, File};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rocksdb::properties::{BLOCK_CACHE_USAGE, SIZE_ALL_MEM_TABLES};
use rocksdb::statistics::Ticker;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, DBRawIterator, ReadOptions,
    ReadTier, WriteBatch, WriteOptions,
};

use super::db::{Access, base_options};
use super::error::{WriteFailure, storage_error};
use super::manifest;
use super::retry::{WriteRetry, retry_read};
use super::shared::Shared;
use crate::data_dir::DirLock;
use crate::log::StorageError;
use crate::options::Options;
use crate::staging::Staging;
use crate::state::{Batch, Op, Rows, StateStore, delete_existing};
use crate::watermark::evict_page_cache;

/// After each write of a range deletion, the next read sorts all those in the memtable, with quadratic cost if they overlap.
const MAX_MEMTABLE_RANGE_DELETIONS: u64 = 1_000;

/// The state database.
pub struct RocksState {
    db: DB,
    options: rocksdb::Options,
    dir: PathBuf,
    pub staging: Staging,
    no_wal_write_options: WriteOptions,
    cache_only: ReadOptions,
    is_read_only: bool,
    log: OnceLock<Arc<Shared>>,
    _lock: Option<Arc<DirLock>>,
}

impl RocksState {
    pub fn open(
        dir: &Path,
        access: Access,
        options: &Options,
        lock: Option<Arc<DirLock>>,
    ) -> Result<RocksState, StorageError> {
        manifest::check(dir)?;
        let base = db_options(access, options).map_err(|error| storage_error(dir, &error))?;
        let opened = match access {
            Access::Read | Access::Salvage => DB::open_for_read_only(&base, dir, false),
            Access::Create | Access::Write => DB::open(&base, dir),
        };
        let db = opened.map_err(|error| storage_error(dir, &error))?;
        let mut no_wal_write_options = WriteOptions::default();
        no_wal_write_options.disable_wal(true);
        let is_read_only = access.is_read();
        Ok(RocksState {
            db,
            options: base,
            dir: dir.into(),
            staging: Staging(dir.with_file_name("staging")),
            no_wal_write_options,
            cache_only: cache_only_options(),
            is_read_only,
            log: OnceLock::new(),
            _lock: lock,
        })
    }

    pub fn ticker(&self, ticker: Ticker) -> u64 {
        self.options.get_ticker_count(ticker)
    }

    pub fn memtable_bytes(&self) -> u64 {
        let bytes = self.db.property_int_value(SIZE_ALL_MEM_TABLES);
        bytes.ok().flatten().unwrap_or_default()
    }

    pub fn cache_bytes(&self) -> u64 {
        let bytes = self.db.property_int_value(BLOCK_CACHE_USAGE);
        bytes.ok().flatten().unwrap_or_default()
    }

    /// Reads and verifies every block. Returns the number of rows.
    pub fn verify(&self) -> Result<u64, StorageError> {
        let mut read_options = rocksdb::ReadOptions::default();
        read_options.fill_cache(false);
        let mut rows = self.db.raw_iterator_opt(read_options);
        rows.seek_to_first();
        let mut count = 0;
        while rows.valid() {
            count += 1;
            rows.next();
        }
        rows.status().map(|()| count).map_err(|error| self.error(&error))
    }

    /// Evicts the files from the page cache, and opens them again, read-only and with an empty block cache.
    pub fn open_uncached(&self, options: &Options) -> Result<RocksState, StorageError> {
        let files = fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| file.path());
        // Closing RocksDB's lock file would release its lock.
        let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
        tables
            .flat_map(File::open)
            .for_each(|table| evict_page_cache(&table));
        RocksState::open(&self.dir, Access::Read, options, None)
    }

    /// Verifies about `max_bytes` of rows from the key `from` on. Returns the key to continue at, or `None` at the end.
    pub fn verify_page(&self, from: &[u8], max_bytes: u64) -> Result<Option<Vec<u8>>, StorageError> {
        let mut read_options = ReadOptions::default();
        read_options.fill_cache(false);
        let mut rows = self.iterate(read_options);
        rows.seek(from)?;
        let mut bytes = 0;
        while let Some((key, value)) = rows.current() {
            if bytes >= max_bytes {
                return Ok(Some(key.to_vec()));
            }
            bytes += (key.len() + value.len()) as u64;
            rows.next()?;
        }
        Ok(None)
    }

    pub fn table_bytes(&self) -> u64 {
        self.db
            .live_files()
            .iter()
            .flatten()
            .map(|file| file.size as u64)
            .sum()
    }

    pub fn all_rows(&self) -> Box<dyn Rows + '_> {
        self.iterate(ReadOptions::default())
    }

    fn iterate(&self, read_options: ReadOptions) -> Box<dyn Rows + '_> {
        Box::new(RocksRows {
            state: self,
            rows: self.db.raw_iterator_opt(read_options),
        })
    }

    /// Connects the state to the log, which handles its errors and tracks free space.
    pub fn attach_log(&self, log: Arc<Shared>) {
        // This is called only once.
        let _ = self.log.set(log);
    }

    fn error(&self, error: &rocksdb::Error) -> StorageError {
        self.report_error(storage_error(&self.dir, error))
    }

    fn report_error(&self, error: StorageError) -> StorageError {
        if let Some(log) = self.log.get() {
            log.on_error(&error);
        }
        error
    }

    /// Retries a write until the disk has space, because dropping it would be unrecoverable. A disk failure aborts the process.
    fn persist(&self, write: impl Fn() -> Result<(), rocksdb::Error>) -> Result<(), StorageError> {
        // No log is attached while the state is being created or repaired.
        let Some(log) = self.log.get() else {
            return write().map_err(|error| self.error(&error));
        };
        WriteRetry::new(&log.space).wait_for_descriptors()?;
        let mut retry = WriteRetry::new(&log.space);
        while let Err(error) = write() {
            let failure = WriteFailure::classify(&self.dir, &error);
            retry.back_off(failure).inspect_err(|error| log.on_error(error))?;
        }
        Ok(())
    }

    fn check_writable(&self) -> Result<(), StorageError> {
        if self.is_read_only {
            return Err(StorageError::ReadOnly("opened in read-only mode".into()));
        }
        Ok(())
    }
}

fn db_options(access: Access, options: &Options) -> Result<rocksdb::Options, rocksdb::Error> {
    // This option has no setter.
    let range_deletions = format!("memtable_max_range_deletions={MAX_MEMTABLE_RANGE_DELETIONS}");
    let mut base = base_options(access, options).get_options_from_string(range_deletions)?;
    let cache = Cache::new_lru_cache(options.state_cache_bytes);
    let mut table = BlockBasedOptions::default();
    // Use small blocks, because reads are random and each one decompresses a block.
    table.set_block_size(4 << 10);
    table.set_block_cache(&cache);
    table.set_bloom_filter(10.0, false);
    // Partitioned indexes and filters are cached like any other block, so memory does not grow with the number of rows.
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(4 << 10);
    table.set_cache_index_and_filter_blocks(true);
    table.set_cache_index_and_filter_blocks_with_high_priority(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_format_version(5);
    base.set_block_based_table_factory(&table);
    base.set_compression_type(DBCompressionType::Lz4);
    base.set_write_buffer_size(options.state_buffer_bytes);
    base.set_max_write_buffer_number(3);
    // Add a memtable filter, because most lookups are for rows that have not changed recently.
    base.set_memtable_whole_key_filtering(true);
    base.set_memtable_prefix_bloom_ratio(0.02);
    base.set_target_file_size_base(32 << 20);
    Ok(base)
}

impl StateStore for RocksState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let read = || {
            let value = self.db.get_pinned(key).map_err(|error| self.error(&error))?;
            Ok(value.map(|value| Bytes::copy_from_slice(&value)))
        };
        match self.log.get() {
            Some(log) => retry_read(&log.space, read),
            None => read(),
        }
    }

    fn write(&self, batch: Batch) -> Result<(), StorageError> {
        self.check_writable()?;
        let mut writes = WriteBatch::default();
        for op in batch.ops {
            match op {
                Op::Put(key, value) => writes.put(key, value),
                Op::Delete(key) => writes.delete(key),
                Op::DeleteRange(from, to) => writes.delete_range(from, to),
            }
        }
        let data = writes.data();
        self.persist(|| {
            self.db
                .write_opt(WriteBatch::from_data(data), &self.no_wal_write_options)
        })
    }

    fn rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        self.iterate(with_key_range(ReadOptions::default(), keys))
    }

    fn get_cached(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.db.get_pinned_opt(key, &self.cache_only);
        let value = value.map_err(|error| self.error(&error))?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn cached_rows(&self, keys: Range<&[u8]>) -> Box<dyn Rows + '_> {
        self.iterate(with_key_range(cache_only_options(), keys))
    }

    fn snapshot(self: Arc<Self>) -> Result<Arc<dyn StateStore>, StorageError> {
        Ok(Arc::new(snapshot::StateSnapshot::for_state(self)))
    }

    fn stage(&self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        self.check_writable()?;
        if let Some(log) = self.log.get() {
            log.space.admit_staged(value.len() as u64)?;
        }
        self.staging.put(key, value)
    }

    /// Reads a staged snapshot chunk. Format versions 1 and 2 staged chunks as rows instead of files. A row takes precedence,
    /// because a file with the same key predates a downgrade.
    fn staged(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.get(key)? {
            None => self.staging.get(key).map_err(|error| self.report_error(error)),
            row => Ok(row),
        }
    }

    fn unstage(&self, key: &[u8]) -> Result<(), StorageError> {
        self.check_writable()?;
        self.staging.remove(key)
    }

    fn unstage_all(&self, keys: Range<&[u8]>) -> Result<(), StorageError> {
        self.check_writable()?;
        self.staging.remove_all(keys.clone())?;
        if let Some(log) = self.log.get() {
            log.space.check();
        }
        delete_existing(self, keys)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.check_writable()?;
        self.persist(|| {
            // Probe with an empty write first. A failed flush stays queued, and RocksDB cannot recover while one is queued.
            self.db
                .write_opt(WriteBatch::default(), &self.no_wal_write_options)?;
            self.db.flush()
        })
    }
}

fn with_key_range(mut read_options: ReadOptions, keys: Range<&[u8]>) -> ReadOptions {
    read_options.set_iterate_range(keys);
    read_options
}

/// Read options that use only memtables and the block cache.
fn cache_only_options() -> ReadOptions {
    let mut read_options = ReadOptions::default();
    read_options.set_read_tier(ReadTier::BlockCache);
    read_options
}

struct RocksRows<'a> {
    state: &'a RocksState,
    rows: DBRawIterator<'a>,
}

impl RocksRows<'_> {
    fn status(&self) -> Result<(), StorageError> {
        if self.rows.valid() {
            return Ok(());
        }
        self.rows.status().map_err(|error| self.state.error(&error))
    }
}

impl Rows for RocksRows<'_> {
    fn current(&self) -> Option<(&[u8], &[u8])> {
        self.rows.item()
    }

    fn seek(&mut self, key: &[u8]) -> Result<(), StorageError> {
        self.rows.seek(key);
        self.status()
    }

    fn seek_back(&mut self, key: &[u8]) -> Result<(), StorageError> {
        self.rows.seek_for_prev(key);
        self.status()
    }

    fn next(&mut self) -> Result<(), StorageError> {
        if self.rows.valid() {
            self.rows.next();
        }
        self.status()
    }

    fn prev(&mut self) -> Result<(), StorageError> {
        if self.rows.valid() {
            self.rows.prev();
        }
        self.status()
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::properties::NUM_ENTRIES_ACTIVE_MEM_TABLE;

    use super::*;

    #[test]
    fn range_deletions_do_not_accumulate_in_the_memtable() {
        let dir = tempfile::tempdir().unwrap();
        let state = RocksState::open(dir.path(), Access::Create, &Options::default(), None).unwrap();
        for number in 0..=MAX_MEMTABLE_RANGE_DELETIONS {
            let mut batch = Batch::default();
            batch.delete_range(number.to_be_bytes(), u64::MAX.to_be_bytes());
            state.write(batch).unwrap();
        }
        let entries = state.db.property_int_value(NUM_ENTRIES_ACTIVE_MEM_TABLE);
        assert_eq!(entries.unwrap(), Some(1));
    }
}

//! Background I/O is paced so that it does not delay fsyncs, and sequential reads use read-ahead.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstem_storage::{Clock, Durability, Env, Options, Storage};

use crate::suite::{A, LiveSet, append, check_entries, clean, wait};

const ENTRY_BYTES: usize = 20 << 10;
/// Approximate entries per segment.
const ENTRIES_PER_SEGMENT: u64 = 400;

/// A clock that advances one second on every read, so that the load always appears low.
struct FastForwardClock(AtomicU64);

impl Clock for FastForwardClock {
    fn now_ns(&self) -> u64 {
        self.0.fetch_add(1_000_000_000, Ordering::Relaxed)
    }
}

fn open(dir: &Path) -> Storage {
    let options = Options {
        segment_bytes: ENTRIES_PER_SEGMENT * ENTRY_BYTES as u64,
        batch_bytes: 256 << 10,
        frame_bytes: ENTRY_BYTES,
        tail_bytes: 0,
        min_free_bytes: 0,
        ballast_bytes: 0,
        env: Env {
            clock: Arc::new(FastForwardClock(AtomicU64::new(0))),
            ..Env::default()
        },
        ..Options::default()
    };
    let storage = Storage::open(dir, options).unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    storage
}

/// Returns the files whose names contain `part`, oldest first.
fn files(dir: &Path, part: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let matches = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().contains(part);
    let mut files: Vec<PathBuf> = files.filter(matches).collect();
    files.sort();
    files
}

#[test]
fn only_sequential_readers_get_read_ahead() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    append(&*storage.log, A, 2 * ENTRIES_PER_SEGMENT, ENTRY_BYTES);
    let reads = || storage.metrics().disk_reads;

    for index in (0..100).step_by(2) {
        storage.log.get(A, index).unwrap();
    }
    assert_eq!(reads(), 50);

    check_entries(&*storage.log, A, 100..700, ENTRY_BYTES);
    assert!(reads() <= 50 + 60, "{}", reads());
}

#[test]
fn hot_and_cold_flushes_are_throttled_under_low_load() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    let log = &*storage.log;
    log.set_liveness(A, LiveSet::new([2], ENTRY_BYTES as u64));
    append(log, A, ENTRIES_PER_SEGMENT + ENTRIES_PER_SEGMENT / 2, ENTRY_BYTES);
    wait(|done| log.purge(A, ENTRIES_PER_SEGMENT, "p".into(), done)).unwrap();
    assert!(clean(log).bytes_copied > 0);
    for database in ["log", "cold"] {
        let newest = files(&dir.path().join(database), "OPTIONS-").pop().unwrap();
        let options = fs::read_to_string(newest).unwrap();
        assert!(options.contains("strict_bytes_per_sync=true"), "{database}");
    }
}

#[test]
fn dead_segment_file_is_truncated_incrementally() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path());
    let log = &*storage.log;
    log.set_liveness(A, LiveSet::new([], ENTRY_BYTES as u64));
    let length = |file: &File| file.metadata().unwrap().len();
    // Write enough segments that the first one has been flushed.
    append(log, A, 6 * ENTRIES_PER_SEGMENT, ENTRY_BYTES);
    let tables = files(&dir.path().join("log"), ".sst");
    // Skip the small, short-lived tables of the `meta` family.
    let mut tables = tables
        .into_iter()
        .filter_map(|path| Some((File::open(&path).ok()?, path)));
    let (first, path) = tables.find(|(file, _)| length(file) > 4 << 20).unwrap();

    wait(|done| log.purge(A, 6 * ENTRIES_PER_SEGMENT, "p".into(), done)).unwrap();
    // The file is not deleted while it is in level 0, or while a later segment is being flushed.
    let deadline = Instant::now() + Duration::from_secs(60);
    while path.exists() {
        assert!(Instant::now() < deadline, "it is never deleted");
        clean(log);
    }
    clean(log);
    assert!(length(&first) <= 2 << 20, "{}", length(&first));
}

//! Background I/O is paced so that it does not delay fsyncs, and sequential reads use read-ahead.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstem_storage::{Clock, Env, Kept, Options, Storage};

use crate::suite::{A, Needs, append, check, clean, wait};

const ENTRY_BYTES: usize = 20 << 10;
/// Approximate entries per segment.
const SEGMENT: u64 = 400;

/// A clock that advances one second on every read, so that the load always appears low.
struct Slow(AtomicU64);

impl Clock for Slow {
    fn now_ns(&self) -> u64 {
        self.0.fetch_add(1_000_000_000, Ordering::Relaxed)
    }
}

fn open(folder: &Path) -> Storage {
    let options = Options {
        segment_bytes: SEGMENT * ENTRY_BYTES as u64,
        batch_bytes: 256 << 10,
        frame_bytes: ENTRY_BYTES,
        tail_bytes: 0,
        mark_bytes: 0,
        ballast_bytes: 0,
        env: Env {
            clock: Arc::new(Slow(AtomicU64::new(0))),
            ..Env::default()
        },
        ..Options::default()
    };
    let storage = Storage::open(folder, options).unwrap();
    storage.log.open_group(A, Kept::Synced).unwrap();
    storage
}

/// Returns the files whose names contain `part`, oldest first.
fn files(folder: &Path, part: &str) -> Vec<PathBuf> {
    let files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let is_it = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().contains(part);
    let mut files: Vec<PathBuf> = files.filter(is_it).collect();
    files.sort();
    files
}

#[test]
fn who_reads_in_order_is_read_ahead_for_and_nobody_else() {
    let folder = tempfile::tempdir().unwrap();
    let storage = open(folder.path());
    append(&*storage.log, A, 2 * SEGMENT, ENTRY_BYTES);
    let reads = || storage.metrics().disk_reads;

    for index in (0..100).step_by(2) {
        storage.log.get(A, index).unwrap();
    }
    assert_eq!(reads(), 50);

    check(&*storage.log, A, 100..700, ENTRY_BYTES);
    assert!(reads() <= 50 + 60, "{}", reads());
}

#[test]
fn while_there_is_time_segments_and_copies_are_flushed_in_small_pieces() {
    let folder = tempfile::tempdir().unwrap();
    let storage = open(folder.path());
    let log = &*storage.log;
    log.set_liveness(A, Needs::new([2], ENTRY_BYTES as u64));
    append(log, A, SEGMENT + SEGMENT / 2, ENTRY_BYTES);
    wait(|done| log.purge(A, SEGMENT, "p".into(), done)).unwrap();
    assert!(clean(log).bytes_copied > 0);
    for database in ["log", "cold"] {
        let newest = files(&folder.path().join(database), "OPTIONS-").pop().unwrap();
        let options = fs::read_to_string(newest).unwrap();
        assert!(options.contains("strict_bytes_per_sync=true"), "{database}");
    }
}

#[test]
fn the_room_of_a_dead_segment_is_given_back_in_pieces() {
    let folder = tempfile::tempdir().unwrap();
    let storage = open(folder.path());
    let log = &*storage.log;
    log.set_liveness(A, Needs::new([], ENTRY_BYTES as u64));
    let length = |file: &File| file.metadata().unwrap().len();
    // Write enough segments that the first one has been flushed.
    append(log, A, 6 * SEGMENT, ENTRY_BYTES);
    let tables = files(&folder.path().join("log"), ".sst");
    // Skip the small, short-lived tables of the `meta` family.
    let mut tables = tables
        .into_iter()
        .filter_map(|path| Some((File::open(&path).ok()?, path)));
    let (first, path) = tables.find(|(file, _)| length(file) > 4 << 20).unwrap();

    wait(|done| log.purge(A, 6 * SEGMENT, "p".into(), done)).unwrap();
    // The file is not deleted while it is in level 0, or while a later segment is being flushed.
    let patience = Instant::now() + Duration::from_secs(60);
    while path.exists() {
        assert!(Instant::now() < patience, "it is never deleted");
        clean(log);
    }
    clean(log);
    assert!(length(&first) <= 2 << 20, "{}", length(&first));
}

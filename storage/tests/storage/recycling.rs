//! Recycled and prepared blob files: they yield no stale record, keep no erased bytes, and change no hard-linked copy.

use std::fs;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, thread};

use bytes::{BufMut as _, Bytes};
use mainstem_storage::{
    Clock, Disk, DiskFree, Durability, Entry, Env, LogStore, Options, Storage, StorageError, doctor,
};
use tempfile::TempDir;

use crate::damage::{self, copy_dir, files, flip_bit};
use crate::suite::{A, LiveSet, append, check_entries, clean, wait};
use crate::truncation::{Random, copy_data_dir};

const SEGMENT_BYTES: u64 = 256 << 10;
const ENTRY_BYTES: usize = 10_000;
/// The number of entries that fill a segment.
const PER_SEGMENT: u64 = 26;
const SECTOR_BYTES: usize = 512;
/// The contents of the entries whose blobs are recycled.
const OLD: u8 = b'#';

/// A clock that advances only when told to, and a disk with any amount of free space.
struct TestEnv {
    now_ns: AtomicU64,
    /// The time that the store's measurement sees for an append. An overwrite takes 100 ns.
    append_ns: AtomicU64,
    preparer_reads: AtomicU64,
    free_bytes: AtomicU64,
}

impl Clock for TestEnv {
    fn now_ns(&self) -> u64 {
        if thread::current().name() == Some("log-preparer") {
            // Each round of the measurement reads the clock before and after two overwrites and an append.
            let ends_append = self.preparer_reads.fetch_add(1, Ordering::Relaxed) % 6 == 5;
            let append_ns = self.append_ns.load(Ordering::Relaxed);
            self.now_ns
                .fetch_add(if ends_append { append_ns } else { 100 }, Ordering::Relaxed);
        }
        self.now_ns.load(Ordering::Relaxed)
    }
}

impl Disk for TestEnv {
    fn free(&self, _: &Path) -> io::Result<DiskFree> {
        Ok(DiskFree {
            bytes: self.free_bytes.load(Ordering::Relaxed),
            files: u64::MAX,
        })
    }

    fn size_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(1 << 40)
    }
}

fn options() -> Options {
    Options {
        segment_bytes: SEGMENT_BYTES,
        ..damage::blob_options()
    }
}

fn open(dir: &Path, options: Options) -> Storage {
    let storage = Storage::open(dir, options).unwrap();
    assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
    storage.log.open_group(A, Durability::Synced).unwrap();
    storage.log.set_liveness(A, LiveSet::new([], 0));
    storage
}

fn files_of_kind(dir: &Path, extension: &str) -> Vec<PathBuf> {
    files(&dir.join("blobs"), |name| name.ends_with(extension))
}

fn newest_blob(dir: &Path) -> PathBuf {
    files_of_kind(dir, ".blob").pop().unwrap()
}

fn has_old_bytes(dir: &Path) -> bool {
    let has_run = |bytes: Vec<u8>| bytes.as_chunks().0.contains(&[OLD; 32]);
    files_of_kind(dir, "")
        .iter()
        .any(|file| has_run(fs::read(file).unwrap()))
}

/// Appends entries with one commit each.
fn append_each(log: &dyn LogStore, count: u64) {
    for _ in 0..count {
        append(log, A, log.bounds(A).next + 1, ENTRY_BYTES);
    }
}

struct Store {
    storage: Storage,
    dir: TempDir,
    env: Arc<TestEnv>,
}

impl Store {
    fn new(blob_bytes: Option<usize>, free_bytes: u64) -> Store {
        let dir = tempfile::tempdir().unwrap();
        let env = Arc::new(TestEnv {
            now_ns: AtomicU64::new(0),
            append_ns: AtomicU64::new(0),
            preparer_reads: AtomicU64::new(0),
            free_bytes: AtomicU64::new(free_bytes),
        });
        let options = Options {
            blob_bytes,
            env: Env {
                clock: env.clone(),
                disk: env.clone(),
            },
            ..options()
        };
        Store {
            storage: open(dir.path(), options),
            dir,
            env,
        }
    }

    /// A store with three spares, and an empty active segment.
    fn with_spares() -> Store {
        let store = Store::new(Some(1), 1 << 40);
        store.log().allow_format_7();
        store.fill_segments(3);
        store.drop_entries();
        assert_eq!(store.spares().len(), 3);
        store
    }

    fn log(&self) -> &dyn LogStore {
        &*self.storage.log
    }

    fn spares(&self) -> Vec<PathBuf> {
        files_of_kind(self.dir.path(), ".spare")
    }

    fn fill_segments(&self, count: u64) {
        for _ in 0..count * PER_SEGMENT {
            let entry = Entry {
                index: self.log().bounds(A).next,
                data: Bytes::from(vec![OLD; ENTRY_BYTES + 30]),
            };
            wait(|done| self.log().append(A, vec![entry], done)).unwrap();
        }
        wait(|done| self.log().sync(A, done)).unwrap();
        assert_eq!(self.storage.metrics().segments, count);
    }

    fn drop_entries(&self) {
        wait(|done| self.log().purge(A, self.log().bounds(A).next, "p".into(), done)).unwrap();
        clean(self.log());
    }

    fn format(&self) -> String {
        fs::read_to_string(self.dir.path().join("FORMAT")).unwrap()
    }
}

/// Copies a store as it is now, except for its log database, which is that of the earlier copy `synced`.
fn without_pointers(dir: &Path, synced: &Path) -> TempDir {
    let image = copy_data_dir(dir);
    let log = image.path().join("log");
    fs::remove_dir_all(&log).unwrap();
    fs::create_dir(&log).unwrap();
    copy_dir(&synced.join("log"), &log);
    fs::copy(synced.join("watermark"), image.path().join("watermark")).unwrap();
    image
}

#[test]
fn later_segments_overwrite_the_files_of_dead_ones() {
    let store = Store::with_spares();
    let inode = |file: &PathBuf| fs::metadata(file).unwrap().ino();
    let spares: Vec<u64> = store.spares().iter().map(inode).collect();
    let first = store.log().bounds(A).next;
    append_each(store.log(), 2 * PER_SEGMENT + 5);
    let blobs = files_of_kind(store.dir.path(), ".blob");
    assert_eq!(blobs.len(), 3);
    assert!(blobs.iter().all(|blob| spares.contains(&inode(blob))));
    assert_eq!(store.format(), "mainstem data, format 7\n");

    let entries = first..store.log().bounds(A).next;
    check_entries(store.log(), A, entries.clone(), ENTRY_BYTES);
    drop(store.storage);
    assert!(doctor::check(store.dir.path(), &options()).unwrap().is_intact());
    let storage = open(store.dir.path(), options());
    check_entries(&*storage.log, A, entries, ENTRY_BYTES);
    append_each(&*storage.log, 1);
    let format = fs::read_to_string(store.dir.path().join("FORMAT")).unwrap();
    assert_eq!(
        format, "mainstem data, format 7\n",
        "a new blob must not lower the format"
    );
}

#[test]
fn nothing_is_recycled_before_format_7_or_while_space_is_low() {
    for (is_allowed, free_bytes) in [(false, 1 << 40), (true, 1 << 30)] {
        let store = Store::new(Some(1), free_bytes);
        if is_allowed {
            store.log().allow_format_7();
        }
        store.fill_segments(3);
        store.drop_entries();
        assert_eq!(files_of_kind(store.dir.path(), ""), Vec::<PathBuf>::new());
        append_each(store.log(), 1);
        assert_eq!(store.format(), "mainstem data, format 6\n");
    }
}

#[test]
fn spares_are_deleted_once_the_log_is_idle_and_at_startup() {
    let store = Store::with_spares();
    let restarted = copy_data_dir(store.dir.path());
    drop(open(restarted.path(), options()));
    assert!(!has_old_bytes(restarted.path()));

    assert!(store.log().integrity().has_cleaning_left());
    store.env.now_ns.store(10_000_000_000, Ordering::Relaxed);
    while store.log().integrity().has_cleaning_left() {
        clean(store.log());
    }
    assert_eq!(store.spares(), Vec::<PathBuf>::new());
}

#[test]
fn undeletable_spare_does_not_stop_cleaning() {
    let store = Store::with_spares();
    append_each(store.log(), PER_SEGMENT + 5);
    let closed_blob = files_of_kind(store.dir.path(), ".blob").remove(0);
    // Not even root can unlink a directory.
    let spare = store.spares().remove(0);
    fs::remove_file(&spare).unwrap();
    fs::create_dir(&spare).unwrap();
    store.env.now_ns.store(10_000_000_000, Ordering::Relaxed);
    store.drop_entries();
    assert!(!closed_blob.exists());

    fs::remove_dir(&spare).unwrap();
    fs::write(&spare, "deletable again").unwrap();
    clean(store.log());
    assert_eq!(store.spares(), Vec::<PathBuf>::new());
}

#[test]
fn bit_rot_in_a_recycled_blob_is_harmless_or_reported() {
    let store = Store::with_spares();
    let first = store.log().bounds(A).next;
    append_each(store.log(), 2);
    store.storage.close().unwrap();
    let in_frame = ENTRY_BYTES as u64 / 2;
    let places = [
        ("preamble", 0),
        ("salt", 6),
        ("record header", 30),
        ("frame", in_frame),
        ("old contents", SEGMENT_BYTES / 2),
    ];
    for (place, offset) in places {
        let image = copy_data_dir(store.dir.path());
        flip_bit(&newest_blob(image.path()), offset);
        let is_intact = doctor::check(image.path(), &options()).unwrap().is_intact();
        assert_eq!(is_intact, offset != in_frame, "{place}");
        let storage = Storage::open(image.path(), options()).unwrap();
        storage.log.open_group(A, Durability::Synced).unwrap();
        if is_intact {
            // Cleaning cuts off the old contents, and must not mistake the records for them.
            storage.log.set_liveness(A, LiveSet::new([], 0));
            clean(&*storage.log);
            check_entries(&*storage.log, A, first..first + 2, ENTRY_BYTES);
        } else {
            assert!(matches!(
                storage.log.get(A, first),
                Err(StorageError::Damaged { .. })
            ));
            check_entries(&*storage.log, A, first + 1..first + 2, ENTRY_BYTES);
        }
    }
}

#[test]
fn hard_linked_copy_is_never_changed() {
    let store = Store::new(Some(1), 1 << 40);
    store.log().allow_format_7();
    store.fill_segments(3);
    let backup = store.dir.path().join("backup");
    fs::create_dir(&backup).unwrap();
    for blob in files_of_kind(store.dir.path(), ".blob") {
        fs::hard_link(&blob, backup.join(blob.file_name().unwrap())).unwrap();
    }
    let contents = || -> Vec<Vec<u8>> {
        let copies = files(&backup, |_| true);
        copies.iter().map(|file| fs::read(file).unwrap()).collect()
    };
    let before = contents();
    store.drop_entries();
    append_each(store.log(), 4 * PER_SEGMENT);
    clean(store.log());
    assert!(contents() == before);
}

#[test]
fn torn_overwrite_keeps_the_record_whole_or_not_at_all() {
    let store = Store::with_spares();
    let first = store.log().bounds(A).next;
    let synced = copy_data_dir(store.dir.path());
    let mut random = Random(7);
    let mut before = fs::read(store.spares().pop().unwrap()).unwrap();
    // The first write also has the preamble.
    for written in 0..2 {
        append_each(store.log(), 1);
        let after = fs::read(newest_blob(store.dir.path())).unwrap();
        for round in 0..12 {
            let mut torn = after.clone();
            for (sector, old) in torn.chunks_mut(SECTOR_BYTES).zip(before.chunks(SECTOR_BYTES)) {
                // The first round loses no sector.
                if random.below(12) < round {
                    sector.copy_from_slice(old);
                }
            }
            let image = without_pointers(store.dir.path(), synced.path());
            fs::write(newest_blob(image.path()), &torn).unwrap();
            let storage = open(image.path(), options());
            let kept = storage.log.bounds(A).next - first;
            assert!(
                kept == written + 1 || (kept == written && torn != after),
                "{kept}"
            );
            check_entries(&*storage.log, A, first..first + kept, ENTRY_BYTES);
        }
        before = after;
    }
}

/// Encodes a frame with one entry, as anyone can who knows the format.
fn forge_frame(index: u64, data: &[u8]) -> Vec<u8> {
    let mut frame = vec![1, 0, 0, 0];
    frame.put_u32_le(1);
    frame.put_u32_le(data.len() as u32);
    frame.extend(data);
    let covered = [&A.0.to_le_bytes()[..], &index.to_le_bytes(), &frame].concat();
    frame.put_u32_le(crc32c::crc32c(&covered));
    frame
}

/// Encodes a record with one such frame, without a salt.
fn forge_record(segment: u64, offset: u64, index: u64) -> Vec<u8> {
    let frame = forge_frame(index, b"forged");
    let mut record = Vec::new();
    record.put_u32_le(1);
    record.put_u64_le(0);
    record.put_u32_le(A.0);
    record.put_u64_le(index);
    record.put_u32_le(1);
    record.put_u32_le(frame.len() as u32);
    let covered = [&segment.to_le_bytes()[..], &offset.to_le_bytes(), &record].concat();
    record.put_u32_le(crc32c::crc32c(&covered));
    [record, frame].concat()
}

#[test]
fn old_payload_cannot_pose_as_a_record_or_a_frame() {
    // A new file has no old payloads. That it accepts both forgeries shows that they are well formed.
    for is_recycled in [false, true] {
        let store = if is_recycled {
            Store::with_spares()
        } else {
            Store::new(Some(1), 1 << 40)
        };
        let index = store.log().bounds(A).next;
        let synced = copy_data_dir(store.dir.path());
        append_each(store.log(), 1);
        let frame = forge_frame(index, &[b'f'; ENTRY_BYTES]);
        let frame_offset = if is_recycled { 48 } else { 36 };
        let end = frame_offset + frame.len() as u64;
        let segment = if is_recycled { 4 } else { 1 };
        let recovered_with = |offset: u64, bytes: &[u8]| {
            let image = without_pointers(store.dir.path(), synced.path());
            let blob = fs::File::options().write(true).open(newest_blob(image.path()));
            blob.unwrap().write_all_at(bytes, offset).unwrap();
            open(image.path(), options()).log.bounds(A).next - index
        };
        let with_record = recovered_with(end, &forge_record(segment, end, index + 1));
        let with_frame = recovered_with(frame_offset, &frame);
        assert_eq!(
            (with_record, with_frame),
            if is_recycled { (1, 0) } else { (2, 1) }
        );
    }
}

#[test]
fn erasure_leaves_no_old_bytes_in_spares_or_behind_records() {
    for is_restarted in [false, true] {
        let store = Store::with_spares();
        let first = store.log().bounds(A).next;
        // The first blob ends just before its file does, and the second one far before.
        append_each(store.log(), PER_SEGMENT - 2);
        let small = |index| Entry {
            index,
            data: Bytes::from_static(b"x"),
        };
        let next = store.log().bounds(A).next;
        store.log().set_compression(true);
        append(store.log(), A, next + 1, 3 * ENTRY_BYTES);
        store.log().set_compression(false);
        wait(|done| store.log().append(A, vec![small(next + 1)], done)).unwrap();
        clean(store.log());
        let Store { mut storage, dir, .. } = store;
        if is_restarted {
            drop(storage);
            storage = open(dir.path(), options());
        }
        assert!(has_old_bytes(dir.path()));

        let integrity = storage.log.integrity();
        integrity.erase(A, std::slice::from_ref(&(0..first)));
        while integrity.is_erasing(A) {
            clean(&*storage.log);
        }
        assert!(!has_old_bytes(dir.path()), "restarted: {is_restarted}");
        drop(storage);
        let storage = open(dir.path(), options());
        check_entries(&*storage.log, A, first..next, ENTRY_BYTES);
        assert_eq!(storage.log.get(A, next + 1).unwrap(), "x");
    }
}

#[test]
fn growing_log_moves_from_the_wal_to_appends_if_they_are_cheap_and_else_to_prepared_files() {
    const COMMIT_BYTES: usize = 20_000;
    for (append_ns, expected_format) in [(200, 6), (2_000, 7)] {
        let store = Store::new(None, 1 << 40);
        store.env.append_ns.store(append_ns, Ordering::Relaxed);
        store.log().allow_format_7();
        let commit = || append(store.log(), A, store.log().bounds(A).next + 1, COMMIT_BYTES);
        let written = || store.storage.metrics().written;
        while written().blob == 0 {
            commit();
        }
        assert!(store.storage.metrics().segments >= 2);
        // Only a blob that overwrites a spare needs format 7.
        assert_eq!(
            store.format(),
            format!("mainstem data, format {expected_format}\n")
        );
        let before = written();
        (0..5).for_each(|_| commit());
        assert!(written().blob - before.blob > 5 * COMMIT_BYTES as u64);
        assert!(written().wal - before.wal < COMMIT_BYTES as u64);

        let entries = 0..store.log().bounds(A).next;
        drop(store.storage);
        check_entries(&*open(store.dir.path(), options()).log, A, entries, COMMIT_BYTES);
    }
}

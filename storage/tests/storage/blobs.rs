//! Blob files: recovery of their unsynced pointers, damage, and cleaning.

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mainstem_storage::{Durability, Entry, LogStore, Note, Options, Storage, StorageError, doctor};
use tempfile::TempDir;

use crate::damage::{self, accept_loss, copy_dir, count_damaged_reads, files, filled_store_with, flip_bit};
use crate::suite::{
    A, B, LiveSet, WriteGate as _, WriterGate, append, check_entries, check_live, clean, wait,
};
use crate::truncation::{Random, content, copy_data_dir};

/// An append of this many entries goes to a blob file, whereas a single entry goes to the WAL.
const BULK: u64 = 100;

/// Options with a segment size large enough for all of a test's entries.
fn options() -> Options {
    Options {
        segment_bytes: 16 << 20,
        ..damage::blob_options()
    }
}

fn open(dir: &Path) -> Storage {
    let storage = Storage::open(dir, options()).unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    storage
}

fn blobs(dir: &Path) -> Vec<PathBuf> {
    files(&dir.join("blobs"), |_| true)
}

fn cut(file: &Path, length: u64) {
    fs::File::options()
        .write(true)
        .open(file)
        .unwrap()
        .set_len(length)
        .unwrap();
}

/// A store whose power can fail, and the entries that it has acknowledged.
struct Machine {
    storage: Storage,
    dir: TempDir,
    /// A copy of the data directory as of RocksDB's last synced write.
    synced: TempDir,
    entries: Vec<Bytes>,
    appends: u64,
}

impl Machine {
    fn new() -> Machine {
        let dir = tempfile::tempdir().unwrap();
        Machine {
            storage: open(dir.path()),
            synced: copy_data_dir(dir.path()),
            dir,
            entries: Vec::new(),
            appends: 0,
        }
    }

    fn append(&mut self, count: u64) {
        self.appends += 1;
        let first = self.entries.len() as u64;
        let entry = |index| Entry {
            index,
            data: content(self.appends, index),
        };
        let entries: Vec<Entry> = (first..first + count).map(entry).collect();
        self.entries
            .extend(entries.iter().map(|entry| entry.data.clone()));
        let before = self.storage.metrics().written.blob;
        wait(|done| self.storage.log.append(A, entries, done)).unwrap();
        assert_eq!(self.storage.metrics().written.blob > before, count >= BULK);
        if count < BULK {
            self.synced = copy_data_dir(self.dir.path());
        }
    }

    fn truncate(&mut self, from: u64) {
        self.entries.truncate(from as usize);
        wait(|done| self.storage.log.truncate(A, from, done)).unwrap();
        self.synced = copy_data_dir(self.dir.path());
    }

    /// Waits until the durability watermark on disk covers all appended entries.
    fn await_watermark(&self) {
        loop {
            let image = self.after_power_failure();
            fs::remove_file(&blobs(image.path())[0]).unwrap();
            let next = self.entries.len() as u64;
            let report = doctor::check(image.path(), &options()).unwrap();
            if report
                .to_string()
                .contains(&format!("durable up to {}", next - 1))
            {
                return;
            }
        }
    }

    /// Returns a copy of the data directory without RocksDB's unsynced writes, as after a power failure.
    fn after_power_failure(&self) -> TempDir {
        let image = copy_data_dir(self.dir.path());
        let log = image.path().join("log");
        fs::remove_dir_all(&log).unwrap();
        fs::create_dir(&log).unwrap();
        copy_dir(&self.synced.path().join("log"), &log);
        image
    }
}

/// Checks that the log has exactly these entries, in each way of reading them.
fn assert_entries(log: &dyn LogStore, expected: &[Bytes]) {
    let next = expected.len() as u64;
    assert_eq!(log.bounds(A).next, next);
    let data = |entries: Vec<Entry>| entries.into_iter().map(|entry| entry.data).collect::<Vec<_>>();
    assert_eq!(data(log.read(A, 0..next, usize::MAX).unwrap()), expected);
    assert_eq!(
        data(log.live_entries(A, 0..next, usize::MAX).unwrap().entries),
        expected
    );
    for index in (0..next).rev().step_by(7) {
        assert_eq!(log.get(A, index).unwrap(), expected[index as usize]);
    }
}

#[test]
fn power_failure_keeps_acknowledged_entries_and_revives_no_truncated_one() {
    for seed in [5, 77] {
        let mut machine = Machine::new();
        let mut random = Random(seed);
        for _ in 0..16 {
            match random.below(5) {
                0 => machine.append(1),
                1 => machine.truncate(random.below(machine.entries.len() as u64)),
                _ => machine.append(BULK + random.below(BULK)),
            }
            let image = machine.after_power_failure();
            let report = doctor::check(image.path(), &options()).unwrap();
            assert!(report.is_intact(), "{report}");
            // Open twice: the second start must find the blob pointers that the first start recovered and stored.
            for _ in 0..2 {
                let storage = open(image.path());
                assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
                assert_entries(&*storage.log, &machine.entries);
            }
        }
    }
}

#[test]
fn torn_record_is_dropped_whole() {
    let mut machine = Machine::new();
    machine.append(BULK);
    let before = machine.after_power_failure();
    let start = fs::metadata(&blobs(before.path())[0]).unwrap().len();
    machine.append(2 * BULK);
    let blob = fs::read(&blobs(machine.dir.path())[0]).unwrap();
    let end = blob.len() as u64;
    for at in [start + 1, start + 10, start + 200, end - 1] {
        for is_cut in [true, false] {
            let image = copy_data_dir(before.path());
            let file = &blobs(image.path())[0];
            fs::write(file, &blob).unwrap();
            if is_cut {
                cut(file, at)
            } else {
                flip_bit(file, at)
            }
            let storage = open(image.path());
            assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
            assert_entries(&*storage.log, &machine.entries[..BULK as usize]);
            append(&*storage.log, A, BULK + 1, 2000);
            assert_eq!(blobs(image.path()).len(), 2, "a recovered blob is not continued");
        }
    }
}

#[test]
fn damage_to_an_acknowledged_record_is_not_taken_for_a_torn_write() {
    let mut machine = Machine::new();
    machine.append(BULK);
    machine.append(BULK);
    machine.await_watermark();
    let image = machine.after_power_failure();
    let file = &blobs(image.path())[0];
    flip_bit(file, fs::metadata(file).unwrap().len() - 100);
    let before = fs::read(file).unwrap();
    // The read-only store serves the first record, whose pointers it cannot write.
    let storage = open(image.path());
    assert!(matches!(
        storage.read_only(),
        Some(StorageError::Truncated { .. })
    ));
    assert_entries(&*storage.log, &machine.entries[..BULK as usize]);
    assert_eq!(fs::read(file).unwrap(), before);
}

#[test]
fn records_behind_a_damaged_frame_are_recovered() {
    let mut machine = Machine::new();
    machine.append(BULK);
    let end = fs::metadata(&blobs(machine.dir.path())[0]).unwrap().len();
    machine.append(BULK);
    let image = machine.after_power_failure();
    flip_bit(&blobs(image.path())[0], end - 1);
    let storage = open(image.path());
    for index in BULK..2 * BULK {
        assert_eq!(
            storage.log.get(A, index).unwrap(),
            machine.entries[index as usize]
        );
    }
}

#[test]
fn records_behind_a_lost_truncation_do_not_join_the_log() {
    let mut machine = Machine::new();
    machine.append(BULK);
    machine.append(1);
    let first = machine.entries.clone();
    let before_truncation = copy_data_dir(machine.dir.path());
    machine.truncate(BULK / 2 + 1);
    machine.append(2 * BULK);
    machine.synced = before_truncation;
    let image = machine.after_power_failure();
    assert_entries(&*accept_loss(image.path()).log, &first);
}

#[test]
fn damaged_blob_is_named_and_a_repair_loses_only_its_frames() {
    for fault in ["flipped", "cut", "gone"] {
        let dir = filled_store_with(0);
        let file = blobs(dir.path()).swap_remove(2);
        let middle = fs::metadata(&file).unwrap().len() / 2;
        match fault {
            // Flip two bits, far enough apart that at least one is outside a record header.
            "flipped" => [middle, middle + 1000]
                .into_iter()
                .for_each(|at| flip_bit(&file, at)),
            "cut" => cut(&file, middle),
            _ => fs::remove_file(&file).unwrap(),
        }
        let report = doctor::check(dir.path(), &damage::options()).unwrap().to_string();
        assert!(
            report.contains(file.to_str().unwrap()) && report.contains("lost: entries"),
            "{report}"
        );
        let storage = damage::open(dir.path()).unwrap();
        assert!(
            matches!(storage.read_only(), Some(StorageError::Damaged { file: named, .. }) if named == file)
        );
        let lost = count_damaged_reads(&storage);
        assert!((1..600).contains(&lost), "{fault}: {lost}");
        drop(storage);
        assert_eq!(count_damaged_reads(&accept_loss(dir.path())), lost, "{fault}");
    }
}

#[test]
fn start_notices_a_short_or_missing_blob_of_purged_entries() {
    for length in [Some(100), None] {
        let dir = filled_store_with(0);
        let storage = damage::open(dir.path()).unwrap();
        for group in [A, B] {
            wait(|done| {
                storage
                    .log
                    .purge(group, storage.log.bounds(group).next, "p".into(), done)
            })
            .unwrap();
        }
        drop(storage);
        let file = &blobs(dir.path())[1];
        match length {
            Some(length) => cut(file, length),
            None => fs::remove_file(file).unwrap(),
        }
        let read_only = damage::open(dir.path()).unwrap().read_only();
        assert!(
            matches!(read_only, Some(StorageError::Damaged { .. })),
            "{read_only:?}"
        );
    }
}

#[test]
fn cleaning_deletes_blobs_under_concurrent_readers() {
    let dir = filled_store_with(0);
    let storage = damage::open(dir.path()).unwrap();
    let log = &*storage.log;
    let live = || (0..2000).step_by(50);
    log.set_liveness(A, LiveSet::new(live(), 200));
    wait(|done| log.purge(A, 2000, "p".into(), done)).unwrap();
    assert!(blobs(dir.path()).len() > 3);
    std::thread::scope(|scope| {
        let cleaner = scope.spawn(|| clean(log));
        while !cleaner.is_finished() {
            live().for_each(|index| check_live(log, index, 200));
        }
    });
    assert_eq!(blobs(dir.path()), Vec::<PathBuf>::new());
    assert!(!log.integrity().has_met_damage());
    assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
    drop(storage);
    let storage = damage::open(dir.path()).unwrap();
    assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
    check_entries(&*storage.log, B, 0..200, 200);
}

#[test]
fn vote_in_a_large_commit_is_synced_and_compression_keeps_to_the_wal() {
    let gate = WriterGate::default();
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(
        dir.path(),
        Options {
            env: gate.env(),
            ..options()
        },
    )
    .unwrap();
    // Rebind the gate so that it is dropped before the store, which joins its writer.
    let gate = gate;
    let log = &*storage.log;
    log.open_group(A, Durability::Synced).unwrap();
    gate.hold();
    log.set_note(A, Note::Vote, "first".into(), Box::new(|result| result.unwrap()));
    gate.wait_blocked();
    log.set_note(A, Note::Vote, "second".into(), Box::new(|result| result.unwrap()));
    let entry = Entry {
        index: 0,
        data: vec![0; 5000].into(),
    };
    log.append(A, vec![entry], Box::new(|result| result.unwrap()));
    gate.release();
    wait(|done| log.sync(A, done)).unwrap();
    log.set_compression(true);
    append(log, A, 2, 5000);
    assert_eq!(storage.metrics().written.blob, 0);
    log.set_compression(false);
    append(log, A, 3, 5000);
    assert!(storage.metrics().written.blob > 5000);
}

#[test]
fn repair_does_not_give_up_a_blob_that_it_cannot_open() {
    let dir = filled_store_with(0);
    let file = blobs(dir.path()).swap_remove(1);
    let aside = dir.path().join("aside");
    fs::rename(&file, &aside).unwrap();
    // Make the file unopenable with a symlink loop, because permissions do not stop root.
    std::os::unix::fs::symlink(&file, &file).unwrap();
    let repairing = Options {
        accept_loss: true,
        ..damage::options()
    };
    assert!(matches!(
        Storage::open(dir.path(), repairing),
        Err(StorageError::Io(_))
    ));
    fs::rename(&aside, &file).unwrap();
    assert_eq!(count_damaged_reads(&damage::open(dir.path()).unwrap()), 0);
}

//! Corruption is detected, reported, and never returned as data.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::bulk;
use mainstem_storage::{Batch, Blocking, Durability, Note, Options, Storage, StorageError, doctor};

use crate::suite::{A, B, append, check_entries, data, wait};
use crate::suite::{LiveSet, check_live, clean};

/// The options of a store that writes no blobs.
pub fn options() -> Options {
    Options {
        blob_bytes: Some(usize::MAX),
        segment_bytes: 64 << 10,
        frame_bytes: 4 << 10,
        tail_bytes: 0,
        cache_bytes: 0,
        min_free_bytes: 0,
        ballast_bytes: 0,
        ..Options::default()
    }
}

pub fn blob_options() -> Options {
    Options {
        blob_bytes: Some(1 << 10),
        ..options()
    }
}

pub fn open(dir: &Path) -> Result<Storage, StorageError> {
    open_with(dir, options())
}

fn open_with(dir: &Path, options: Options) -> Result<Storage, StorageError> {
    let storage = Storage::open(dir, options)?;
    storage.log.open_group(A, Durability::Synced)?;
    storage.log.open_group(B, Durability::Synced)?;
    Ok(storage)
}

pub fn accept_loss(dir: &Path) -> Storage {
    let options = Options {
        accept_loss: true,
        ..options()
    };
    let storage = Storage::open(dir, options).unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    storage.log.open_group(B, Durability::Synced).unwrap();
    assert!(storage.read_only().is_none());
    storage
}

/// Creates and closes a store with many segments and some rows.
fn filled_store() -> tempfile::TempDir {
    filled_store_with(usize::MAX)
}

/// Like [`filled_store`], with blobs from this round of 20 on.
pub fn filled_store_with(first_blob_round: usize) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut storage = open(dir.path()).unwrap();
    for (round, to) in (1..=20).enumerate() {
        if round == first_blob_round {
            storage.close().unwrap();
            storage = open_with(dir.path(), blob_options()).unwrap();
        }
        append(&*storage.log, A, to * 100, 200);
        append(&*storage.log, B, to * 10, 200);
    }
    let mut batch = Batch::default();
    (0..1000u32).for_each(|n| batch.put(n.to_be_bytes(), vec![7; 100]));
    storage.state.write(batch).unwrap();
    storage.close().unwrap();
    dir
}

pub fn files(dir: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.retain(|path| matches(path.file_name().unwrap().to_str().unwrap()));
    files.sort();
    files
}

pub fn flip_bit(file: &Path, offset: u64) {
    let file = fs::OpenOptions::new().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
}

/// Asserts that every readable entry is correct, and returns the number of unreadable ones.
pub fn count_damaged_reads(storage: &Storage) -> usize {
    let mut damaged = 0;
    for (group, next) in [(A, 2000), (B, 200)] {
        for index in 0..next {
            match storage.log.get(group, index) {
                Ok(got) => assert_eq!(got, data(group, index, 200)),
                Err(StorageError::Damaged { .. } | StorageError::Missing { .. }) => damaged += 1,
                Err(other) => panic!("{other}"),
            }
        }
    }
    damaged
}

#[test]
fn intact_store_passes_the_doctor() {
    let dir = filled_store();
    let report = doctor::check(dir.path(), &options()).unwrap();
    assert!(report.is_intact(), "{report}");
    assert!(
        report.frames > 100 && report.rows == 1000 && report.groups == 2,
        "{report}"
    );
    let storage = open(dir.path()).unwrap();
    assert!(matches!(
        doctor::check(dir.path(), &options()),
        Err(StorageError::Locked(_))
    ));
    assert!(matches!(
        Storage::open(dir.path(), options()),
        Err(StorageError::Locked(_))
    ));
    drop(storage);
}

#[test]
fn a_flipped_byte_in_a_segment_is_never_served() {
    let dir = filled_store();
    let file = files(&dir.path().join("log"), |name| name.ends_with(".sst")).swap_remove(2);
    flip_bit(&file, 20_000);
    let report = doctor::check(dir.path(), &options()).unwrap();
    assert!(!report.is_intact());
    assert!(
        report
            .to_string()
            .contains(file.file_name().unwrap().to_str().unwrap()),
        "{report}"
    );
    assert!(report.to_string().contains("lost: entries"), "{report}");
    let storage = open(dir.path()).unwrap();
    assert!(count_damaged_reads(&storage) > 0);
    // The store becomes read-only once the corruption is found.
    assert!(matches!(
        storage.read_only(),
        Some(StorageError::Damaged { offset: 1.., .. })
    ));
    assert!(matches!(storage.log.is_full(), Some(StorageError::ReadOnly(_))));
    drop(storage);

    let storage = accept_loss(dir.path());
    let lost = count_damaged_reads(&storage);
    assert!(lost > 0 && lost < 100, "{lost} {report}");
    assert!(matches!(
        storage.log.get(A, 0),
        Ok(_) | Err(StorageError::Missing { .. })
    ));
    append(&*storage.log, A, 2010, 200);
    check_entries(&*storage.log, A, 2000..2010, 200);

    // The corrupt block is still in its file, but must not break snapshots or cleaning.
    let log = &*storage.log;
    wait(|done| log.purge(A, 2010, "p".into(), done)).unwrap();
    let remaining = log.live_entries(A, 0..2010, usize::MAX).unwrap().entries;
    let needed = || remaining.iter().map(|entry| entry.index).step_by(10);
    log.set_liveness(A, LiveSet::new(needed(), 200));
    assert!(clean(log).bytes_copied > 0);
    needed().for_each(|index| check_live(log, index, 200));
}

/// Corrupts the first table file: its first data block, then its index and footer.
#[test]
fn corruption_in_the_first_table_is_never_served() {
    let dir = filled_store();
    let files = files(&dir.path().join("log"), |name| name.ends_with(".sst"));
    let first = files
        .into_iter()
        .find(|file| fs::metadata(file).unwrap().len() > 10_000)
        .unwrap();
    let end = fs::metadata(&first).unwrap().len();
    let mut opened = 0;
    for at in [100].into_iter().chain((end - 2500..end).step_by(100)) {
        flip_bit(&first, at);
        match open(dir.path()) {
            Ok(storage) => {
                let lost = count_damaged_reads(&storage);
                assert!(lost == 0 || storage.read_only().is_some(), "{lost} at {at}");
                opened += u32::from(lost > 0);
            }
            Err(error) => assert!(matches!(error, StorageError::Damaged { .. }), "{error}"),
        }
        flip_bit(&first, at);
    }
    assert!(opened > 1);
}

#[test]
fn corruption_in_the_wal_is_detected() {
    check_wal_corruption(6_000);
}

/// Corrupts the first WAL record, so that every group loses all its entries.
#[test]
fn loss_of_the_whole_wal_is_detected() {
    check_wal_corruption(20);
}

fn check_wal_corruption(offset: u64) {
    let dir = tempfile::tempdir().unwrap();
    let copy = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    append(&*storage.log, A, 100, 200);
    append(&*storage.log, B, 10, 200);
    // A truncation forces a write of the watermark for all groups.
    wait(|done| storage.log.truncate(B, 9, done)).unwrap();
    // Copy the files of the open store, as a kill would leave them.
    copy_dir(dir.path(), copy.path());
    drop(storage);
    let wal = files(&copy.path().join("log"), |name| name.ends_with(".log"));
    let wal = wal
        .into_iter()
        .max_by_key(|file| fs::metadata(file).unwrap().len())
        .unwrap();
    flip_bit(&wal, offset);
    let before = fs::read(&wal).unwrap();
    for _ in 0..2 {
        let storage = open(copy.path()).unwrap();
        assert!(
            matches!(storage.read_only(), Some(StorageError::Truncated { .. })),
            "{:?}",
            storage.read_only()
        );
        assert!(matches!(storage.log.is_full(), Some(StorageError::ReadOnly(_))));
        let next = storage.log.bounds(A).next;
        assert!(next < 100);
        check_entries(&*storage.log, A, 0..next, 200);
        let refused = wait(|done| {
            let entry = mainstem_storage::Entry {
                index: next,
                data: data(A, next, 10),
            };
            storage.log.append(A, vec![entry], done)
        });
        refused.unwrap_err();
        storage.state.write(Batch::default()).unwrap_err();
    }
    assert_eq!(fs::read(&wal).unwrap(), before);
    assert!(!doctor::check(copy.path(), &options()).unwrap().is_intact());

    // A repair that is interrupted before `close` does not accept the loss.
    drop(accept_loss(copy.path()));
    assert!(open(copy.path()).unwrap().read_only().is_some());

    let is_lossy = |storage: &Storage| storage.log.note(A, Note::Lossy).unwrap().is_some();
    let storage = accept_loss(copy.path());
    assert!(is_lossy(&storage));
    let next = storage.log.bounds(A).next;
    check_entries(&*storage.log, A, 0..next, 200);
    append(&*storage.log, A, next + 5, 200);
    storage.close().unwrap();
    let storage = open(copy.path()).unwrap();
    assert!(storage.read_only().is_none() && is_lossy(&storage));
    check_entries(&*storage.log, A, 0..next + 5, 200);
}

pub fn copy_dir(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            fs::create_dir(&target).unwrap();
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Deletes, truncates and corrupts each file in turn. Either opening fails, or every read returns correct data or an error.
#[test]
fn damage_to_any_file_never_yields_wrong_data() {
    let intact = filled_store_with(10);
    let all: Vec<PathBuf> = ["log", "blobs", "cold", "state"]
        .into_iter()
        .flat_map(|name| {
            files(&intact.path().join(name), |name| {
                !name.starts_with("LOG") && name != "LOCK"
            })
        })
        .chain([intact.path().join("watermark"), intact.path().join("FORMAT")])
        .map(|path| path.strip_prefix(intact.path()).unwrap().to_owned())
        .collect();
    assert!(all.len() > 15);
    // Test only a sample of the many table files.
    let segments = all
        .iter()
        .filter(|path| path.extension().is_some_and(|ext| ext == "sst"))
        .skip(3);
    let skipped: Vec<&PathBuf> = segments.step_by(2).collect();
    for path in all.iter().filter(|path| !skipped.contains(path)) {
        for fault in ["gone", "cut", "flipped"] {
            let dir = tempfile::tempdir().unwrap();
            copy_dir(intact.path(), dir.path());
            let file = dir.path().join(path);
            let length = fs::metadata(&file).unwrap().len();
            match fault {
                "gone" => fs::remove_file(&file).unwrap(),
                "cut" => fs::File::options()
                    .write(true)
                    .open(&file)
                    .unwrap()
                    .set_len(length / 2)
                    .unwrap(),
                _ if length > 0 => flip_bit(&file, length / 2),
                _ => continue,
            }
            let report = doctor::check(dir.path(), &options());
            match open(dir.path()) {
                Ok(storage) => {
                    let lost = count_damaged_reads(&storage);
                    let reported = report.as_ref().is_ok_and(|report| !report.is_intact());
                    assert!(
                        lost == 0 || reported,
                        "{fault} {}: {lost} lost, {report:?}",
                        path.display()
                    );
                }
                Err(StorageError::Damaged {
                    file, detail: what, ..
                }) => {
                    assert!(file.starts_with(dir.path()), "{fault} {}: {what}", path.display());
                    assert!(
                        !report.is_ok_and(|report| report.is_intact()),
                        "{fault} {}",
                        path.display()
                    );
                }
                Err(other) => panic!("{fault} {}: {other}", path.display()),
            }
        }
    }
}

#[test]
fn damage_in_rows_that_is_found_later_makes_the_store_read_only() {
    let dir = filled_store();
    let files = files(&dir.path().join("state"), |name| name.ends_with(".sst"));
    let storage = open(dir.path()).unwrap();
    flip_bit(&files[0], 100);
    assert!(storage.read_only().is_none());
    let found = (0..1000u32).find_map(|n| storage.state.get(&n.to_be_bytes()).err());
    assert!(matches!(found, Some(StorageError::Damaged { .. })), "{found:?}");
    assert!(storage.read_only().is_some());
    assert!(matches!(storage.log.is_full(), Some(StorageError::ReadOnly(_))));
}

#[test]
fn lost_vote_is_detected_without_missing_entries() {
    let dir = filled_store();
    let storage = open(dir.path()).unwrap();
    wait(|done| storage.log.set_note(A, Note::Vote, "the last vote".into(), done)).unwrap();
    drop(storage);
    let wal = files(&dir.path().join("log"), |name| name.ends_with(".log"))
        .pop()
        .unwrap();
    let at = fs::read(&wal)
        .unwrap()
        .windows(13)
        .position(|bytes| bytes == b"the last vote");
    flip_bit(&wal, at.unwrap() as u64);
    let report = doctor::check(dir.path(), &options()).unwrap();
    assert!(report.to_string().contains("Raft vote"), "{report}");
    assert!(open(dir.path()).unwrap().read_only().is_some());
    accept_loss(dir.path()).close().unwrap();
    assert!(open(dir.path()).unwrap().read_only().is_none());
}

#[test]
fn a_repair_keeps_the_wal_of_a_column_family_whose_only_table_is_lost() {
    let dir = tempfile::tempdir().unwrap();
    let crashed = tempfile::tempdir().unwrap();
    append(&*open(dir.path()).unwrap().log, A, 20, 200);
    let storage = open(dir.path()).unwrap();
    append(&*storage.log, B, 10, 200);
    copy_dir(dir.path(), crashed.path());
    let tables = files(&crashed.path().join("log"), |name| name.ends_with(".sst"));
    assert!(!tables.is_empty());
    for lost in tables.chunks(1).chain([&tables[..]]) {
        for fault in ["cut", "gone", "gone with the manifest"] {
            let copy = tempfile::tempdir().unwrap();
            copy_dir(crashed.path(), copy.path());
            let log = copy.path().join("log");
            for table in lost.iter().map(|table| log.join(table.file_name().unwrap())) {
                match fault {
                    "cut" => fs::write(&table, &fs::read(&table).unwrap()[..100]).unwrap(),
                    _ => fs::remove_file(table).unwrap(),
                }
            }
            let has_manifest = fault != "gone with the manifest";
            if !has_manifest {
                fs::remove_file(log.join("CURRENT")).unwrap();
            }
            println!("{fault}: {lost:?}");
            accept_loss(copy.path()).close().unwrap();
            let repaired = open(copy.path()).unwrap();
            if has_manifest {
                check_entries(&*repaired.log, B, 0..10, 200);
            }
            append(&*repaired.log, B, 20, 200);
            check_entries(&*repaired.log, B, 0..20, 200);
        }
    }
}

#[test]
fn bulk_read_of_large_frames_detects_corruption_and_outlives_the_store() {
    const LEN: usize = 30_000;
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    (1..=30).for_each(|to| append(&*storage.log, A, to, LEN));
    drop(storage);
    let storage = open(dir.path()).unwrap();
    let tables = files(&dir.path().join("log"), |name| name.ends_with(".sst"));
    let table = tables
        .iter()
        .find(|file| fs::metadata(file).unwrap().len() > 50_000);
    flip_bit(table.unwrap(), 40_000);
    let wanted = bulk::wanted(0..30, LEN);
    let get = |at: usize| {
        Ok(storage
            .log
            .get_bulk(A, &wanted[at..], Blocking::Allowed)?
            .remove(0))
    };
    let read: Vec<Result<_, StorageError>> = (0..30).map(get).collect();
    drop(storage);
    for (index, entry) in (0..).zip(read) {
        match entry {
            Err(error) => assert!(
                index == 1 && matches!(error, StorageError::Damaged { .. }),
                "{index}: {error}"
            ),
            Ok(entry) => assert!(index != 1 && entry == data(A, index, LEN), "{index}"),
        }
    }
}

//! Damaged entries are listed and replaced, a scrub finds them, and an erasure leaves no copy.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{Damage, Durability, Entry, Liveness, LogStore, Options, Storage, doctor};
use parking_lot::Mutex;

use crate::damage::{blob_options, count_damaged_reads, files, filled_store_with, flip_bit, open, options};
use crate::suite::{A, B, LiveSet, append, check_entries, check_live, clean, data, wait};

/// Arguments of `filled_store_with` that put all frames into blobs, and into tables.
const LAYOUTS: [usize; 2] = [0, usize::MAX];

fn open_with(dir: &Path, options: Options) -> Storage {
    let storage = Storage::open(dir, options).unwrap();
    for group in [A, B] {
        storage.log.open_group(group, Durability::Synced).unwrap();
    }
    storage
}

/// The files that hold an entry of group A, each with its offset.
fn copies_of(dir: &Path, index: u64) -> Vec<(PathBuf, u64)> {
    let needle = data(A, index, 40);
    let dirs = ["log", "cold", "blobs"].map(|name| dir.join(name));
    let all = dirs
        .iter()
        .filter(|dir| dir.exists())
        .flat_map(|dir| files(dir, |_| true));
    let find = |file: PathBuf| {
        let at = fs::read(&file)
            .ok()?
            .windows(needle.len())
            .position(|bytes| bytes == needle)?;
        Some((file, at as u64))
    };
    all.filter_map(find).collect()
}

fn damage_entry(dir: &Path, index: u64) {
    let copies = copies_of(dir, index);
    assert!(!copies.is_empty());
    copies.iter().for_each(|(file, at)| flip_bit(file, at + 100));
}

fn replace(log: &dyn LogStore, damage: &Damage, indexes: Range<u64>) {
    let entry = |index| Entry {
        index,
        data: data(damage.group, index, 200),
    };
    log.integrity()
        .replace(damage, indexes.clone(), indexes.map(entry).collect())
        .unwrap();
}

fn until(mut is_done: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if is_done() {
            return;
        }
        std::thread::park_timeout(Duration::from_millis(5));
    }
    panic!("the condition never holds");
}

fn clean_all(log: &dyn LogStore) {
    until(|| {
        clean(log);
        !log.integrity().is_erasing(A)
    });
}

#[test]
fn damaged_entries_are_replaced_piece_by_piece() {
    for layout in LAYOUTS {
        let dir = filled_store_with(layout);
        let storage = open(dir.path()).unwrap();
        [0, 750, 1999]
            .into_iter()
            .for_each(|index| damage_entry(dir.path(), index));
        let log = &*storage.log;
        while let unreadable @ 1.. = count_damaged_reads(&storage) {
            let found = log.integrity().find_damage().unwrap();
            assert_eq!(
                found.iter().flat_map(|damage| damage.indexes.clone()).count(),
                unreadable,
                "{found:?}"
            );
            for damage in &found {
                let Range { start, end } = damage.indexes;
                // Unpurged entries may not be dropped.
                log.integrity()
                    .replace(damage, start..end, Vec::new())
                    .unwrap_err();
                replace(log, damage, start..end.min(start + 30));
            }
            assert!(count_damaged_reads(&storage) < unreadable);
        }
        assert!(log.integrity().find_damage().unwrap().is_empty());
        let counts = log.integrity().damage_counts();
        assert!(counts.found >= 3 && counts.repaired == counts.found, "{counts:?}");
        append(log, A, 2010, 200);
        drop(storage);
        let report = doctor::check(dir.path(), &options()).unwrap();
        assert!(report.is_intact(), "{report}");
        check_entries(&*open(dir.path()).unwrap().log, A, 0..2010, 200);
    }
}

#[test]
fn a_good_block_between_damaged_ones_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        segment_bytes: 1 << 20,
        ..options()
    };
    append(&*open_with(dir.path(), options.clone()).log, A, 20, 20_000);
    let storage = open_with(dir.path(), options);
    let damaged = [1, 2, 3, 5, 7, 8, 9, 10, 11, 13];
    damaged
        .into_iter()
        .for_each(|index| damage_entry(dir.path(), index));
    assert_eq!(
        Vec::from_iter((0..20).filter(|index| storage.log.get(A, *index).is_err())),
        damaged
    );
    let found = storage.log.integrity().find_damage().unwrap();
    assert_eq!(
        Vec::from_iter(found.into_iter().flat_map(|damage| damage.indexes)),
        damaged
    );
}

#[test]
fn a_replacement_in_the_active_segment_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open_with(
        dir.path(),
        Options {
            blob_bytes: Some(1),
            ..options()
        },
    );
    (1..=5).for_each(|to| append(&*storage.log, A, to, 200));
    damage_entry(dir.path(), 2);
    assert!(storage.log.get(A, 2).unwrap_err().is_damage());
    replace(
        &*storage.log,
        &storage.log.integrity().find_damage().unwrap()[0],
        2..3,
    );
    drop(storage);
    check_entries(&*open(dir.path()).unwrap().log, A, 0..5, 200);
}

#[test]
fn a_replacement_does_not_undo_a_truncation() {
    let dir = filled_store_with(0);
    let storage = open(dir.path()).unwrap();
    let log = &*storage.log;
    damage_entry(dir.path(), 1950);
    log.get(A, 1950).unwrap_err();
    let damage = log.integrity().find_damage().unwrap().remove(0);
    wait(|done| log.truncate(A, 1700, done)).unwrap();
    append(log, A, 2000, 100);
    replace(log, &damage, damage.indexes.clone());
    check_entries(log, A, 1700..2000, 100);
}

#[test]
fn damage_does_not_keep_other_segments_from_being_cleaned() {
    for layout in LAYOUTS {
        let dir = filled_store_with(layout);
        let storage = open(dir.path()).unwrap();
        let log = &*storage.log;
        damage_entry(dir.path(), 150);
        log.set_liveness(A, LiveSet::new([0, 1000], 200));
        wait(|done| log.purge(A, 2000, "p".into(), done)).unwrap();
        assert!(log.clean(&mut || Ok(())).unwrap_err().is_damage());
        assert!(clean(log).segments_freed > 0);
        for damage in log.integrity().find_damage().unwrap() {
            log.integrity()
                .replace(&damage, damage.indexes.clone(), Vec::new())
                .unwrap();
        }
        assert!(log.integrity().find_damage().unwrap().is_empty());
        until(|| {
            clean(log);
            copies_of(dir.path(), 150).is_empty()
        });
        [0, 1000]
            .into_iter()
            .for_each(|index| check_live(log, index, 200));
        check_entries(log, B, 0..200, 200);
    }
}

#[test]
fn a_scrub_resumes_after_a_restart_and_its_findings_outlive_another() {
    for layout in LAYOUTS {
        let dir = filled_store_with(layout);
        // At 1 byte per second, the scrub pauses after its first step until the store is closed.
        let storage = open_with(
            dir.path(),
            Options {
                scrub_bytes_per_s: 1,
                ..options()
            },
        );
        wait(|done| storage.log.purge(A, 2000, "p".into(), done)).unwrap();
        damage_entry(dir.path(), 1050);
        storage.log.integrity().start_scrub();
        until(|| storage.log.integrity().scrub_status().verified_bytes > 0);
        assert!(!storage.log.integrity().has_met_damage());
        drop(storage);
        for _ in 0..2 {
            let storage = open_with(
                dir.path(),
                Options {
                    repairable_end: |_, _, _| u64::MAX,
                    ..options()
                },
            );
            let integrity = storage.log.integrity();
            until(|| integrity.scrub_status().completed_unix_s > 0);
            let found = integrity.find_damage().unwrap();
            assert!(
                found[0].group == A && found[0].indexes.contains(&1050),
                "{found:?}"
            );
        }
    }
}

#[test]
fn a_scheduled_scrub_finds_damaged_rows() {
    let dir = filled_store_with(0);
    let storage = open_with(
        dir.path(),
        Options {
            scrub_interval: Duration::from_secs(1),
            ..options()
        },
    );
    // Load the block into the cache before damaging it on disk, so that the scrub must bypass the cache.
    storage.state.get(&[0; 4]).unwrap().unwrap();
    flip_bit(
        &files(&dir.path().join("state"), |name| name.ends_with(".sst"))[0],
        100,
    );
    until(|| storage.read_only().is_some());
}

#[test]
fn an_erasure_waits_for_pins_and_reaches_every_file() {
    for options in [options(), blob_options()] {
        let dir = tempfile::tempdir().unwrap();
        let storage = open_with(dir.path(), options);
        let log = &*storage.log;
        (1..=20).for_each(|round| append(log, A, round * 100, 200));
        append(log, B, 10, 200);
        let erased = [40, 1500, 1998];
        let kept = || (0..2000).filter(|index| !erased.contains(index));
        log.set_liveness(A, LiveSet::new(kept(), 200));
        wait(|done| log.purge(A, 2000, "p".into(), done)).unwrap();
        let pin = log.pin(A).unwrap();
        log.integrity().erase(A, &erased.map(|index| index..index + 1));
        for _ in 0..3 {
            clean(log);
        }
        assert!(log.integrity().is_erasing(A));
        check_entries(log, A, 40..41, 200);
        drop(pin);
        clean_all(log);
        for index in erased {
            until(|| copies_of(dir.path(), index).is_empty());
        }
        // The emptied WAL must still recover what is written to it.
        append(log, B, 11, 200);
        drop(storage);
        let storage = open(dir.path()).unwrap();
        assert!(storage.read_only().is_none());
        kept().for_each(|index| check_live(&*storage.log, index, 200));
        check_entries(&*storage.log, B, 0..11, 200);
    }
}

/// Reports everything as live, and records the queries.
#[derive(Default)]
struct Recorder {
    changed: Mutex<Vec<Range<u64>>>,
    queries: Mutex<Vec<Range<u64>>>,
}

impl Liveness for Recorder {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        self.queries.lock().push(range);
        u64::MAX
    }

    fn take_changed(&self) -> Option<Vec<Range<u64>>> {
        Some(std::mem::take(&mut self.changed.lock()))
    }

    fn strip(&self, _: u64, entry: &Bytes) -> Option<Bytes> {
        Some(entry.clone())
    }
}

#[test]
fn the_cleaner_estimates_only_the_runs_that_changed() {
    let dir = filled_store_with(0);
    let storage = open(dir.path()).unwrap();
    let recorder = Arc::new(Recorder::default());
    storage.log.set_liveness(A, recorder.clone());
    wait(|done| storage.log.purge(A, 2000, "p".into(), done)).unwrap();
    let queries = || {
        clean(&*storage.log);
        std::mem::take(&mut *recorder.queries.lock())
    };
    assert!(queries().len() > 3);
    assert_eq!(queries(), []);
    recorder.changed.lock().push(1000..1001);
    assert!(matches!(&queries()[..], [run] if run.contains(&1000)));
}

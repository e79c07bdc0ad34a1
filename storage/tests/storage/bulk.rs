//! Bulk reads by cached extents: they return what single reads would, through damage, truncation, recycling and erasure.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use mainstem_storage::{Blocking, Durability, Entry, Options, Storage, StorageError, Wanted};
use tempfile::TempDir;

use crate::damage::{self, files, flip_bit};
use crate::suite::{A, B, LiveSet, append, clean, data, wait};
use crate::truncation::Random;

const LEN: usize = 20_000;

pub fn wanted(indexes: impl IntoIterator<Item = u64>, used_bytes: usize) -> Vec<Wanted> {
    let used_bytes = used_bytes as u64;
    indexes
        .into_iter()
        .map(|index| Wanted { index, used_bytes })
        .collect()
}

fn expected(indexes: impl IntoIterator<Item = u64>) -> Vec<Bytes> {
    indexes.into_iter().map(|index| data(A, index, LEN)).collect()
}

struct Store {
    storage: Storage,
    dir: TempDir,
}

impl Store {
    fn empty() -> Store {
        let dir = tempfile::tempdir().unwrap();
        let options = Options {
            segment_bytes: 1 << 20,
            cache_bytes: 4 << 20,
            ..damage::blob_options()
        };
        let storage = Storage::open(dir.path(), options).unwrap();
        storage.log.allow_format_7();
        for group in [A, B] {
            storage.log.open_group(group, Durability::Synced).unwrap();
            storage.log.set_liveness(group, LiveSet::new([], 0));
        }
        Store { storage, dir }
    }

    /// A store whose first blob has 20 frames of each group, in turn.
    fn interleaved() -> Store {
        let store = Store::empty();
        for to in 1..=20 {
            append(&*store.storage.log, A, to, LEN);
            append(&*store.storage.log, B, to, LEN);
        }
        store.settle();
        store
    }

    /// Waits until the writer has evicted the tail.
    fn settle(&self) {
        wait(|done| self.storage.log.sync(A, done)).unwrap();
    }

    fn read(
        &self,
        indexes: impl IntoIterator<Item = u64>,
        blocking: Blocking,
    ) -> Result<Vec<Bytes>, StorageError> {
        self.storage.log.get_bulk(A, &wanted(indexes, LEN), blocking)
    }
}

#[test]
fn wanted_entries_are_read_together_although_other_groups_lie_between() {
    let store = Store::interleaved();
    let listed = [0, 1, 4, 9, 10, 17];
    assert!(store.read(listed, Blocking::Allowed).unwrap() == expected(listed));
    assert_eq!(store.storage.metrics().disk_reads, 1);
}

#[test]
fn only_frames_that_are_mostly_unused_are_cached() {
    let store = Store::interleaved();
    let is_cached = |index| store.storage.log.get_cached(A, index).is_ok();
    store.read([0, 1], Blocking::Allowed).unwrap();
    store
        .storage
        .log
        .get_bulk(A, &wanted([2, 4], LEN / 4), Blocking::Allowed)
        .unwrap();
    assert_eq!([0, 1, 2, 3, 4].map(is_cached), [false, false, true, false, true]);
}

#[test]
fn read_that_must_not_block_needs_known_extents() {
    let store = Store::interleaved();
    assert!(matches!(
        store.read(5..9, Blocking::Never),
        Err(StorageError::NotCached)
    ));
    assert_eq!(store.storage.metrics().disk_reads, 0);
    store.read([3], Blocking::Allowed).unwrap();
    // The kernel may have evicted the pages, or may not support reads that never block.
    match store.read(5..9, Blocking::Never) {
        Ok(entries) => assert!(expected(5..9).starts_with(&entries)),
        Err(error) => assert!(matches!(error, StorageError::NotCached), "{error}"),
    }
}

#[test]
fn frame_is_verified_at_every_read() {
    let store = Store::interleaved();
    assert!(store.read(0..20, Blocking::Allowed).unwrap() == expected(0..20));
    let blob = files(&store.dir.path().join("blobs"), |_| true).remove(0);
    flip_bit(&blob, 10 * LEN as u64 + LEN as u64 / 2);
    assert!(store.read(0..20, Blocking::Allowed).unwrap() == expected(0..5));
    assert!(matches!(
        store.read(5..20, Blocking::Never),
        Err(StorageError::NotCached)
    ));
    assert!(matches!(
        store.read(5..20, Blocking::Allowed),
        Err(StorageError::Damaged { .. })
    ));
    assert!(store.read(6..20, Blocking::Allowed).unwrap() == expected(6..20));
}

/// The files in `dir` that this process has open.
fn open_files(dir: &Path) -> usize {
    let targets = fs::read_dir("/proc/self/fd")
        .unwrap()
        .flatten()
        .flat_map(|fd| fs::read_link(fd.path()));
    targets.filter(|target| target.starts_with(dir)).count()
}

#[test]
fn cached_extents_neither_pin_a_dead_blob_nor_read_its_recycled_file() {
    let store = Store::empty();
    let log = &*store.storage.log;
    // This many entries close a segment.
    (1..=53).for_each(|to| append(log, A, to, LEN));
    store.settle();
    assert!(store.read(0..20, Blocking::Allowed).unwrap() == expected(0..20));
    let blobs = store.dir.path().join("blobs");
    assert_eq!(open_files(&blobs), 0);

    wait(|done| log.purge(A, 53, "p".into(), done)).unwrap();
    clean(log);
    assert_eq!(files(&blobs, |name| name.ends_with(".spare")).len(), 1);
    (54..=60).for_each(|to| append(log, A, to, LEN));
    for blocking in [Blocking::Never, Blocking::Allowed] {
        assert!(matches!(
            store.read(0..20, blocking),
            Err(StorageError::Missing { .. })
        ));
    }
}

#[test]
fn bulk_reads_agree_with_a_model_through_appends_and_truncations() {
    for seed in 1..=4 {
        let store = Store::empty();
        let log = &*store.storage.log;
        let mut random = Random(seed);
        let mut model: Vec<Bytes> = Vec::new();
        for round in 0..300 {
            // Small commits go to the WAL, so a segment has both kinds of frames.
            let len = [100, 1_500, 30_000][random.below(3) as usize];
            let new = |index| Entry {
                index,
                data: data(A, index * 1_000 + round, len),
            };
            let entries: Vec<Entry> = (model.len() as u64..)
                .take(1 + random.below(4) as usize)
                .map(new)
                .collect();
            model.extend(entries.iter().map(|entry| entry.data.clone()));
            wait(|done| log.append(A, entries, done)).unwrap();
            if random.below(10) == 0 {
                model.truncate(model.len().saturating_sub(random.below(12) as usize));
                wait(|done| log.truncate(A, model.len() as u64, done)).unwrap();
            }

            let from = model.len().saturating_sub(random.below(60) as usize) as u64;
            let indexes = (from..model.len() as u64).step_by(1 + random.below(3) as usize);
            let all = wanted(indexes, [0, len][random.below(2) as usize]);
            let mut rest = &all[..];
            while !rest.is_empty() {
                let entries = match log.get_bulk(A, rest, Blocking::Never) {
                    Err(StorageError::NotCached) => log.get_bulk(A, rest, Blocking::Allowed),
                    read => read,
                };
                for entry in entries.unwrap() {
                    let index = rest.split_off_first().unwrap().index;
                    assert!(
                        entry == model[index as usize],
                        "seed {seed}, round {round}, entry {index}"
                    );
                }
            }
        }
    }
}

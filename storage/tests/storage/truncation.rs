//! Crash tests for truncations, resets and restores on the RocksDB store. They copy the data directory at each write and reopen
//! the copy.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use mainstem_storage::{Completion, Durability, Entry, GroupId, Liveness, LogStore, Options, Storage};
use parking_lot::Mutex;

use crate::suite::{A, B, WriteGate, WriterGate, append, check_entries, wait};

fn options(gate: &WriterGate) -> Options {
    Options {
        segment_bytes: 64 << 10,
        blob_bytes: Some(usize::MAX),
        frame_bytes: 4 << 10,
        tail_bytes: 16 << 10,
        cache_bytes: 32 << 10,
        min_free_bytes: 0,
        ballast_bytes: 0,
        env: gate.env(),
        ..Options::default()
    }
}

fn open(dir: &Path, gate: &WriterGate) -> Storage {
    open_with(dir, options(gate))
}

fn open_with(dir: &Path, options: Options) -> Storage {
    let storage = Storage::open(dir, options).unwrap();
    assert!(storage.read_only().is_none(), "{:?}", storage.read_only());
    storage.log.open_group(A, Durability::Synced).unwrap();
    storage.log.open_group(B, Durability::Synced).unwrap();
    storage
}

type Listing = BTreeMap<PathBuf, (u64, Option<SystemTime>)>;

fn list(dir: &Path, into: &mut Listing) {
    for file in fs::read_dir(dir).unwrap().flatten() {
        let path = file.path();
        match file.metadata() {
            Ok(meta) if meta.is_dir() => list(&path, into),
            Ok(meta) => drop(into.insert(path, (meta.len(), meta.modified().ok()))),
            // The file was deleted in the meantime.
            Err(_) => (),
        }
    }
}

/// Copies the data directory, retrying if RocksDB's background threads change it during the copy.
pub fn copy_data_dir(dir: &Path) -> tempfile::TempDir {
    loop {
        let to = tempfile::tempdir().unwrap();
        let mut before = Listing::new();
        let mut after = Listing::new();
        list(dir, &mut before);
        let is_complete = before.keys().all(|path| {
            let target = to.path().join(path.strip_prefix(dir).unwrap());
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            fs::copy(path, target).is_ok()
        });
        list(dir, &mut after);
        // Ignore the watermark: it changes constantly, and one of its two slots is always valid.
        before.remove(&dir.join("watermark"));
        after.remove(&dir.join("watermark"));
        if is_complete && before == after {
            return to;
        }
    }
}

fn count_tables(dir: &Path) -> usize {
    let mut all = Listing::new();
    list(&dir.join("log"), &mut all);
    all.keys()
        .filter(|path| path.extension().is_some_and(|end| end == "sst"))
        .count()
}

#[test]
fn files_are_kept_while_the_durable_index_refers_to_them() {
    let dir = tempfile::tempdir().unwrap();
    // Opening flushes the recovered WAL, which gives each group its own files.
    for group in [A, B] {
        let storage = open(dir.path(), &WriterGate::default());
        append(&*storage.log, group, 2000, 200);
    }
    let gate = WriterGate::default();
    let storage = open(dir.path(), &gate);
    // Rebind the gate so that it is dropped before the store, which joins its writer.
    let gate = gate;
    let log = &*storage.log;
    let mut max_files = count_tables(dir.path());
    wait(|done| log.purge(B, 2000, "p".into(), done)).unwrap();
    // Files are deleted only once they have left level 0.
    let deadline = Instant::now() + Duration::from_secs(120);
    while log.clean(&mut || Ok(())).unwrap().segments_freed > 0 || count_tables(dir.path()) >= max_files {
        max_files = max_files.max(count_tables(dir.path()));
        assert!(Instant::now() < deadline, "nothing is freed");
        std::thread::yield_now();
    }
    gate.hold();
    log.truncate(A, 10, Box::new(|result| result.unwrap()));
    gate.wait_blocked();
    log.clean(&mut || Ok(())).unwrap();
    let image = copy_data_dir(dir.path());
    let crashed = open(image.path(), &WriterGate::default());
    assert_eq!(crashed.log.bounds(A).next, 2000);
    check_entries(&*crashed.log, A, 0..2000, 200);
}

/// Reports every entry as live.
struct KeepAll;

impl Liveness for KeepAll {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        (range.end - range.start) * 100
    }

    fn strip(&self, _: u64, entry: &Bytes) -> Option<Bytes> {
        Some(entry.clone())
    }
}

/// The expected log: its first index, the test step that wrote each entry from `first` on (`writers`), and the step that wrote
/// each readable entry below `first` (`below`).
#[derive(Clone, Default, PartialEq, Eq)]
struct ExpectedLog {
    first: u64,
    writers: Vec<u64>,
    below: BTreeMap<u64, u64>,
}

pub fn content(writer: u64, index: u64) -> Bytes {
    format!("{writer}/{index} ").repeat(12).into()
}

impl std::fmt::Debug for ExpectedLog {
    /// Prints each sequence of entries from one test step as its first index and that step.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let first = self.first;
        let next = self.next();
        let mut from: Vec<(u64, u64)> = (first..).zip(self.writers.iter().copied()).collect();
        from.dedup_by_key(|(_, writer)| *writer);
        let mut below: Vec<(u64, u64)> = self.below.clone().into_iter().collect();
        below.dedup_by_key(|(_, writer)| *writer);
        write!(
            f,
            "{first}..{next} {from:?}, {} below {below:?}",
            self.below.len()
        )
    }
}

impl ExpectedLog {
    fn read(log: &dyn LogStore, group: GroupId) -> ExpectedLog {
        let bounds = log.bounds(group);
        let writer = |index, data: &Bytes| {
            let text = std::str::from_utf8(data).unwrap();
            let writer = text.split('/').next().unwrap().parse().unwrap();
            assert_eq!(*data, content(writer, index));
            writer
        };
        let below = log
            .live_entries(group, 0..bounds.first, usize::MAX)
            .unwrap()
            .entries;
        ExpectedLog {
            first: bounds.first,
            writers: (bounds.first..bounds.next)
                .map(|index| writer(index, &log.get(group, index).unwrap()))
                .collect(),
            below: below
                .into_iter()
                .map(|entry| (entry.index, writer(entry.index, &entry.data)))
                .collect(),
        }
    }

    fn next(&self) -> u64 {
        self.first + self.writers.len() as u64
    }
}

/// A deterministic xorshift generator.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) % bound.max(1)
    }
}

/// A copy of the disk, with the number of operations completed before the copy and the number submitted by its end.
struct CrashPoint(tempfile::TempDir, usize, usize);

/// Sets a flag when dropped, even on a panic.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs random operations. Returns a disk image from before and after each write, and the expected log after each operation.
fn run_random_operations(seed: u64, with_blobs: bool) -> (Vec<CrashPoint>, Vec<ExpectedLog>) {
    let dir = tempfile::tempdir().unwrap();
    let gate = WriterGate::default();
    let blob_bytes = if with_blobs { 8 << 10 } else { usize::MAX };
    let storage = open_with(
        dir.path(),
        Options {
            blob_bytes: Some(blob_bytes),
            ..options(&gate)
        },
    );
    let log = &*storage.log;
    log.set_liveness(A, Arc::new(KeepAll));
    let submitted = Arc::new(AtomicUsize::new(0));
    let complete = Arc::new(AtomicUsize::new(0));
    let crash_points = Arc::new(Mutex::new(Vec::new()));
    gate.on_write({
        let submitted = submitted.clone();
        let complete = complete.clone();
        let crash_points = crash_points.clone();
        let dir = dir.path().to_owned();
        move || {
            let done = complete.load(Ordering::SeqCst);
            let image = copy_data_dir(&dir);
            crash_points
                .lock()
                .push(CrashPoint(image, done, submitted.load(Ordering::SeqCst)));
        }
    });
    let mut random = Random(seed | 1);
    let mut states = vec![ExpectedLog::default()];
    let on_done = || -> Completion {
        let complete = complete.clone();
        Box::new(move |result| {
            result.unwrap();
            complete.fetch_add(1, Ordering::SeqCst);
        })
    };
    let is_finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let finish_guard = SetOnDrop(&is_finished);
        scope.spawn(|| {
            while !is_finished.load(Ordering::SeqCst) {
                log.clean(&mut || Ok(())).unwrap();
                std::thread::yield_now();
            }
        });
        for writer in 1..=30 {
            let mut state = states.last().unwrap().clone();
            submitted.fetch_add(1, Ordering::SeqCst);
            match random.below(8) {
                0..4 => {
                    let next = state.next();
                    let count = 1 + random.below(300);
                    let entry = |index| Entry {
                        index,
                        data: content(writer, index),
                    };
                    state.writers.extend((0..count).map(|_| writer));
                    log.append(A, (next..next + count).map(entry).collect(), on_done());
                }
                4..6 => {
                    let from = state.first + random.below(state.writers.len() as u64 + 1);
                    state.writers.truncate((from - state.first) as usize);
                    log.truncate(A, from, on_done());
                }
                6 if writer % 3 == 0 => {
                    let next = (state.next() + random.below(50)).saturating_sub(20);
                    state = ExpectedLog {
                        first: next,
                        ..ExpectedLog::default()
                    };
                    log.reset(A, next, "r".into(), on_done());
                }
                6 => {
                    let from = state.below.last_key_value().map_or(0, |(index, _)| index + 1);
                    let indexes = (from..state.first).step_by(7).take(200);
                    let entry = |index| Entry {
                        index,
                        data: content(writer, index),
                    };
                    let entries: Vec<Entry> = indexes.clone().map(entry).collect();
                    state.below.extend(indexes.map(|index| (index, writer)));
                    log.restore(A, entries, on_done());
                    // Restored entries are readable only once the operation completes.
                    wait(|done| log.sync(A, done)).unwrap();
                }
                _ => {
                    let count = random.below(state.writers.len() as u64 / 2 + 1);
                    let purged: Vec<u64> = state.writers.drain(..count as usize).collect();
                    state.below.extend((state.first..).zip(purged));
                    state.first += count;
                    log.purge(A, state.first, "p".into(), on_done());
                }
            }
            states.push(state);
            // Sync occasionally, so that both pending and written states are checked.
            if random.below(3) == 0 {
                wait(|done| log.sync(A, done)).unwrap();
            }
            assert_eq!(ExpectedLog::read(log, A), *states.last().unwrap());
        }
        wait(|done| log.sync(A, done)).unwrap();
        drop(finish_guard);
    });
    drop(storage);
    let crash_points = std::mem::take(&mut *crash_points.lock());
    (crash_points, states)
}

#[test]
fn crash_keeps_a_prefix_of_the_operations() {
    check_crashes(false);
}

#[test]
fn crash_keeps_a_prefix_of_the_operations_with_blobs() {
    check_crashes(true);
}

fn check_crashes(with_blobs: bool) {
    for seed in [3, 1234] {
        let (crash_points, states) = run_random_operations(seed, with_blobs);
        assert!(crash_points.len() > 20);
        for (at, CrashPoint(image, complete, submitted)) in crash_points.into_iter().enumerate() {
            let storage = open(image.path(), &WriterGate::default());
            let found = ExpectedLog::read(&*storage.log, A);
            assert!(
                states[complete..=submitted].contains(&found),
                "seed {seed}, moment {at}, after {complete} to {submitted} operations: {found:?} is none of {:#?}",
                &states[complete..=submitted]
            );
            // The recovered log accepts new appends.
            let next = found.next();
            let entry = Entry {
                index: next,
                data: content(99, next),
            };
            wait(|done| storage.log.append(A, vec![entry], done)).unwrap();
            assert_eq!(storage.log.get(A, next).unwrap(), content(99, next));
        }
    }
}

//! Tests on a real full file system: no acknowledged write is lost, and the store resumes by itself when space is freed.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstem_storage::{Batch, Durability, Entry, Options, Storage, StorageError};

use crate::suite::{A, check_entries, data, wait};

/// A small tmpfs, unmounted on drop.
struct Tmpfs(tempfile::TempDir);

impl Tmpfs {
    fn mount(mb: u64) -> Tmpfs {
        let dir = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount
            .args(["-t", "tmpfs", "-o", &format!("size={mb}m"), "tmpfs"])
            .arg(dir.path());
        assert!(mount.status().unwrap().success());
        Tmpfs(dir)
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.path()).status();
    }
}

fn options(min_free_bytes: u64) -> Options {
    Options {
        segment_bytes: 4 << 20,
        state_buffer_bytes: 4 << 20,
        batch_bytes: 1 << 20,
        blob_bytes: Some(usize::MAX),
        min_free_bytes,
        ballast_bytes: 4 << 20,
        ..Options::default()
    }
}

/// Appends until the store reports that it is full or, without `checks_full`, until an append stalls. Returns the number of
/// completed appends.
fn fill(storage: &Storage, checks_full: bool, len: usize) -> u64 {
    let done = Arc::new(AtomicU64::new(0));
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        assert!(Instant::now() < deadline, "it never got full");
        if checks_full && storage.log.is_full().is_some() {
            break;
        }
        let index = storage.log.bounds(A).next;
        let entry = Entry {
            index,
            data: data(A, index, len),
        };
        let before = Instant::now();
        let counter = done.clone();
        storage.log.append(
            A,
            vec![entry],
            Box::new(move |result| {
                result.unwrap();
                counter.fetch_add(1, Ordering::Relaxed);
            }),
        );
        while done.load(Ordering::Relaxed) <= index {
            if !checks_full && before.elapsed() > Duration::from_secs(2) {
                return done.load(Ordering::Relaxed);
            }
            std::thread::park_timeout(Duration::from_micros(100));
        }
    }
    done.load(Ordering::Relaxed)
}

fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "{description}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

#[test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
fn store_is_full_below_min_free_and_resumes_automatically() {
    let disk = Tmpfs::mount(96);
    let storage = Storage::open(disk.path(), options(32 << 20)).unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    let filler = disk.path().join("filler");
    wait_until("space is known", || storage.metrics().free_bytes > 0);
    let free = storage.metrics().free_bytes;
    fs::write(&filler, vec![1; free as usize - (48 << 20)]).unwrap();
    let acknowledged = fill(&storage, true, 20_000);
    assert!(matches!(storage.log.is_full(), Some(StorageError::Full { .. })));
    // An entry that the group has already accepted is still written.
    wait(|done| {
        let entry = Entry {
            index: acknowledged,
            data: data(A, acknowledged, 20_000),
        };
        storage.log.append(A, vec![entry], done)
    })
    .unwrap();
    fs::remove_file(&filler).unwrap();
    wait_until("it goes on", || storage.log.is_full().is_none());
    check_entries(&*storage.log, A, 0..acknowledged + 1, 20_000);
}

#[test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
fn store_survives_a_disk_filled_by_another_process() {
    survive_a_full_disk(false);
}

#[test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
fn store_with_blobs_survives_a_disk_filled_by_another_process() {
    survive_a_full_disk(true);
}

fn survive_a_full_disk(with_blobs: bool) {
    let disk = Tmpfs::mount(96);
    let blob_bytes = if with_blobs { 0 } else { usize::MAX };
    let storage = Storage::open(
        disk.path(),
        Options {
            blob_bytes: Some(blob_bytes),
            ..options(0)
        },
    )
    .unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    wait_until("space is known", || storage.metrics().free_bytes > 0);
    let filler = disk.path().join("filler");
    let free = storage.metrics().free_bytes;
    fs::write(&filler, vec![1; free as usize - (24 << 20)]).unwrap();
    let acknowledged = fill(&storage, false, 20_000);
    assert!(acknowledged > 10);
    check_entries(&*storage.log, A, 0..acknowledged, 20_000);
    fs::remove_file(&filler).unwrap();
    wait_until("what waits is written", || {
        storage.log.durable(A) == storage.log.bounds(A).next
    });
    wait_until("it goes on", || storage.log.is_full().is_none());
    let next = storage.log.bounds(A).next;
    wait(|done| {
        storage.log.append(
            A,
            vec![Entry {
                index: next,
                data: data(A, next, 20_000),
            }],
            done,
        );
    })
    .unwrap();
    check_entries(&*storage.log, A, 0..next + 1, 20_000);
    storage.close().unwrap();
    let storage = Storage::open(disk.path(), options(0)).unwrap();
    assert!(storage.read_only().is_none());
    storage.log.open_group(A, Durability::Synced).unwrap();
    check_entries(&*storage.log, A, 0..next + 1, 20_000);
}

/// The watermark must be lowered before a truncation, so the truncation waits if there is no space for that.
#[test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
fn a_truncation_without_room_for_the_watermark_waits() {
    let disk = Tmpfs::mount(96);
    // Disable the ballast, whose release would end the wait.
    let options = Options {
        ballast_bytes: 0,
        ..options(0)
    };
    let storage = Storage::open(disk.path(), options.clone()).unwrap();
    storage.log.open_group(A, Durability::Synced).unwrap();
    wait_until("space is known", || storage.metrics().free_bytes > 0);
    for index in 0..10 {
        let entry = Entry {
            index,
            data: data(A, index, 1000),
        };
        wait(|done| storage.log.append(A, vec![entry], done)).unwrap();
    }
    // Free the watermark's blocks, to mimic a copy-on-write file system where overwriting needs new space.
    let free_watermark_blocks = || {
        let watermark = fs::OpenOptions::new()
            .write(true)
            .open(disk.path().join("watermark"));
        watermark.unwrap().set_len(0).unwrap();
    };
    free_watermark_blocks();
    let filler = disk.path().join("filler");
    let mut file = fs::File::create(&filler).unwrap();
    let fill = |file: &mut fs::File| while file.write(&[1; 4096]).is_ok_and(|length| length > 0) {};
    fill(&mut file);
    free_watermark_blocks();
    fill(&mut file);
    let is_done = Arc::new(AtomicU64::new(0));
    let counter = is_done.clone();
    storage.log.truncate(
        A,
        5,
        Box::new(move |result| {
            result.unwrap();
            counter.fetch_add(1, Ordering::Relaxed);
        }),
    );
    wait_until("the disk is said to be full", || storage.log.is_full().is_some());
    assert_eq!(is_done.load(Ordering::Relaxed), 0);
    fs::remove_file(&filler).unwrap();
    drop(file);
    wait_until("it goes on", || is_done.load(Ordering::Relaxed) == 1);
    drop(storage);
    let storage = Storage::open(disk.path(), options).unwrap();
    assert!(storage.read_only().is_none());
    assert_eq!(storage.log.bounds(A).next, 5);
}

/// The cleaner flushes the state before it frees anything, so that flush must succeed on a full disk.
#[test]
#[cfg_attr(not(can_mount), ignore = "mounting a file system needs root")]
fn state_flush_on_a_full_disk_releases_the_ballast() {
    let disk = Tmpfs::mount(96);
    let options = Options {
        ballast_bytes: 24 << 20,
        ..options(0)
    };
    let storage = Storage::open(disk.path(), options).unwrap();
    let ballast = || fs::metadata(disk.path().join("ballast")).map_or(0, |meta| meta.len());
    wait_until("there is a ballast", || ballast() > 0);
    let mut filler = fs::File::create(disk.path().join("filler")).unwrap();
    while filler.write(&[1; 4096]).is_ok_and(|length| length > 0) {}
    let mut batch = Batch::default();
    (0..10_000u32).for_each(|n| batch.put(n.to_be_bytes(), n.to_le_bytes().repeat(20)));
    storage.state.write(batch).unwrap();
    storage.state.flush().unwrap();
    assert_eq!(ballast(), 0);
}

//! Measures the log's write amplification under several retention patterns.
//!
//! `cargo run --release -p mainstem-storage --example amplification -- <dir> [queue|mixed|kv]... [--gb 6]`
//!
//! - `queue`: 24 groups write 64 KiB frames in turn. The newest quarter of the total is retained.
//! - `mixed`: 1 KiB records, 16 per entry. One in ten is kept forever, and the others expire after 1 GB of further writes.
//! - `kv`: 1 KiB records, 16 per entry, overwriting random keys. A tenth of the total stays live.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a program that measures")]

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use mainstem_storage::{Completion, Durability, Entry, GroupId, Liveness, LogStore, Options, Storage};
use parking_lot::Mutex;

const GROUPS: u32 = 24;
const RECORD_BYTES: usize = 1 << 10;
const RECORDS_PER_ENTRY: usize = 16;
const MB: u64 = 1 << 20;
/// Distance between the purge point and the end of the log, as left by a group's snapshots.
const UNPURGED_BYTES: u64 = 128 * MB;
const CLEAN_INTERVAL_BYTES: u64 = 128 * MB;
/// Maximum concurrent appends.
const MAX_IN_FLIGHT: usize = 2;

/// A deterministic xorshift generator.
struct Xorshift(u64);

impl Xorshift {
    fn next(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D)
    }

    fn fill(&mut self, len: usize) -> Bytes {
        let mut data = BytesMut::with_capacity(len + 8);
        while data.len() < len {
            data.extend_from_slice(&self.next().to_le_bytes());
        }
        data.truncate(len);
        data.freeze()
    }
}

/// One bit mask per entry, marking its live records.
#[derive(Default)]
struct LiveRecords(Mutex<Vec<u16>>);

impl Liveness for LiveRecords {
    fn live_bytes(&self, range: Range<u64>) -> u64 {
        let masks = self.0.lock();
        let end = (range.end as usize).min(masks.len());
        let live = masks[range.start as usize..end]
            .iter()
            .map(|mask| u64::from(mask.count_ones()))
            .sum::<u64>();
        live * RECORD_BYTES as u64
    }

    fn strip(&self, index: u64, entry: &Bytes) -> Option<Bytes> {
        let mask = *self.0.lock().get(index as usize)?;
        // An entry starts with the mask of the records that it still contains.
        let present = u16::from_le_bytes([entry[0], entry[1]]);
        let mut stripped = BytesMut::from(&mask.to_le_bytes()[..]);
        let mut at = 2;
        for bit in (0..RECORDS_PER_ENTRY)
            .map(|k| 1u16 << k)
            .filter(|bit| present & bit != 0)
        {
            if mask & bit != 0 {
                stripped.extend_from_slice(&entry[at..at + RECORD_BYTES]);
            }
            at += RECORD_BYTES;
        }
        (mask != 0).then(|| stripped.freeze())
    }
}

/// A store under load, and its appends in flight.
struct Load {
    storage: Storage,
    done: mpsc::Receiver<()>,
    done_sender: mpsc::SyncSender<()>,
    in_flight: usize,
    rng: Xorshift,
    written: u64,
    cleaned_at: u64,
    start: Instant,
    io_before: [u64; 2],
}

impl Load {
    fn new(dir: &Path) -> Load {
        let _ = std::fs::remove_dir_all(dir);
        let storage = Storage::open(dir, Options::default()).unwrap();
        let (done_sender, done) = mpsc::sync_channel(64);
        let start = Instant::now();
        let io_before = process_writes();
        let rng = Xorshift(0x9E37_79B9_7F4A_7C15);
        Load {
            storage,
            done,
            done_sender,
            in_flight: 0,
            rng,
            written: 0,
            cleaned_at: 0,
            start,
            io_before,
        }
    }

    fn log(&self) -> &dyn LogStore {
        &*self.storage.log
    }

    /// Starts an append without waiting for it.
    fn append(&mut self, group: GroupId, entries: Vec<Entry>) {
        self.written += entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        let done_sender = self.done_sender.clone();
        let done: Completion = Box::new(move |result| {
            result.unwrap();
            done_sender.send(()).unwrap();
        });
        self.log().append(group, entries, done);
        self.in_flight += 1;
    }

    fn wait(&mut self, in_flight: usize) {
        while self.in_flight > in_flight {
            self.done.recv().unwrap();
            self.in_flight -= 1;
        }
    }

    fn purge(&self, group: GroupId, first: u64) {
        self.log()
            .purge(group, first, Bytes::new(), Box::new(|result| result.unwrap()));
    }

    fn clean(&mut self) {
        if self.written - self.cleaned_at >= CLEAN_INTERVAL_BYTES {
            self.cleaned_at = self.written;
            self.log().clean(&mut || Ok(())).unwrap();
        }
    }

    fn report(mut self, name: &str, dir: &Path, live: u64) {
        self.wait(0);
        let seconds = self.start.elapsed().as_secs_f64();
        self.log().clean(&mut || Ok(())).unwrap();
        let metrics = self.storage.metrics();
        let ratio = |bytes: u64| bytes as f64 / self.written as f64;
        let written = metrics.written;
        let [syscall_bytes, device] = process_writes();
        println!(
            "| {name} | {:.1} | {:.2} | {:.2} | {:.3} | {:.2} | {:.2} | {:.2} | {:.2} | {:.0} | {} / {} | {:.2} |",
            self.written as f64 / 1e9,
            ratio(written.wal),
            ratio(written.flush - written.cold.min(written.flush)),
            ratio(written.compaction),
            ratio(written.cold),
            ratio(written.total()),
            ratio(syscall_bytes - self.io_before[0]),
            ratio(device - self.io_before[1]),
            self.written as f64 / 1e6 / seconds,
            metrics.sync_ns.quantile(0.5) / 1000,
            metrics.sync_ns.quantile(0.99) / 1000,
            dir_bytes(dir) as f64 / live.max(1) as f64,
        );
    }
}

fn measure_queue(dir: &Path, total: u64) {
    let mut load = Load::new(dir);
    (0..GROUPS).for_each(|group| load.log().open_group(GroupId(group), Durability::Synced).unwrap());
    let retained = total / 4;
    let entry = 64 * 1024 - 64;
    let mut next = 0;
    while load.written < total {
        for group in 0..GROUPS {
            let data = load.rng.fill(entry);
            load.append(GroupId(group), vec![Entry { index: next, data }]);
            load.wait(4 * MAX_IN_FLIGHT);
        }
        next += 1;
        let retained_entries = retained / u64::from(GROUPS) / entry as u64;
        if next > retained_entries && next.is_multiple_of(16) {
            (0..GROUPS).for_each(|group| load.purge(GroupId(group), next - retained_entries));
        }
        load.clean();
    }
    load.report("queue", dir, retained);
}

/// A workload that writes multi-record entries to one group.
struct Records {
    load: Load,
    live_records: Arc<LiveRecords>,
    next: u64,
}

impl Records {
    fn new(dir: &Path) -> Records {
        let load = Load::new(dir);
        let live_records = Arc::new(LiveRecords::default());
        load.log().open_group(GroupId(1), Durability::Synced).unwrap();
        load.log().set_liveness(GroupId(1), live_records.clone());
        Records {
            load,
            live_records,
            next: 0,
        }
    }

    /// Appends four entries whose records are all live.
    fn append(&mut self) {
        let entries = (0..4).map(|k| {
            let mut data = BytesMut::from(&u16::MAX.to_le_bytes()[..]);
            data.extend_from_slice(&self.load.rng.fill(RECORD_BYTES * RECORDS_PER_ENTRY));
            self.live_records.0.lock().push(u16::MAX);
            Entry {
                index: self.next + k,
                data: data.freeze(),
            }
        });
        let entries = entries.collect();
        self.next += 4;
        self.load.append(GroupId(1), entries);
        self.load.wait(MAX_IN_FLIGHT);
        let unpurged = UNPURGED_BYTES / (RECORD_BYTES * RECORDS_PER_ENTRY) as u64;
        if self.next.is_multiple_of(1024) && self.next > unpurged {
            self.load.purge(GroupId(1), self.next - unpurged);
        }
        self.load.clean();
    }

    fn report(self, name: &str, dir: &Path) {
        let live = self.live_records.live_bytes(0..self.next);
        self.load.report(name, dir, live);
    }
}

fn measure_mixed(dir: &Path, total: u64) {
    let mut records = Records::new(dir);
    let short = (1 << 30) / (RECORD_BYTES * RECORDS_PER_ENTRY) as u64;
    let mut expired = 0;
    while records.load.written < total {
        records.append();
        while expired + short < records.next {
            let mut mask = 0;
            for bit in 0..RECORDS_PER_ENTRY {
                mask |= u16::from(records.load.rng.next().is_multiple_of(10)) << bit;
            }
            records.live_records.0.lock()[expired as usize] = mask;
            expired += 1;
        }
    }
    records.report("mixed", dir);
}

fn measure_kv(dir: &Path, total: u64) {
    let mut records = Records::new(dir);
    let keys = total / 10 / RECORD_BYTES as u64;
    let mut locations: Vec<Option<(u32, u8)>> = vec![None; keys as usize];
    while records.load.written < total {
        let first = records.next;
        records.append();
        for index in first..records.next {
            for bit in 0..RECORDS_PER_ENTRY as u8 {
                let key = (records.load.rng.next() % keys) as usize;
                if let Some((entry, bit)) = locations[key].replace((index as u32, bit)) {
                    records.live_records.0.lock()[entry as usize] &= !(1 << bit);
                }
            }
        }
    }
    records.report("kv", dir);
}

/// Returns the kernel's counts of bytes written by this process, and of bytes in the pages that it dirtied.
fn process_writes() -> [u64; 2] {
    let io = std::fs::read_to_string("/proc/self/io").unwrap();
    ["wchar: ", "write_bytes: "].map(|name| {
        let line = io.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().parse().unwrap()
    })
}

fn dir_bytes(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let size_of_entry = |entry: std::fs::DirEntry| {
        if entry.file_type().unwrap().is_dir() {
            dir_bytes(&entry.path())
        } else if entry.file_name() == "ballast" {
            0
        } else {
            entry.metadata().map_or(0, |meta| meta.blocks() * 512)
        }
    };
    entries.map(size_of_entry).sum()
}

fn main() {
    let mut names = Vec::new();
    let mut total = 6 << 30;
    let mut args = std::env::args().skip(1);
    let dir = PathBuf::from(args.next().expect("a folder that may be removed"));
    while let Some(arg) = args.next() {
        match arg.as_str() {
            "--gb" => total = args.next().unwrap().parse::<u64>().unwrap() << 30,
            _ => names.push(arg),
        }
    }
    if names.is_empty() {
        names = ["queue", "mixed", "kv"].map(String::from).into();
    }
    println!(
        "bytes written / byte of entries, by cause; of them all as RocksDB counts, as the kernel counts writes and as it counts dirty pages"
    );
    println!(
        "| work | GB | WAL | flush | compaction | copies | all | written | dirtied | MB/s | sync p50 / p99 us | disk used / live |"
    );
    println!("|---|---|---|---|---|---|---|---|---|---|---|---|");
    for name in &names {
        match name.as_str() {
            "queue" => measure_queue(&dir, total),
            "mixed" => measure_mixed(&dir, total),
            "kv" => measure_kv(&dir, total),
            other => println!("{other} is no work"),
        }
    }
    let _ = std::fs::remove_dir_all(&dir);
}

//! Loads old messages from disk on reader threads. A consumer is served when its read completes, and the engine serves other
//! consumers in the meantime.

use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};
use mainstem_storage::{GroupId, LogStore, StorageError};

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;
use crate::machine::{CacheMiss, MissHistory, Position, is_remote_index};
use crate::readers::REPAIR_TIMEOUT;
use crate::tier::DOWNLOAD_RETRY_DELAY;
use crate::trusted_time::TrustedClock;
use crate::unpack::Unpacked;

/// Maximum concurrent disk reads per engine. A higher limit would make a request for a single message wait behind the consumers'
/// reads.
const MAX_CONCURRENT_READS: usize = 8;

/// Time budget for reading one delivery batch (slice) from disk. Once the budget is spent, the messages read so far are
/// delivered.
const READ_BUDGET_NS: u64 = 5_000_000;

/// Bytes prefetched for a consumer that reads the log sequentially, while its current batch is delivered.
const PREFETCH_BYTES: usize = 1 << 20;

/// Retry delay when the reader threads' queue is full.
const BUSY_RETRY_DELAY_NS: u64 = 2_000_000;

/// Data that must be read from disk before a consumer's next delivery batch (slice).
pub(super) enum DiskRead {
    /// Indexes of the log entries that hold the consumer's next messages, in delivery order.
    Entries(Vec<u64>),
    /// The uncached state machine rows that identify the consumer's next messages, and the number of bytes to read ahead.
    State(CacheMiss, usize),
}

/// Log entries read from disk for a delivery batch, by log index. `None` for an entry that no longer exists.
pub(super) type Entries = HashMap<u64, Option<Bytes>>;

/// The state of one consumer's disk reads.
#[derive(Default)]
pub(super) struct ReadState {
    /// Whether a reader thread is loading data for the consumer.
    pub(super) is_running: bool,
    /// The Kafka batch that a reader thread has just decompressed for the consumer.
    pub(super) decompressed: Option<Box<Decompressed>>,
    /// Index of the log entry that held the last message of the previous delivery batch.
    pub(super) last_index: u64,
    /// The cache misses of the current lookup of the consumer's next messages.
    pub(super) misses: Option<Box<MissHistory>>,
}

/// A decompressed Kafka batch, with the position of the message for which it was decompressed.
pub(super) struct Decompressed {
    position: Position,
    pub(super) batch: Unpacked,
}

impl Decompressed {
    pub(super) fn contains(&self, wanted: &Position) -> bool {
        self.position.index == wanted.index
            && self.position.ordinal == wanted.ordinal
            && self.batch.ordinal(wanted.part).is_some()
    }
}

/// An engine's running and queued disk reads.
#[derive(Default)]
pub(super) struct DiskReads {
    in_flight: usize,
    /// Reads that are queued until one of the running reads finishes.
    waiting: VecDeque<(ConsumerKey, DiskRead)>,
}

impl ConsumerEngine {
    /// Starts or queues a disk read for a consumer. The consumer is served when the read completes.
    pub(super) fn read_for(&mut self, key: ConsumerKey, request: DiskRead) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.read.is_running = true;
            match request {
                // A tiered storage download or a long index scan does not count towards `MAX_CONCURRENT_READS`, so that it does
                // not delay other consumers.
                DiskRead::State(CacheMiss::Block(block), _) => {
                    let download = self.parts.readers.tier().request(&block);
                    let inbox = self.parts.inbox.clone();
                    tokio::spawn(async move {
                        let is_cached = download.finish().await;
                        inbox.run(move |engine| {
                            if !is_cached {
                                engine.delay_delivery(key, DOWNLOAD_RETRY_DELAY.as_nanos() as u64);
                            }
                            engine.serve_after_read(key, Ok(Entries::default()));
                        });
                    });
                }
                DiskRead::State(missed, _) if missed.is_long_scan() => {
                    self.scan_then(missed, move |engine, scanned| {
                        if scanned.is_none() {
                            engine.delay_delivery(key, BUSY_RETRY_DELAY_NS);
                        }
                        engine.serve_after_read(key, scanned.unwrap_or(Ok(())).map(|()| Entries::default()));
                    });
                }
                request if self.reads.in_flight < MAX_CONCURRENT_READS => self.begin_read(key, request),
                request => self.reads.waiting.push_back((key, request)),
            }
        }
    }

    /// Resolves a cache miss that needs a long index scan, and then runs `then` on the engine. `then` gets `None` if too many
    /// reads are queued.
    fn scan_then(
        &self,
        missed: CacheMiss,
        then: impl FnOnce(&mut ConsumerEngine, Option<Result<(), StorageError>>) + Send + 'static,
    ) {
        let readers = self.parts.readers.clone();
        let machine = self.parts.machine.clone();
        let inbox = self.parts.inbox.clone();
        tokio::spawn(async move {
            let scanned = readers.scan(move || machine.fetch(&missed, 0)).await.ok();
            inbox.run(move |engine| then(engine, scanned));
        });
    }

    /// Decompresses a large Kafka batch on a reader thread, and then serves the consumer.
    pub(super) fn decompress_for(&mut self, key: ConsumerKey, position: Position, entry: Bytes) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.read.is_running = true;
        let readers = self.parts.readers.clone();
        let events = self.parts.events.clone();
        let inbox = self.parts.inbox.clone();
        let entries = Entries::from_iter([(position.index, Some(entry.clone()))]);
        tokio::spawn(async move {
            let unpacked = readers
                .decompress(move || Unpacked::at(&*events, &entry, &position))
                .await;
            let unpacked = unpacked
                .ok()
                .flatten()
                .map(|batch| Box::new(Decompressed { position, batch }));
            inbox.run(move |engine| {
                if unpacked.is_none() {
                    engine.delay_delivery(key, BUSY_RETRY_DELAY_NS);
                }
                if let Some(consumer) = engine.consumers.get_mut(&key) {
                    consumer.read.is_running = false;
                    consumer.read.decompressed = unpacked;
                    engine.serve_with(key, &entries);
                }
                if let Some(consumer) = engine.consumers.get_mut(&key) {
                    consumer.read.decompressed = None;
                }
            });
        });
    }

    fn begin_read(&mut self, key: ConsumerKey, request: DiskRead) {
        let parts = &self.parts;
        let group = GroupId(parts.group);
        let log = parts.log.clone();
        let machine = parts.machine.clone();
        let clock = parts.clock.clone();
        let inbox = parts.inbox.clone();
        // Prefetch only if no other read is running: concurrent consumers would evict each other's prefetched entries.
        let ahead = self
            .consumers
            .get(&key)
            .and_then(|active| active.prefetch_index(&request));
        let ahead = ahead.filter(|_| self.reads.in_flight == 0 && parts.readers.are_idle());
        let is_accepted = self.parts.readers.read(move || {
            let read = match request {
                DiskRead::Entries(indexes) => read_entries(&*log, group, &indexes, &clock),
                DiskRead::State(missed, ahead_bytes) => {
                    machine.fetch(&missed, ahead_bytes).map(|()| Entries::default())
                }
            };
            inbox.run(move |engine| engine.on_read_complete(key, read));
            if let Some(from) = ahead {
                read_ahead(&*log, group, from);
            }
        });
        if is_accepted {
            self.reads.in_flight += 1;
        } else if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.read.is_running = false;
            self.delay_delivery(key, BUSY_RETRY_DELAY_NS);
            self.arm_timer(key);
        }
    }

    /// Loads the state machine rows of a cache miss on a reader thread, and then runs `then` on the engine. If too many reads are
    /// queued, `then` is dropped.
    pub(super) fn read_then(
        &self,
        (missed, ahead_bytes): (CacheMiss, usize),
        then: impl FnOnce(&mut ConsumerEngine) + Send + 'static,
    ) {
        if missed.is_long_scan() {
            return self.scan_then(missed, move |engine, scanned| {
                if scanned.is_some() {
                    then(engine);
                }
            });
        }
        let machine = self.parts.machine.clone();
        let inbox = self.parts.inbox.clone();
        self.parts.readers.read(move || {
            // Ignore a read error here: the lookup is repeated, and reports the error.
            let _ = machine.fetch(&missed, ahead_bytes);
            inbox.run(then);
        });
    }

    fn on_read_complete(&mut self, key: ConsumerKey, read: Result<Entries, StorageError>) {
        // The subtraction saturates, because a previous engine may have started this read.
        self.reads.in_flight = self.reads.in_flight.saturating_sub(1);
        if let Some((next, request)) = self.reads.waiting.pop_front() {
            self.begin_read(next, request);
        }
        let repairs = self.parts.readers.repairs();
        if !read.as_ref().is_err_and(StorageError::is_damage) || !repairs.are_pending() {
            return self.serve_after_read(key, read);
        }
        // The consumer reads again after the damaged data is repaired, and holds no reader thread meanwhile.
        let (repairs, inbox) = (repairs.clone(), self.parts.inbox.clone());
        tokio::spawn(async move {
            repairs.wait_until_served(REPAIR_TIMEOUT).await;
            inbox.run(move |engine| engine.serve_after_read(key, Ok(Entries::default())));
        });
    }

    fn serve_after_read(&mut self, key: ConsumerKey, read: Result<Entries, StorageError>) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.read.is_running = false;
        match read {
            Ok(entries) => self.serve_with(key, &entries),
            Err(error) => {
                self.on_read_error(key, &error);
                self.arm_timer(key);
            }
        }
    }
}

impl Consumer {
    /// Returns the log index to prefetch from, if the consumer is reading the log sequentially.
    fn prefetch_index(&self, request: &DiskRead) -> Option<u64> {
        let DiskRead::Entries(indexes) = request else {
            return None;
        };
        let first = *indexes.first()?;
        let last = *indexes.last()?;
        let is_next = self.read.last_index.checked_add(1) == Some(first);
        let is_contiguous = last.checked_sub(first) == Some(indexes.len() as u64 - 1);
        (is_next && is_contiguous).then_some(last + 1)
    }
}

/// Prefetches entries into the log's cache. Errors are ignored; they surface when the entry is needed.
fn read_ahead(log: &dyn LogStore, group: GroupId, from: u64) {
    let mut bytes = 0;
    for entry in (from..).map_while(|index| log.get(group, index).ok()) {
        bytes += entry.len();
        if bytes >= PREFETCH_BYTES {
            break;
        }
    }
}

/// Reads the log entries at `indexes` until the time budget is spent. Always reads at least one entry.
fn read_entries(
    log: &dyn LogStore,
    group: GroupId,
    indexes: &[u64],
    clock: &TrustedClock,
) -> Result<Entries, StorageError> {
    let end = clock.steady() + READ_BUDGET_NS;
    let mut entries = Entries::with_capacity(indexes.len());
    // Skip tiered storage blocks, which the log would report as missing. The repeated lookup downloads an evicted block again.
    for &index in indexes.iter().filter(|index| !is_remote_index(**index)) {
        if !entries.is_empty() && clock.steady() > end {
            break;
        }
        let entry = match log.get(group, index) {
            Ok(stored) => Some(mainstem_raft::payload(&stored)),
            Err(StorageError::Missing { .. }) => None,
            // The messages before a damaged one are delivered. The next read reports the error.
            Err(_) if !entries.is_empty() => break,
            Err(error) => return Err(error),
        };
        entries.insert(index, entry);
    }
    Ok(entries)
}

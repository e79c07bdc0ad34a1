//! Threads that read the disk, so that the streams runtime never waits for it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use crossbeam::channel::{Sender, bounded};
use mainstem_core::limits::Limit;
use mainstem_storage::StorageError;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::error::Error;
use crate::from_storage;
use crate::integrity::RepairRequests;
use crate::machine::{CacheMiss, GroupMachine, MissHistory, Scan, View};
use crate::tier::{DOWNLOAD_WAIT, Tier};

/// Maximum queued reads. Further ones are refused, and may be retried by the caller.
const MAX_QUEUED_READS: usize = 1024;
/// Maximum time that a read waits for the repair of a damaged entry.
pub(crate) const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);

type ReadJob = Box<dyn FnOnce() + Send>;

/// A thread pool that starts disk reads in FIFO order.
#[derive(Clone)]
pub(crate) struct Readers(Arc<Pool>);

struct Pool {
    /// `None` once closed.
    reads: ArcSwapOption<Sender<ReadJob>>,
    /// Number of reads that are queued or running.
    in_flight: Arc<AtomicUsize>,
    /// One receiver per thread, signalled when it exits.
    ended: Mutex<Vec<oneshot::Receiver<()>>>,
    /// At most a quarter of the threads decompress, so that the others remain free for the disk.
    decompressing: Arc<Semaphore>,
    /// The same share for deferred scans, which can take seconds.
    scanning: Arc<Semaphore>,
    repairs: RepairRequests,
    tier: Arc<Tier>,
    /// Runs the reads of a pool that has no threads of its own.
    runtime: Option<Handle>,
}

/// Counts one read as in flight until it is dropped.
struct InFlightGuard(Arc<AtomicUsize>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Readers {
    /// With 0 threads, reads run on the blocking pool of the current runtime.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub(crate) fn start(threads: usize, tier: Arc<Tier>) -> io::Result<Self> {
        let (sender, receiver) = bounded::<ReadJob>(MAX_QUEUED_READS);
        let mut all_ended = Vec::new();
        for _ in 0..threads {
            let (end, ended) = oneshot::channel();
            let receiver = receiver.clone();
            let builder = thread::Builder::new().stack_size(mainstem_core::profile::STACK_BYTES);
            builder.name("reader".into()).spawn(move || {
                receiver.into_iter().for_each(|read| read());
                // The receiver is gone if the service was dropped.
                let _ = end.send(());
            })?;
            all_ended.push(ended);
        }
        Ok(Self(Arc::new(Pool {
            reads: ArcSwapOption::from_pointee(sender),
            in_flight: Arc::default(),
            ended: Mutex::new(all_ended),
            repairs: RepairRequests::default(),
            tier,
            runtime: (threads == 0).then(Handle::current),
            decompressing: Arc::new(Semaphore::new(threads.div_ceil(4).max(1))),
            scanning: Arc::new(Semaphore::new(threads.div_ceil(4).max(1))),
        })))
    }

    /// Refuses new reads, and waits for the queued ones to finish.
    pub(crate) async fn close(&self) {
        self.0.reads.store(None);
        let ended = std::mem::take(&mut *self.0.ended.lock());
        for ended in ended {
            let _ = ended.await;
        }
    }

    /// Whether no read is queued or running.
    pub(crate) fn are_idle(&self) -> bool {
        self.0.in_flight.load(Ordering::Relaxed) == 0
    }

    /// Queues a read. Returns false if the queue is full or closed.
    pub(crate) fn read(&self, read: impl FnOnce() + Send + 'static) -> bool {
        self.read_then(read, drop)
    }

    /// Queues a read and passes its result to `then`. The read stops counting as in flight first, so a caller that continues at
    /// once can find the pool idle.
    fn read_then<R>(
        &self,
        read: impl FnOnce() -> R + Send + 'static,
        then: impl FnOnce(R) + Send + 'static,
    ) -> bool {
        self.0.in_flight.fetch_add(1, Ordering::Relaxed);
        let in_flight = InFlightGuard(Arc::clone(&self.0.in_flight));
        let job = move || {
            let found = read();
            drop(in_flight);
            then(found);
        };
        let reads = self.0.reads.load();
        let Some(reads) = reads.as_ref() else { return false };
        if let Some(runtime) = &self.0.runtime {
            runtime.spawn_blocking(job);
            return true;
        }
        let queued = reads.try_send(Box::new(job));
        queued
            .inspect_err(|_| Limit::PendingReads.report("refused a read, because too many wait for the disk"))
            .is_ok()
    }

    /// Runs a read on the pool and waits for its result.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        read: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (reply_tx, reply) = oneshot::channel();
        // The caller may have stopped waiting.
        if self.read_then(read, move |found| drop(reply_tx.send(found))) {
            reply.await.map_err(|_| Error::NotAvailable)
        } else {
            Err(Error::TooManyRequests)
        }
    }

    pub(crate) fn tier(&self) -> &Arc<Tier> {
        &self.0.tier
    }

    pub(crate) fn repairs(&self) -> &RepairRequests {
        &self.0.repairs
    }

    /// Like [`run`](Self::run), for a read of the log. If it meets damage, it is repeated after the repair, and holds no thread
    /// meanwhile.
    pub(crate) async fn read_log<R: Send + 'static>(
        &self,
        read: impl Fn() -> Result<R, StorageError> + Send + 'static,
    ) -> Result<R, Error> {
        let (mut found, read) = self.run(move || (read(), read)).await?;
        if found.as_ref().is_err_and(StorageError::is_damage) {
            Box::pin(self.repairs().wait_until_served(REPAIR_TIMEOUT)).await;
            found = self.run(read).await?;
        }
        found.map_err(from_storage)
    }

    /// Runs CPU-bound work on a large batch. Calls start in order.
    pub(crate) async fn decompress<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        let permit = Arc::clone(&self.0.decompressing).acquire_owned().await;
        self.run(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    /// Returns a scan's result. Deferred scans run on the pool, and start in order.
    pub(crate) async fn finish<R: Send + 'static>(&self, scan: Scan<R>) -> Result<R, Error> {
        if matches!(scan, Scan::Done(_)) {
            return scan.finish().map_err(from_storage);
        }
        self.scan(move || scan.finish()).await?.map_err(from_storage)
    }

    /// Runs work that visits many subjects. Calls start in order.
    pub(crate) async fn scan<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        let permit = Arc::clone(&self.0.scanning).acquire_owned().await;
        self.run(move || {
            let _permit = permit;
            work()
        })
        .await
    }

    /// Runs a lookup on a group's state without holding its lock during I/O. Cache misses are loaded on a reader thread, and the
    /// lookup is repeated. If it needs downloads for longer than [`DOWNLOAD_WAIT`], it fails, and they continue for its next attempt.
    pub(crate) async fn lookup<R>(
        &self,
        machine: &Arc<GroupMachine>,
        mut query: impl FnMut(&mut View) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let mut misses = MissHistory::default();
        let mut deadline = None;
        loop {
            let (found, missed) = machine.read_with_misses(!misses.needs_disk(), &mut query);
            let Some(missed) = missed else { return found };
            if let CacheMiss::Block(request) = &missed {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + DOWNLOAD_WAIT);
                let download = Box::pin(timeout_at(deadline, self.tier().request(request).finish()));
                if download.await != Ok(true) || Instant::now() >= deadline {
                    return Err(Error::NotAvailable);
                }
                continue;
            }
            let Some(ahead_bytes) = misses.record(&missed) else {
                return Err(Error::TooManyRequests);
            };
            let machine = Arc::clone(machine);
            let is_long_scan = missed.is_long_scan();
            let fetch = move || machine.fetch(&missed, ahead_bytes);
            if is_long_scan {
                self.scan(fetch).await?.map_err(from_storage)?;
            } else {
                self.read_log(fetch).await?;
            }
        }
    }
}

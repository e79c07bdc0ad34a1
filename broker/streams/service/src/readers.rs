//! Threads that read the disk, so that the streams runtime never waits for it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use arc_swap::ArcSwapOption;
use crossbeam::channel::{Sender, bounded};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::error::Error;
use crate::from_storage;
use crate::machine::{GroupMachine, Misses, View};

/// Reads that may wait; those beyond are refused, or tried again.
const MAX_WAITING: usize = 1024;

type Read = Box<dyn FnOnce() + Send>;

/// Threads that read, in the order in which they are asked.
#[derive(Clone)]
pub(crate) struct Readers(Arc<Pool>);

struct Pool {
    /// `None`: closed.
    reads: ArcSwapOption<Sender<Read>>,
    /// Reads that wait, or are being done.
    under_way: Arc<AtomicUsize>,
    /// Told when a thread has ended.
    ended: Mutex<Vec<oneshot::Receiver<()>>>,
    /// At most a quarter of the threads decompress, so that the others remain free for the disk.
    decompressing: Arc<Semaphore>,
}

/// Counts as a read until it is dropped.
struct UnderWay(Arc<AtomicUsize>);

impl Drop for UnderWay {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Readers {
    /// # Errors
    /// The system has no thread left.
    pub(crate) fn start(threads: usize) -> io::Result<Self> {
        let (sender, receiver) = bounded::<Read>(MAX_WAITING);
        let mut all_ended = Vec::new();
        for _ in 0..threads {
            let (end, ended) = oneshot::channel();
            let receiver = receiver.clone();
            thread::Builder::new().name("reader".into()).spawn(move || {
                receiver.into_iter().for_each(|read| read());
                // Nobody waits where the service was dropped.
                let _ = end.send(());
            })?;
            all_ended.push(ended);
        }
        Ok(Self(Arc::new(Pool {
            reads: ArcSwapOption::from_pointee(sender),
            under_way: Arc::default(),
            ended: Mutex::new(all_ended),
            decompressing: Arc::new(Semaphore::new(threads.div_ceil(4))),
        })))
    }

    /// Takes nothing more. Returns when all that was asked for is read.
    pub(crate) async fn close(&self) {
        self.0.reads.store(None);
        let ended = std::mem::take(&mut *self.0.ended.lock());
        for ended in ended {
            let _ = ended.await;
        }
    }

    /// Nothing is being read, and nothing waits.
    pub(crate) fn are_idle(&self) -> bool {
        self.0.under_way.load(Ordering::Relaxed) == 0
    }

    /// Has a thread read something. False: too many wait.
    pub(crate) fn read(&self, read: impl FnOnce() + Send + 'static) -> bool {
        self.read_then(read, drop)
    }

    /// The read is over before `then` tells of it: who goes on at once does not take it for another's.
    fn read_then<R>(
        &self,
        read: impl FnOnce() -> R + Send + 'static,
        then: impl FnOnce(R) + Send + 'static,
    ) -> bool {
        self.0.under_way.fetch_add(1, Ordering::Relaxed);
        let under_way = UnderWay(Arc::clone(&self.0.under_way));
        let both = move || {
            let found = read();
            drop(under_way);
            then(found);
        };
        let reads = self.0.reads.load();
        reads
            .as_ref()
            .is_some_and(|reads| reads.try_send(Box::new(both)).is_ok())
    }

    /// The same for whoever awaits what was read.
    pub(crate) async fn ask<R: Send + 'static>(
        &self,
        read: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        let (tell, answer) = oneshot::channel();
        // Who asked may be gone.
        match self.read_then(read, move |found| drop(tell.send(found))) {
            true => answer.await.map_err(|_| Error::NotAvailable),
            false => Err(Error::TooManyRequests),
        }
    }

    /// Runs CPU-bound work on a large batch. Calls start in order.
    pub(crate) async fn decompress<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        let turn = Arc::clone(&self.0.decompressing).acquire_owned().await;
        self.ask(move || {
            let _turn = turn;
            work()
        })
        .await
    }

    /// Looks at a group's state without holding it up: what that needs of the disk is read with the state free, and then it is
    /// looked again.
    pub(crate) async fn look<R>(
        &self,
        machine: &Arc<GroupMachine>,
        mut look: impl FnMut(&mut View) -> Result<R, Error>,
    ) -> Result<R, Error> {
        let mut misses = Misses::default();
        loop {
            let (found, missed) = machine.glance(&mut look);
            let Some(missed) = missed else { return found };
            let Some(ahead_bytes) = misses.note(&missed) else {
                return machine.with(look);
            };
            let machine = Arc::clone(machine);
            self.ask(move || machine.fetch(&missed, ahead_bytes))
                .await?
                .map_err(from_storage)?;
        }
    }
}

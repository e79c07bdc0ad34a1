//! A small pool of threads for password hashes, which take up to a tenth of a second each.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;

use crossbeam::channel::{Sender, bounded};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::HashCheck;

/// Maximum queued checks: enough for all devices of a site to reconnect at once.
const MAX_QUEUED_CHECKS: usize = 16_384;

type Job = Box<dyn FnOnce() + Send>;

/// Threads that compute password hashes. Jobs run newest first: under a backlog, the latest client is the most likely to be
/// still connected.
#[derive(Clone)]
pub struct HashPool {
    waiting: Arc<Mutex<VecDeque<Job>>>,
    /// Carries one wake-up per queued job.
    wakeups: Sender<()>,
}

impl HashPool {
    /// Starts `threads` threads, which exit when the last handle to the pool is dropped.
    ///
    /// # Errors
    /// A thread cannot be spawned.
    pub fn start(threads: usize) -> std::io::Result<Self> {
        let (wakeups, woken) = bounded(MAX_QUEUED_CHECKS);
        let waiting = Arc::new(Mutex::new(VecDeque::<Job>::new()));
        for index in 0..threads.max(1) {
            let woken = woken.clone();
            let waiting = Arc::clone(&waiting);
            let next = move || waiting.lock().pop_back();
            thread::Builder::new()
                .name(format!("hash-{index}"))
                .spawn(move || woken.iter().filter_map(|()| next()).for_each(|job| job()))?;
        }
        Ok(Self { waiting, wakeups })
    }

    /// Queues a password check. The receiver fails if the check is evicted as the oldest in a full queue.
    pub fn verify(&self, check: HashCheck) -> oneshot::Receiver<bool> {
        self.run(move || check.is_correct())
    }

    /// Queues any similarly slow work.
    pub fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
        let (reply, receiver) = oneshot::channel();
        let job = Box::new(move || {
            // Skip the hash if the client has disconnected.
            if !reply.is_closed() {
                let _ = reply.send(work());
            }
        });
        let mut waiting = self.waiting.lock();
        waiting.push_back(job);
        // If the queue is full, evict the oldest job; the new one reuses its wake-up.
        let evicted = self.wakeups.try_send(()).is_err().then(|| waiting.pop_front());
        drop(waiting);
        drop(evicted);
        receiver
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::super::password::VerifiedPassword;
    use super::*;

    #[tokio::test]
    async fn accepts_only_the_correct_password() {
        let hash = bcrypt::hash("secret", 4).unwrap();
        let pool = HashPool::start(1).unwrap();
        for (hash, presented, is_right) in [
            (&hash[..], "secret", true),
            (&hash, "other", false),
            ("no hash", "other", false),
        ] {
            let check = HashCheck::new(hash, presented, &VerifiedPassword::default()).unwrap();
            assert_eq!(pool.verify(check).await, Ok(is_right));
        }
    }

    #[tokio::test]
    async fn newest_job_runs_first_and_oldest_is_evicted() {
        let pool = HashPool::start(1).unwrap();
        let (go, stop) = sync_channel::<()>(0);
        let (started, begun) = oneshot::channel();
        let first = pool.run(move || (started.send(()), stop.recv()));
        begun.await.unwrap();
        let done = Arc::new(Mutex::new(Vec::new()));
        let job = |number| {
            let done = Arc::clone(&done);
            pool.run(move || done.lock().push(number))
        };
        let mut waiting: Vec<_> = (0..MAX_QUEUED_CHECKS + 2).map(job).collect();
        for evicted in waiting.drain(..2) {
            assert!(evicted.await.is_err());
        }
        drop(go);
        first.await.unwrap().0.unwrap();
        for reply in waiting {
            reply.await.unwrap();
        }
        let newest_first: Vec<_> = (2..MAX_QUEUED_CHECKS + 2).rev().collect();
        assert_eq!(*done.lock(), newest_first);
    }
}

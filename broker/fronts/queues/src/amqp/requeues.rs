//! Remembers the readers that have just ended, so that a get or a purge does not miss the messages that they give back.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mainstem_queues::Backend;
use mainstem_streams::command::StreamId;
use mainstem_streams::{LeaderLocation, StreamRef};
use parking_lot::Mutex;

/// Limits [`RecentRequeues::wait`].
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for the in-flight messages of an ended reader to return to their queue. A get that finds the queue empty meanwhile
/// retries.
const REQUEUE_WINDOW: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of entries at which the expired ones are pruned.
const PRUNE_THRESHOLD: usize = 1_024;

/// The queues for which a reader on this node has recently ended, and whose messages may still be requeued.
#[derive(Default)]
pub struct RecentRequeues(Mutex<HashMap<StreamId, Instant>>);

impl RecentRequeues {
    /// Records that a reader of the queue has ended.
    pub fn record(&self, store: &Backend, queue: &StreamRef) {
        // A local leader requeues the messages before it handles any later request.
        if store.streams.cluster().leader_location(queue) == LeaderLocation::Local {
            return;
        }
        let mut ended = self.0.lock();
        if ended.len() >= PRUNE_THRESHOLD {
            ended.retain(|_, at| at.elapsed() < REQUEUE_WINDOW);
        }
        ended.insert(queue.id(), Instant::now());
    }

    /// Waits until the in-flight messages of recently ended readers are back in the queue, or until the timeout.
    pub async fn wait(&self, store: &Backend, queue: &StreamRef) {
        if !self.contains(queue) {
            return;
        }
        // A publish that is still committing may yet be delivered to the reader that has ended.
        store
            .streams
            .publishing()
            .await_prior_publishes(queue.account(), queue.name())
            .await;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline
            && store
                .queues
                .counts(queue)
                .await
                .is_ok_and(|counts| counts.unacked > 0)
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn contains(&self, queue: &StreamRef) -> bool {
        let ended = self.0.lock();
        ended
            .get(&queue.id())
            .is_some_and(|at| at.elapsed() < REQUEUE_WINDOW)
    }
}

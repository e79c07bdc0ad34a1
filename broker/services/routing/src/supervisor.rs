//! Supervises the tasks that copy messages while this node leads a stream: republishing, mirrors, sources and `mainstem.to`.

use std::hash::Hash;
use std::time::Duration;

use foldhash::HashMap;
use mainstem_core::retry::Backoff;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

pub const MIN_BACKOFF: Duration = Duration::from_millis(20);
pub const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// The backoff between a copy task's retries. The task logs that it is stalled once the delay reaches the maximum.
pub const BACKOFF: Backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
/// Minimum interval between a task's warnings of one kind.
pub const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// One running task per key, each with a state `S` that its owner can inspect. Dropping the supervisor aborts all tasks.
pub struct Supervisor<K, S = ()> {
    tasks: JoinSet<()>,
    running: HashMap<K, Running<S>>,
}

struct Running<S> {
    state: S,
    /// Dropping this sender stops the task. The channel closes when the task ends.
    stop: oneshot::Sender<()>,
}

impl<K, S> Default for Supervisor<K, S> {
    fn default() -> Self {
        Self {
            tasks: JoinSet::new(),
            running: HashMap::default(),
        }
    }
}

impl<K: Copy + Eq + Hash, S: Clone> Supervisor<K, S> {
    /// Stops the tasks that `keep` rejects, and forgets those that have ended. Returns the states of both.
    pub fn retain(&mut self, keep: impl Fn(&K, &S) -> bool) -> Vec<S> {
        while self.tasks.try_join_next().is_some() {}
        self.running
            .extract_if(|key, task| task.stop.is_closed() || !keep(key, &task.state))
            .map(|(_, task)| task.state)
            .collect()
    }

    pub fn contains(&self, key: K) -> bool {
        self.running.contains_key(&key)
    }

    /// Starts a task that is cancelled when it is stopped.
    pub(crate) fn start(&mut self, key: K, state: S, task: impl Future<Output = ()> + Send + 'static) {
        let task = Box::pin(task);
        self.start_graceful(key, state, |stopped| async move {
            futures_util::future::select(stopped, task).await;
        });
    }

    /// Starts a task that must end by itself once the receiver that it is given completes.
    pub fn start_graceful<F>(&mut self, key: K, state: S, task: impl FnOnce(oneshot::Receiver<()>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (stop, stopped) = oneshot::channel();
        self.spawn(task(stopped));
        self.running.insert(key, Running { state, stop });
    }

    /// Runs a one-off task, which has no key.
    pub(crate) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Waits until any task ends.
    pub async fn task_ended(&mut self) {
        if self.tasks.join_next().await.is_none() {
            std::future::pending().await
        }
    }

    pub(crate) fn states(&self) -> HashMap<K, S> {
        self.running
            .iter()
            .map(|(key, task)| (*key, task.state.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn ended_and_rejected_tasks_are_removed() {
        let mut supervisor = Supervisor::default();
        supervisor.start(1, "ends", async {});
        supervisor.start(2, "runs", std::future::pending());
        supervisor.task_ended().await;
        assert_eq!(supervisor.retain(|_, _| true), ["ends"]);
        assert!(!supervisor.contains(1) && supervisor.contains(2));
        assert_eq!(supervisor.retain(|_, _| false), ["runs"]);
        supervisor.task_ended().await;
        assert_eq!(supervisor.task_ended().now_or_never(), None);
    }

    #[tokio::test]
    async fn graceful_task_finishes_after_it_is_stopped() {
        let mut supervisor = Supervisor::default();
        let (finish, finished) = oneshot::channel();
        supervisor.start_graceful(1, (), |stopped| async move {
            let _ = stopped.await;
            finish.send(()).unwrap();
        });
        supervisor.retain(|_, _| false);
        finished.await.unwrap();
    }
}

//! Freeing space, on a thread of its own.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use mainstem_raft::Group;
use mainstem_storage::{GroupId, LogStore, Pin, StateStore, StorageError};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// What the thread works with.
pub(crate) struct Parts {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    /// The groups that there are now.
    pub(crate) groups: Box<dyn Fn() -> Vec<Arc<Group>> + Send>,
    pub(crate) every: Duration,
}

/// Groups that have stopped, and what keeps all that their rows may need.
type Failed = BTreeMap<GroupId, Pin>;

/// The running thread.
pub(crate) struct Cleaner {
    stop: SyncSender<()>,
    ended: oneshot::Receiver<()>,
    _thread: JoinHandle<()>,
}

impl Cleaner {
    /// Starts it. `runtime` is where groups are asked.
    pub(crate) fn start(parts: Parts, runtime: Handle) -> std::io::Result<Self> {
        let (stop, stopped) = sync_channel(1);
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("cleaner".into())
            .spawn(move || {
                let mut failed = Failed::new();
                let (mut interval, mut applied) = (parts.every, 0);
                while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(interval) {
                    parts.clean(&runtime, &mut failed);
                    interval = parts.interval(&mut applied);
                }
                drop(parts);
                // Nobody waits where the service was dropped.
                let _ = end.send(());
            })?;
        Ok(Self {
            stop,
            ended,
            _thread: thread,
        })
    }

    /// Ends it after what it is at.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        let _ = self.ended.await;
    }
}

impl Parts {
    /// Cleans more often while the log grows on a disk that could fill up between two cleanings.
    fn interval(&self, applied: &mut u64) -> Duration {
        let now = (self.groups)().iter().map(|group| group.metrics().applied).sum();
        let grows = std::mem::replace(applied, now) != now;
        if grows && self.log.room().is_low() {
            self.every / 8
        } else {
            self.every
        }
    }

    fn clean(&self, runtime: &Handle, failed: &mut Failed) {
        if let Err(error) = self.keep_failed(failed) {
            tracing::warn!(%error, "log compaction failed; will retry");
            return;
        }
        let mut checkpoint = || self.checkpoint(runtime, failed);
        match self.log.clean(&mut checkpoint) {
            Ok(cleaned) if cleaned.segments_freed > 0 => {
                tracing::debug!(
                    segments = cleaned.segments_freed,
                    freed_bytes = cleaned.bytes_freed,
                    copied_bytes = cleaned.bytes_copied,
                    "cleaned"
                );
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "log compaction failed; will retry"),
        }
    }

    /// The rows of a group that has stopped stay as they are. It must not keep the others from being cleaned.
    fn keep_failed(&self, failed: &mut Failed) -> Result<(), StorageError> {
        let mut now = (self.groups)();
        now.retain(|group| group.failure().is_some());
        failed.retain(|id, _| now.iter().any(|group| group.id() == *id));
        for group in now {
            if let Entry::Vacant(place) = failed.entry(group.id()) {
                place.insert(self.log.pin(group.id())?);
            }
        }
        Ok(())
    }

    fn checkpoint(&self, runtime: &Handle, failed: &Failed) -> Result<(), StorageError> {
        for group in (self.groups)() {
            // One that stopped just now is kept from the next time on.
            if group.failure().is_none() || !failed.contains_key(&group.id()) {
                runtime.block_on(group.checkpoint())?;
            }
        }
        self.state.flush()
    }
}

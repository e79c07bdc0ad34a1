//! The thread that reclaims log segments.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded, select};
use mainstem_raft::Group;
use mainstem_storage::{GroupId, LogStore, Pin, StateStore, StorageError};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Time after which a pass stops waiting for a checkpoint while entries are damaged.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between the ticks of an idle cleaner, which notice a disk that another process has filled.
const IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// Interval between flushes of a state that has changed. A crash replays all later entries, and damage in one of those stops a
/// node that has no other copy.
const FLUSH_INTERVAL: Duration = Duration::from_secs(300);

/// Ends the sleep of an idle cleaner.
#[derive(Clone)]
pub(crate) struct CleanerWaker {
    sender: Sender<()>,
    receiver: Receiver<()>,
}

impl Default for CleanerWaker {
    fn default() -> Self {
        let (sender, receiver) = bounded(1);
        Self { sender, receiver }
    }
}

impl CleanerWaker {
    pub(crate) fn wake(&self) {
        // A full channel already holds a signal.
        let _ = self.sender.try_send(());
    }
}

/// The cleaner thread's inputs.
pub(crate) struct CleanerParts {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    /// Returns the current groups.
    pub(crate) groups: Box<dyn Fn() -> Vec<Arc<Group>> + Send>,
    /// Periodic work that needs no timer of its own. It runs before each pass, even one that is skipped, and returns whether
    /// it needs the next tick.
    pub(crate) on_tick: Box<dyn FnMut() -> bool + Send>,
    pub(crate) waker: CleanerWaker,
    pub(crate) base_interval: Duration,
}

/// Failed groups, each with a pin that keeps the log data that its state rows may still refer to.
type FailedGroupPins = BTreeMap<GroupId, Pin>;

/// Handle to the cleaner thread.
pub(crate) struct Cleaner {
    stop: Sender<()>,
    ended: oneshot::Receiver<()>,
    _thread: JoinHandle<()>,
}

impl Cleaner {
    /// Starts the thread. It runs group checkpoints on `runtime`.
    pub(crate) fn start(mut parts: CleanerParts, runtime: Handle) -> std::io::Result<Self> {
        let (stop, stopped) = bounded(1);
        let (end, ended) = oneshot::channel();
        let thread = std::thread::Builder::new()
            .name("cleaner".into())
            .spawn(move || {
                let mut failed = FailedGroupPins::new();
                let mut interval = parts.base_interval;
                let mut applied = 0;
                let mut cleaned_at = Vec::new();
                let mut unflushed_since = None;
                while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(interval) {
                    let needs_tick = (parts.on_tick)();
                    let positions = parts.log_positions();
                    if positions != cleaned_at {
                        unflushed_since.get_or_insert_with(Instant::now);
                    }
                    if unflushed_since
                        .take_if(|since| since.elapsed() >= FLUSH_INTERVAL)
                        .is_some()
                        && parts.log.is_full().is_none()
                        && let Err(error) = parts.checkpoint(&runtime, &failed)
                    {
                        tracing::warn!(%error, "cannot flush the state");
                    }
                    if positions != cleaned_at || parts.log.integrity().has_cleaning_left() {
                        cleaned_at = positions;
                        parts.clean(&runtime, &mut failed);
                    } else if !needs_tick {
                        select! {
                            recv(stopped) -> _ => break,
                            recv(parts.waker.receiver) -> _ => {}
                            default(IDLE_INTERVAL) => {}
                        }
                    }
                    interval = parts.next_interval(&mut applied);
                }
                drop(parts);
                // The receiver is gone if the service was dropped.
                let _ = end.send(());
            })?;
        Ok(Self {
            stop,
            ended,
            _thread: thread,
        })
    }

    /// Stops the thread after its current pass.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        let _ = self.ended.await;
    }
}

impl CleanerParts {
    /// The first unpurged and the next unapplied index of each group. Nothing dies while these stay the same.
    fn log_positions(&self) -> Vec<Range<u64>> {
        let position = |group: &Arc<Group>| self.log.bounds(group.id()).first..group.metrics().applied;
        (self.groups)().iter().map(position).collect()
    }

    /// Returns the delay until the next pass. It is shorter while the log grows on a disk that could fill up between two passes.
    fn next_interval(&self, applied: &mut u64) -> Duration {
        let total = (self.groups)().iter().map(|group| group.metrics().applied).sum();
        let grows = std::mem::replace(applied, total) != total;
        if grows && self.log.free_space().is_low() {
            self.base_interval / 8
        } else {
            self.base_interval
        }
    }

    fn clean(&self, runtime: &Handle, failed: &mut FailedGroupPins) {
        if let Err(error) = self.pin_failed(failed) {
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

    /// Pins the log of each failed group. Such a group cannot checkpoint, which must not block cleaning for the others.
    fn pin_failed(&self, failed: &mut FailedGroupPins) -> Result<(), StorageError> {
        let mut failed_groups = (self.groups)();
        failed_groups.retain(|group| group.failure().is_some());
        failed.retain(|id, _| failed_groups.iter().any(|group| group.id() == *id));
        for group in failed_groups {
            if let Entry::Vacant(slot) = failed.entry(group.id()) {
                slot.insert(self.log.pin(group.id())?);
            }
        }
        Ok(())
    }

    fn checkpoint(&self, runtime: &Handle, failed: &FailedGroupPins) -> Result<(), StorageError> {
        for group in (self.groups)() {
            // A group that has only just failed has no pin yet, so it is skipped only from the next pass on.
            if group.failure().is_none() || !failed.contains_key(&group.id()) {
                runtime.block_on(self.checkpoint_group(&group))?;
            }
        }
        self.state.flush()
    }

    /// A group may be waiting for a repair, which in turn waits for the end of the pass.
    async fn checkpoint_group(&self, group: &Group) -> Result<(), StorageError> {
        if !self.log.integrity().has_met_damage() {
            return group.checkpoint().await;
        }
        let checkpoint = tokio::time::timeout(CHECKPOINT_TIMEOUT, group.checkpoint()).await;
        checkpoint
            .map_err(|_| StorageError::Io(format!("the checkpoint of group {} timed out", group.id().0)))?
    }
}

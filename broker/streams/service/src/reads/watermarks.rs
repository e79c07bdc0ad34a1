//! Notifies readers when the high watermark (last sequence) of a stream advances.
//!
//! Apply only signals that something changed, and only while some stream is watched. A separate task finds the changed streams
//! and wakes their readers, so the cost of apply does not depend on their number.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use crate::command::StreamId;
use crate::machine::GroupMachine;

/// A stream's high watermark in the local replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HighWatermark {
    /// The last sequence, possibly stale.
    At(u64),
    /// The stream gets no more messages in this replica.
    Ended,
}

type WatchedStreams = HashMap<StreamId, watch::Sender<HighWatermark>>;

/// The high watermarks of a replica's watched streams.
pub(crate) struct HighWatermarks {
    /// Number of watched streams.
    count: AtomicUsize,
    /// `None` once the replica is closed.
    watched: Mutex<Option<WatchedStreams>>,
    /// Has capacity 1, since one signal covers all earlier changes.
    changed: mpsc::Sender<()>,
}

/// The task that publishes high watermarks after each change signal.
pub(crate) struct WatermarkNotifier(mpsc::Receiver<()>);

impl HighWatermarks {
    pub(crate) fn new() -> (Arc<Self>, WatermarkNotifier) {
        let (changed, receiver) = mpsc::channel(1);
        let watermarks = Self {
            count: AtomicUsize::new(0),
            watched: Mutex::new(Some(WatchedStreams::default())),
            changed,
        };
        (Arc::new(watermarks), WatermarkNotifier(receiver))
    }

    /// Signals that an entry was applied. Called after apply has released the machine's lock.
    pub(crate) fn on_applied(&self) {
        // A watcher is counted before it reads the state under the machine's lock. So either that read sees the entry, or apply
        // took the lock later and sees the count here.
        if self.count.load(Ordering::Relaxed) > 0 {
            // A full channel means that a pending signal will cover this change too.
            let _ = self.changed.try_send(());
        }
    }

    /// Starts watching a stream. Read its current state only after this call. Returns `None` if the replica is closed.
    pub(crate) fn watch(&self, stream: StreamId) -> Option<watch::Receiver<HighWatermark>> {
        let mut watched = self.lock();
        let streams = watched.as_mut()?;
        let sender = streams
            .entry(stream)
            .or_insert_with(|| watch::Sender::new(HighWatermark::At(0)));
        let watermark = sender.subscribe();
        self.count.store(streams.len(), Ordering::Relaxed);
        Some(watermark)
    }

    /// Ends the watches on a stream that has moved to another group.
    pub(crate) fn end(&self, stream: StreamId) {
        let ended = self.lock().as_mut().and_then(|streams| streams.remove(&stream));
        if let Some(sender) = ended {
            sender.send_replace(HighWatermark::Ended);
        }
    }

    /// Ends all watches, because the replica is closing.
    pub(crate) fn close(&self) {
        let ended = self.lock().take();
        for sender in ended.into_iter().flatten().map(|(_, sender)| sender) {
            sender.send_replace(HighWatermark::Ended);
        }
    }

    /// Wakes the watchers of streams whose high watermark has changed.
    fn publish(&self, machine: &GroupMachine) {
        let mut watched = self.lock();
        let Some(streams) = watched.as_mut() else { return };
        streams.retain(|_, sender| sender.receiver_count() > 0);
        machine.with(|view| {
            streams.retain(|stream, sender| {
                let watermark = match view.stream(*stream) {
                    Some(state) if state.is_complete() && view.broken().is_none() => {
                        HighWatermark::At(state.last_seq)
                    }
                    _ => HighWatermark::Ended,
                };
                sender.send_if_modified(|previous| std::mem::replace(previous, watermark) != watermark);
                watermark != HighWatermark::Ended
            });
        });
        self.count.store(streams.len(), Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Option<WatchedStreams>> {
        self.watched.lock()
    }
}

impl WatermarkNotifier {
    /// Runs until the replica is dropped.
    pub(crate) async fn run(mut self, watermarks: Weak<HighWatermarks>, machine: Weak<GroupMachine>) {
        while self.0.recv().await.is_some() {
            let (Some(watermarks), Some(machine)) = (watermarks.upgrade(), machine.upgrade()) else {
                return;
            };
            watermarks.publish(&machine);
        }
    }
}

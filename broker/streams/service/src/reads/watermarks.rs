//! Notifies readers when the high watermark (last sequence) of a stream advances.
//!
//! Apply only records which watched streams it has changed. A separate task wakes their readers, so a commit costs the same however
//! many streams are watched, and by however many readers.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Poll, ready};

use foldhash::HashMap;
use mainstem_streams_state::watches::Changed;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::command::StreamId;
use crate::machine::{GroupMachine, View};

/// A stream's high watermark in the local replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HighWatermark {
    /// The last sequence, possibly stale.
    At(u64),
    /// The stream gets no more messages in this replica.
    Ended,
}

/// The readers of one stream.
struct Watchers {
    watermark: watch::Sender<HighWatermark>,
    changes: watch::Sender<()>,
}

type WatchedStreams = HashMap<StreamId, Watchers>;

/// The high watermarks of a replica's watched streams.
pub(crate) struct HighWatermarks {
    /// `None` once the replica is closed. It is locked before the machine.
    watched: Mutex<Option<WatchedStreams>>,
    machine: Weak<GroupMachine>,
}

impl HighWatermarks {
    /// Spawns the task that wakes the watchers. It runs until the replica is closed or dropped.
    pub(crate) fn start(machine: &Arc<GroupMachine>) -> Arc<Self> {
        let watermarks = Arc::new(Self {
            watched: Mutex::new(Some(WatchedStreams::default())),
            machine: Arc::downgrade(machine),
        });
        let weak = Arc::downgrade(&watermarks);
        tokio::spawn(poll_fn(move |cx| {
            let Some(watermarks) = weak.upgrade() else {
                return Poll::Ready(());
            };
            let mut watched = watermarks.watched.lock();
            let (Some(streams), Some(machine)) = (watched.as_mut(), watermarks.machine.upgrade()) else {
                return Poll::Ready(());
            };
            machine.with(|view| {
                loop {
                    let changed = ready!(view.watches().poll_watched(cx));
                    publish(streams, changed, view);
                }
            })
        }));
        watermarks
    }

    /// Starts watching a stream. Read its current state only after this call. Returns `None` if the replica is closed or lacks the
    /// stream.
    pub(crate) fn watch(&self, stream: StreamId) -> Option<watch::Receiver<HighWatermark>> {
        self.subscribe(stream, |watchers| watchers.watermark.subscribe())
    }

    /// Like [`watch`](Self::watch), but signals every command for the stream, such as a removal or a consumer's progress.
    pub(crate) fn watch_changes(&self, stream: StreamId) -> Option<watch::Receiver<()>> {
        self.subscribe(stream, |watchers| watchers.changes.subscribe())
    }

    fn subscribe<R>(&self, stream: StreamId, subscribe: impl FnOnce(&Watchers) -> R) -> Option<R> {
        let mut watched = self.watched.lock();
        let streams = watched.as_mut()?;
        if let Some(watchers) = streams.get(&stream) {
            return Some(subscribe(watchers));
        }
        self.machine.upgrade()?.with(|view| {
            view.stream(stream)?;
            view.watches().watch(stream);
            Some(())
        })?;
        let watchers = Watchers {
            watermark: watch::Sender::new(HighWatermark::At(0)),
            changes: watch::Sender::new(()),
        };
        Some(subscribe(streams.entry(stream).or_insert(watchers)))
    }

    /// Ends the watches on a stream that has moved to another group.
    pub(crate) fn end(&self, stream: StreamId) {
        if let Some(streams) = &mut *self.watched.lock() {
            streams.remove(&stream);
        }
    }

    /// Ends all watches, because the replica is closing.
    pub(crate) fn close(&self) {
        self.watched.lock().take();
    }
}

impl Drop for Watchers {
    fn drop(&mut self) {
        self.watermark.send_replace(HighWatermark::Ended);
    }
}

/// Wakes the watchers of the changed streams, and keeps watching the streams that still have some.
fn publish(streams: &mut WatchedStreams, changed: Changed, view: &mut View) {
    let changed = match changed {
        Changed::All => streams.keys().copied().collect(),
        Changed::Streams(changed) => changed,
    };
    for stream in changed {
        let watchers = streams
            .get(&stream)
            .filter(|watchers| !watchers.watermark.is_closed() || !watchers.changes.is_closed());
        let state = view
            .stream(stream)
            .filter(|state| state.is_complete() && view.broken().is_none());
        let (Some(watchers), Some(state)) = (watchers, state) else {
            streams.remove(&stream);
            continue;
        };
        let watermark = HighWatermark::At(state.last_seq);
        watchers
            .watermark
            .send_if_modified(|previous| std::mem::replace(previous, watermark) != watermark);
        watchers.changes.send_replace(());
        view.watches().watch(stream);
    }
}

//! Telling those who follow streams of a replica that these have grown.
//!
//! Whoever applies entries says no more than that something changed, and that only while somebody follows a stream. A task looks
//! what it was, and wakes those concerned: however many they are, applying does not wait for them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, watch};

use crate::command::StreamId;
use crate::machine::GroupMachine;

/// How far a stream has come here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Height {
    /// Its last sequence, or an earlier one.
    At(u64),
    /// Nothing comes here any more.
    Ended,
}

type Followed = HashMap<StreamId, watch::Sender<Height>>;

/// The streams of a replica that somebody follows.
pub(crate) struct Heights {
    /// How many they are.
    count: AtomicUsize,
    /// `None`: this node gives the replica up.
    followed: Mutex<Option<Followed>>,
    /// Holds one word at most: who hears it looks at all that changed before.
    changed: mpsc::Sender<()>,
}

/// Hears of changes.
pub(crate) struct Listener(mpsc::Receiver<()>);

impl Heights {
    pub(crate) fn new() -> (Arc<Self>, Listener) {
        let (changed, listener) = mpsc::channel(1);
        let heights = Self {
            count: AtomicUsize::new(0),
            followed: Mutex::new(Some(Followed::default())),
            changed,
        };
        (Arc::new(heights), Listener(listener))
    }

    /// An entry was applied. Called with the machine's lock free, after it was held for that.
    pub(crate) fn changed(&self) {
        // Who follows a stream is counted before looking at the state, under the machine's lock. Either that look sees the entry,
        // or the lock was taken for the entry after it, and the count is seen here.
        if self.count.load(Ordering::Relaxed) > 0 {
            // Where a word waits already, whoever hears it has not looked yet.
            let _ = self.changed.try_send(());
        }
    }

    /// Follows a stream. What was applied before has to be looked up after this. `None`: nothing comes here any more.
    pub(crate) fn follow(&self, stream: StreamId) -> Option<watch::Receiver<Height>> {
        let mut followed = self.lock();
        let streams = followed.as_mut()?;
        let sender = streams
            .entry(stream)
            .or_insert_with(|| watch::Sender::new(Height::At(0)));
        let height = sender.subscribe();
        self.count.store(streams.len(), Ordering::Relaxed);
        Some(height)
    }

    /// The stream is in another group from now on.
    pub(crate) fn end(&self, stream: StreamId) {
        let ended = self.lock().as_mut().and_then(|streams| streams.remove(&stream));
        if let Some(sender) = ended {
            sender.send_replace(Height::Ended);
        }
    }

    /// Nothing is applied any more.
    pub(crate) fn close(&self) {
        let ended = self.lock().take();
        for sender in ended.into_iter().flatten().map(|(_, sender)| sender) {
            sender.send_replace(Height::Ended);
        }
    }

    /// Wakes those whose streams have changed.
    fn tell(&self, machine: &GroupMachine) {
        let mut followed = self.lock();
        let Some(streams) = followed.as_mut() else { return };
        streams.retain(|_, sender| sender.receiver_count() > 0);
        machine.with(|view| {
            streams.retain(|stream, sender| {
                let height = match view.stream(*stream) {
                    Some(state) if state.is_whole() && view.broken().is_none() => Height::At(state.last_seq),
                    _ => Height::Ended,
                };
                sender.send_if_modified(|told| std::mem::replace(told, height) != height);
                height != Height::Ended
            });
        });
        self.count.store(streams.len(), Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, Option<Followed>> {
        self.followed.lock()
    }
}

impl Listener {
    /// Tells those who follow streams of the machine, until that is gone.
    pub(crate) async fn run(mut self, heights: Weak<Heights>, machine: Weak<GroupMachine>) {
        while self.0.recv().await.is_some() {
            let (Some(heights), Some(machine)) = (heights.upgrade(), machine.upgrade()) else {
                return;
            };
            heights.tell(&machine);
        }
    }
}

//! A peer slot: its outgoing queue and counters.

use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::message::PeerTraffic;
use crate::account::AccountId;
use crate::inbox::Inbox;
use crate::interest::Members;
use crate::message::{Batch, Origin};

/// An item in a peer's queue.
pub(super) enum Item {
    Batch(Arc<Batch>),
    Changed(Arc<Changed>),
    /// One forwarded run, with its channel.
    Forward(u8, Box<Batch>),
    Nobody {
        origin: Origin,
        subject: Box<[u8]>,
        reply: Box<[u8]>,
    },
    /// Wakes the link so that it checks [`PeerSlot::needs_resync`].
    Lost,
}

/// A notice that this node's interest in a filter may have changed.
pub(super) struct Changed {
    pub(super) account: AccountId,
    pub(super) filter: Box<[u8]>,
    pub(super) queue: Option<(Box<[u8]>, Arc<Members>)>,
}

impl Changed {
    pub(super) fn size_bytes(&self) -> usize {
        let queue = self.queue.as_ref().map_or(0, |(name, _)| name.len());
        size_of::<Self>() + self.filter.len() + queue
    }

    /// Marks the notice as dequeued, so that the queue group's next change creates a new one.
    pub(super) fn is_telling(&self, place: usize) {
        if let Some((_, members)) = &self.queue {
            members.is_telling(1 << place);
        }
    }
}

impl Item {
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Batch(batch) => batch.size_bytes(),
            Self::Forward(_, batch) => batch.size_bytes(),
            Self::Changed(changed) => changed.size_bytes(),
            Self::Nobody { subject, reply, .. } => size_of::<Self>() + subject.len() + reply.len(),
            Self::Lost => 0,
        }
    }
}

/// Publishers stop waiting for a full queue once its link has taken nothing for this long.
const PATIENCE: Duration = Duration::from_millis(100);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ms() -> u64 {
    START.elapsed().as_millis() as u64
}

#[derive(Default)]
pub(crate) struct Seat {
    /// The peer's node ID, or 0 if the slot is free.
    id: AtomicU64,
    pub(super) queue: Inbox<Item>,
    /// Interest changes were dropped, so the peer's view of this node is stale.
    lost: AtomicBool,
    /// Time at which an item was last dequeued, or the queue was last empty.
    taken_at_ms: AtomicU64,
    in_msgs: AtomicU64,
    in_bytes: AtomicU64,
    out_msgs: AtomicU64,
    out_bytes: AtomicU64,
    dropped_msgs: AtomicU64,
    wanted: AtomicI64,
}

impl Seat {
    pub(super) fn id(&self) -> u64 {
        self.id.load(Ordering::Acquire)
    }

    /// Assigns the slot to a peer, and resets its counters.
    pub(super) fn take(&self, id: u64) {
        for counter in [
            &self.in_msgs,
            &self.in_bytes,
            &self.out_msgs,
            &self.out_bytes,
            &self.dropped_msgs,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        self.wanted.store(0, Ordering::Relaxed);
        self.id.store(id, Ordering::Release);
    }

    /// Frees the slot.
    pub(super) fn give_back(&self) {
        self.id.store(0, Ordering::Release);
    }

    /// Whether at most `bytes` are queued, and no resync is pending.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.queue.waiting_bytes() <= bytes && !self.lost.load(Ordering::Relaxed)
    }

    /// Whether more than `bytes` are queued, and the link has made progress recently.
    pub(super) fn is_full(&self, bytes: usize) -> bool {
        self.queue.waiting_bytes() > bytes
            && now_ms() <= self.taken_at_ms.load(Ordering::Relaxed) + PATIENCE.as_millis() as u64
    }

    pub(super) fn send(&self, item: Item, bytes: usize) {
        if self.queue.waiting_bytes() == 0 {
            self.touch();
        }
        self.queue.send(item, bytes);
    }

    /// Records progress in draining the queue.
    pub(super) fn touch(&self) {
        self.taken_at_ms.store(now_ms(), Ordering::Relaxed);
    }

    /// Drops an interest change for lack of space, and requests a resync.
    pub(super) fn lose(&self, changed: &Changed, place: usize) {
        changed.is_telling(place);
        if !self.lost.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                peer = self.id(),
                "too many pending subscription changes for a peer; resending all subscriptions"
            );
            self.queue.send(Item::Lost, 0);
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    /// Drops all queued items.
    pub(super) fn clear(&self, place: usize) {
        while let Some(item) = self.queue.try_recv() {
            match item {
                Item::Batch(batch) => self.count_dropped(batch.messages_for(place)),
                Item::Forward(_, batch) => self.count_dropped(batch.messages_for(place)),
                Item::Changed(changed) => changed.is_telling(place),
                Item::Nobody { .. } | Item::Lost => {}
            }
        }
        self.touch();
        self.lost.store(false, Ordering::Relaxed);
    }

    pub(super) fn count_dropped(&self, msgs: u64) {
        self.dropped_msgs.fetch_add(msgs, Ordering::Relaxed);
    }

    pub(super) fn count_out(&self, msgs: u64, bytes: u64) {
        self.out_msgs.fetch_add(msgs, Ordering::Relaxed);
        self.out_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn count_in(&self, msgs: u64, bytes: u64) {
        self.in_msgs.fetch_add(msgs, Ordering::Relaxed);
        self.in_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn count_wanted(&self, grown: isize) {
        self.wanted.fetch_add(grown as i64, Ordering::Relaxed);
    }

    pub(super) fn traffic(&self) -> PeerTraffic {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PeerTraffic {
            in_msgs: of(&self.in_msgs),
            in_bytes: of(&self.in_bytes),
            out_msgs: of(&self.out_msgs),
            out_bytes: of(&self.out_bytes),
            dropped_msgs: of(&self.dropped_msgs),
            wanted: self.wanted.load(Ordering::Relaxed).max(0) as u64,
            pending_bytes: self.queue.waiting_bytes() as u64,
        }
    }
}

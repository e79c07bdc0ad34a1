//! One place for a peer: its queue, and what is counted.

use std::sync::Arc;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::message::PeerTraffic;
use crate::account::AccountId;
use crate::inbox::Inbox;
use crate::interest::Members;
use crate::message::{Batch, Origin};

/// What waits for a peer.
pub(super) enum Item {
    Batch(Arc<Batch>),
    Changed(Arc<Changed>),
    /// One run for those who take the runs of a channel.
    Forward(u8, Box<Batch>),
    Nobody {
        origin: Origin,
        subject: Box<[u8]>,
        reply: Box<[u8]>,
    },
    /// Wakes the link: [`Seat::is_lost`].
    Lost,
}

/// What this node wants at a filter may have changed.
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

    /// From here on a change of the queue group is one more to tell the peer of.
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

/// How long nothing was taken from a full queue before nobody waits for its peer any more.
const PATIENCE: Duration = Duration::from_millis(100);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ms() -> u64 {
    START.elapsed().as_millis() as u64
}

#[derive(Default)]
pub(crate) struct Seat {
    /// The peer's node id; 0: the place is free.
    id: AtomicU64,
    pub(super) queue: Inbox<Item>,
    /// Changes of interest had no room: the peer knows what was, not what is.
    lost: AtomicBool,
    /// When the queue last became one that is being emptied.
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

    /// Gives the place to a peer.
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

    /// The place is free.
    pub(super) fn give_back(&self) {
        self.id.store(0, Ordering::Release);
    }

    /// Less than so many bytes wait, and no change of interest was lost.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.queue.waiting_bytes() <= bytes && !self.lost.load(Ordering::Relaxed)
    }

    /// More than so many bytes wait, and some were taken lately.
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

    /// The queue is being emptied.
    pub(super) fn touch(&self) {
        self.taken_at_ms.store(now_ms(), Ordering::Relaxed);
    }

    /// A change of interest has no room.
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

    /// Drops all that waits.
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

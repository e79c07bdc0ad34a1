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
pub(super) enum PeerItem {
    Batch(Arc<Batch>),
    Interest(Arc<InterestNotice>),
    /// One forwarded run, with its channel.
    Forward(u8, Box<Batch>),
    NoResponders {
        origin: Origin,
        subject: Box<[u8]>,
        reply: Box<[u8]>,
    },
    /// Wakes the link so that it checks [`PeerSlot::needs_resync`].
    Resync,
}

/// A notice that this node's interest in a filter may have changed.
pub(super) struct InterestNotice {
    pub(super) account: AccountId,
    pub(super) filter: Box<[u8]>,
    pub(super) queue: Option<(Box<[u8]>, Arc<Members>)>,
}

impl InterestNotice {
    pub(super) fn size_bytes(&self) -> usize {
        let queue = self.queue.as_ref().map_or(0, |(name, _)| name.len());
        size_of::<Self>() + self.filter.len() + queue
    }

    /// Marks the notice as dequeued, so that the queue group's next change creates a new one.
    pub(super) fn mark_dequeued(&self, destination: usize) {
        if let Some((_, members)) = &self.queue {
            members.clear_notified(1 << destination);
        }
    }
}

impl PeerItem {
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Self::Batch(batch) => batch.size_bytes(),
            Self::Forward(_, batch) => batch.size_bytes(),
            Self::Interest(notice) => notice.size_bytes(),
            Self::NoResponders { subject, reply, .. } => size_of::<Self>() + subject.len() + reply.len(),
            Self::Resync => 0,
        }
    }
}

/// Publishers stop waiting for a full queue once its link has taken nothing for this long.
const STALLED_LINK_TIMEOUT: Duration = Duration::from_millis(100);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ms() -> u64 {
    START.elapsed().as_millis() as u64
}

#[derive(Default)]
pub(crate) struct PeerSlot {
    /// The peer's node ID, or 0 if the slot is free.
    id: AtomicU64,
    pub(super) queue: Inbox<PeerItem>,
    /// Interest changes were dropped, so the peer's view of this node is stale.
    needs_resync: AtomicBool,
    /// Time at which an item was last dequeued, or the queue was last empty.
    progress_at_ms: AtomicU64,
    in_msgs: AtomicU64,
    in_bytes: AtomicU64,
    out_msgs: AtomicU64,
    out_bytes: AtomicU64,
    dropped_msgs: AtomicU64,
    interest_entries: AtomicI64,
}

impl PeerSlot {
    pub(super) fn id(&self) -> u64 {
        self.id.load(Ordering::Acquire)
    }

    /// Assigns the slot to a peer, and resets its counters.
    pub(super) fn assign(&self, id: u64) {
        for counter in [
            &self.in_msgs,
            &self.in_bytes,
            &self.out_msgs,
            &self.out_bytes,
            &self.dropped_msgs,
        ] {
            counter.store(0, Ordering::Relaxed);
        }
        self.interest_entries.store(0, Ordering::Relaxed);
        self.id.store(id, Ordering::Release);
    }

    /// Frees the slot.
    pub(super) fn release(&self) {
        self.id.store(0, Ordering::Release);
    }

    /// Whether at most `bytes` are queued, and no resync is pending.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.queue.waiting_bytes() <= bytes && !self.needs_resync.load(Ordering::Relaxed)
    }

    /// Whether more than `bytes` are queued, and the link has made progress recently.
    pub(super) fn is_full(&self, bytes: usize) -> bool {
        self.queue.waiting_bytes() > bytes
            && now_ms()
                <= self.progress_at_ms.load(Ordering::Relaxed) + STALLED_LINK_TIMEOUT.as_millis() as u64
    }

    pub(super) fn send(&self, item: PeerItem, bytes: usize) {
        if self.queue.waiting_bytes() == 0 {
            self.record_progress();
        }
        self.queue.send(item, bytes);
    }

    pub(super) fn record_progress(&self) {
        self.progress_at_ms.store(now_ms(), Ordering::Relaxed);
    }

    /// Drops an interest change for lack of space, and requests a resync.
    pub(super) fn drop_notice(&self, notice: &InterestNotice, destination: usize) {
        notice.mark_dequeued(destination);
        if !self.needs_resync.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                peer = self.id(),
                "too many pending subscription changes for a peer; resending all subscriptions"
            );
            self.queue.send(PeerItem::Resync, 0);
        }
    }

    pub(super) fn needs_resync(&self) -> bool {
        self.needs_resync.load(Ordering::Relaxed)
    }

    /// Drops all queued items.
    pub(super) fn clear(&self, destination: usize) {
        while let Some(item) = self.queue.try_recv() {
            match item {
                PeerItem::Batch(batch) => self.count_dropped(batch.messages_for(destination)),
                PeerItem::Forward(_, batch) => self.count_dropped(batch.messages_for(destination)),
                PeerItem::Interest(notice) => notice.mark_dequeued(destination),
                PeerItem::NoResponders { .. } | PeerItem::Resync => {}
            }
        }
        self.record_progress();
        self.needs_resync.store(false, Ordering::Relaxed);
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

    pub(super) fn count_interest(&self, delta: isize) {
        self.interest_entries.fetch_add(delta as i64, Ordering::Relaxed);
    }

    pub(super) fn traffic(&self) -> PeerTraffic {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PeerTraffic {
            in_msgs: load(&self.in_msgs),
            in_bytes: load(&self.in_bytes),
            out_msgs: load(&self.out_msgs),
            out_bytes: load(&self.out_bytes),
            dropped_msgs: load(&self.dropped_msgs),
            interest_entries: self.interest_entries.load(Ordering::Relaxed).max(0) as u64,
            pending_bytes: self.queue.waiting_bytes() as u64,
        }
    }
}

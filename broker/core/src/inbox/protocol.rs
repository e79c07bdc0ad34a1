//! The inbox's wake-up protocol: a sender enqueues and then wakes; the receiver registers its waker and then rechecks the queue.
//!
//! The parent module supplies the primitives, so that `model.rs` can compile this file a second time against loom's.

use std::task::{Context, Poll};

use super::{AtomicUsize, AtomicWaker, Ordering, Queue};

/// One worker's inbox.
pub struct Inbox<T> {
    queue: Queue<(T, usize)>,
    /// Bytes sent and not yet received.
    bytes: AtomicUsize,
    /// Running totals of the items sent and received.
    sent: AtomicUsize,
    received: AtomicUsize,
    waker: AtomicWaker,
}

impl<T> Default for Inbox<T> {
    fn default() -> Self {
        Self {
            queue: Queue::new(),
            bytes: AtomicUsize::new(0),
            sent: AtomicUsize::new(0),
            received: AtomicUsize::new(0),
            waker: AtomicWaker::new(),
        }
    }
}

impl<T> Inbox<T> {
    /// Enqueues `item` and wakes the receiver, without blocking. Returns the bytes now queued; above its limit, the sender stops
    /// reading its sockets.
    pub fn send(&self, item: T, bytes: usize) -> usize {
        let waiting = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        self.sent.fetch_add(1, Ordering::Relaxed);
        self.queue.push((item, bytes));
        self.waker.wake();
        waiting
    }

    pub fn waiting_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of items sent so far, for [`Inbox::has_reached`].
    pub fn sent_count(&self) -> usize {
        self.sent.load(Ordering::Relaxed)
    }

    /// Whether the receiver has caught up with `sent_count`, an earlier result of [`sent_count`](Inbox::sent_count).
    pub fn has_reached(&self, sent_count: usize) -> bool {
        self.received.load(Ordering::Relaxed).wrapping_sub(sent_count) as isize >= 0
    }

    pub fn try_recv(&self) -> Option<T> {
        let (item, bytes) = self.queue.pop()?;
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.received.fetch_add(1, Ordering::Relaxed);
        Some(item)
    }

    pub fn poll_recv(&self, cx: &mut Context<'_>) -> Poll<T> {
        if let Some(item) = self.try_recv() {
            return Poll::Ready(item);
        }
        self.waker.register(cx.waker());
        // Check again: an item sent before the waker was registered caused no wake-up.
        match self.try_recv() {
            Some(item) => Poll::Ready(item),
            None => Poll::Pending,
        }
    }
}

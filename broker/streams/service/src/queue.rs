//! A task's input queue: lock-free, usable from any thread, and with a byte count.

use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicUsize, Ordering, fence};
use std::task::{Context, Poll};

use crossbeam::queue::SegQueue;
use futures_util::task::AtomicWaker;
use mainstem_core::config::allowances::Allowance;

/// A multi-producer, single-consumer queue. It enforces no limit: senders check [`waiting_bytes`](Queue::waiting_bytes) and
/// apply their own.
pub(crate) struct Queue<T> {
    items: SegQueue<(T, usize)>,
    /// Total size of the queued items. Briefly negative if an item is received before its sender has counted it.
    bytes: AtomicIsize,
    /// Bytes that the receiver has dequeued but still buffers.
    buffered_bytes: AtomicUsize,
    /// Queue length at which the receiver is woken; 0 wakes it for the first item.
    wake_threshold: AtomicUsize,
    closed: AtomicBool,
    waker: AtomicWaker,
    /// Counts the bytes of this queue together with those of others.
    allowance: Option<&'static Allowance>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new(None)
    }
}

impl<T> Drop for Queue<T> {
    fn drop(&mut self) {
        self.record(self.total_bytes(), 0);
    }
}

impl<T> Queue<T> {
    pub(crate) fn new(allowance: Option<&'static Allowance>) -> Self {
        Self {
            allowance,
            items: SegQueue::new(),
            bytes: AtomicIsize::new(0),
            buffered_bytes: AtomicUsize::new(0),
            wake_threshold: AtomicUsize::new(0),
            closed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        }
    }

    fn record(&self, before: usize, after: usize) {
        if let Some(allowance) = self.allowance {
            allowance.record(before, after);
        }
    }

    /// Enqueues an item. Wakes the receiver if the [wake threshold](Queue::set_wake_threshold) is reached, if there is none and
    /// the queue was empty, or if the queued bytes cross one of `byte_thresholds`. A receiver that leaves items queued must
    /// therefore arrange its own wake-up.
    pub(crate) fn push(&self, item: T, bytes: usize, byte_thresholds: &[usize]) {
        self.record(0, bytes);
        self.items.push((item, bytes));
        // Either the receiver's last check, which follows its update of `bytes`, finds the item, or this update finds the queue
        // empty and wakes it.
        fence(Ordering::SeqCst);
        let before = self.bytes.fetch_add(bytes as isize, Ordering::SeqCst);
        let after = before + bytes as isize;
        let reached = |threshold: &usize| before < *threshold as isize && after >= *threshold as isize;
        let wake_threshold = self.wake_threshold.load(Ordering::SeqCst);
        let is_enough = match wake_threshold {
            0 => before <= 0,
            wake_threshold => self.items.len() >= wake_threshold,
        };
        if is_enough || byte_thresholds.iter().any(reached) {
            self.waker.wake();
        }
    }

    /// Sets the queue length at which the receiver is woken; 0 wakes it for the first item. Check the queue again afterwards.
    pub(crate) fn set_wake_threshold(&self, items: usize) {
        self.wake_threshold.store(items, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    pub(crate) fn len(&self) -> usize {
        self.items.len()
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed).max(0) as usize
    }

    /// Returns the bytes queued plus those that the receiver buffers. Senders apply their limits to this.
    pub(crate) fn total_bytes(&self) -> usize {
        self.waiting_bytes() + self.buffered_bytes.load(Ordering::Relaxed)
    }

    /// Sets the number of bytes that the receiver buffers.
    pub(crate) fn set_buffered_bytes(&self, bytes: usize) {
        self.record(self.buffered_bytes.swap(bytes, Ordering::Relaxed), bytes);
    }

    pub(crate) fn pop(&self) -> Option<T> {
        let (item, bytes) = self.items.pop()?;
        self.record(bytes, 0);
        self.bytes.fetch_sub(bytes as isize, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        Some(item)
    }

    /// Wakes the receiver without an item.
    pub(crate) fn wake(&self) {
        self.waker.wake();
    }

    /// Closes the queue. The receiver still gets the remaining items.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// Reopens the queue for a new receiver, after the previous one has exited.
    pub(crate) fn reopen(&self) {
        self.closed.store(false, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Registers the receiver's waker. Earlier pushes do not wake it, so check the queue afterwards.
    pub(crate) fn register(&self, cx: &Context<'_>) {
        self.waker.register(cx.waker());
    }

    /// Polls for the next item. `None` means closed and empty.
    pub(crate) fn poll_pop(&self, cx: &mut Context<'_>) -> Poll<Option<T>> {
        if let Some(item) = self.pop() {
            return Poll::Ready(Some(item));
        }
        self.register(cx);
        match self.pop() {
            Some(item) => Poll::Ready(Some(item)),
            None if self.is_closed() => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}

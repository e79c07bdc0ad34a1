//! The queue between workers: lock-free, with a byte count and a single waker.
//!
//! Any thread sends, and one worker receives. The protocol (send then wake; register then check again) is model-checked with
//! loom: `make loom`.

use std::task::{Context, Poll};

use crate::sync::{AtomicUsize, AtomicWaker, Ordering, Queue};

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

    /// Whether all items have been received that had been sent when [`sent_count`](Inbox::sent_count) returned `mark`.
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

#[cfg(all(test, not(loom)))]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn items_are_received_once_and_in_order_per_sender() {
        const SENDERS: usize = 4;
        const EACH: usize = 10_000;
        let inbox = Arc::new(Inbox::default());
        let senders: Vec<_> = (0..SENDERS)
            .map(|sender| {
                let inbox = Arc::clone(&inbox);
                std::thread::spawn(move || {
                    for number in 0..EACH {
                        inbox.send((sender, number), 1);
                    }
                })
            })
            .collect();
        let mut next = [0; SENDERS];
        for _ in 0..SENDERS * EACH {
            let (sender, number): (usize, usize) = std::future::poll_fn(|cx| inbox.poll_recv(cx)).await;
            assert_eq!(number, next[sender]);
            next[sender] += 1;
        }
        for sender in senders {
            sender.join().unwrap();
        }
        assert_eq!(inbox.waiting_bytes(), 0);
    }
}

#[cfg(all(test, loom))]
mod model {
    use loom::sync::Arc;

    use super::*;

    /// Preemption bound per schedule. Most concurrency bugs need only a few (CHESS, Musuvathi and Qadeer).
    const PREEMPTIONS: usize = 3;

    /// No schedule of two senders and a receiver loses an item or a wake-up.
    #[test]
    fn nothing_is_lost() {
        let mut model = loom::model::Builder::new();
        model.preemption_bound = Some(PREEMPTIONS);
        model.check(|| {
            let inbox = Arc::new(Inbox::default());
            let senders: Vec<_> = (0..2)
                .map(|item| {
                    let inbox = Arc::clone(&inbox);
                    loom::thread::spawn(move || inbox.send(item, 1))
                })
                .collect();
            let mut sum = 0;
            for _ in 0..2 {
                sum += loom::future::block_on(std::future::poll_fn(|cx| inbox.poll_recv(cx))) + 1;
            }
            for sender in senders {
                sender.join().expect("sender");
            }
            assert_eq!(sum, 3);
            assert_eq!(inbox.waiting_bytes(), 0);
        });
    }
}

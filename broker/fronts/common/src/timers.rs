//! Connection timers: one heap and one task per worker, regardless of the number of connections.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Instant;

use tokio::sync::Notify;

/// A heap of deadlines and connection IDs. A connection may appear more than once, since a spurious check is harmless.
#[derive(Default)]
pub struct Timers {
    heap: RefCell<BinaryHeap<Reverse<(Instant, u64)>>>,
    new_earliest: Notify,
}

impl Timers {
    /// Schedules a timer for connection `conn`.
    pub fn schedule(&self, at: Instant, conn: u64) {
        let mut heap = self.heap.borrow_mut();
        let is_first = heap.peek().is_none_or(|Reverse((first, _))| at < *first);
        heap.push(Reverse((at, conn)));
        if is_first {
            self.new_earliest.notify_one();
        }
    }

    /// Waits for the next timer to expire and returns its connection ID.
    pub async fn next(&self) -> u64 {
        loop {
            let first = self.heap.borrow().peek().map(|Reverse((at, _))| *at);
            match first {
                Some(at) if at <= Instant::now() => {
                    if let Some(Reverse((_, conn))) = self.heap.borrow_mut().pop() {
                        return conn;
                    }
                }
                Some(at) => {
                    tokio::select! {
                        () = tokio::time::sleep_until(at.into()) => {}
                        () = self.new_earliest.notified() => {}
                    }
                }
                None => self.new_earliest.notified().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn earliest_timer_fires_first() {
        let timers = Timers::default();
        let now = Instant::now();
        timers.schedule(now + Duration::from_millis(2), 2);
        timers.schedule(now, 1);
        assert_eq!(timers.next().await, 1);
        assert_eq!(timers.heap.borrow().len(), 1);
    }
}

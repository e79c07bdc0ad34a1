//! Lingers briefly for synchronous publishers, which publish again as soon as they get a response.
//!
//! After an entry commits, the next one could be proposed with the fastest of them. The others would just miss it, and wait for
//! two fsyncs each time. The proposer therefore waits until as many chunks are queued as were in flight and waiting before, or
//! at most as long as the last entry took. If the publishers do not return, the following entries do not linger.

use std::sync::Arc;
use std::task::{Context, Poll};

use super::MIN_PIPELINED_BYTES;
use super::chunk::Chunk;
use crate::clock::Sleep;
use crate::instants::SteadyTime;
use crate::queue::Queue;
use crate::trusted_time::TrustedClock;

/// Maximum linger time. It is also limited to the last entry's latency.
const MAX_LINGER_NS: u64 = 2_000_000;

/// After n consecutive wasted lingers, the next 2ⁿ - 1 entries do not linger. This is the maximum n.
const MAX_BACKOFF_EXPONENT: u32 = 8;

pub(super) struct Linger {
    clock: Arc<TrustedClock>,
    wait: Option<ActiveLinger>,
    /// Number of consecutive wasted lingers.
    wasted_streak: u32,
    /// Number of upcoming entries that do not linger.
    skips_left: u32,
}

struct ActiveLinger {
    /// Number of chunks that arrived while the last entry was in flight.
    queued_at_start: usize,
    latency_ns: u64,
    /// Number of queued chunks that ends the linger.
    target_chunks: usize,
    started_at: SteadyTime,
    end: Sleep,
}

impl ActiveLinger {
    /// Whether the linger was wasted: few chunks arrived, or not many more than at the usual rate.
    fn is_wasted(&self, waiting: usize, now: SteadyTime) -> bool {
        let arrived = waiting.saturating_sub(self.queued_at_start);
        let waited_ns = now.ns_since(self.started_at);
        let usual = self.queued_at_start as u64 * waited_ns;
        arrived * 2 <= self.target_chunks - self.queued_at_start
            || arrived as u64 * self.latency_ns * 2 <= usual * 3
    }
}

impl Linger {
    pub(super) fn new(clock: Arc<TrustedClock>) -> Self {
        Self {
            clock,
            wait: None,
            wasted_streak: 0,
            skips_left: 0,
        }
    }

    /// Starts a linger, unless backing off. Called when an entry of `chunks` chunks has committed, `before` chunks are queued,
    /// and nothing is in flight.
    pub(super) fn on_committed(
        &mut self,
        chunks: usize,
        latency_ns: u64,
        before: usize,
        queue: &Queue<Chunk>,
    ) {
        if self.skips_left > 0 {
            self.skips_left -= 1;
            return;
        }
        if before + chunks < 2 || queue.waiting_bytes() >= MIN_PIPELINED_BYTES {
            return;
        }
        let max_ns = latency_ns.min(MAX_LINGER_NS);
        let started_at = self.clock.steady();
        self.wait = Some(ActiveLinger {
            queued_at_start: before,
            latency_ns,
            target_chunks: before + chunks,
            started_at,
            end: self.clock.precise_sleep_until(started_at + max_ns),
        });
        queue.set_wake_threshold(before + chunks);
    }

    /// Returns `Ready` when the queued chunks may be proposed. Poll again when the queue wakes the task.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, queue: &Queue<Chunk>) -> Poll<()> {
        let Some(wait) = &mut self.wait else {
            return Poll::Ready(());
        };
        let waiting = queue.len();
        let is_enough = waiting >= wait.target_chunks || queue.waiting_bytes() >= MIN_PIPELINED_BYTES;
        if !is_enough && wait.end.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        let is_wasted = wait.is_wasted(waiting, self.clock.steady());
        self.wasted_streak = if is_wasted {
            (self.wasted_streak + 1).min(MAX_BACKOFF_EXPONENT)
        } else {
            0
        };
        self.skips_left = (1 << self.wasted_streak) - 1;
        self.wait = None;
        queue.set_wake_threshold(0);
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::Waker;

    use tokio::sync::oneshot;

    use super::*;
    use crate::clock::Clock;

    /// A clock that advances only when set, and wakes no task.
    #[derive(Default)]
    struct ManualClock(Arc<AtomicU64>);

    impl Clock for ManualClock {
        fn wall_ns(&self) -> u64 {
            self.steady_ns()
        }

        fn steady_ns(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn sleep_until(&self, steady_ns: u64) -> Sleep {
            self.precise_sleep_until(steady_ns)
        }

        fn precise_sleep_until(&self, steady_ns: u64) -> Sleep {
            let now = Arc::clone(&self.0);
            Box::pin(std::future::poll_fn(move |_| {
                if now.load(Ordering::Relaxed) >= steady_ns {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            }))
        }
    }

    fn enqueue(queue: &Queue<Chunk>, chunks: usize) {
        for _ in 0..chunks {
            let (reply, _) = oneshot::channel();
            let chunk = Chunk::from_caller(vec![0], vec![1], reply);
            let bytes = chunk.bytes();
            queue.push(chunk, bytes, &[]);
        }
    }

    fn drain(queue: &Queue<Chunk>) {
        while queue.pop().is_some() {}
    }

    fn may_propose(linger: &mut Linger, queue: &Queue<Chunk>) -> bool {
        linger
            .poll(&mut Context::from_waker(Waker::noop()), queue)
            .is_ready()
    }

    #[test]
    fn lingers_for_returning_publishers() {
        let queue = Queue::default();
        let mut linger = Linger::new(TrustedClock::new(Arc::new(ManualClock::default())));
        assert!(may_propose(&mut linger, &queue));
        for _ in 0..20 {
            enqueue(&queue, 3);
            linger.on_committed(5, 1_000, queue.len(), &queue);
            assert!(!may_propose(&mut linger, &queue));
            enqueue(&queue, 4);
            assert!(!may_propose(&mut linger, &queue));
            enqueue(&queue, 1);
            assert!(may_propose(&mut linger, &queue));
            drain(&queue);
        }
    }

    #[test]
    fn single_publisher_is_not_delayed() {
        let queue = Queue::default();
        let mut linger = Linger::new(TrustedClock::new(Arc::new(ManualClock::default())));
        linger.on_committed(1, 1_000, 0, &queue);
        assert!(may_propose(&mut linger, &queue));
    }

    #[test]
    fn backs_off_when_only_half_return() {
        let queue = Queue::default();
        let clock = ManualClock::default();
        let now = Arc::clone(&clock.0);
        let mut linger = Linger::new(TrustedClock::new(Arc::new(clock)));
        let mut waited = 0;
        for _ in 0..1_000 {
            linger.on_committed(2, 1_000, 0, &queue);
            enqueue(&queue, 1);
            if !may_propose(&mut linger, &queue) {
                waited += 1;
                now.fetch_add(1_000, Ordering::Relaxed);
                assert!(may_propose(&mut linger, &queue));
            }
            drain(&queue);
        }
        assert!((1..20).contains(&waited), "{waited}");
    }

    #[test]
    fn backs_off_under_a_steady_arrival_rate() {
        let queue = Queue::default();
        let clock = ManualClock::default();
        let now = Arc::clone(&clock.0);
        let mut linger = Linger::new(TrustedClock::new(Arc::new(clock)));
        let mut waited = 0;
        for _ in 0..1_000 {
            // Ten chunks arrive while an entry is in flight, and ten more during an equally long linger.
            let chunks = queue.len().max(10);
            drain(&queue);
            enqueue(&queue, 10);
            linger.on_committed(chunks, 1_000, queue.len(), &queue);
            if !may_propose(&mut linger, &queue) {
                waited += 1;
                enqueue(&queue, 10);
                now.fetch_add(1_000, Ordering::Relaxed);
                assert!(may_propose(&mut linger, &queue));
            }
        }
        assert!((1..20).contains(&waited), "{waited}");
    }

    #[test]
    fn backs_off_when_no_publisher_returns() {
        let queue = Queue::default();
        let clock = ManualClock::default();
        let now = Arc::clone(&clock.0);
        let mut linger = Linger::new(TrustedClock::new(Arc::new(clock)));
        let mut waited = 0;
        for _ in 0..10_000 {
            enqueue(&queue, 1);
            linger.on_committed(5, 1_000, queue.len(), &queue);
            if !may_propose(&mut linger, &queue) {
                waited += 1;
                now.fetch_add(1_000, Ordering::Relaxed);
                assert!(may_propose(&mut linger, &queue));
            }
            drain(&queue);
        }
        assert!((9..60).contains(&waited), "{waited}");
    }
}

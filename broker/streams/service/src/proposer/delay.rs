//! Lingers briefly for synchronous publishers, which publish again as soon as they get a response.
//!
//! After an entry commits, the next one could be proposed with the fastest of them. The others would just miss it, and wait for
//! two fsyncs each time. The proposer therefore waits until as many chunks are queued as were in flight and waiting before, or
//! at most as long as the last entry took. If the publishers do not return, the following entries do not linger.

use std::sync::Arc;
use std::task::{Context, Poll};

use super::WORTH_BYTES;
use super::chunk::Chunk;
use crate::clock::{Clock, Sleep};
use crate::queue::Queue;

/// Maximum linger time. It is also limited to the last entry's latency.
const LONGEST_NS: u64 = 2_000_000;

/// After n consecutive wasted lingers, the next 2ⁿ - 1 entries do not linger. This is the maximum n.
const VAIN: u32 = 8;

pub(super) struct Delay {
    clock: Arc<dyn Clock>,
    wait: Option<Wait>,
    /// Number of consecutive wasted lingers.
    vain: u32,
    /// Number of upcoming entries that do not linger.
    skipped: u32,
}

struct Wait {
    /// Number of chunks that arrived while the last entry was in flight.
    before: usize,
    took_ns: u64,
    /// Number of queued chunks that ends the linger.
    wanted: usize,
    began_ns: u64,
    end: Sleep,
}

impl Wait {
    /// Whether the linger was wasted: few chunks arrived, or not many more than at the usual rate.
    fn is_vain(&self, waiting: usize, now_ns: u64) -> bool {
        let came = waiting.saturating_sub(self.before);
        let waited_ns = now_ns.saturating_sub(self.began_ns);
        let usual = self.before as u64 * waited_ns;
        came * 2 <= self.wanted - self.before || came as u64 * self.took_ns * 2 <= usual * 3
    }
}

impl Delay {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            wait: None,
            vain: 0,
            skipped: 0,
        }
    }

    /// Starts a linger, unless backing off. Called when an entry of `chunks` chunks has committed, `before` chunks are queued,
    /// and nothing is in flight.
    pub(super) fn landed(&mut self, chunks: usize, took_ns: u64, before: usize, queue: &Queue<Chunk>) {
        if self.skipped > 0 {
            self.skipped -= 1;
            return;
        }
        if before + chunks < 2 || queue.waiting_bytes() >= WORTH_BYTES {
            return;
        }
        let longest_ns = took_ns.min(LONGEST_NS);
        let began_ns = self.clock.steady_ns();
        self.wait = Some(Wait {
            before,
            took_ns,
            wanted: before + chunks,
            began_ns,
            end: self.clock.moment_until(began_ns + longest_ns),
        });
        queue.want(before + chunks);
    }

    /// Returns `Ready` when the queued chunks may be proposed. Poll again when the queue wakes the task.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, queue: &Queue<Chunk>) -> Poll<()> {
        let Some(wait) = &mut self.wait else {
            return Poll::Ready(());
        };
        let waiting = queue.len();
        let is_enough = waiting >= wait.wanted || queue.waiting_bytes() >= WORTH_BYTES;
        if !is_enough && wait.end.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        let is_vain = wait.is_vain(waiting, self.clock.steady_ns());
        self.vain = if is_vain { (self.vain + 1).min(VAIN) } else { 0 };
        self.skipped = (1 << self.vain) - 1;
        self.wait = None;
        queue.want(0);
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::Waker;

    use tokio::sync::oneshot;

    use super::*;

    /// A clock that advances only when set, and wakes no task.
    #[derive(Default)]
    struct Hands(Arc<AtomicU64>);

    impl Clock for Hands {
        fn wall_ns(&self) -> u64 {
            self.steady_ns()
        }

        fn steady_ns(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }

        fn sleep_until(&self, steady_ns: u64) -> Sleep {
            self.moment_until(steady_ns)
        }

        fn moment_until(&self, steady_ns: u64) -> Sleep {
            let now = Arc::clone(&self.0);
            Box::pin(std::future::poll_fn(move |_| {
                match now.load(Ordering::Relaxed) >= steady_ns {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }
            }))
        }
    }

    fn come(queue: &Queue<Chunk>, chunks: usize) {
        for _ in 0..chunks {
            let (tell, _) = oneshot::channel();
            let chunk = Chunk::of_caller(vec![0], vec![1], tell);
            let bytes = chunk.bytes();
            queue.push(chunk, bytes, &[]);
        }
    }

    fn leave(queue: &Queue<Chunk>) {
        while queue.pop().is_some() {}
    }

    fn may_leave(delay: &mut Delay, queue: &Queue<Chunk>) -> bool {
        delay
            .poll(&mut Context::from_waker(Waker::noop()), queue)
            .is_ready()
    }

    #[test]
    fn an_entry_waits_for_those_who_come_again() {
        let queue = Queue::default();
        let mut delay = Delay::new(Arc::new(Hands::default()));
        assert!(may_leave(&mut delay, &queue));
        for _ in 0..20 {
            come(&queue, 3);
            delay.landed(5, 1_000, queue.len(), &queue);
            assert!(!may_leave(&mut delay, &queue));
            come(&queue, 4);
            assert!(!may_leave(&mut delay, &queue));
            come(&queue, 1);
            assert!(may_leave(&mut delay, &queue));
            leave(&queue);
        }
    }

    #[test]
    fn who_is_alone_is_not_held_up() {
        let queue = Queue::default();
        let mut delay = Delay::new(Arc::new(Hands::default()));
        delay.landed(1, 1_000, 0, &queue);
        assert!(may_leave(&mut delay, &queue));
    }

    #[test]
    fn where_half_of_them_come_again_few_entries_wait() {
        let queue = Queue::default();
        let hands = Hands::default();
        let now = Arc::clone(&hands.0);
        let mut delay = Delay::new(Arc::new(hands));
        let mut waited = 0;
        for _ in 0..1_000 {
            delay.landed(2, 1_000, 0, &queue);
            come(&queue, 1);
            if !may_leave(&mut delay, &queue) {
                waited += 1;
                now.fetch_add(1_000, Ordering::Relaxed);
                assert!(may_leave(&mut delay, &queue));
            }
            leave(&queue);
        }
        assert!((1..20).contains(&waited), "{waited}");
    }

    #[test]
    fn where_they_come_all_the_time_few_entries_wait() {
        let queue = Queue::default();
        let hands = Hands::default();
        let now = Arc::clone(&hands.0);
        let mut delay = Delay::new(Arc::new(hands));
        let mut waited = 0;
        for _ in 0..1_000 {
            // Ten chunks arrive while an entry is in flight, and ten more during an equally long linger.
            let chunks = queue.len().max(10);
            leave(&queue);
            come(&queue, 10);
            delay.landed(chunks, 1_000, queue.len(), &queue);
            if !may_leave(&mut delay, &queue) {
                waited += 1;
                come(&queue, 10);
                now.fetch_add(1_000, Ordering::Relaxed);
                assert!(may_leave(&mut delay, &queue));
            }
        }
        assert!((1..20).contains(&waited), "{waited}");
    }

    #[test]
    fn where_nobody_comes_again_few_entries_wait() {
        let queue = Queue::default();
        let hands = Hands::default();
        let now = Arc::clone(&hands.0);
        let mut delay = Delay::new(Arc::new(hands));
        let mut waited = 0;
        for _ in 0..10_000 {
            come(&queue, 1);
            delay.landed(5, 1_000, queue.len(), &queue);
            if !may_leave(&mut delay, &queue) {
                waited += 1;
                now.fetch_add(1_000, Ordering::Relaxed);
                assert!(may_leave(&mut delay, &queue));
            }
            leave(&queue);
        }
        assert!((9..60).contains(&waited), "{waited}");
    }
}

//! Openraft's async runtime: tokio with timers aligned across all groups of a node, and seeded randomness.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};
use std::sync::OnceLock;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend, TokioInstant, TokioRuntime};
use rand::SeedableRng;
use rand::rngs::SmallRng;

/// Timers fire at multiples of this. With unaligned per-group timers, an idle node would wake 500 times per second. It is half
/// the heartbeat interval, and small compared with the election timeout.
const TIMER_STEP: Duration = Duration::from_millis(60);

/// Shorter sleeps are not aligned: openraft uses them to pass on write completions, not as timers.
const MIN_ALIGNED_SLEEP: Duration = Duration::from_millis(1);

tokio::task_local! {
    /// The random generator state of a group's task.
    static SEED: Cell<u64>;
}

/// Runs `start` with a seed from which all tasks that it spawns derive their randomness. Equal seeds and scheduling give equal
/// results.
pub async fn with_seed<F: Future>(seed: u64, start: F) -> F::Output {
    SEED.scope(Cell::new(seed), start).await
}

/// Returns an unpredictable seed.
pub fn entropy() -> u64 {
    RandomState::new().hash_one(0)
}

/// Returns the task's next random number, or `None` if the task belongs to no group.
fn next_random() -> Option<u64> {
    let next = |seed: &Cell<u64>| {
        // splitmix64
        let state = seed.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        seed.set(state);
        let x = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ (x >> 31)
    };
    SEED.try_with(next).ok()
}

/// The tokio runtime with the deadlines of `sleep_until` and `timeout_at` aligned, so that timers fire together.
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

/// Returns the time at which a sleep until `at` actually ends.
fn wake_time(now: TokioInstant, at: TokioInstant) -> TokioInstant {
    if at < now + MIN_ALIGNED_SLEEP {
        at
    } else {
        align(at)
    }
}

/// Rounds `at` up to the next multiple of `TIMER_STEP`.
fn align(at: TokioInstant) -> TokioInstant {
    static ORIGIN: OnceLock<TokioInstant> = OnceLock::new();
    let origin = *ORIGIN.get_or_init(<TokioInstant as openraft::Instant>::now);
    if at <= origin {
        return at;
    }
    let since_ns = (at - origin).as_nanos() as u64;
    origin + Duration::from_nanos(since_ns.next_multiple_of(TIMER_STEP.as_nanos() as u64))
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match next_random() {
            Some(seed) => TokioRuntime::spawn(with_seed(seed, future)),
            None => TokioRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(wake_time(<TokioInstant as openraft::Instant>::now(), deadline))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        // Openraft's heartbeat and election timers wait here.
        TokioRuntime::timeout_at(
            wake_time(<TokioInstant as openraft::Instant>::now(), deadline),
            future,
        )
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SmallRng::seed_from_u64(next_random().unwrap_or_else(entropy))
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use rand::Rng;

    use super::*;

    fn now() -> TokioInstant {
        <TokioInstant as openraft::Instant>::now()
    }

    #[test]
    fn deadlines_are_aligned_and_never_early() {
        align(now());
        let now = now();
        for after_us in [1, 59_000, 60_000, 60_001, 123_456] {
            let at = now + Duration::from_micros(after_us);
            let aligned = align(at);
            assert!(aligned >= at && aligned < at + TIMER_STEP);
            assert_eq!(align(aligned), aligned);
            assert_eq!(align(at + TIMER_STEP) - aligned, TIMER_STEP);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn timeouts_within_one_step_expire_together() {
        align(now());
        let step = align(now() + TIMER_STEP);
        let expiry = |after_ms| async move {
            let deadline = step + Duration::from_millis(after_ms);
            let waited = Runtime::timeout_at(deadline, std::future::pending::<()>()).await;
            assert!(waited.is_err());
            now()
        };
        let (first, second) = tokio::join!(expiry(5), expiry(50));
        assert_eq!(first, second);
    }

    #[test]
    fn short_sleeps_are_not_aligned() {
        let now = now();
        for at in [
            now,
            now + Duration::from_micros(1),
            now + Duration::from_micros(999),
        ] {
            assert_eq!(wake_time(now, at), at);
        }
        let at = now + Duration::from_millis(22);
        assert_eq!(wake_time(now, at), align(at));
    }

    #[tokio::test]
    async fn same_seed_gives_the_same_random_numbers() {
        let drawn = |seed| {
            with_seed(seed, async {
                let own = Runtime::thread_rng().next_u64();
                let spawned = Runtime::spawn(async { Runtime::thread_rng().next_u64() });
                [own, spawned.await.unwrap(), Runtime::thread_rng().next_u64()]
            })
        };
        let first = drawn(1).await;
        assert_eq!(first, drawn(1).await);
        assert_ne!(first, drawn(2).await);
        assert!(first[0] != first[1] && first[1] != first[2] && first[0] != first[2]);
    }

    #[test]
    fn past_deadlines_are_unchanged() {
        align(now());
        let past = now() - Duration::from_secs(3600);
        assert_eq!(align(past), past);
    }
}

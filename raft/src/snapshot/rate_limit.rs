//! Rate limit for a node's outgoing snapshots.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Unused allowance accumulates for this long, because timers fire late and chunks are read in bursts.
const BURST: Duration = Duration::from_millis(100);

/// A first-come, first-served token bucket shared by all snapshots of a node. It holds [`BURST`] worth of bytes. A caller waits
/// until all earlier reservations are paid off.
#[derive(Debug)]
pub struct RateLimiter {
    /// 0 means unlimited.
    bytes_per_s: u64,
    /// The time at which all reservations are paid off. If it is in the past, the bucket has tokens.
    paid_off_at: Mutex<Instant>,
}

impl RateLimiter {
    pub fn new(bytes_per_s: u64) -> RateLimiter {
        RateLimiter {
            bytes_per_s,
            paid_off_at: Mutex::new(Instant::now()),
        }
    }

    /// Waits until `bytes` may be sent.
    pub async fn acquire(&self, bytes: usize) {
        if self.bytes_per_s > 0 {
            tokio::time::sleep_until(self.reserve(bytes)).await;
        }
    }

    /// Reserves `bytes` and returns the time at which they may be sent.
    fn reserve(&self, bytes: usize) -> Instant {
        let duration = Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
        let now = Instant::now();
        let mut paid_off_at = self.paid_off_at.lock();
        let start = now.checked_sub(BURST).unwrap_or(now).max(*paid_off_at);
        *paid_off_at = start + duration;
        start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: usize = 1 << 20;

    /// Returns the total bytes granted to `senders` concurrent senders in ten seconds.
    async fn sent_in_ten_seconds(limiter: &RateLimiter, senders: usize) -> usize {
        let end = Instant::now() + Duration::from_secs(10);
        let send = || async {
            let mut sent = 0;
            loop {
                limiter.acquire(CHUNK).await;
                if Instant::now() >= end {
                    return sent;
                }
                sent += CHUNK;
            }
        };
        let all = futures_util::future::join_all((0..senders).map(|_| send())).await;
        all.into_iter().sum()
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_is_shared_by_all_senders() {
        for senders in [1, 3] {
            let limiter = RateLimiter::new(20 * CHUNK as u64);
            let chunks = sent_in_ten_seconds(&limiter, senders).await / CHUNK;
            // Timers round to milliseconds, and each sender may have started one extra chunk.
            assert!((195..=200 + senders).contains(&chunks), "{chunks}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_grants_at_most_one_burst() {
        let limiter = RateLimiter::new(20 * CHUNK as u64);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let chunks = sent_in_ten_seconds(&limiter, 1).await / CHUNK;
        assert!((197..=203).contains(&chunks), "{chunks}");
    }

    #[tokio::test(start_paused = true)]
    async fn zero_means_unlimited() {
        let limiter = RateLimiter::new(0);
        let began = Instant::now();
        for _ in 0..1000 {
            limiter.acquire(CHUNK).await;
        }
        // Virtual time advances only when a task sleeps.
        assert_eq!(Instant::now(), began);
    }
}

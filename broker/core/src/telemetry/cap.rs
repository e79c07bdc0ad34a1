//! Caps each account's span rate, because clients choose the sampled flag.
//!
//! Each account has a leaky bucket. Every span is admitted while the bucket holds less than one second's worth. Between one and
//! two seconds, each trace has its own cutoff, derived from its ID. Under sustained overload the level settles between those
//! cutoffs, so traces are kept or dropped whole, and all nodes prefer the same traces.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;

use super::context::derive;
use super::drops::{self, DropReason, LogPace, NS_PER_SECOND};
use super::{SETTINGS, TraceId};

/// Each account's span rate limiter, by account name. Like the node's list of accounts, the map only grows.
static BUCKETS: LazyLock<ArcSwap<HashMap<Box<str>, Arc<Bucket>>>> = LazyLock::new(ArcSwap::default);

#[derive(Default)]
struct Bucket {
    /// The monotonic time, in nanoseconds, at which the account's rate will have covered all admitted spans.
    paid_at: AtomicU64,
    log: LogPace,
}

impl Bucket {
    fn admit(&self, trace: TraceId, rate: u32, now: u64) -> bool {
        let cutoff = NS_PER_SECOND + derive(&[&trace.0.to_be_bytes()]).0 % NS_PER_SECOND;
        let cost = NS_PER_SECOND / u64::from(rate.max(1));
        let charge = |paid_at: u64| (paid_at < now + cutoff).then(|| paid_at.max(now) + cost);
        self.paid_at.try_update(Relaxed, Relaxed, charge).is_ok()
    }
}

/// Returns whether the account's span rate limit admits one more span. A refused span is counted as dropped.
pub(super) fn admit(account: &str, trace: TraceId) -> bool {
    let buckets = BUCKETS.load();
    let Some(bucket) = buckets.get(account) else {
        BUCKETS.rcu(|buckets| {
            let mut buckets = HashMap::clone(buckets);
            buckets.entry(account.into()).or_default();
            buckets
        });
        return admit(account, trace);
    };
    let now = drops::monotonic_ns();
    let is_admitted = bucket.admit(trace, SETTINGS.load().max_spans_per_second, now);
    if !is_admitted {
        DropReason::RateCap.count(1);
        if let Some(spans) = bucket.log.note(1, now) {
            tracing::warn!(
                account,
                spans,
                "dropped spans: {}",
                DropReason::RateCap.explanation()
            );
        }
    }
    is_admitted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seconds_worth_is_always_admitted_and_never_more_than_two() {
        let bucket = Bucket::default();
        let admitted: Vec<bool> = (1..1000).map(|id| bucket.admit(TraceId(id), 100, 0)).collect();
        assert!(admitted[..100].iter().all(|is_admitted| *is_admitted));
        assert!(admitted.iter().filter(|is_admitted| **is_admitted).count() <= 200);
    }

    #[test]
    fn under_overload_the_rate_holds_and_nearly_all_kept_traces_are_whole() {
        const RATE: u32 = 10_000;
        let bucket = Bucket::default();
        // Offer spans at five times the rate limit for ten seconds. Each trace has five spans, 10 ms apart.
        let mut kept = vec![0; 100_400];
        for tick in 0..100_000 {
            for trace in (0..5).map(|span| tick + 100 * span) {
                let is_admitted = bucket.admit(TraceId(trace as u128 + 1), RATE, tick as u64 * 100_000);
                kept[trace] += u32::from(is_admitted);
            }
        }
        assert!((11 * RATE..=12 * RATE).contains(&kept.iter().sum()));
        let count = |wanted: fn(u32) -> bool| {
            kept[50_000..99_000]
                .iter()
                .filter(|spans| wanted(**spans))
                .count()
        };
        assert!(count(|spans| spans == 5) * 100 > count(|spans| spans > 0) * 95);
    }
}

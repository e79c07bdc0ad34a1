//! Quotas: rate limits of users and accounts on this node.
//!
//! Each rate of a quota is a bucket in which a user may go into debt. That user's later messages wait until the debt is paid off, so
//! its connections take turns. Every frontend waits through a [`Pacer`].

mod bucket;
mod pacer;
mod throttle;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::bucket::Bucket;
pub use self::pacer::Pacer;
pub use self::throttle::{Charged, Throttle, Turn};
use crate::config::Quota;

const NS_PER_SECOND: u64 = 1_000_000_000;
/// Minimum time between log lines for one quota.
const LOG_INTERVAL_NS: u64 = 60 * NS_PER_SECOND;
/// The number of quota meters at which unused meters are first pruned. Pruning repeats whenever their number has doubled.
const MIN_PRUNE_AT: usize = 1_024;

/// Monotonic time in nanoseconds. It starts at one second, so that time 0 is never within the last second.
fn now_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    NS_PER_SECOND + START.elapsed().as_nanos() as u64
}

/// What a rate of a quota limits.
#[derive(Clone, Copy)]
pub enum Resource {
    Messages,
    Bytes,
    FetchedBytes,
}

impl Resource {
    const ALL: [Self; 3] = [Self::Messages, Self::Bytes, Self::FetchedBytes];

    fn rate(self, quota: &Quota) -> Option<u64> {
        match self {
            Self::Messages => quota.messages_per_second,
            Self::Bytes => quota.bytes_per_second,
            Self::FetchedBytes => quota.fetch_bytes_per_second,
        }
    }
}

/// The metrics of all quotas of one account.
#[derive(Default)]
struct AccountTotals {
    throttled_ns: AtomicU64,
    refusals: AtomicU64,
}

/// Tracks the usage of one user's or account's quota.
pub struct Meter {
    key: MeterKey,
    quota: Quota,
    /// A bucket for each [`Resource`] that the quota limits.
    buckets: [Option<Box<Mutex<Bucket>>>; Resource::ALL.len()],
    /// The time at which this quota's latest throttling pause ends, in monotonic nanoseconds.
    throttled_until: AtomicU64,
    throttled_ns: AtomicU64,
    account_totals: Arc<AccountTotals>,
    next_log: AtomicU64,
}

/// The owner of a quota: a user of an account or, without `user`, the account itself.
#[derive(Clone, PartialEq, Eq, Hash)]
struct MeterKey {
    account: String,
    user: Option<String>,
}

impl Meter {
    fn bucket(&self, resource: Resource) -> Option<&Mutex<Bucket>> {
        self.buckets[resource as usize].as_deref()
    }

    /// Adds a pause of `delay` nanoseconds to the throttling metrics, except where it overlaps an earlier pause. Returns
    /// `delay`.
    fn record(&self, now: u64, delay: u64) -> Duration {
        if delay == 0 {
            return Duration::ZERO;
        }
        let until = now.saturating_add(delay);
        let added = until.saturating_sub(self.throttled_until.fetch_max(until, Relaxed).max(now));
        self.throttled_ns.fetch_add(added, Relaxed);
        self.account_totals.throttled_ns.fetch_add(added, Relaxed);
        let is_due = |next| (next <= now).then_some(now + LOG_INTERVAL_NS);
        if self.next_log.try_update(Relaxed, Relaxed, is_due).is_ok() {
            let MeterKey { account, user } = &self.key;
            match user {
                Some(user) => {
                    tracing::info!("user {user:?} of account {account:?} is throttled by its quota")
                }
                None => tracing::info!("account {account:?} is throttled by its quota"),
            }
        }
        Duration::from_nanos(delay)
    }

    /// The nanoseconds that remain of the current throttling pause.
    fn pause_ahead(&self, now: u64) -> u64 {
        self.throttled_until.load(Relaxed).saturating_sub(now)
    }

    /// Whether all of the meter's buckets are empty, so that removing it forgives no debt.
    fn is_idle(&self, now: u64) -> bool {
        self.buckets
            .iter()
            .flatten()
            .all(|bucket| bucket.lock().is_empty(now))
    }
}

/// The state of one quota on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaUsage {
    pub account: String,
    /// The user that the quota applies to, or `None` for an account-wide quota.
    pub user: Option<String>,
    pub quota: Quota,
    /// Whether the quota has paused a client within the last second.
    pub is_throttled: bool,
    /// The total time for which clients were paused, since the quota was set.
    pub throttled: Duration,
}

/// The usage of all quotas on a node. It outlives connections, so that a client cannot escape throttling by reconnecting.
#[derive(Default)]
pub struct Meters(Mutex<MeterTable>);

#[derive(Default)]
struct MeterTable {
    meters: HashMap<MeterKey, Arc<Meter>>,
    totals: HashMap<String, Arc<AccountTotals>>,
    prune_at: usize,
}

impl Meters {
    /// Returns the meter of a user or account, and creates it if needed. A changed quota gets a new meter, without the old
    /// debt.
    pub fn get(&self, account: &str, user: Option<&str>, quota: Quota) -> Arc<Meter> {
        let key = MeterKey {
            account: account.to_owned(),
            user: user.map(str::to_owned),
        };
        let mut table = self.0.lock();
        if let Some(meter) = table.meters.get(&key).filter(|meter| meter.quota == quota) {
            return Arc::clone(meter);
        }
        // Bound the table by removing the idle meters that no connection uses.
        if table.meters.len() >= table.prune_at.max(MIN_PRUNE_AT) {
            let now = now_ns();
            table
                .meters
                .retain(|_, meter| Arc::strong_count(meter) > 1 || !meter.is_idle(now));
            table.prune_at = 2 * table.meters.len();
        }
        let meter = Arc::new(Meter {
            key: key.clone(),
            quota,
            buckets: Resource::ALL
                .map(|resource| Some(Box::new(Mutex::new(Bucket::new(resource.rate(&quota)?))))),
            throttled_until: AtomicU64::new(0),
            throttled_ns: AtomicU64::new(0),
            account_totals: Arc::clone(table.totals.entry(key.account.clone()).or_default()),
            next_log: AtomicU64::new(0),
        });
        // The rest of a replaced meter's pause is cancelled, so it must not count as throttled time.
        if let Some(replaced) = table.meters.insert(key, Arc::clone(&meter)) {
            replaced
                .account_totals
                .throttled_ns
                .fetch_sub(replaced.pause_ahead(now_ns()), Relaxed);
        }
        meter
    }

    pub fn usage(&self) -> Vec<QuotaUsage> {
        let now = now_ns();
        let usage = |meter: &Arc<Meter>| QuotaUsage {
            account: meter.key.account.clone(),
            user: meter.key.user.clone(),
            quota: meter.quota,
            is_throttled: meter.throttled_until.load(Relaxed) > now - NS_PER_SECOND,
            throttled: Duration::from_nanos(
                meter
                    .throttled_ns
                    .load(Relaxed)
                    .saturating_sub(meter.pause_ahead(now)),
            ),
        };
        self.0.lock().meters.values().map(usage).collect()
    }

    /// The number of [refusals](Throttle::count_refusal) by account.
    pub fn refusals(&self) -> HashMap<String, u64> {
        let table = self.0.lock();
        let totals = table.totals.iter();
        totals
            .map(|(account, totals)| (account.clone(), totals.refusals.load(Relaxed)))
            .collect()
    }

    pub fn throttled_time(&self) -> Vec<(String, Duration)> {
        let table = self.0.lock();
        let now = now_ns();
        let totals = table.totals.iter();
        let mut totals: HashMap<_, _> = totals
            .map(|(account, totals)| (account, totals.throttled_ns.load(Relaxed)))
            .collect();
        for meter in table.meters.values() {
            if let Some(total) = totals.get_mut(&meter.key.account) {
                *total = total.saturating_sub(meter.pause_ahead(now));
            }
        }
        let totals = totals.into_iter();
        totals
            .map(|(account, ns)| (account.clone(), Duration::from_nanos(ns)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = NS_PER_SECOND;

    #[test]
    fn debt_outlives_its_holders_but_not_a_change_of_the_quota() {
        let meters = Meters::default();
        let throttle = |rate| {
            let quota = Quota {
                messages_per_second: Some(rate),
                ..Quota::default()
            };
            Throttle::new("ann", Some(meters.get("A", Some("ann"), quota)), None)
        };
        assert!(!throttle(1).charge(Resource::Messages, 1_000_000).delay.is_zero());
        for number in 0..2 * MIN_PRUNE_AT {
            meters.get("A", Some(&number.to_string()), Quota::default());
        }
        assert!(meters.usage().len() <= MIN_PRUNE_AT);
        assert!(!throttle(1).debt().is_zero());
        assert!(throttle(1).charge(Resource::Bytes, 100).delay.is_zero());
        assert!(throttle(2).debt().is_zero());
        // The pause would have lasted eleven days, but only its elapsed part counts as throttled time.
        assert!((1..86_400 * u128::from(SECOND)).contains(&meters.throttled_time()[0].1.as_nanos()));
    }
}

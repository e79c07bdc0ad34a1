//! Quotas: rate limits of users and accounts on this node.
//!
//! Each quota is a token bucket that may go into debt. Later messages wait until the debt is paid off, so that the connections
//! that share a quota take turns.

mod pacer;

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use self::pacer::Pacer;
use crate::config::Quota;

const NS_PER_SECOND: u64 = 1_000_000_000;
/// Unused quota accumulates for this long.
const BURST_NS: u64 = NS_PER_SECOND;
/// Minimum time between log lines for one quota.
const LOG_INTERVAL_NS: u64 = 60 * NS_PER_SECOND;
/// The number of quota meters at which unused meters are first pruned. Pruning repeats whenever their number has doubled.
const MIN_PRUNE_AT: usize = 1_024;

/// Monotonic time in nanoseconds. It starts at [`BURST_NS`], so that a new bucket, whose time is 0, allows a full burst.
fn now_ns() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    BURST_NS + START.elapsed().as_nanos() as u64
}

/// The time, in nanoseconds, that a token bucket needs to refill `amount` at `rate` per second.
fn cost(amount: u64, rate: u64) -> u64 {
    let cost = u128::from(amount) * u128::from(NS_PER_SECOND) / u128::from(rate.max(1));
    u64::try_from(cost).unwrap_or(u64::MAX)
}

/// A token bucket for one rate. Its state is the time at which the rate will have paid for everything charged so far.
#[derive(Default)]
struct Bucket {
    paid_at_ns: AtomicU64,
}

impl Bucket {
    /// Charges `amount` at `rate` per second, and returns the bucket's debt. Without a rate, there is no debt.
    fn charge(&self, now: u64, amount: u64, rate: Option<u64>) -> Debt {
        let Some(rate) = rate else { return Debt::default() };
        let cost = cost(amount, rate);
        let paid_at = |before: u64| before.max(now.saturating_sub(BURST_NS)).saturating_add(cost);
        let (Ok(before) | Err(before)) = self
            .paid_at_ns
            .fetch_update(Relaxed, Relaxed, |before| Some(paid_at(before)));
        Debt {
            before: before.saturating_sub(now),
            after: paid_at(before).saturating_sub(now),
        }
    }

    fn refund(&self, amount: u64, rate: Option<u64>) {
        let cost = rate.map_or(0, |rate| cost(amount, rate));
        let refund = |paid_at: u64| (cost > 0).then(|| paid_at.saturating_sub(cost));
        let _ = self.paid_at_ns.fetch_update(Relaxed, Relaxed, refund);
    }
}

/// A bucket's debt before and after a charge, as the nanoseconds that it takes to pay off.
#[derive(Default)]
struct Debt {
    before: u64,
    after: u64,
}

/// Tracks the usage of one user's or account's quota.
pub struct Meter {
    key: MeterKey,
    quota: Quota,
    messages: Bucket,
    bytes: Bucket,
    fetched: Bucket,
    /// The time at which this quota's latest throttling pause ends, in monotonic nanoseconds.
    throttled_until: AtomicU64,
    throttled_ns: AtomicU64,
    account_throttled_ns: Arc<AtomicU64>,
    next_log: AtomicU64,
}

/// The owner of a quota: a user of an account or, without `user`, the account itself.
#[derive(Clone, PartialEq, Eq, Hash)]
struct MeterKey {
    account: String,
    user: Option<String>,
}

impl Meter {
    /// Charges messages and bytes, and returns the larger debt. A bucket that is charged nothing is ignored, so that a ping
    /// does not wait for the messages of other connections.
    fn charge(&self, now: u64, messages: u64, bytes: u64) -> Debt {
        let messages = if messages > 0 {
            self.messages
                .charge(now, messages, self.quota.messages_per_second)
        } else {
            Debt::default()
        };
        let bytes = if bytes > 0 {
            self.bytes.charge(now, bytes, self.quota.bytes_per_second)
        } else {
            Debt::default()
        };
        Debt {
            before: messages.before.max(bytes.before),
            after: self.record(now, messages.after.max(bytes.after)),
        }
    }

    /// Charges messages to the quota before they are handled. Returns how long they must wait until earlier usage is paid off.
    fn take_turn(&self, messages: u64, bytes: u64) -> Duration {
        Duration::from_nanos(self.charge(now_ns(), messages, bytes).before)
    }

    fn refund(&self, messages: u64, bytes: u64) {
        self.messages.refund(messages, self.quota.messages_per_second);
        self.bytes.refund(bytes, self.quota.bytes_per_second);
    }

    /// Adds a pause of `delay` nanoseconds to the throttling metrics, except where it overlaps an earlier pause. Returns
    /// `delay`.
    fn record(&self, now: u64, delay: u64) -> u64 {
        if delay == 0 {
            return 0;
        }
        let until = now.saturating_add(delay);
        let added = until.saturating_sub(self.throttled_until.fetch_max(until, Relaxed).max(now));
        self.throttled_ns.fetch_add(added, Relaxed);
        self.account_throttled_ns.fetch_add(added, Relaxed);
        let is_due = |next| (next <= now).then_some(now + LOG_INTERVAL_NS);
        if self.next_log.fetch_update(Relaxed, Relaxed, is_due).is_ok() {
            let MeterKey { account, user } = &self.key;
            match user {
                Some(user) => {
                    tracing::info!("user {user:?} of account {account:?} is throttled by its quota")
                }
                None => tracing::info!("account {account:?} is throttled by its quota"),
            }
        }
        delay
    }

    /// The nanoseconds that remain of the current throttling pause.
    fn pause_ahead(&self, now: u64) -> u64 {
        self.throttled_until.load(Relaxed).saturating_sub(now)
    }

    /// Whether all of the meter's buckets have refilled, so that removing it forgives no debt.
    fn is_idle(&self, now: u64) -> bool {
        let buckets = [&self.messages, &self.bytes, &self.fetched];
        buckets
            .iter()
            .all(|bucket| bucket.paid_at_ns.load(Relaxed) <= now - BURST_NS)
    }
}

/// The quotas that apply to a principal: its user's and its account's.
#[derive(Clone, Default)]
pub struct Throttle {
    user: Option<Arc<Meter>>,
    account: Option<Arc<Meter>>,
}

impl PartialEq for Throttle {
    fn eq(&self, other: &Self) -> bool {
        self.meters().map(Arc::as_ptr).eq(other.meters().map(Arc::as_ptr))
    }
}

impl Throttle {
    pub fn new(user: Option<Arc<Meter>>, account: Option<Arc<Meter>>) -> Self {
        Self { user, account }
    }

    #[inline]
    pub fn is_unlimited(&self) -> bool {
        self.meters().next().is_none()
    }

    /// Charges what a client has sent. Returns how long it must wait before it sends more.
    pub fn charge(&self, messages: u64, bytes: u64) -> Duration {
        self.longest(|meter, now| meter.charge(now, messages, bytes).after)
    }

    /// Charges protocol traffic other than messages to the quotas. The returned delay covers only these bytes, so that a
    /// throttled publisher cannot make another connection's heartbeats time out.
    pub fn charge_control(&self, bytes: u64) -> Duration {
        self.longest(|meter, now| {
            let own_cost = meter.quota.bytes_per_second.map_or(0, |rate| cost(bytes, rate));
            meter.charge(now, 0, bytes).after.min(own_cost)
        })
    }

    /// Charges what a Kafka client has fetched. Returns how long it must wait before its next request.
    pub fn charge_fetch(&self, bytes: u64) -> Duration {
        self.longest(|meter, now| {
            let rate = meter.quota.fetch_bytes_per_second;
            meter.record(now, meter.fetched.charge(now, bytes, rate).after)
        })
    }

    /// The time until the quotas have refilled enough to cover all messages and bytes sent so far.
    pub fn debt(&self) -> Duration {
        self.longest(|meter, now| {
            meter
                .messages
                .paid_at_ns
                .load(Relaxed)
                .max(meter.bytes.paid_at_ns.load(Relaxed))
                .saturating_sub(now)
        })
    }

    /// The lower of the user's and the account's value of one rate.
    pub fn lowest(&self, rate: fn(&Quota) -> Option<u64>) -> Option<u64> {
        self.meters().filter_map(|meter| rate(&meter.quota)).min()
    }

    fn meters(&self) -> impl Iterator<Item = &Arc<Meter>> {
        self.user.iter().chain(&self.account)
    }

    fn longest(&self, delay_ns: impl Fn(&Meter, u64) -> u64) -> Duration {
        let delays = self.meters().map(|meter| delay_ns(meter, now_ns()));
        Duration::from_nanos(delays.max().unwrap_or(0))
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
    throttled_ns: HashMap<String, Arc<AtomicU64>>,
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
            messages: Bucket::default(),
            bytes: Bucket::default(),
            fetched: Bucket::default(),
            throttled_until: AtomicU64::new(0),
            throttled_ns: AtomicU64::new(0),
            account_throttled_ns: Arc::clone(table.throttled_ns.entry(key.account.clone()).or_default()),
            next_log: AtomicU64::new(0),
        });
        // The rest of a replaced meter's pause is cancelled, so it must not count as throttled time.
        if let Some(replaced) = table.meters.insert(key, Arc::clone(&meter)) {
            replaced
                .account_throttled_ns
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

    pub fn throttled_time(&self) -> Vec<(String, Duration)> {
        let table = self.0.lock();
        let now = now_ns();
        let totals = table.throttled_ns.iter();
        let mut totals: HashMap<_, _> = totals.map(|(account, ns)| (account, ns.load(Relaxed))).collect();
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
    fn a_bucket_allows_one_second_of_burst_and_then_its_rate() {
        let bucket = Bucket::default();
        let now = 100 * SECOND;
        assert_eq!(bucket.charge(now, 10, Some(10)).after, 0);
        assert_eq!(bucket.charge(now, 5, Some(10)).after, SECOND / 2);
        assert_eq!(bucket.charge(now, 5, Some(10)).after, SECOND);
        assert_eq!(bucket.charge(now + SECOND, 1, Some(10)).after, SECOND / 10);
        // A long idle period earns no more than one burst of quota.
        assert_eq!(bucket.charge(now + 60 * SECOND, 20, Some(10)).after, SECOND);
        assert_eq!(bucket.charge(now, u64::MAX, None).after, 0);
    }

    #[test]
    fn debt_outlives_its_holders_but_not_a_change_of_the_quota() {
        let meters = Meters::default();
        let throttle = |rate| {
            let quota = Quota {
                messages_per_second: Some(rate),
                ..Quota::default()
            };
            Throttle::new(Some(meters.get("A", Some("ann"), quota)), None)
        };
        assert!(!throttle(1).charge(1_000_000, 0).is_zero());
        for number in 0..2 * MIN_PRUNE_AT {
            meters.get("A", Some(&number.to_string()), Quota::default());
        }
        assert!(meters.usage().len() <= MIN_PRUNE_AT);
        assert!(!throttle(1).debt().is_zero());
        assert!(throttle(1).charge(0, 100).is_zero());
        assert!(throttle(2).debt().is_zero());
        // The pause would have lasted eleven days, but only its elapsed part counts as throttled time.
        assert!((1..86_400 * u128::from(SECOND)).contains(&meters.throttled_time()[0].1.as_nanos()));
    }
}

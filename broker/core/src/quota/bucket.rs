//! A leaky bucket that divides its rate fairly among users.
//!
//! Each user has a backlog: what it was charged and the rate has not yet paid for. The rate is split evenly among the users with a
//! backlog, and what one cannot use goes to the others (max-min fairness). A user waits only for its own backlog, and only while
//! that exceeds one second of its share and all backlogs together exceed one second of the rate.
//!
//! Amounts are in billionths of a message or byte, so that a rate per second times nanoseconds is an amount.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use super::NS_PER_SECOND;

const SECOND: u128 = NS_PER_SECOND as u128;
/// Minimum time between two payments. Payments happen when the bucket is used, so an idle bucket needs no timer.
const PAYMENT_INTERVAL_NS: u64 = 20_000_000;
/// Added to the payment interval for each active user, because a payment visits them all.
const INTERVAL_PER_USER_NS: u64 = 2_000;

/// A point in the sequence of a user's charges. Zero precedes all charges.
pub(super) type Position = u128;

/// An active user's part of a bucket.
struct Share {
    charged: Position,
    paid: Position,
    /// The user's own quota. Its backlog is paid no faster, which leaves the rest of the rate to others.
    max_rate: u128,
    /// The rate at which the latest payment served this user.
    recent_rate: u128,
}

impl Share {
    /// The part of the backlog that the user's own quota lets the bucket pay in `ns` nanoseconds.
    fn demand(&self, ns: u128) -> u128 {
        (self.charged - self.paid).min(self.max_rate * ns)
    }
}

pub(super) struct Bucket {
    rate: u128,
    shares: HashMap<Arc<str>, Share, foldhash::fast::RandomState>,
    /// The sum of all users' demands for the next second.
    demand: u128,
    /// The highest rate that the latest payment offered to one user.
    fair_rate: u128,
    /// The highest position so far. A new share starts here, so that the positions of the user's earlier shares count as paid.
    last_position: Position,
    paid_at_ns: u64,
}

impl Bucket {
    pub(super) fn new(rate: u64) -> Self {
        let rate = u128::from(rate.max(1));
        Self {
            rate,
            shares: HashMap::default(),
            demand: 0,
            fair_rate: rate,
            last_position: 0,
            paid_at_ns: 0,
        }
    }

    /// Adds `amount` messages or bytes to the backlog of a user whose own quota is `max_rate`. Returns the positions of the charge.
    pub(super) fn charge(
        &mut self,
        now: u64,
        user: &Arc<str>,
        max_rate: Option<u64>,
        amount: u64,
    ) -> Range<Position> {
        self.pay(now);
        if amount == 0 && !self.shares.contains_key(user) {
            return 0..0;
        }
        let share = self.shares.entry(Arc::clone(user)).or_insert(Share {
            charged: self.last_position,
            paid: self.last_position,
            max_rate: 0,
            recent_rate: 0,
        });
        let start = share.charged;
        self.demand -= share.demand(SECOND);
        share.max_rate = max_rate.unwrap_or(u64::MAX).max(1).into();
        share.charged += u128::from(amount) * SECOND;
        self.demand += share.demand(SECOND);
        self.last_position = self.last_position.max(share.charged);
        start..share.charged
    }

    pub(super) fn refund(&mut self, user: &str, amount: u64) {
        if let Some(share) = self.shares.get_mut(user) {
            self.demand -= share.demand(SECOND);
            share.charged -= (u128::from(amount) * SECOND).min(share.charged - share.paid);
            self.demand += share.demand(SECOND);
        }
    }

    /// Returns zero if the user's charges up to `position` are within the rate. Otherwise returns the nanoseconds after which to ask
    /// again: the whole wait depends on what other users send meanwhile.
    pub(super) fn delay(&mut self, now: u64, user: &str, position: Position) -> u64 {
        self.pay(now);
        let Some(share) = self.shares.get(user) else {
            return 0;
        };
        let backlog = position.min(share.charged).saturating_sub(share.paid);
        let demand = self.demand - share.demand(SECOND) + backlog.min(share.max_rate * SECOND);
        if demand <= self.rate * SECOND {
            return 0;
        }
        let even_burst = self.rate * SECOND / self.shares.len() as u128;
        let above_share = backlog.saturating_sub(even_burst.max(share.recent_rate * SECOND));
        if above_share == 0 {
            return 0;
        }
        let excess = above_share.min(demand - self.rate * SECOND);
        // The current contention predicts only the next second. Beyond that, assume that the user gets the whole rate.
        let delay = (excess / self.fair_rate).min(SECOND).max(excess / self.rate);
        u64::try_from(delay)
            .unwrap_or(u64::MAX)
            .max(self.next_payment_ns() - now)
    }

    pub(super) fn is_empty(&mut self, now: u64) -> bool {
        self.pay(now);
        self.demand == 0
    }

    fn next_payment_ns(&self) -> u64 {
        self.paid_at_ns + PAYMENT_INTERVAL_NS + INTERVAL_PER_USER_NS * self.shares.len() as u64
    }

    /// Divides what the rate has earned since the previous payment among the backlogs, if a payment is due.
    fn pay(&mut self, now: u64) {
        if now < self.next_payment_ns() {
            return;
        }
        let elapsed = u128::from(now - self.paid_at_ns);
        self.paid_at_ns = now;
        self.shares.retain(|_, share| share.charged > share.paid);
        self.shares.shrink_to(4 * self.shares.len().max(1));
        // Serve the smallest demands first, so that what they leave of an even split goes to the larger ones.
        let mut unpaid: Vec<&mut Share> = self.shares.values_mut().collect();
        unpaid.sort_by_cached_key(|share| std::cmp::Reverse(share.demand(elapsed)));
        let mut earned = self.rate * elapsed;
        let mut offer = earned;
        self.demand = 0;
        while let Some(share) = unpaid.pop() {
            offer = earned / (unpaid.len() as u128 + 1);
            let payment = share.demand(elapsed).min(offer);
            earned -= payment;
            share.paid += payment;
            share.recent_rate = payment / elapsed;
            self.demand += share.demand(SECOND);
        }
        self.fair_rate = (offer / elapsed).max(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const RATE: u64 = 1_000;
    const SECONDS: u64 = 100;

    /// A connection that sends `batch` messages at a time, at most once in `interval_ms`.
    #[derive(Clone, Default)]
    struct Sender {
        user: Arc<str>,
        batch: u64,
        interval_ms: u64,
        turn: Option<Position>,
        wake_at: u64,
        sent: u64,
        has_waited: bool,
    }

    fn sender(user: &str, batch: u64, interval_ms: u64) -> Sender {
        Sender {
            user: user.into(),
            batch,
            interval_ms,
            ..Sender::default()
        }
    }

    fn run(bucket: &mut Bucket, senders: &mut [Sender]) {
        for now in (0..SECONDS * 1_000).map(|ms| ms * MS) {
            for sender in &mut *senders {
                while sender.wake_at <= now {
                    let turn = sender
                        .turn
                        .get_or_insert_with(|| bucket.charge(now, &sender.user, None, sender.batch).start);
                    let delay = bucket.delay(now, &sender.user, *turn);
                    if delay == 0 {
                        sender.turn = None;
                        sender.sent += sender.batch;
                        sender.wake_at = now + sender.interval_ms * MS;
                    } else {
                        sender.has_waited = true;
                        sender.wake_at = now + delay;
                    }
                }
            }
        }
    }

    #[track_caller]
    fn assert_rate(senders: &[Sender], expected: u64) {
        let rate = senders.iter().map(|sender| sender.sent).sum::<u64>() / SECONDS;
        assert!(rate.abs_diff(expected) <= expected / 20, "{rate} a second");
    }

    #[test]
    fn a_bucket_allows_one_second_of_burst_and_then_its_rate() {
        let mut bucket = Bucket::new(10);
        let mut charge = |second: u64, amount| {
            let now = second * NS_PER_SECOND;
            let end = bucket.charge(now, &"ann".into(), None, amount).end;
            bucket.delay(now, "ann", end) / MS
        };
        assert_eq!(charge(100, 10), 0);
        assert_eq!(charge(100, 5), 500);
        assert_eq!(charge(100, 5), 1_000);
        assert_eq!(charge(101, 1), 100);
        // A long idle period earns no more than one burst of quota.
        assert_eq!(charge(160, 20), 1_000);
        assert_eq!(charge(160, u64::MAX), u64::MAX / MS);
    }

    #[test]
    fn busy_users_split_what_a_quiet_one_leaves_whatever_their_connections_and_batches() {
        let mut senders = vec![
            sender("quiet", 100, 1_000),
            sender("single", 1, 0),
            sender("batches", 800, 0),
        ];
        senders.extend(vec![sender("many", 10, 0); 20]);
        run(&mut Bucket::new(RATE), &mut senders);
        assert!(!senders[0].has_waited);
        for user in [&senders[1..2], &senders[2..3], &senders[3..]] {
            assert_rate(user, 300);
        }
    }

    #[test]
    fn a_burst_takes_no_more_from_others_than_its_users_own_rate() {
        for (own_rate, left) in [(Some(100), 900), (Some(800), 500), (None, 500)] {
            let mut bucket = Bucket::new(RATE);
            bucket.charge(0, &"importer".into(), own_rate, 1_000_000);
            let mut senders = [sender("till", 1, 0)];
            run(&mut bucket, &mut senders);
            assert_rate(&senders, left);
        }
    }

    #[test]
    fn many_users_stay_within_the_rate_and_are_forgotten_when_idle() {
        let mut bucket = Bucket::new(RATE);
        let mut senders: Vec<_> = (0..100)
            .map(|number| sender(&number.to_string(), 1, 10))
            .collect();
        run(&mut bucket, &mut senders);
        assert_rate(&senders, RATE);
        assert!(bucket.is_empty(200 * NS_PER_SECOND) && bucket.is_empty(201 * NS_PER_SECOND));
        assert!(bucket.shares.is_empty());
    }

    #[test]
    fn a_paid_position_stays_paid_when_its_user_becomes_active_again() {
        let mut bucket = Bucket::new(1);
        let position = bucket.charge(0, &"ann".into(), None, 10).end;
        assert!(bucket.is_empty(10 * NS_PER_SECOND));
        bucket.charge(11 * NS_PER_SECOND, &"ann".into(), None, 100);
        assert_eq!(bucket.delay(11 * NS_PER_SECOND, "ann", position), 0);
    }
}

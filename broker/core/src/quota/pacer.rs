//! Throttles one connection or HTTP request. Messages are charged to its quotas before they are handled, so a new connection
//! cannot skip the wait.

use std::time::{Duration, Instant};

use super::{Resource, Throttle, Turn};

/// A connection reserves at most one second's quota divided by this number at a time, which keeps pauses short. A single message
/// may exceed that amount.
const CHARGES_PER_SECOND: u64 = 20;

/// Quota, in messages or bytes, that a connection has reserved but not used yet.
#[derive(Default)]
struct Credit {
    left: u64,
    /// The amount that the connection has used since it last had no input waiting.
    burst: u64,
}

impl Credit {
    /// Tops the credit up to at least `needed`, and returns the amount to charge to the quota. Top-ups grow during a burst, so
    /// that a busy connection needs few of them, and a quiet connection holds no quota that others could use.
    fn top_up(&mut self, needed: u64, rate: impl FnOnce() -> Option<u64>) -> u64 {
        if needed <= self.left {
            return 0;
        }
        let batch = (self.burst / 2).min(rate().unwrap_or(u64::MAX) / CHARGES_PER_SECOND);
        let charge = batch.max(needed - self.left);
        self.left += charge;
        charge
    }

    fn take(&mut self, amount: u64) {
        self.left = self.left.saturating_sub(amount);
        self.burst += amount;
    }
}

/// A connection's state under its quotas.
#[derive(Default)]
pub struct Pacer {
    throttle: Throttle,
    messages: Credit,
    bytes: Credit,
    /// The turn for which the connection is waiting.
    turn: Option<Turn>,
    /// Whether quota has been reserved for a message that has not been admitted yet.
    is_reserved: bool,
    /// Bytes of admitted messages that [`charge_input`](Self::charge_input) has not seen yet.
    admitted_bytes: u64,
    paused_until: Option<Instant>,
    /// Whether `paused_until` may still be ahead. It saves reading the clock for each message.
    may_be_paused: bool,
}

impl Pacer {
    pub fn new(throttle: Throttle) -> Self {
        let mut pacer = Self::default();
        pacer.throttle = throttle;
        pacer
    }

    /// Switches to the principal's current quotas. A change ends the pause, and cancels what was reserved.
    pub fn follow(&mut self, throttle: &Throttle) {
        if self.throttle != *throttle {
            *self = Self::new(throttle.clone());
        }
    }

    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// The time at which the connection's latest throttling pause ends or ended.
    pub fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    /// The end of the current pause, which another may follow. The frontend must not read or handle input before this returns `None`.
    pub fn current_pause(&mut self) -> Option<Instant> {
        self.may_be_paused = self.may_be_paused && self.paused_until > Some(Instant::now());
        if !self.may_be_paused
            && let Some(turn) = &self.turn
        {
            let delay = self.throttle.delay(turn);
            if delay.is_zero() {
                self.turn = None;
            }
            self.pause(delay);
        }
        if self.may_be_paused {
            self.paused_until
        } else {
            None
        }
    }

    /// Whether the connection has been paused, and has begun a message that is not handled yet.
    pub fn has_delayed_message(&self) -> bool {
        self.paused_until.is_some() && (self.is_reserved || self.is_within_message())
    }

    /// Whether a part of an admitted message has yet to be read.
    pub fn is_within_message(&self) -> bool {
        self.admitted_bytes > 0
    }

    /// [Pauses](Self::current_pause) the connection until `turn` has come.
    pub fn wait_for(&mut self, turn: &Turn) {
        if *turn != Turn::default() {
            self.turn.get_or_insert_default().merge(turn);
        }
    }

    /// Charges usage that could not be reserved, and pauses the connection until it is paid off. Returns an estimate of the pause.
    pub fn charge(&mut self, resource: Resource, amount: u64) -> Duration {
        let charged = self.throttle.charge(resource, amount);
        self.wait_for(&charged.after);
        charged.delay
    }

    /// Reserves quota for the next messages, unless already reserved. Returns whether they may proceed; if not, the connection is
    /// [paused](Self::current_pause) until its user's earlier usage is paid off.
    pub fn reserve(&mut self, messages: u64, bytes: u64) -> bool {
        let messages = self
            .messages
            .top_up(messages, || self.throttle.lowest(Resource::Messages));
        if messages > 0 {
            self.wait_for(&self.throttle.charge(Resource::Messages, messages).before);
        }
        let bytes = self.bytes.top_up(bytes, || self.throttle.lowest(Resource::Bytes));
        if bytes > 0 {
            self.wait_for(&self.throttle.charge(Resource::Bytes, bytes).before);
        }
        self.is_reserved = true;
        self.current_pause().is_none()
    }

    /// Consumes the quota that was [reserved](Self::reserve) for a message.
    pub fn admit(&mut self, bytes: u64) {
        self.is_reserved = false;
        self.messages.take(1);
        self.bytes.take(bytes);
        self.admitted_bytes += bytes;
    }

    /// Consumes all that was [reserved](Self::reserve), for a request whose body has arrived in full.
    pub fn admit_request(mut self) {
        self.messages.left = 0;
        self.bytes.left = 0;
    }

    /// Charges the quotas for the input bytes that were not part of a message. This may pause the connection, unless a message is
    /// already waiting for quota.
    pub fn charge_input(&mut self, bytes: u64, is_message_waiting: bool) {
        let other_bytes = bytes.saturating_sub(self.admitted_bytes);
        self.admitted_bytes = self.admitted_bytes.saturating_sub(bytes);
        let delay = (other_bytes > 0).then(|| self.throttle.charge_control(other_bytes));
        if !is_message_waiting {
            self.pause(delay.unwrap_or_default());
            self.messages.burst = 0;
            self.bytes.burst = 0;
        }
    }

    fn pause(&mut self, delay: Duration) {
        if !delay.is_zero() {
            self.paused_until = self.paused_until.max(Some(Instant::now() + delay));
            self.may_be_paused = true;
        }
    }
}

/// Refunds the messages and bytes that were charged in advance but never arrived.
impl Drop for Pacer {
    fn drop(&mut self) {
        self.throttle.refund(Resource::Messages, self.messages.left);
        self.throttle
            .refund(Resource::Bytes, self.bytes.left + self.admitted_bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::Quota;
    use crate::quota::{Meter, Meters};

    const DAY: Duration = Duration::from_secs(86_400);

    fn meter(meters: &Meters, user: Option<&str>) -> Option<Arc<Meter>> {
        let quota = Quota {
            bytes_per_second: Some(1),
            ..Quota::default()
        };
        Some(meters.get("A", user, quota))
    }

    /// Overdraws the quota with one huge message, which is admitted at once because a message waits only for earlier usage.
    fn run_into_debt(mut pacer: Pacer) {
        assert!(pacer.reserve(1, 1_000_000));
        pacer.admit(1_000_000);
        pacer.charge_input(1_000_000, false);
    }

    #[test]
    fn a_user_waiting_for_its_own_quota_does_not_delay_its_account() {
        let meters = Meters::default();
        let ann = Throttle::new("ann", meter(&meters, Some("ann")), meter(&meters, None));
        run_into_debt(Pacer::new(ann.clone()));
        let mut waiting = Pacer::new(ann);
        assert!(!waiting.reserve(1, 1_000_000));
        assert!(Pacer::new(Throttle::new("bob", None, meter(&meters, None))).reserve(1, 1));
    }

    #[test]
    fn announced_bytes_that_never_arrive_are_refunded() {
        let meters = Meters::default();
        let throttle = Throttle::new("ann", meter(&meters, Some("ann")), meter(&meters, None));
        for is_admitted in [false, true] {
            let mut pacer = Pacer::new(throttle.clone());
            assert!(pacer.reserve(1, 1_000_000));
            if is_admitted {
                pacer.admit(1_000_000);
            }
            assert!(throttle.debt() > DAY);
            drop(pacer);
            assert!(throttle.debt().is_zero());
        }
    }

    #[test]
    fn a_ping_does_not_wait_for_the_debt_of_others() {
        let throttle = Throttle::new("ann", None, meter(&Meters::default(), None));
        run_into_debt(Pacer::new(throttle.clone()));
        assert_eq!(throttle.charge_control(2), Duration::from_secs(2));
    }

    #[test]
    fn new_connections_queue_behind_the_debt_of_earlier_ones() {
        let meters = Meters::default();
        let connect = || Pacer::new(Throttle::new("ann", None, meter(&meters, None)));
        run_into_debt(connect());
        let [mut second, mut third] = [connect(), connect()];
        assert!(!second.reserve(1, 1_000_000));
        let turn = second.paused_until();
        assert!(!third.reserve(1, 1));
        assert!(third.paused_until() > turn.map(|turn| turn + DAY));
        // Neither a repeated reservation nor other input extends the waiting connection's pause.
        second.charge_input(100, true);
        assert!(!second.reserve(1, 1_000_000));
        assert_eq!(second.paused_until(), turn);
    }

    #[test]
    fn charges_grow_with_a_burst_up_to_a_fraction_of_the_rate() {
        let mut credit = Credit::default();
        let mut next = || {
            let charge = credit.top_up(1, || Some(1_000));
            credit.take(1);
            charge
        };
        let charges: Vec<_> = (0..200).map(|_| next()).filter(|charge| *charge > 0).collect();
        assert_eq!(charges, [1, 1, 1, 1, 2, 3, 4, 6, 9, 14, 21, 31, 47, 50, 50]);
    }
}

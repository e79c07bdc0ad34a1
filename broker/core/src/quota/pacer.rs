//! Throttles one connection. Messages are charged to its quotas before they are handled, so a new connection
//! cannot skip the wait.

use std::time::{Duration, Instant};

use super::Throttle;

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

#[derive(Clone, Copy, Default)]
struct Charge {
    messages: u64,
    bytes: u64,
}

/// A connection's state under its quotas.
pub struct Pacer {
    throttle: Throttle,
    messages: Credit,
    bytes: Credit,
    /// The charge to the account's quota that is deferred until the user's own quota admits it. Until then, it must not delay
    /// the account's other users.
    deferred: Charge,
    /// Whether quota has been reserved for a message that has not been admitted yet.
    is_reserved: bool,
    /// Bytes of admitted messages that [`charge_input`](Self::charge_input) has not seen yet.
    admitted_bytes: u64,
    paused_until: Option<Instant>,
    /// Whether `paused_until` may still be ahead. It saves reading the clock for each message.
    may_be_paused: bool,
}

impl Pacer {
    pub(crate) fn new(throttle: Throttle) -> Self {
        Self {
            throttle,
            messages: Credit::default(),
            bytes: Credit::default(),
            deferred: Charge::default(),
            is_reserved: false,
            admitted_bytes: 0,
            paused_until: None,
            may_be_paused: false,
        }
    }

    pub(crate) fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// The time at which the connection's latest throttling pause ends or ended.
    pub fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    /// The end of the current pause. The frontend must not read or handle input before this returns `None`.
    pub fn current_pause(&mut self) -> Option<Instant> {
        self.may_be_paused = self.may_be_paused && self.paused_until > Some(Instant::now());
        // Once the wait for the user's quota is over, charge the account's quota, which may start a second pause.
        if !self.may_be_paused
            && let Charge { messages, bytes } = std::mem::take(&mut self.deferred)
            && (messages > 0 || bytes > 0)
            && let Some(account) = &self.throttle.account
        {
            self.pause(account.take_turn(messages, bytes));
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

    /// Reserves quota for the next message, unless already reserved. Returns whether the message may proceed; if not, the
    /// connection is [paused](Self::current_pause) until the quota's earlier usage is paid off.
    pub fn reserve(&mut self, bytes: u64) -> bool {
        let throttle = &self.throttle;
        let message_rate = || throttle.lowest(|quota| quota.messages_per_second);
        let byte_rate = || throttle.lowest(|quota| quota.bytes_per_second);
        let messages = self.messages.top_up(1, message_rate);
        let bytes = self.bytes.top_up(bytes, byte_rate);
        if messages > 0 || bytes > 0 {
            self.deferred.messages += messages;
            self.deferred.bytes += bytes;
            if let Some(user) = &self.throttle.user {
                self.pause(user.take_turn(messages, bytes));
            }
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
        let messages = self.messages.left;
        let bytes = self.bytes.left + self.admitted_bytes;
        let Throttle { user, account } = &self.throttle;
        if let Some(user) = user {
            user.refund(messages, bytes);
        }
        if let Some(account) = account {
            // The account has not been charged the deferred amount yet, so only the difference is charged or refunded.
            let owed = self.deferred;
            account.take_turn(
                owed.messages.saturating_sub(messages),
                owed.bytes.saturating_sub(bytes),
            );
            account.refund(
                messages.saturating_sub(owed.messages),
                bytes.saturating_sub(owed.bytes),
            );
        }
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
        assert!(pacer.reserve(1_000_000));
        pacer.admit(1_000_000);
        pacer.charge_input(1_000_000, false);
    }

    #[test]
    fn a_user_waiting_for_its_own_quota_does_not_delay_its_account() {
        let meters = Meters::default();
        run_into_debt(Pacer::new(Throttle::new(meter(&meters, Some("ann")), None)));
        let mut waiting = Pacer::new(Throttle::new(meter(&meters, Some("ann")), meter(&meters, None)));
        let account = Throttle::new(None, meter(&meters, None));
        assert!(!waiting.reserve(1_000_000));
        assert!(account.debt().is_zero());
        waiting.paused_until = None;
        assert_eq!(waiting.current_pause(), None);
        assert!(account.debt() > DAY);
    }

    #[test]
    fn announced_bytes_that_never_arrive_are_refunded() {
        let meters = Meters::default();
        let throttle = Throttle::new(meter(&meters, Some("ann")), meter(&meters, None));
        for is_admitted in [false, true] {
            let mut pacer = Pacer::new(throttle.clone());
            assert!(pacer.reserve(1_000_000));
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
        let throttle = Throttle::new(None, meter(&Meters::default(), None));
        run_into_debt(Pacer::new(throttle.clone()));
        assert_eq!(throttle.charge_control(2), Duration::from_secs(2));
    }

    #[test]
    fn new_connections_queue_behind_the_debt_of_earlier_ones() {
        let meters = Meters::default();
        let connect = || Pacer::new(Throttle::new(None, meter(&meters, None)));
        run_into_debt(connect());
        let [mut second, mut third] = [connect(), connect()];
        assert!(!second.reserve(1_000_000));
        let turn = second.paused_until();
        assert!(!third.reserve(1));
        assert!(third.paused_until() > turn.map(|turn| turn + DAY));
        // Neither a repeated reservation nor other input extends the waiting connection's pause.
        second.charge_input(100, true);
        assert!(!second.reserve(1_000_000));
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

//! Charges a principal's usage to the quotas of its user and its account.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::bucket::Position;
use super::{Meter, NS_PER_SECOND, Resource, now_ns};

/// A client's place in its user's queue: a position for each [`Resource`] of each quota. The default waits for nothing.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Turn([[Position; Resource::ALL.len()]; 2]);

impl Turn {
    /// Makes this turn wait for everything that `other` waits for.
    pub(super) fn merge(&mut self, other: &Self) {
        for (position, other) in self.0.as_flattened_mut().iter_mut().zip(other.0.as_flattened()) {
            *position = (*position).max(*other);
        }
    }
}

/// The turns on either side of a charge.
#[derive(Default)]
pub struct Charged {
    /// Comes when the user's earlier usage is within the quotas.
    pub before: Turn,
    /// Comes when the charge itself is within the quotas too.
    pub after: Turn,
    /// An estimate of the time until `after` comes.
    pub delay: Duration,
}

/// The quotas that apply to a principal: its user's and its account's.
#[derive(Clone, Default)]
pub struct Throttle(Option<Arc<Quotas>>);

struct Quotas {
    /// Selects the user's share of the account's quota. Anonymous clients share the empty name.
    user_name: Arc<str>,
    user: Option<Arc<Meter>>,
    account: Option<Arc<Meter>>,
}

impl PartialEq for Throttle {
    fn eq(&self, other: &Self) -> bool {
        self.user_name() == other.user_name()
            && self.meters().map(Arc::as_ptr).eq(other.meters().map(Arc::as_ptr))
    }
}

impl Throttle {
    pub fn new(user_name: &str, user: Option<Arc<Meter>>, account: Option<Arc<Meter>>) -> Self {
        if user.is_none() && account.is_none() {
            return Self(None);
        }
        let user_name = user_name.into();
        Self(Some(Arc::new(Quotas {
            user_name,
            user,
            account,
        })))
    }

    #[inline]
    pub fn is_unlimited(&self) -> bool {
        self.0.is_none()
    }

    /// Charges `amount` of a resource. An amount of zero only takes a turn behind the user's earlier usage.
    pub fn charge(&self, resource: Resource, amount: u64) -> Charged {
        let mut charged = Charged::default();
        let Some(quotas) = &self.0 else { return charged };
        for (index, meter) in self.meters().enumerate() {
            let Some(bucket) = meter.bucket(resource) else {
                continue;
            };
            // The account's quota pays for a user's burst no faster than the user's own quota does.
            let max_rate = match &quotas.user {
                Some(user) if !Arc::ptr_eq(user, meter) => resource.rate(&user.quota),
                _ => None,
            };
            let now = now_ns();
            let mut bucket = bucket.lock();
            let positions = bucket.charge(now, &quotas.user_name, max_rate, amount);
            let delay = bucket.delay(now, &quotas.user_name, positions.end);
            drop(bucket);
            if delay > 0 {
                charged.before.0[index][resource as usize] = positions.start;
                charged.after.0[index][resource as usize] = positions.end;
                charged.delay = charged.delay.max(meter.record(now, delay));
            }
        }
        charged
    }

    pub(super) fn refund(&self, resource: Resource, amount: u64) {
        for bucket in self.meters().filter_map(|meter| meter.bucket(resource)) {
            bucket.lock().refund(self.user_name(), amount);
        }
    }

    /// Returns zero if `turn` has come, and otherwise the time after which to ask again.
    pub(super) fn delay(&self, turn: &Turn) -> Duration {
        let mut longest = Duration::ZERO;
        for (meter, positions) in self.meters().zip(turn.0) {
            for (resource, position) in Resource::ALL.into_iter().zip(positions) {
                if position > 0
                    && let Some(bucket) = meter.bucket(resource)
                {
                    let now = now_ns();
                    let delay = bucket.lock().delay(now, self.user_name(), position);
                    longest = longest.max(meter.record(now, delay));
                }
            }
        }
        longest
    }

    /// Charges protocol traffic other than messages to the quotas. The returned delay covers only these bytes, so that a
    /// throttled publisher cannot make another connection's heartbeats time out.
    pub(super) fn charge_control(&self, bytes: u64) -> Duration {
        let Some(rate) = self.lowest(Resource::Bytes) else {
            return Duration::ZERO;
        };
        let own_cost = Duration::from_nanos(bytes.saturating_mul(NS_PER_SECOND) / rate.max(1));
        self.charge(Resource::Bytes, bytes).delay.min(own_cost)
    }

    /// An estimate of the time until the user may publish again.
    pub fn debt(&self) -> Duration {
        let messages = self.charge(Resource::Messages, 0);
        messages.delay.max(self.charge(Resource::Bytes, 0).delay)
    }

    /// Counts a request or connection that ended without having had its turn.
    pub fn count_refusal(&self) {
        if let Some(meter) = self.meters().next() {
            meter.account_totals.refusals.fetch_add(1, Relaxed);
        }
    }

    /// The lower of the user's and the account's rate for a resource.
    pub fn lowest(&self, resource: Resource) -> Option<u64> {
        self.meters()
            .filter_map(|meter| resource.rate(&meter.quota))
            .min()
    }

    fn user_name(&self) -> &str {
        self.0.as_ref().map_or("", |quotas| &quotas.user_name)
    }

    fn meters(&self) -> impl Iterator<Item = &Arc<Meter>> {
        self.0
            .iter()
            .flat_map(|quotas| quotas.user.iter().chain(&quotas.account))
    }
}

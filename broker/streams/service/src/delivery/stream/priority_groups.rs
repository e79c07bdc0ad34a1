//! Priority groups: choosing which waiting pull request gets the next message.
//!
//! The choice of a pinned client is not replicated. After a failover or a stream move, that client gets status 423 and competes
//! again.

use std::sync::Arc;

use crate::config::PriorityPolicy;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::delivery::picks::Pick;
use crate::delivery::waiting::WaitingPull;
use crate::delivery::{ConsumerEngine, EngineParts};
use crate::events::{ConsumerEvent, Status};
use crate::instants::SteadyTime;
use crate::types::{PinnedClient, PullPriority, PullRequest};

const LOWEST_PRIORITY: i64 = 9;

pub(in crate::delivery) struct Pin {
    pub(in crate::delivery) client: PinnedClient,
    group: String,
    /// Time of the pinned client's last pull.
    renewed_at: SteadyTime,
}

impl Consumer {
    /// Validates a pull request against the consumer's priority policy, and returns the error status if the request is refused. A
    /// request from the pinned client renews the pin.
    pub(in crate::delivery) fn check_priority(
        &mut self,
        request: &PullRequest,
        now: SteadyTime,
    ) -> Option<Status> {
        let policy = self.config.priority_policy;
        let invalid = |reason| Some(Status::BadRequest(reason));
        let unset = PullPriority::default();
        let requested = request.priority.as_deref().unwrap_or(&unset);
        if (requested.min_pending != 0 || requested.min_ack_pending != 0)
            && policy != PriorityPolicy::Overflow
        {
            return invalid("Not a Overflow Priority consumer");
        }
        if !requested.pin_id.is_empty() && policy != PriorityPolicy::PinnedClient {
            return invalid("Not a Pinned Client Priority consumer");
        }
        if !(0..=LOWEST_PRIORITY).contains(&requested.priority) {
            return invalid("Priority must be between 0 and 9");
        }
        if policy == PriorityPolicy::None || request.is_bare {
            return None;
        }
        if requested.group.is_empty() {
            return invalid("Priority Group missing");
        }
        if !self
            .config
            .priority_groups
            .iter()
            .any(|group| **group == *requested.group)
        {
            return invalid("Invalid Priority Group");
        }
        let pin = self
            .kind
            .stream_mut()?
            .pin
            .as_mut()
            .filter(|_| !requested.pin_id.is_empty())?;
        if *pin.client.id != *requested.pin_id {
            return Some(Status::PinMismatch);
        }
        pin.renewed_at = now;
        None
    }

    /// Computes a pull request's [`WaitingPull::effective_priority`]. Requests without a priority group rank last, even if the
    /// priority policy changes later.
    pub(in crate::delivery) fn effective_priority_of(&self, request: &PullRequest) -> i64 {
        match (self.config.priority_policy, &request.priority) {
            (PriorityPolicy::Prioritized, Some(requested)) => LOWEST_PRIORITY + 1 - requested.priority,
            _ => 0,
        }
    }

    /// Returns the index of the first waiting pull request that may receive the message `pick`.
    #[inline]
    pub(in crate::delivery) fn first_eligible(&self, pick: &Pick) -> Option<usize> {
        if matches!(
            self.config.priority_policy,
            PriorityPolicy::None | PriorityPolicy::Prioritized
        ) {
            return Some(0);
        }
        let mut requests = self.waiting.requests.iter();
        requests.position(|request| self.is_eligible(request, pick))
    }

    /// Whether the consumer's priority policy allows `request` to receive the message `pick`.
    pub(in crate::delivery) fn is_eligible(&self, request: &WaitingPull, pick: &Pick) -> bool {
        match self.config.priority_policy {
            PriorityPolicy::None | PriorityPolicy::Prioritized => true,
            PriorityPolicy::PinnedClient => {
                let pin = self.kind.pinned_client();
                pin.is_none_or(|client| request.pin_id() == Some(&*client.id))
            }
            PriorityPolicy::Overflow => {
                let backlog = pick.pending + u64::from(pick.is_new);
                let unacked = self.pending.len() as u64;
                let requested = request.priority.as_ref();
                requested.is_none_or(|requested| meets_overflow_threshold(requested, backlog, unacked))
            }
        }
    }

    /// Ends the waiting pull requests that carry an outdated pin ID.
    pub(in crate::delivery) fn end_stale_pins(&mut self, parts: &EngineParts) {
        if self.config.priority_policy != PriorityPolicy::PinnedClient {
            return;
        }
        let pinned = self.kind.pinned_client().map(|client| &*client.id);
        self.waiting.requests.retain(|request| {
            let is_stale = request
                .pin_id()
                .is_some_and(|id| !id.is_empty() && Some(id) != pinned);
            if is_stale {
                let status = Status::PinLost {
                    messages: request.messages_left,
                    bytes: request.bytes_left.unwrap_or(0),
                };
                parts.events.send_status(&request.to, &self.handle, &status);
            }
            !is_stale
        });
    }

    /// Pins a waiting client for the next delivery, unless a client is already pinned. Returns whether a client was newly pinned.
    pub(in crate::delivery) fn offer_pin(&mut self, parts: &EngineParts, now: SteadyTime) -> bool {
        let Some(stream) = self.kind.stream_mut() else {
            return false;
        };
        if self.config.priority_policy != PriorityPolicy::PinnedClient || stream.pin.is_some() {
            return false;
        }
        let Some(requested) = self
            .waiting
            .requests
            .iter_mut()
            .find_map(|request| request.priority.as_mut())
        else {
            return false;
        };
        let since_ns = parts.clock.wall_ns();
        requested.pin_id = format!("{since_ns:016X}{:06X}", self.delivered.consumer & 0xff_ffff);
        stream.pin = Some(Box::new(Pin {
            client: PinnedClient {
                id: requested.pin_id.as_str().into(),
                since_ns,
            },
            group: requested.group.clone(),
            renewed_at: now,
        }));
        true
    }

    pub(in crate::delivery) fn pin_deadline(&self) -> Option<SteadyTime> {
        let timeout_ns = self.config.priority_timeout_ns.unsigned_abs();
        Some(self.pin()?.renewed_at + timeout_ns)
    }

    fn pin(&self) -> Option<&Pin> {
        self.kind.stream()?.pin.as_deref()
    }

    pub(in crate::delivery) fn take_pin(&mut self) -> Option<Box<Pin>> {
        self.kind.stream_mut()?.pin.take()
    }
}

impl ConsumerEngine {
    /// Announces a new pin if a message was delivered with it. Otherwise withdraws the pin, since a client learns its pin ID only
    /// from a message.
    pub(in crate::delivery) fn confirm_or_withdraw_pin(&mut self, key: ConsumerKey, was_delivered: bool) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        if let Some(pin) = consumer.pin().filter(|_| was_delivered) {
            let event = ConsumerEvent::Pinned {
                group: pin.group.clone(),
                id: Arc::clone(&pin.client.id),
            };
            return event.announce(&*self.parts.events, &consumer.handle);
        }
        consumer.take_pin();
        for requested in consumer
            .waiting
            .requests
            .iter_mut()
            .filter_map(|request| request.priority.as_mut())
        {
            requested.pin_id.clear();
        }
        self.make_ready(key);
    }

    pub(in crate::delivery) fn expire_pin(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && consumer
                .pin_deadline()
                .is_some_and(|deadline| deadline <= self.now)
            && let Some(pin) = consumer.take_pin()
        {
            ConsumerEvent::Unpinned {
                group: pin.group,
                reason: "timeout",
            }
            .announce(&*self.parts.events, &consumer.handle);
        }
    }

    pub(crate) fn unpin(&mut self, key: ConsumerKey, group: String) {
        self.ensure_active(key, false);
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.take_pin();
            ConsumerEvent::Unpinned {
                group,
                reason: "admin",
            }
            .announce(&*self.parts.events, &consumer.handle);
            self.make_ready(key);
        }
    }
}

impl WaitingPull {
    /// The request's pin ID. Empty for a client on standby; `None` outside a priority group.
    fn pin_id(&self) -> Option<&str> {
        self.priority.as_ref().map(|requested| requested.pin_id.as_str())
    }
}

/// Whether a pull request's overflow thresholds allow delivery. Reaching either threshold is enough, and a request without
/// thresholds is always served.
fn meets_overflow_threshold(requested: &PullPriority, backlog: u64, unacked: u64) -> bool {
    let reaches = |count: u64, threshold: i64| threshold > 0 && count >= threshold.unsigned_abs();
    (requested.min_pending <= 0 && requested.min_ack_pending <= 0)
        || reaches(backlog, requested.min_pending)
        || reaches(unacked, requested.min_ack_pending)
}

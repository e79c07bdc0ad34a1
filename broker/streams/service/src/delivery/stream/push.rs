//! State of push consumers: subscriber interest, permissions and flow control.

use std::time::Duration;

use mainstem_core::auth::Reader;
use tokio::time::Instant;

use super::subscription_waiters::WaitGuard;
use crate::config::ConsumerConfig;
use crate::delivery::credit::RecipientCredit;
use crate::error::Error;
use crate::events::{Status, StreamEvents, Target};
use crate::handle::ConsumerRef;
use crate::instants::SteadyTime;

/// Maximum flow control window: bytes in flight to the client.
const MAX_WINDOW_BYTES: u64 = 32 << 20;

/// Initial flow control window of a push consumer. Each flow control response doubles the window.
const INITIAL_WINDOW_BYTES: u64 = MAX_WINDOW_BYTES / 16;

/// Bounds on the flow control window of a consumer that feeds another server's mirror or source. Such consumers share a leaf node
/// link. The window adapts to the response time, so that a slow link queues about `COPY_DELAY` of data, however many consumers
/// are catching up over it.
const MIN_COPY_WINDOW_BYTES: u64 = 64 << 10;
const MAX_COPY_WINDOW_BYTES: u64 = 8 << 20;
const COPY_DELAY: Duration = Duration::from_secs(1);

/// Initial interval between checks that a push consumer has a subscriber. The interval doubles up to `IDLE_CHECK_INTERVAL_NS`
/// without a subscriber, or up to `ACTIVE_CHECK_INTERVAL_NS` with one.
const INITIAL_CHECK_INTERVAL_NS: u64 = 2_000_000;
const IDLE_CHECK_INTERVAL_NS: u64 = 20_000_000;
const ACTIVE_CHECK_INTERVAL_NS: u64 = 250_000_000;

/// Per-consumer share of the maximum interval between subscriber checks. The maximum rises to this value times the number of
/// active consumers, so that checks become rarer with very many consumers.
const CHECK_INTERVAL_PER_CONSUMER_NS: u64 = 250_000;

/// State that only push consumers have.
#[derive(Debug)]
pub(in crate::delivery) struct Push {
    pub(in crate::delivery) to: Target,
    pub(in crate::delivery) credit: Option<RecipientCredit>,
    /// Whether the deliver subject has a subscriber.
    pub(in crate::delivery) active: bool,
    is_denied: bool,
    deliver_group: Option<Box<[u8]>>,
    /// Read permissions of the deliver subject's subscribers, from [`StreamEvents::authorize_push`].
    readers: Vec<Reader>,
    /// The subject of the next message, if a subscriber of the deliver subject lacks permission to read that subject.
    denied_subject: Option<Box<[u8]>>,
    /// Time of the next check that the deliver subject has a subscriber.
    pub(in crate::delivery) next_check: SteadyTime,
    check_interval_ns: u64,
    /// Held while there is no subscriber, so that a new subscription wakes the consumer immediately.
    pub(in crate::delivery) wait_guard: Option<WaitGuard>,
    pub(in crate::delivery) flow: Option<FlowControl>,
    /// Time of the next heartbeat; `None` if heartbeats are disabled.
    pub(in crate::delivery) next_heartbeat: Option<SteadyTime>,
}

/// Flow control state of a push consumer: tracks the sent bytes that the client has not yet confirmed.
#[derive(Debug)]
pub(in crate::delivery) struct FlowControl {
    window: u64,
    unconfirmed_bytes: u64,
    /// ID of the outstanding flow control request, and the number of bytes that its response will confirm.
    outstanding: Option<(u64, u64)>,
    last_id: u64,
    /// Time of the last flow control request. `None` unless the consumer feeds a mirror or source.
    requested: Option<Instant>,
}

impl Push {
    pub(in crate::delivery) fn new(to: Target, config: &ConsumerConfig, now: SteadyTime) -> Self {
        let is_copying = config.direct || config.sourcing;
        Self {
            to,
            credit: None,
            active: false,
            is_denied: false,
            deliver_group: (!config.deliver_group.is_empty()).then(|| config.deliver_group.as_bytes().into()),
            readers: Vec::new(),
            denied_subject: None,
            next_check: now,
            check_interval_ns: INITIAL_CHECK_INTERVAL_NS,
            wait_guard: None,
            flow: config.flow_control.then(if is_copying {
                FlowControl::for_copy
            } else {
                FlowControl::new
            }),
            next_heartbeat: None,
        }
    }

    /// Whether the consumer's own client is subscribed to the deliver subject. Wildcard subscriptions do not count, so that an
    /// observer does not use up deliveries while the client is away.
    pub(in crate::delivery) fn has_subscriber(&self, events: &dyn StreamEvents) -> bool {
        events.has_push_subscriber(&self.to, self.deliver_group.as_deref())
    }

    /// Records whether the deliver subject has a subscriber (`active`), and schedules the next check. `consumers` is the number
    /// of active consumers.
    pub(in crate::delivery) fn record_interest(&mut self, active: bool, now: SteadyTime, consumers: usize) {
        if active != self.active {
            self.check_interval_ns = INITIAL_CHECK_INTERVAL_NS;
        }
        self.active = active;
        let scaled_ns = consumers as u64 * CHECK_INTERVAL_PER_CONSUMER_NS;
        let max_interval_ns = if !active {
            IDLE_CHECK_INTERVAL_NS.max(scaled_ns)
        } else if self.is_denied {
            ACTIVE_CHECK_INTERVAL_NS
        } else {
            ACTIVE_CHECK_INTERVAL_NS.max(scaled_ns)
        };
        self.check_interval_ns = self.check_interval_ns.min(max_interval_ns);
        self.next_check = now + self.check_interval_ns;
        self.check_interval_ns = (self.check_interval_ns * 2).min(max_interval_ns);
    }

    /// Whether permissions allow this push consumer to deliver. If not, the consumer pauses until a periodic subscriber check
    /// finds that they do.
    pub(in crate::delivery) fn authorize(
        &mut self,
        events: &dyn StreamEvents,
        consumer: &ConsumerRef,
        config: &ConsumerConfig,
    ) -> bool {
        let denial = match events.authorize_push(&self.to, consumer, config) {
            _ if !consumer.stream().is_enabled() => Some(Error::AccountDisabled.to_string()),
            Ok(readers) => {
                self.readers = readers;
                self.member_denial()
            }
            Err(reason) => Some(reason),
        };
        if let Some(reason) = denial.as_ref().filter(|_| !self.is_denied) {
            tracing::warn!(?consumer, "push consumer paused: {reason}");
        }
        self.is_denied = denial.is_some();
        !self.is_denied
    }

    /// Returns the reason to stay paused, if a member of the deliver group still may not read the message that
    /// [`admit`](Self::admit) refused.
    fn member_denial(&mut self) -> Option<String> {
        let subject = self.denied_subject.take()?;
        let reader = self.readers.iter().find(|reader| !reader.may_read(&subject))?;
        let user = mainstem_auth::owner_name(reader.restricted_name()?);
        self.denied_subject = Some(subject);
        Some(format!(
            "group member {user:?} is denied its next message, which would be lost"
        ))
    }

    /// Whether all subscribers may read a message with this `subject`. If not, the consumer pauses.
    #[inline]
    pub(in crate::delivery) fn admit(&mut self, subject: &[u8]) -> bool {
        let is_admitted = self.readers.iter().all(|reader| reader.may_read(subject));
        if !is_admitted {
            self.denied_subject = Some(subject.into());
        }
        is_admitted
    }

    /// Whether there is a subscriber and flow control allows delivery.
    pub(in crate::delivery) fn may_deliver(&self) -> bool {
        self.active && self.flow.as_ref().is_none_or(|flow| !flow.is_stalled())
    }

    /// Sends a flow control request, unless an earlier one is still unanswered.
    pub(in crate::delivery) fn request_flow_control(
        &mut self,
        events: &dyn StreamEvents,
        consumer: &ConsumerRef,
    ) {
        if let Some(flow) = self.flow.as_mut().filter(|flow| flow.outstanding.is_none()) {
            events.send_status(
                &self.to,
                consumer,
                &Status::FlowControl {
                    id: flow.new_request(),
                },
            );
        }
    }

    /// ID of the outstanding flow control request.
    pub(in crate::delivery) fn outstanding_flow_id(&self) -> Option<u64> {
        self.flow
            .as_ref()
            .and_then(|flow| flow.outstanding)
            .map(|(id, _)| id)
    }
}

impl FlowControl {
    fn new() -> Self {
        Self {
            window: INITIAL_WINDOW_BYTES,
            unconfirmed_bytes: 0,
            outstanding: None,
            last_id: 0,
            requested: None,
        }
    }

    fn for_copy() -> Self {
        Self {
            window: MIN_COPY_WINDOW_BYTES,
            requested: Some(Instant::now()),
            ..Self::new()
        }
    }

    pub(in crate::delivery) fn is_stalled(&self) -> bool {
        self.unconfirmed_bytes > self.window
    }

    /// Bytes that may be sent before flow control stalls.
    pub(in crate::delivery) fn capacity(&self) -> u64 {
        (self.window + 1).saturating_sub(self.unconfirmed_bytes)
    }

    /// Counts sent bytes. Returns the ID of a flow control request if one must be sent now.
    pub(in crate::delivery) fn on_sent(&mut self, bytes: u64) -> Option<u64> {
        self.unconfirmed_bytes += bytes;
        let is_stalled = self.is_stalled();
        if let Some((_, covered)) = &mut self.outstanding {
            // Nothing more is sent during a stall, not even a flow control request, so the response to the outstanding request
            // must confirm enough bytes to end the stall.
            if is_stalled {
                *covered = self.unconfirmed_bytes;
            }
            return None;
        }
        (self.unconfirmed_bytes > self.window / 2).then(|| self.new_request())
    }

    fn new_request(&mut self) -> u64 {
        self.last_id += 1;
        self.requested = self.requested.map(|_| Instant::now());
        self.outstanding = Some((self.last_id, self.unconfirmed_bytes));
        self.last_id
    }

    /// Handles a flow control response. Returns `false` if `id` is not the outstanding request.
    pub(in crate::delivery) fn on_response(&mut self, id: u64) -> bool {
        let Some((_, bytes)) = self.outstanding.take_if(|(outstanding, _)| *outstanding == id) else {
            return false;
        };
        self.unconfirmed_bytes = self.unconfirmed_bytes.saturating_sub(bytes);
        self.window = match self.requested.map(|requested| requested.elapsed()) {
            None => (self.window * 2).min(MAX_WINDOW_BYTES),
            Some(delay) if delay < COPY_DELAY / 2 => (self.window * 2).min(MAX_COPY_WINDOW_BYTES),
            Some(delay) if delay < COPY_DELAY => self.window,
            // Keep the window at or above the unconfirmed bytes: a stall without an outstanding request would never end.
            Some(_) => (self.window / 2)
                .max(MIN_COPY_WINDOW_BYTES)
                .max(self.unconfirmed_bytes),
        };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flow_stalls_at_the_window_and_resumes_on_response() {
        let mut flow = FlowControl::new();
        assert_eq!(flow.on_sent(INITIAL_WINDOW_BYTES / 2), None);
        assert_eq!(flow.on_sent(1), Some(1));
        assert_eq!(flow.on_sent(INITIAL_WINDOW_BYTES), None);
        assert!(flow.is_stalled());
        assert!(!flow.on_response(7));
        assert!(flow.on_response(1));
        assert!(!flow.is_stalled());
        assert_eq!(flow.window, 2 * INITIAL_WINDOW_BYTES);
        assert_eq!(flow.on_sent(INITIAL_WINDOW_BYTES + 1), Some(2));
        assert_eq!(flow.on_sent(1), None);
    }

    #[test]
    fn the_window_of_a_copy_follows_the_delay_of_its_responses() {
        let mut flow = FlowControl::for_copy();
        for (delay, window) in [
            (Duration::ZERO, MAX_COPY_WINDOW_BYTES),
            (COPY_DELAY, MIN_COPY_WINDOW_BYTES),
        ] {
            for _ in 0..10 {
                let id = flow.on_sent(flow.capacity()).unwrap();
                flow.requested = Instant::now().checked_sub(delay);
                assert!(flow.on_response(id) && !flow.is_stalled());
            }
            assert_eq!(flow.window, window);
        }
    }

    #[test]
    fn messages_larger_than_the_window_do_not_stall_forever() {
        let mut flow = FlowControl::new();
        for id in 1..10 {
            assert_eq!(flow.on_sent(MAX_WINDOW_BYTES / 2 + 1), Some(id));
            assert_eq!(flow.on_sent(2 * MAX_WINDOW_BYTES), None);
            assert!(flow.is_stalled() && flow.on_response(id));
            assert!(!flow.is_stalled());
        }
    }
}

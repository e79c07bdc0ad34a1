//! State of push consumers: subscriber interest, permissions and flow control.

use mainstem_core::auth::Reader;

use super::awaited::Wait;
use crate::config::ConsumerConfig;
use crate::handle::ConsumerRef;
use crate::outlet::{Outlet, Status, Target};

/// Maximum flow control window: bytes in flight to the client.
const WINDOW_BYTES: u64 = 32 << 20;

/// Initial flow control window. Each response doubles it.
const FIRST_WINDOW_BYTES: u64 = WINDOW_BYTES / 16;

/// Interest checks back off from this interval to one of the next two: without a subscriber, and with one.
const FIRST_LOOK_NS: u64 = 2_000_000;
const LATER_LOOK_NS: u64 = 20_000_000;
const ACTIVE_LOOK_NS: u64 = 250_000_000;

/// Time per active consumer that the idle check interval grows to, so that checks become rarer with very many consumers.
const LOOK_SHARE_NS: u64 = 20_000;

/// State that only push consumers have.
#[derive(Debug)]
pub(super) struct Push {
    pub(super) to: Target,
    /// Whether the deliver subject has a subscriber.
    pub(super) active: bool,
    is_denied: bool,
    /// See [`StreamEvents::authorize_push`].
    readers: Vec<Reader>,
    /// The subject of the next message, if one of `readers` may not read it.
    denied_subject: Option<Box<[u8]>>,
    /// Monotonic time of the next interest check.
    pub(super) look_ns: u64,
    look_after_ns: u64,
    /// Held while there is no subscriber, so that a new subscription wakes the consumer immediately.
    pub(super) wait: Option<Wait>,
    pub(super) flow: Option<Flow>,
    /// Monotonic time of the next heartbeat; `None` if heartbeats are disabled.
    pub(super) next_heartbeat_ns: Option<u64>,
}

/// Flow control state: tracks the bytes sent that no client response covers yet.
#[derive(Debug)]
pub(super) struct Flow {
    window: u64,
    unanswered: u64,
    /// ID of the outstanding request, and the bytes that its response will cover.
    asked: Option<(u64, u64)>,
    last_id: u64,
}

impl Push {
    pub(super) fn new(to: Target, flow_control: bool, now_ns: u64) -> Self {
        Self {
            to,
            active: false,
            is_denied: false,
            readers: Vec::new(),
            denied_subject: None,
            look_ns: now_ns,
            look_after_ns: FIRST_LOOK_NS,
            wait: None,
            flow: flow_control.then(Flow::new),
            next_heartbeat_ns: None,
        }
    }

    /// Records the result of an interest check and schedules the next. `consumers` is the number of active consumers.
    pub(super) fn looked(&mut self, active: bool, now_ns: u64, consumers: usize) {
        if active != self.active {
            self.look_after_ns = FIRST_LOOK_NS;
        }
        self.active = active;
        let longest_ns = match active {
            true => ACTIVE_LOOK_NS,
            false => LATER_LOOK_NS.max(consumers as u64 * LOOK_SHARE_NS),
        };
        self.look_ns = now_ns + self.look_after_ns;
        self.look_after_ns = (self.look_after_ns * 2).min(longest_ns);
    }

    /// Whether permissions allow delivery. The periodic interest check resumes a paused consumer.
    pub(super) fn authorize(
        &mut self,
        outlet: &dyn Outlet,
        consumer: &ConsumerRef,
        config: &ConsumerConfig,
    ) -> bool {
        let denial = match outlet.authorize_push(&self.to, consumer, config) {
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

    /// Returns the reason to stay paused, if a group member still may not read the message that [`admit`](Self::admit) refused.
    fn member_denial(&mut self) -> Option<String> {
        let subject = self.denied_subject.take()?;
        let reader = self.readers.iter().find(|reader| !reader.may_read(&subject))?;
        let user = reader.restricted_name()?;
        self.denied_subject = Some(subject);
        Some(format!(
            "group member {user:?} is denied its next message, which would be lost"
        ))
    }

    /// Whether a message with this subject may be delivered. If not, the consumer pauses.
    #[inline]
    pub(super) fn admit(&mut self, subject: &[u8]) -> bool {
        let is_admitted = self.readers.iter().all(|reader| reader.may_read(subject));
        if !is_admitted {
            self.denied_subject = Some(subject.into());
        }
        is_admitted
    }

    /// Whether there is a subscriber and flow control allows delivery.
    pub(super) fn may_deliver(&self) -> bool {
        self.active && self.flow.as_ref().is_none_or(|flow| !flow.is_stalled())
    }

    /// Sends a flow control request, unless one is unanswered.
    pub(super) fn request_flow_control(&mut self, outlet: &dyn Outlet, consumer: &ConsumerRef) {
        if let Some(flow) = self.flow.as_mut().filter(|flow| flow.asked.is_none()) {
            outlet.status(&self.to, consumer, &Status::FlowControl { id: flow.ask() });
        }
    }

    /// ID of the outstanding flow control request.
    pub(super) fn stalled(&self) -> Option<u64> {
        self.flow.as_ref().and_then(|flow| flow.asked).map(|(id, _)| id)
    }
}

impl Flow {
    fn new() -> Self {
        Self {
            window: FIRST_WINDOW_BYTES,
            unanswered: 0,
            asked: None,
            last_id: 0,
        }
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.unanswered > self.window
    }

    /// Bytes that may be sent before flow control stalls.
    pub(super) fn room(&self) -> u64 {
        (self.window + 1).saturating_sub(self.unanswered)
    }

    /// Counts sent bytes. Returns the ID of a flow control request if one must be sent now.
    pub(super) fn sent(&mut self, bytes: u64) -> Option<u64> {
        self.unanswered += bytes;
        let is_stalled = self.is_stalled();
        if let Some((_, covered)) = &mut self.asked {
            // Nothing more is sent before the response, not even a request, so it must cover enough to end the stall.
            if is_stalled {
                *covered = self.unanswered;
            }
            return None;
        }
        (self.unanswered > self.window / 2).then(|| self.ask())
    }

    fn ask(&mut self) -> u64 {
        self.last_id += 1;
        self.asked = Some((self.last_id, self.unanswered));
        self.last_id
    }

    /// Handles a flow control response. Returns `false` if `id` is not the outstanding request.
    pub(super) fn answered(&mut self, id: u64) -> bool {
        let Some((_, bytes)) = self.asked.take_if(|(asked, _)| *asked == id) else {
            return false;
        };
        self.window = (self.window * 2).min(WINDOW_BYTES);
        self.unanswered = self.unanswered.saturating_sub(bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_stalls_at_the_window_and_goes_on_when_answered() {
        let mut flow = Flow::new();
        assert_eq!(flow.sent(FIRST_WINDOW_BYTES / 2), None);
        assert_eq!(flow.sent(1), Some(1));
        assert_eq!(flow.sent(FIRST_WINDOW_BYTES), None);
        assert!(flow.is_stalled());
        assert!(!flow.answered(7));
        assert!(flow.answered(1));
        assert!(!flow.is_stalled());
        assert_eq!(flow.window, 2 * FIRST_WINDOW_BYTES);
        assert_eq!(flow.sent(FIRST_WINDOW_BYTES + 1), Some(2));
        assert_eq!(flow.sent(1), None);
    }

    #[test]
    fn messages_larger_than_the_window_do_not_end_it() {
        let mut flow = Flow::new();
        for id in 1..10 {
            assert_eq!(flow.sent(WINDOW_BYTES / 2 + 1), Some(id));
            assert_eq!(flow.sent(2 * WINDOW_BYTES), None);
            assert!(flow.is_stalled() && flow.answered(id));
            assert!(!flow.is_stalled());
        }
    }
}

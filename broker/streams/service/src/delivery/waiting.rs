//! Pull requests that are waiting for messages.

use std::collections::VecDeque;

use bytes::Bytes;
use mainstem_core::auth::Reader;

use super::credit::RecipientCredit;
use crate::events::{Status, StreamEvents, Target};
use crate::instants::SteadyTime;
use crate::queue_events::Selector;
use crate::types::{PullPriority, PullRequest, Window};

/// A pull request that is waiting for messages.
#[derive(Debug)]
pub(super) struct WaitingPull {
    pub(super) to: Target,
    pub(super) requester: Bytes,
    pub(super) reader: Reader,
    /// The request's priority. Higher-priority requests are served first; lower-priority requests get only the remaining
    /// messages.
    pub(super) effective_priority: i64,
    pub(super) priority: Option<Box<PullPriority>>,
    pub(super) is_bare: bool,
    /// The selector that a queue message must match to be delivered for this pull request.
    pub(super) selector: Option<Selector>,
    /// Number of messages that this pull request may still receive.
    pub(super) messages_left: u64,
    /// Number of bytes that this pull request may still receive; `None` if unlimited.
    pub(super) bytes_left: Option<u64>,
    /// Number of messages delivered for this pull request so far.
    pub(super) delivered: u64,
    pub(super) credit: Option<RecipientCredit>,
    pub(super) no_wait: bool,
    pub(super) expires_at: Option<SteadyTime>,
    pub(super) heartbeat_ns: u64,
    /// Time of this pull request's next idle heartbeat; `None` if the client requested no heartbeats.
    pub(super) next_heartbeat: Option<SteadyTime>,
    /// A queue reader's prefetch window, and a hash of its inbox that speeds up finding this request when the reader pulls
    /// again.
    pub(super) window: Option<(Window, u64)>,
}

impl WaitingPull {
    /// Time of the request's expiry or next heartbeat, whichever is first.
    fn next_time(&self) -> Option<SteadyTime> {
        self.expires_at.into_iter().chain(self.next_heartbeat).min()
    }

    pub(super) fn is_expired(&self, now: SteadyTime) -> bool {
        self.expires_at.is_some_and(|expires| expires <= now)
    }

    /// Whether this is a `no_wait` request that should end when no more messages are available. The expiry of such a request
    /// bounds only the wait for the first message.
    pub(super) fn is_satisfied(&self) -> bool {
        self.no_wait && (self.expires_at.is_none() || self.delivered > 0 || self.is_drain())
    }

    pub(super) fn is_drain(&self) -> bool {
        self.window.is_some_and(|(window, _)| window.is_drain)
    }

    /// Deducts one message of size `bytes` from the request's limits. Returns `false` if the message exceeds the remaining byte
    /// budget.
    pub(super) fn try_charge(&mut self, bytes: u64) -> bool {
        if let Some(left) = &mut self.bytes_left {
            let Some(remaining) = left.checked_sub(bytes) else {
                return false;
            };
            *left = remaining;
            if remaining == 0 {
                self.messages_left = 1;
            }
        }
        self.messages_left -= 1;
        self.delivered += 1;
        true
    }

    /// Restarts the heartbeat interval after a heartbeat or message was sent.
    pub(super) fn reset_heartbeat(&mut self, now: SteadyTime) {
        if self.heartbeat_ns > 0 {
            self.next_heartbeat = Some(now + self.heartbeat_ns);
        }
    }

    /// Whether both requests come from the same reader.
    pub(super) fn is_same_reader(&self, other: &Self) -> bool {
        let hash = |request: &Self| request.window.map(|(_, hash)| hash);
        hash(self) == hash(other) && self.to.subject == other.to.subject
    }

    /// Merges `other`, a further pull request of the same reader, into this request. `credit` limits their combined batch size.
    pub(super) fn merge(&mut self, other: &Self, credit: u64) {
        self.messages_left += other.messages_left.min(credit.saturating_sub(self.messages_left));
        self.expires_at = self.expires_at.max(other.expires_at);
        self.window = other.window;
    }

    /// The status for a request that ends before its batch is complete.
    pub(super) fn timeout_status(&self) -> Status {
        Status::RequestTimeout {
            messages: self.messages_left,
            bytes: self.bytes_left.unwrap_or(0),
        }
    }

    /// The status for a request that ends because the node stops.
    pub(super) fn shutdown_status(&self) -> Status {
        Status::ServerShutdown {
            messages: self.messages_left,
            bytes: self.bytes_left.unwrap_or(0),
        }
    }

    /// The unfulfilled part of the request, for resubmission to the next leader.
    pub(super) fn remainder(&self, now: SteadyTime) -> PullRequest {
        let left_ns = |expires_at: SteadyTime| expires_at.ns_since(now).max(1);
        let expires_ns = if self.is_satisfied() {
            0
        } else {
            self.expires_at.map_or(0, left_ns)
        };
        PullRequest {
            batch: self.messages_left,
            expires_ns,
            no_wait: self.no_wait,
            max_bytes: self.bytes_left.unwrap_or(0),
            // A heartbeat interval may be at most half of the remaining expiry.
            idle_heartbeat_ns: self.heartbeat_ns.min(expires_ns / 2),
            reply: self.to.subject.clone(),
            requester: self.requester.clone(),
            window: self.window.map(|(window, _)| window),
            priority: self.priority.clone(),
            is_bare: self.is_bare,
        }
    }

    /// The status for a request whose batch is complete. `None` unless the request is a drain request or has byte budget left.
    pub(super) fn completed_status(&self) -> Option<Status> {
        if self.is_drain() {
            // More messages may be ready, so the reader must ask again.
            return Some(self.timeout_status());
        }
        let bytes = self.bytes_left.filter(|&bytes| bytes > 0)?;
        Some(Status::BatchCompleted {
            messages: self.messages_left,
            bytes,
        })
    }

    pub(super) fn too_large_status(&self) -> Status {
        Status::MessageTooLarge {
            messages: self.messages_left,
            bytes: self.bytes_left.unwrap_or(0),
        }
    }
}

/// A consumer's waiting pull requests, in the order in which they are served.
#[derive(Debug, Default)]
pub(super) struct PullQueue {
    pub(super) requests: VecDeque<WaitingPull>,
    /// Lower bound on the time of the next expiry or heartbeat of any waiting request; `None` if none is scheduled.
    due: Option<SteadyTime>,
    /// Whether any waiting pull request may have `no_wait` set.
    pub(super) any_no_wait: bool,
    /// The [access control generation](StreamEvents::access_generation) in which all waiting pull requests were last authorized.
    pub(super) authorized_generation: Option<u64>,
}

impl PullQueue {
    pub(super) fn push(&mut self, request: WaitingPull) {
        self.due = self.due.into_iter().chain(request.next_time()).min();
        self.any_no_wait |= request.no_wait;
        let before = self
            .requests
            .iter()
            .rposition(|queued| queued.effective_priority >= request.effective_priority);
        self.requests.insert(before.map_or(0, |at| at + 1), request);
    }

    /// Number of waiting pull requests that have the highest priority. Messages are distributed among these requests.
    pub(super) fn top_priority_count(&self) -> usize {
        match (self.requests.front(), self.requests.back()) {
            (Some(first), Some(last)) if first.effective_priority != last.effective_priority => {
                let is_peer = |queued: &&WaitingPull| queued.effective_priority == first.effective_priority;
                self.requests.iter().take_while(is_peer).count()
            }
            _ => self.requests.len(),
        }
    }

    /// Moves the first pull request behind the other requests of the same priority.
    pub(super) fn rotate(&mut self) {
        let top_priority_count = self.top_priority_count();
        if top_priority_count > 1
            && let Some(first) = self.requests.pop_front()
        {
            self.requests.insert(top_priority_count - 1, first);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Total number of messages that the waiting pull requests still want, capped at `max`.
    pub(super) fn wanted(&self, max: u64) -> u64 {
        let mut sum = 0_u64;
        for request in &self.requests {
            sum = sum.saturating_add(request.messages_left);
            if sum >= max {
                return max;
            }
        }
        sum
    }

    /// Lower bound on the time of the next expiry or heartbeat of any waiting pull request.
    pub(super) fn next_time(&self) -> Option<SteadyTime> {
        self.due.filter(|_| !self.requests.is_empty())
    }

    /// Requests a timer wake-up for the waiting pull requests no later than `at`. The next [`refresh`](Self::refresh) discards
    /// the wake-up time.
    pub(super) fn wake_at(&mut self, at: SteadyTime) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    pub(super) fn is_due(&self, now: SteadyTime) -> bool {
        self.next_time().is_some_and(|due| due <= now)
    }

    /// Recomputes the cached `due` and `any_no_wait` fields from the waiting pull requests.
    pub(super) fn refresh(&mut self) {
        self.due = self.requests.iter().filter_map(WaitingPull::next_time).min();
        self.any_no_wait = self.requests.iter().any(|request| request.no_wait);
    }

    /// Drops requests from the front of the queue until the first request's inbox has a subscriber.
    pub(super) fn drop_unsubscribed_front(&mut self, events: &dyn StreamEvents) {
        while let Some(request) = self.requests.front()
            && !events.has_interest(&request.to.account, &request.to.subject)
        {
            self.requests.pop_front();
        }
    }

    /// Drops all requests whose inbox has no subscriber.
    pub(super) fn drop_unsubscribed(&mut self, events: &dyn StreamEvents) {
        self.requests
            .retain(|request| events.has_interest(&request.to.account, &request.to.subject));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ns: u64) -> SteadyTime {
        SteadyTime::from_ns(ns)
    }

    fn request(left: u64, expires_ns: u64, heartbeat_ns: Option<u64>) -> WaitingPull {
        WaitingPull {
            to: Target {
                account: "A".into(),
                subject: bytes::Bytes::from_static(b"inbox"),
            },
            requester: Bytes::new(),
            reader: Reader::default(),
            effective_priority: 0,
            selector: None,
            priority: None,
            is_bare: false,
            messages_left: left,
            bytes_left: None,
            delivered: 0,
            credit: None,
            no_wait: false,
            expires_at: Some(at(expires_ns)),
            heartbeat_ns: 0,
            next_heartbeat: heartbeat_ns.map(at),
            window: None,
        }
    }

    #[test]
    fn next_time_is_the_earliest_expiry_or_heartbeat() {
        let mut queue = PullQueue::default();
        assert_eq!(queue.next_time(), None);
        queue.push(request(1, 50, None));
        queue.push(request(1, 70, Some(20)));
        queue.push(request(1, 60, None));
        assert_eq!(queue.next_time(), Some(at(20)));
        assert!(queue.is_due(at(20)) && !queue.is_due(at(19)));
        queue.requests.remove(1);
        queue.refresh();
        assert_eq!(queue.next_time(), Some(at(50)));
        queue.requests.clear();
        assert_eq!(queue.next_time(), None);
    }

    #[test]
    fn highest_priority_requests_rotate_ahead_of_others() {
        let mut queue = PullQueue::default();
        for (left, effective_priority) in [(1, 0), (2, 5), (3, 0), (4, 5), (5, -1)] {
            let request = request(left, 1, None);
            queue.push(WaitingPull {
                effective_priority,
                ..request
            });
        }
        let order = |queue: &PullQueue| {
            queue
                .requests
                .iter()
                .map(|queued| queued.messages_left)
                .collect::<Vec<_>>()
        };
        assert_eq!(
            (order(&queue), queue.top_priority_count()),
            (vec![2, 4, 1, 3, 5], 2)
        );
        queue.rotate();
        assert_eq!(order(&queue), [4, 2, 1, 3, 5]);
        queue.requests.drain(..2);
        queue.rotate();
        assert_eq!(order(&queue), [3, 1, 5]);
    }

    #[test]
    fn remainder_keeps_the_unfulfilled_demand() {
        let mut waiting = request(3, 100, None);
        waiting.heartbeat_ns = 40;
        let remaining = waiting.remainder(at(90));
        assert_eq!(
            (remaining.batch, remaining.expires_ns, remaining.idle_heartbeat_ns),
            (3, 10, 5)
        );
        assert_eq!(waiting.remainder(at(200)).expires_ns, 1, "0 would be for ever");
        (waiting.no_wait, waiting.delivered) = (true, 1);
        assert_eq!(
            waiting.remainder(at(90)).expires_ns,
            0,
            "it has waited for its first message"
        );
        waiting.expires_at = None;
        assert_eq!(waiting.remainder(at(90)).expires_ns, 0);
    }

    #[test]
    fn wanted_is_capped() {
        let mut queue = PullQueue::default();
        queue.push(request(3, 1, None));
        queue.push(request(u64::MAX, 1, None));
        assert_eq!((queue.wanted(2), queue.wanted(10)), (2, 10));
        queue.requests.pop_back();
        assert_eq!(queue.wanted(10), 3);
    }
}

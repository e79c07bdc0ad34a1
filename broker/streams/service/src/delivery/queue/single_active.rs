//! Single active consumer: one reader gets all of a queue's messages, and the others stand by until that reader leaves.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::delivery::ConsumerEngine;
use crate::delivery::input::ConsumerKey;
use crate::delivery::waiting::WaitingPull;
use crate::events::{StreamEvents, Target};
use crate::instants::SteadyTime;

/// Interval between checks that a queue's active reader is still subscribed.
const CHECK_INTERVAL_NS: u64 = 100_000_000;

/// The active reader of a queue, and those on standby.
#[derive(Debug, Default)]
pub(in crate::delivery) struct SingleActive {
    /// Inbox and priority of the active reader.
    active: Option<(Bytes, i64)>,
    /// One request per standby reader, by descending priority and then by arrival.
    pub(in crate::delivery) standby: VecDeque<WaitingPull>,
    next_check: SteadyTime,
}

impl SingleActive {
    /// Returns `request` if its sender is the active reader, and otherwise puts the request on standby. If `awaits_claims` is
    /// set, no reader becomes active, because the reader that was active under the previous leader may still claim messages.
    pub(in crate::delivery) fn admit(
        &mut self,
        request: WaitingPull,
        awaits_claims: bool,
    ) -> Option<WaitingPull> {
        if self.active.is_none() && self.standby.is_empty() && !awaits_claims {
            self.active = Some((request.to.subject.clone(), request.effective_priority));
        }
        if self.is_active(&request) && !self.is_preempted() {
            return Some(request);
        }
        self.stand_by(request);
        None
    }

    /// Returns whether the sender of a drain request (a pull of only the ready messages) is the active reader. The sender becomes
    /// active if the queue has no other reader. A drain request never waits on standby.
    pub(super) fn admit_drain(
        &mut self,
        drain: &WaitingPull,
        awaits_claims: bool,
        events: &dyn StreamEvents,
    ) -> bool {
        self.standby
            .retain(|request| request.to.subject != drain.to.subject);
        let is_taken = |(inbox, _): &(Bytes, i64)| events.has_interest(&drain.to.account, inbox);
        if self.standby.is_empty() && !awaits_claims && !self.active.as_ref().is_some_and(is_taken) {
            self.active = Some((drain.to.subject.clone(), drain.effective_priority));
        }
        self.is_active(drain) && !self.is_preempted()
    }

    pub(super) fn withdraw(&mut self, inbox: &Bytes) {
        self.standby.retain(|request| request.to.subject != *inbox);
        self.active.take_if(|(active, _)| active == inbox);
        self.next_check = SteadyTime::ORIGIN;
    }

    fn stand_by(&mut self, request: WaitingPull) {
        let is_same = |queued: &&mut WaitingPull| queued.to.subject == request.to.subject;
        if let Some(before) = self.standby.iter_mut().find(is_same) {
            *before = request;
            return;
        }
        let before = self
            .standby
            .iter()
            .rposition(|queued| queued.effective_priority >= request.effective_priority);
        self.standby.insert(before.map_or(0, |at| at + 1), request);
    }

    fn is_active(&self, request: &WaitingPull) -> bool {
        let active = self.active.as_ref();
        active.is_some_and(|(inbox, _)| *inbox == request.to.subject)
    }

    /// Whether a standby reader has a higher priority than the active one.
    fn is_preempted(&self) -> bool {
        match (&self.active, self.standby.front()) {
            (Some((_, priority)), Some(next)) => next.effective_priority > *priority,
            _ => false,
        }
    }

    /// Activates the reader at `inbox`, which has claimed a previous leader's delivery, unless another reader is already active.
    pub(super) fn on_claim(&mut self, inbox: &Bytes, priority: i64) {
        self.active.get_or_insert_with(|| (inbox.clone(), priority));
    }

    /// If a standby reader has a higher priority, moves the active reader's requests to standby, and deactivates the active
    /// reader once it owns no messages.
    fn preempt(&mut self, waiting: &mut VecDeque<WaitingPull>, owns_messages: impl Fn(&Bytes) -> bool) {
        if !self.is_preempted() {
            return;
        }
        let (own, others) = waiting.drain(..).partition(|request| self.is_active(request));
        *waiting = others;
        let own: VecDeque<WaitingPull> = own;
        own.into_iter().for_each(|request| self.stand_by(request));
        self.active.take_if(|(inbox, _)| !owns_messages(inbox));
    }

    /// Returns the standby request to serve now, if any: the active reader's own, or that of a successor if the active reader
    /// has left.
    fn next(&mut self, is_subscribed: impl Fn(&Target) -> bool) -> Option<WaitingPull> {
        let account = &self.standby.front()?.to.account;
        let is_present = self.active.as_ref().is_some_and(|(inbox, _)| {
            is_subscribed(&Target {
                account: account.clone(),
                subject: inbox.clone(),
            })
        });
        if is_present && self.is_preempted() {
            return None;
        }
        if is_present {
            let at = self.standby.iter().position(|request| self.is_active(request))?;
            return self.standby.remove(at);
        }
        self.standby.retain(|request| is_subscribed(&request.to));
        let next = self.standby.pop_front();
        self.active = next
            .as_ref()
            .map(|request| (request.to.subject.clone(), request.effective_priority));
        next
    }

    pub(in crate::delivery) fn next_check(&self) -> Option<SteadyTime> {
        (!self.standby.is_empty()).then_some(self.next_check)
    }
}

impl ConsumerEngine {
    /// Activates the next reader if the active one has left or has a lower priority.
    pub(in crate::delivery) fn check_single_active(&mut self, key: ConsumerKey) {
        let now = self.now;
        let events = &self.parts.events;
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let awaits_claims = consumer.awaits_claims();
        let Some(queue) = consumer.kind.queue_mut() else {
            return;
        };
        let Some(single_active) = queue
            .single_active
            .as_mut()
            .filter(|single_active| single_active.next_check <= now)
        else {
            return;
        };
        single_active.next_check = now + CHECK_INTERVAL_NS;
        if single_active.active.is_none() && awaits_claims {
            return;
        }
        let is_subscribed = |to: &Target| events.has_interest(&to.account, &to.subject);
        if single_active.is_preempted() {
            single_active.standby.retain(|request| is_subscribed(&request.to));
        }
        let owners = &queue.owners;
        single_active.preempt(&mut consumer.waiting.requests, |inbox| owners.owns_any(inbox));
        // A reader that has left stays active until its messages are requeued, so that they are delivered first.
        let next = single_active.next(|to| is_subscribed(to) || owners.owns_any(&to.subject));
        if let Some(request) = next {
            consumer.waiting.push(request);
            self.make_ready(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(inbox: &'static str) -> WaitingPull {
        with_priority(inbox, 0)
    }

    fn with_priority(inbox: &'static str, priority: i64) -> WaitingPull {
        WaitingPull {
            to: Target {
                account: "A".into(),
                subject: Bytes::from_static(inbox.as_bytes()),
            },
            effective_priority: priority,
            requester: bytes::Bytes::new(),
            reader: mainstem_core::auth::Reader::default(),
            selector: None,
            priority: None,
            is_bare: false,
            messages_left: 1,
            bytes_left: None,
            delivered: 0,
            credit: None,
            no_wait: false,
            expires_at: None,
            heartbeat_ns: 0,
            next_heartbeat: None,
            window: None,
        }
    }

    #[test]
    fn standby_readers_take_over_in_arrival_order() {
        let mut single_active = SingleActive::default();
        let mut admitted = |inbox| single_active.admit(request(inbox), false).is_some();
        assert!(admitted("a") && admitted("a"));
        assert!(!admitted("b") && !admitted("c") && !admitted("b"));
        let inbox = |next: Option<WaitingPull>| next.map(|request| request.to.subject);
        assert_eq!(inbox(single_active.next(|_| true)), None);
        let next = single_active.next(|to| to.subject != "a" && to.subject != "b");
        assert_eq!(inbox(next).as_deref(), Some(&b"c"[..]));
        assert!(single_active.standby.is_empty());
        assert!(single_active.admit(request("a"), false).is_none());
    }

    #[test]
    fn active_reader_survives_a_leader_change() {
        let mut single_active = SingleActive::default();
        assert!(single_active.admit(request("b"), true).is_none());
        assert!(single_active.admit(request("a"), true).is_none());
        single_active.on_claim(&Bytes::from_static(b"a"), 0);
        let next = single_active.next(|_| true).map(|request| request.to.subject);
        assert_eq!(next.as_deref(), Some(&b"a"[..]));
        assert!(single_active.next(|_| true).is_none());
    }

    #[test]
    fn higher_priority_reader_takes_over_once_messages_are_settled() {
        let mut single_active = SingleActive::default();
        let mut waiting = VecDeque::new();
        waiting.extend(single_active.admit(request("a"), false));
        assert!(single_active.admit(request("b"), false).is_none());
        single_active.preempt(&mut waiting, |_| true);
        assert_eq!(waiting.len(), 1, "the others are no more urgent");
        assert!(single_active.admit(with_priority("c", 1), false).is_none());
        single_active.preempt(&mut waiting, |_| true);
        assert!(waiting.is_empty() && single_active.next(|_| true).is_none());
        assert!(
            single_active.admit(request("a"), false).is_none(),
            "it gets nothing more"
        );
        single_active.preempt(&mut waiting, |_| false);
        let next = single_active.next(|_| true).map(|request| request.to.subject);
        assert_eq!(next.as_deref(), Some(&b"c"[..]));
        assert_eq!(single_active.standby.len(), 2);
    }
}

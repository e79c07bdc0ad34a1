//! Single active consumer: one reader gets all of a queue's messages, and the others stand by until it leaves.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Engine;
use super::input::Key;
use super::waiting::Waiting;
use crate::outlet::Target;

/// Interval between checks that the active reader still subscribes.
const LOOK_NS: u64 = 100_000_000;

/// The active reader of a queue, and those on standby.
#[derive(Debug, Default)]
pub(super) struct Single {
    /// Inbox and priority of the active reader.
    active: Option<(Bytes, i64)>,
    /// One request per standby reader, by descending priority and then by arrival.
    pub(super) standby: VecDeque<Waiting>,
    look_ns: u64,
}

impl Single {
    /// Returns the request if its sender is the active reader, and otherwise puts it on standby. With `awaits_claims`, no reader
    /// becomes active, because the previous leader's active reader may still claim messages.
    pub(super) fn admit(&mut self, request: Waiting, awaits_claims: bool) -> Option<Waiting> {
        if self.active.is_none() && self.standby.is_empty() && !awaits_claims {
            self.active = Some((request.to.subject.clone(), request.urgency));
        }
        if self.is_active(&request) && !self.is_outdone() {
            return Some(request);
        }
        self.stand_by(request);
        None
    }

    pub(super) fn withdraw(&mut self, inbox: &Bytes) {
        self.standby.retain(|request| request.to.subject != *inbox);
        self.active.take_if(|(active, _)| active == inbox);
        self.look_ns = 0;
    }

    fn stand_by(&mut self, request: Waiting) {
        let is_same = |of: &&mut Waiting| of.to.subject == request.to.subject;
        if let Some(before) = self.standby.iter_mut().find(is_same) {
            *before = request;
            return;
        }
        let before = self.standby.iter().rposition(|of| of.urgency >= request.urgency);
        self.standby.insert(before.map_or(0, |at| at + 1), request);
    }

    fn is_active(&self, request: &Waiting) -> bool {
        let active = self.active.as_ref();
        active.is_some_and(|(inbox, _)| *inbox == request.to.subject)
    }

    /// Whether a standby reader has a higher priority than the active one.
    fn is_outdone(&self) -> bool {
        match (&self.active, self.standby.front()) {
            (Some((_, urgency)), Some(next)) => next.urgency > *urgency,
            _ => false,
        }
    }

    /// Makes a reader that claimed a previous leader's delivery active, unless another already is.
    pub(super) fn has_some(&mut self, inbox: &Bytes, urgency: i64) {
        self.active.get_or_insert_with(|| (inbox.clone(), urgency));
    }

    /// If a standby reader has a higher priority, moves the active reader's requests to standby, and deactivates it once it owns
    /// no messages.
    fn give_way(&mut self, waiting: &mut VecDeque<Waiting>, has: impl Fn(&Bytes) -> bool) {
        if !self.is_outdone() {
            return;
        }
        let (own, others) = waiting.drain(..).partition(|request| self.is_active(request));
        *waiting = others;
        let own: VecDeque<Waiting> = own;
        own.into_iter().for_each(|request| self.stand_by(request));
        self.active.take_if(|(inbox, _)| !has(inbox));
    }

    /// Returns the standby request to serve now, if any: the active reader's own, or that of a successor if the active reader
    /// has left.
    fn next(&mut self, listens: impl Fn(&Target) -> bool) -> Option<Waiting> {
        let account = &self.standby.front()?.to.account;
        let is_there = self.active.as_ref().is_some_and(|(inbox, _)| {
            listens(&Target {
                account: account.clone(),
                subject: inbox.clone(),
            })
        });
        if is_there && self.is_outdone() {
            return None;
        }
        if is_there {
            let at = self.standby.iter().position(|request| self.is_active(request))?;
            return self.standby.remove(at);
        }
        self.standby.retain(|request| listens(&request.to));
        let next = self.standby.pop_front();
        self.active = next
            .as_ref()
            .map(|request| (request.to.subject.clone(), request.urgency));
        next
    }

    pub(super) fn next_look(&self) -> Option<u64> {
        (!self.standby.is_empty()).then_some(self.look_ns)
    }
}

impl Engine {
    /// Activates the next reader if the active one has left or has a lower priority.
    pub(super) fn look_for_active(&mut self, key: Key) {
        let (now_ns, outlet) = (self.now_ns, &self.parts.outlet);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let awaits_claims = consumer.awaits_claims();
        let Some(single) = consumer.single.as_mut().filter(|single| single.look_ns <= now_ns) else {
            return;
        };
        single.look_ns = now_ns + LOOK_NS;
        if single.active.is_none() && awaits_claims {
            return;
        }
        let listens = |to: &Target| outlet.has_interest(&to.account, &to.subject);
        if single.is_outdone() {
            single.standby.retain(|request| listens(&request.to));
        }
        let owners = consumer.owners.as_ref();
        single.give_way(&mut consumer.waiting.requests, |inbox| {
            owners.is_some_and(|owners| owners.has(inbox))
        });
        let next = single.next(listens);
        if let Some(request) = next {
            consumer.waiting.push(request);
            // Requeue the previous reader's messages now, so that they are delivered first.
            consumer.owners.iter_mut().for_each(|owners| owners.look_now());
            self.look_for_owners(key);
            self.make_ready(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(inbox: &'static str) -> Waiting {
        urgent(inbox, 0)
    }

    fn urgent(inbox: &'static str, urgency: i64) -> Waiting {
        Waiting {
            to: Target {
                account: "A".into(),
                subject: Bytes::from_static(inbox.as_bytes()),
            },
            urgency,
            asker: bytes::Bytes::new(),
            reader: mainstem_core::auth::Reader::default(),
            selector: None,
            priority: None,
            is_bare: false,
            left: 1,
            bytes_left: None,
            delivered: 0,
            burst_bytes: 0,
            no_wait: false,
            expires_ns: None,
            heartbeat_ns: 0,
            next_heartbeat_ns: None,
            window: None,
        }
    }

    #[test]
    fn the_others_are_next_in_their_order() {
        let mut single = Single::default();
        let mut admitted = |inbox| single.admit(request(inbox), false).is_some();
        assert!(admitted("a") && admitted("a"));
        assert!(!admitted("b") && !admitted("c") && !admitted("b"));
        let inbox = |next: Option<Waiting>| next.map(|request| request.to.subject);
        assert_eq!(inbox(single.next(|_| true)), None);
        let next = single.next(|to| to.subject != "a" && to.subject != "b");
        assert_eq!(inbox(next).as_deref(), Some(&b"c"[..]));
        assert!(single.standby.is_empty());
        assert!(single.admit(request("a"), false).is_none());
    }

    #[test]
    fn whoever_read_before_goes_on_behind_a_change_of_the_leader() {
        let mut single = Single::default();
        assert!(single.admit(request("b"), true).is_none());
        assert!(single.admit(request("a"), true).is_none());
        single.has_some(&Bytes::from_static(b"a"), 0);
        let next = single.next(|_| true).map(|request| request.to.subject);
        assert_eq!(next.as_deref(), Some(&b"a"[..]));
        assert!(single.next(|_| true).is_none());
    }

    #[test]
    fn whoever_is_more_urgent_takes_over_when_the_other_is_done() {
        let (mut single, mut waiting) = (Single::default(), VecDeque::new());
        waiting.extend(single.admit(request("a"), false));
        assert!(single.admit(request("b"), false).is_none());
        single.give_way(&mut waiting, |_| true);
        assert_eq!(waiting.len(), 1, "the others are no more urgent");
        assert!(single.admit(urgent("c", 1), false).is_none());
        single.give_way(&mut waiting, |_| true);
        assert!(waiting.is_empty() && single.next(|_| true).is_none());
        assert!(
            single.admit(request("a"), false).is_none(),
            "it gets nothing more"
        );
        single.give_way(&mut waiting, |_| false);
        let next = single.next(|_| true).map(|request| request.to.subject);
        assert_eq!(next.as_deref(), Some(&b"c"[..]));
        assert_eq!(single.standby.len(), 2);
    }
}

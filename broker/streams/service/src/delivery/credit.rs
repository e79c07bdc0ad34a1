//! Takes [credit](mainstem_core::credit) for a slice before its messages are read.
//!
//! A slice normally goes out on an advance. Without one, it goes only to the recipients that have granted credit, and the others
//! keep their place. Messages that wait for credit are not delivered yet, so no delivery count or ack wait runs for them.

use std::collections::VecDeque;

use mainstem_core::Node;
use mainstem_core::credit::{Advance, Credit, Demand};

use super::EngineParts;
use super::consumer::Consumer;
use super::picks::{MAX_SLICE_BYTES, MAX_SLICE_MESSAGES, Pick, Picks, StopReason};
use super::slice::{DELIVERY_OVERHEAD_BYTES, defer_from};
use super::waiting::WaitingPull;
use crate::events::Target;
use crate::instants::SteadyTime;

/// A recipient whose node has not answered after this long loses its turn to the others.
const ANSWER_TIMEOUT_NS: u64 = 100_000_000;

/// The credit requested for a sole recipient with a backlog, which lasts for several slices.
const BACKLOG_BYTES: u64 = 2 * MAX_SLICE_BYTES;

/// The part of a consumer's credit that concerns all of its recipients.
#[derive(Debug, Default)]
pub(super) struct ConsumerCredit {
    /// Covers the slice that is being read or delivered.
    advance: Option<Advance>,
    /// Whether any recipient may have a [`RecipientCredit`].
    has_requests: bool,
    /// A recipient of the last slice had been behind, so the next slice gets no advance.
    was_blocked: bool,
    /// The consumer is waiting for an answer, which may arrive before it has finished being served.
    is_waiting: bool,
}

/// The credit requested from a pull request's or a push consumer's subscribers.
#[derive(Debug)]
pub(super) struct RecipientCredit {
    credit: Credit,
    answer_due: SteadyTime,
    spent_bytes: u64,
}

impl RecipientCredit {
    fn is_granted(&self) -> bool {
        self.credit.granted_bytes() > 0
    }

    fn remaining_bytes(&self) -> u64 {
        (self.credit.granted_bytes() as u64).saturating_sub(self.spent_bytes)
    }

    /// Whether too little is left for `next`. Its size is an estimate, so half of it is enough.
    fn is_used_up(&self, next: &Pick) -> bool {
        self.spent_bytes > 0 && self.remaining_bytes() < cost(next) / 2
    }

    /// Whether the consumer still waits for this recipient before it turns to others.
    fn is_awaited(&self, now: SteadyTime) -> bool {
        !self.credit.was_blocked() && now < self.answer_due
    }
}

fn cost(pick: &Pick) -> u64 {
    u64::from(pick.position.size) + DELIVERY_OVERHEAD_BYTES
}

impl WaitingPull {
    fn has_credit(&self) -> bool {
        self.credit.as_ref().is_some_and(RecipientCredit::is_granted)
    }

    /// Whether the request's client has no room, so that other requests are served instead.
    pub(super) fn is_blocked(&self, now: SteadyTime) -> bool {
        let is_blocked = |credit: &RecipientCredit| !credit.is_granted() && !credit.is_awaited(now);
        self.credit.as_ref().is_some_and(is_blocked)
    }
}

impl Consumer {
    /// The credit of each recipient.
    fn credits(&mut self) -> impl Iterator<Item = &mut Option<RecipientCredit>> {
        let pulls = self
            .waiting
            .requests
            .iter_mut()
            .map(|request| &mut request.credit);
        self.kind
            .push_mut()
            .into_iter()
            .map(|push| &mut push.credit)
            .chain(pulls)
    }

    /// Whether all recipients have yet to grant the credit requested from them, so that a lookup would be in vain.
    pub(super) fn waits_for_credit(&mut self) -> bool {
        let is_pending =
            |slot: &mut Option<RecipientCredit>| slot.as_ref().is_some_and(|own| !own.is_granted());
        self.pace.credit.is_waiting = self.pace.credit.has_requests && self.credits().all(is_pending);
        self.pace.credit.is_waiting
    }

    /// Defers the picks that there is no credit for. Removes and returns the pull requests that must not get the others, to be
    /// [restored](Self::restore_requests) after the slice.
    pub(super) fn take_credit(
        &mut self,
        parts: &EngineParts,
        picks: &mut Picks,
        now: SteadyTime,
    ) -> VecDeque<WaitingPull> {
        let (Some(node), Some(&first)) = (parts.events.node(), picks.list.first()) else {
            return VecDeque::new();
        };
        let bytes: u64 = picks.list.iter().map(cost).sum();
        if self.take_advance(node, &first, bytes as usize) {
            return VecDeque::new();
        }
        let requests = std::mem::take(&mut self.waiting.requests).into_iter();
        let (served, others) =
            requests.partition(|request| request.has_credit() && self.is_eligible(request, &first));
        self.waiting.requests = served;
        let mut granted_bytes = 0;
        let mut was_blocked = false;
        for own in self.credits().flatten() {
            granted_bytes += own.remaining_bytes();
            was_blocked |= own.credit.was_blocked();
        }
        if granted_bytes == 0 {
            self.waiting.requests = others;
            self.request_credit(parts, node, picks, now);
            defer_from(self, picks, 0, now, StopReason::NeedsCredit);
            return VecDeque::new();
        }
        self.pace.credit.was_blocked = was_blocked;
        let mut sum = 0;
        let covered = picks.list.iter().take_while(|pick| {
            sum += cost(pick);
            sum <= granted_bytes
        });
        let (wanted, _) = self.demand();
        let count = (covered.count() as u64).min(wanted).max(1) as usize;
        if count < picks.list.len() {
            defer_from(self, picks, count, now, StopReason::SliceFull);
        }
        others
    }

    /// Takes an advance for a slice of `bytes`, unless a recipient has open credit or has just been behind.
    fn take_advance(&mut self, node: &Node, first: &Pick, bytes: usize) -> bool {
        let mut has_credit = false;
        if self.pace.credit.has_requests {
            for slot in self.credits() {
                slot.take_if(|own| own.is_used_up(first));
                has_credit |= slot.is_some();
            }
        }
        let credit = &mut self.pace.credit;
        let before_read = credit.advance.take().filter(|advance| advance.bytes() >= bytes);
        if !has_credit && !credit.was_blocked {
            credit.advance = before_read.or_else(|| node.take_advance(bytes));
        }
        credit.advance.is_some()
    }

    /// Requests credit from the recipients among which the picks would be shared.
    fn request_credit(&mut self, parts: &EngineParts, node: &Node, picks: &Picks, now: SteadyTime) {
        let requests = &self.waiting.requests;
        let is_open = |&index: &usize| {
            !requests[index].is_blocked(now) && self.is_eligible(&requests[index], &picks.list[0])
        };
        let mut open = (0..requests.len()).filter(is_open).peekable();
        let priority = open.peek().map(|&index| requests[index].effective_priority);
        let chosen: Vec<usize> = open
            .take_while(|&index| Some(requests[index].effective_priority) == priority)
            .take(picks.list.len())
            .collect();
        let mut bytes = picks.list.iter().map(cost).sum::<u64>();
        if chosen.len() > 1 {
            bytes = bytes.div_ceil(chosen.len() as u64);
        } else if picks.list.len() == MAX_SLICE_MESSAGES || bytes >= MAX_SLICE_BYTES {
            bytes = bytes.max(BACKLOG_BYTES);
        }
        let demand = Demand::new(bytes as usize, cost(&picks.list[0]) as usize);
        let key = self.key;
        let request = |to: &Target| {
            let inbox = parts.inbox.clone();
            let wake = move || inbox.run(move |engine| engine.make_ready(key));
            RecipientCredit {
                credit: node.request_credit(&to.account, &to.subject, demand, wake),
                answer_due: now + ANSWER_TIMEOUT_NS,
                spent_bytes: 0,
            }
        };
        if let Some(push) = self.kind.push_mut() {
            push.credit.get_or_insert_with(|| request(&push.to));
        }
        for index in chosen {
            let pull = &mut self.waiting.requests[index];
            pull.credit.get_or_insert_with(|| request(&pull.to));
        }
        self.pace.credit.has_requests = true;
        self.pace.credit.is_waiting = true;
    }

    /// Puts the requests that a slice has served behind the `others`, which may want what it has left.
    pub(super) fn restore_requests(&mut self, others: VecDeque<WaitingPull>, picks: &mut Picks) {
        if others.is_empty() {
            return;
        }
        for request in std::mem::replace(&mut self.waiting.requests, others) {
            self.waiting.push(request);
        }
        if matches!(picks.stop, StopReason::End | StopReason::Blocked) {
            picks.stop = StopReason::SliceFull;
        }
    }

    /// Charges `bytes` that were just sent to the current recipient.
    pub(super) fn spend_credit(&mut self, node: &Node, bytes: u64) {
        let (to, credit) = match (self.kind.push_mut(), self.waiting.requests.front_mut()) {
            (Some(push), _) => (&push.to, &mut push.credit),
            (None, Some(request)) => (&request.to, &mut request.credit),
            (None, None) => return,
        };
        match credit {
            Some(credit) => credit.spent_bytes += bytes,
            None => node.report_sent(&to.account, &to.subject, bytes as usize),
        }
    }

    /// Releases the credit that the consumer is not about to use. Call it whenever the consumer has been served.
    pub(super) fn release_credit(&mut self, now: SteadyTime) {
        let credit = &mut self.pace.credit;
        if !self.read.is_running {
            credit.advance = None;
        }
        if !credit.has_requests {
            return;
        }
        let continues = std::mem::take(&mut credit.is_waiting) || self.read.is_running || self.is_ready;
        let mut has_requests = false;
        let mut due = None;
        for slot in self.credits() {
            slot.take_if(|own| own.is_granted() && (!continues || own.remaining_bytes() == 0));
            has_requests |= slot.is_some();
            if let Some(own) = slot
                .as_ref()
                .filter(|own| !own.is_granted() && own.is_awaited(now))
            {
                due = Some(own.answer_due.min(due.unwrap_or(SteadyTime::NEVER)));
            }
        }
        self.pace.credit.has_requests = has_requests;
        if let Some(due) = due.filter(|_| self.waiting.len() > 1) {
            self.waiting.wake_at(due);
        }
    }
}

//! Takes [credit](mainstem_core::credit) for a delivery batch (slice) before its messages are read.
//!
//! A slice is normally sent on an *advance*: the node's permission to send a limited amount without asking for credit first.
//! Without an advance, the slice goes only to the recipients that have granted credit, and the other recipients keep their place
//! in the pull request queue. Messages that wait for credit are not delivered yet, so no delivery count or ack wait runs for
//! them.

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

/// Timeout for a credit request. If a recipient's node has not answered by then, other recipients are served first.
const ANSWER_TIMEOUT_NS: u64 = 100_000_000;

/// Bytes of credit to request from a consumer's only recipient when there is a backlog: enough for several delivery batches.
const BACKLOG_BYTES: u64 = 2 * MAX_SLICE_BYTES;

/// The credit state that all of a consumer's recipients share.
#[derive(Debug, Default)]
pub(super) struct ConsumerCredit {
    /// The node's permission to send the current delivery batch without requesting credit first.
    advance: Option<Advance>,
    /// Whether any of the consumer's recipients may have a credit request ([`RecipientCredit`]).
    has_requests: bool,
    /// Whether a recipient of the last delivery batch had no buffer space when asked for credit. If so, the next batch must
    /// request credit.
    was_blocked: bool,
    /// Whether the consumer is waiting for the answer to a credit request. The answer may arrive while the engine is still
    /// serving the consumer.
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

    /// Whether too little credit is left for the message `next`. The message size is an estimate, so credit for half of that size
    /// is enough.
    fn is_used_up(&self, next: &Pick) -> bool {
        self.spent_bytes > 0 && self.remaining_bytes() < cost(next) / 2
    }

    /// Whether the consumer still waits for this recipient's credit before it serves other recipients.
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

    /// Whether the client of this pull request is blocked or late in granting credit, so that other requests are served instead.
    pub(super) fn is_blocked(&self, now: SteadyTime) -> bool {
        let is_blocked = |credit: &RecipientCredit| !credit.is_granted() && !credit.is_awaited(now);
        self.credit.as_ref().is_some_and(is_blocked)
    }
}

impl Consumer {
    /// Iterates over the credit of each of the consumer's recipients: its push target or its waiting pull requests.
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

    /// Whether all recipients have outstanding credit requests, in which case looking up messages would be wasted work.
    pub(super) fn waits_for_credit(&mut self) -> bool {
        let is_pending =
            |slot: &mut Option<RecipientCredit>| slot.as_ref().is_some_and(|own| !own.is_granted());
        self.pace.credit.is_waiting = self.pace.credit.has_requests && self.credits().all(is_pending);
        self.pace.credit.is_waiting
    }

    /// Defers the selected messages that no credit covers. Removes and returns the pull requests that must not get the remaining
    /// messages. The caller [restores](Self::restore_requests) these requests after the delivery batch.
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

    /// Takes an advance: the node's permission to send `bytes` without credit. Takes none if a recipient has an outstanding
    /// credit request or unused credit, or recently had no buffer space. Returns whether the consumer holds an advance.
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

    /// Requests credit from the recipients among which the selected messages would be shared.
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

    /// Puts `others`, the pull requests that were left out of a delivery batch, back ahead of the requests that the batch served.
    /// The restored requests may want the remaining messages.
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

    /// Charges `bytes` that were just sent against the current recipient's credit.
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

    /// Releases the credit that the consumer is not about to use. Must be called whenever the consumer has been served.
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

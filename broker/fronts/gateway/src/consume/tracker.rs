//! Tracks a subscription's deliveries: their leases, and a recent history for readers that resume.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use front_clients::{Message, Verdict};
use mainstem_core::OutputBudget;
use tokio::time::Instant;

use super::settle::{Action, Settlement};
use crate::session::token::Token;

/// Size limit of one subscription's delivery history. A single batch may exceed it, and is kept in full until the next batch.
const MAX_HISTORY_BYTES: usize = 1 << 20;
/// How long a history is retained after its last delivery, in addition to the subscription's `keep` time.
const HISTORY_AGE: Duration = Duration::from_secs(120);

#[derive(Clone)]
pub(super) struct Delivery {
    pub(super) number: u64,
    pub(super) message: Arc<Message>,
    pub(super) is_leased: bool,
}

pub(super) struct Lease {
    pub(super) tag: u64,
    pub(super) until: Instant,
    pub(super) is_cumulative: bool,
}

#[derive(Default)]
pub(super) struct DeliveryTracker {
    pub(super) last_number: u64,
    leases: BTreeMap<u64, Lease>,
    /// No lease ends before this.
    pub(super) next_expiry: Option<Instant>,
    history: VecDeque<Delivery>,
    history_bytes: usize,
    pub(super) history_expiry: Option<Instant>,
    /// Number of the last unleased delivery dropped from the history. A reader that resumes before it has missed messages.
    last_evicted: u64,
}

impl DeliveryTracker {
    pub(super) fn lease_count(&self) -> usize {
        self.leases.len()
    }

    pub(super) fn add(&mut self, message: Message, lease: Option<Lease>) -> Delivery {
        self.last_number += 1;
        let delivery = Delivery {
            number: self.last_number,
            message: Arc::new(message),
            is_leased: lease.is_some(),
        };
        if let Some(lease) = lease {
            self.lower_next_expiry(lease.until);
            self.leases.insert(self.last_number, lease);
        }
        delivery
    }

    fn lower_next_expiry(&mut self, at: Instant) {
        self.next_expiry = Some(self.next_expiry.map_or(at, |other| other.min(at)));
    }

    pub(super) fn add_to_history(&mut self, batch: &[Delivery], keep: Duration, budget: &OutputBudget) {
        if batch.is_empty() {
            return;
        }
        // Histories shrink to zero before the budget is tight, so that they never displace unread messages.
        let available = (budget.limit() / 4).saturating_sub(budget.used());
        self.trim(MAX_HISTORY_BYTES.min(available / 64));
        self.history_expiry = Some(Instant::now() + HISTORY_AGE + keep);
        self.history_bytes += batch
            .iter()
            .map(|delivery| delivery.message.size_bytes())
            .sum::<usize>();
        self.history.extend(batch.iter().cloned());
        if available == 0 {
            self.trim(0);
        }
    }

    fn trim(&mut self, bytes: usize) {
        while self.history_bytes > bytes {
            self.evict_oldest();
        }
        if bytes == 0 {
            self.history = VecDeque::new();
        }
    }

    fn evict_oldest(&mut self) {
        let Some(oldest) = self.history.pop_front() else {
            return;
        };
        self.history_bytes -= oldest.message.size_bytes();
        if !oldest.is_leased {
            self.last_evicted = oldest.number;
        }
    }

    /// Removes messages that the user may no longer read from the history.
    pub(super) fn retain(&mut self, is_permitted: impl Fn(&Message) -> bool) {
        self.history.retain(|delivery| is_permitted(&delivery.message));
        self.history_bytes = self
            .history
            .iter()
            .map(|delivery| delivery.message.size_bytes())
            .sum();
    }

    /// Returns the deliveries after `seen`, and whether any were lost. Skips those whose lease has ended: the source redelivers
    /// or has settled them.
    pub(super) fn deliveries_after(&mut self, seen: u64) -> (Vec<Delivery>, bool) {
        while self.history.front().is_some_and(|oldest| oldest.number <= seen) {
            self.evict_oldest();
        }
        let missed = self
            .history
            .iter()
            .filter(|delivery| !delivery.is_leased || self.leases.contains_key(&delivery.number));
        (missed.cloned().collect(), seen < self.last_evicted)
    }

    pub(super) fn expire(&mut self, now: Instant) -> Vec<(u64, Verdict)> {
        if self.history_expiry.take_if(|at| *at <= now).is_some() {
            self.trim(0);
        }
        if self.next_expiry.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let expired = self
            .leases
            .values()
            .filter(|lease| lease.until <= now)
            .map(|lease| (lease.tag, Verdict::Requeue))
            .collect();
        self.leases.retain(|_, lease| lease.until > now);
        self.next_expiry = self.leases.values().map(|lease| lease.until).min();
        expired
    }

    /// Applies `settlements` to the leases. Returns the verdicts to send to the source, and the handles that are not leased.
    pub(super) fn settle(&mut self, mut settlements: Vec<Settlement>) -> (Vec<(u64, Verdict)>, Vec<Token>) {
        let unknown = settlements
            .iter()
            .map(|settlement| settlement.handle)
            .filter(|handle| !self.leases.contains_key(&handle.number))
            .collect();
        // Process in delivery order, so that a cumulative verdict does not override an earlier delivery's own verdict in the
        // same request.
        settlements.sort_by_key(|settlement| settlement.handle.number);
        let mut verdicts = Vec::new();
        for Settlement { handle, action } in settlements {
            let Some(lease) = self.leases.get_mut(&handle.number) else {
                continue;
            };
            let verdict = match action {
                Action::Ack => Verdict::Ack,
                Action::Nack => Verdict::Requeue,
                Action::Reject => Verdict::Reject,
                Action::Extend(duration) => {
                    let until = Instant::now() + duration;
                    lease.until = until;
                    self.lower_next_expiry(until);
                    continue;
                }
            };
            let first = if lease.is_cumulative { 0 } else { handle.number };
            while let Some((&number, lease)) = self.leases.range(first..=handle.number).next() {
                verdicts.push((lease.tag, verdict));
                self.leases.remove(&number);
            }
        }
        (verdicts, unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resuming_before_the_history_reports_a_gap() {
        let mut tracker = DeliveryTracker::default();
        for _ in 0..3 {
            let mut message = Message::default();
            message.payload = vec![0; MAX_HISTORY_BYTES / 2].into();
            let delivery = tracker.add(message, None);
            tracker.add_to_history(&[delivery], Duration::ZERO, &OutputBudget::new(1 << 30));
        }
        let mut after = |seen| {
            let (missed, has_gap) = tracker.deliveries_after(seen);
            (missed.len(), has_gap)
        };
        assert_eq!(
            [0, 1, 3, 2].map(&mut after),
            [(2, true), (2, false), (0, false), (0, true)]
        );
    }
}

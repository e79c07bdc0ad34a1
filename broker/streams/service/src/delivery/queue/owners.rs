//! Ownership of queue deliveries: a delivered message belongs to the inbox that it was sent to. When that inbox loses its
//! subscriber, the message is requeued in its original position, regardless of the ack wait. The interrupted delivery does not
//! count towards the delivery limit: a reader itself reports the loss of its client, so a lost subscriber means that the reader's
//! node has failed.
//!
//! Ownership is not persisted. After a leader change, owners claim their messages, and the unclaimed ones are requeued.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::FixedState;
use mainstem_core::limits::Limit;

use crate::command::ConsumerId;
use crate::config::{ConsumerConfig, OWNED_KEY, Retention};
use crate::delivery::ConsumerEngine;
use crate::delivery::attempts::DeliveryEnd;
use crate::delivery::input::ConsumerKey;
use crate::delivery::pending::PendingAcks;
use crate::events::{StreamEvents, Target};
use crate::instants::SteadyTime;
use crate::machine::StreamState;
use crate::types::{Ack, AckKind, Window};

/// Minimum interval between checks that the inboxes which own deliveries still have subscribers. With many active consumers, the
/// interval is `CHECK_INTERVAL_PER_CONSUMER_NS` times their number.
const CHECK_INTERVAL_NS: u64 = 100_000_000;
const CHECK_INTERVAL_PER_CONSUMER_NS: u64 = 20_000;

/// Time to wait for the last acks of a reader that has unsubscribed. After this time, its unsettled messages are requeued.
const LAST_ACKS_TIMEOUT_NS: u64 = 200_000_000;

/// Time that owners have to claim a previous leader's deliveries.
const FAILOVER_CLAIM_TIMEOUT_NS: u64 = 2_000_000_000;

/// Time within which a delivery must be acknowledged or claimed. After this time, the delivery is presumed lost between nodes.
const CLAIM_TIMEOUT_NS: u64 = 5_000_000_000;

/// Number of ownership entries for settled messages that are tolerated before a cleanup.
const MAX_STALE_ENTRIES: usize = 1024;

pub(in crate::delivery) fn is_owned(config: &ConsumerConfig) -> bool {
    let value = config.metadata.get(OWNED_KEY);
    value.is_some_and(|value| &**value == "true")
}

/// Returns the stream's only consumer if the stream is a queue.
pub(in crate::delivery) fn queue_consumer(stream: &StreamState) -> Option<ConsumerId> {
    let mut consumers = stream.consumers();
    let consumer = consumers
        .next()
        .filter(|_| stream.config.retention == Retention::WorkQueue)?;
    let is_queue = stream.is_resident() && consumers.next().is_none() && is_owned(&consumer.config);
    is_queue.then_some(consumer.id)
}

/// The owners of one consumer's deliveries.
#[derive(Debug, Default)]
pub(in crate::delivery) struct Owners {
    /// Each inbox's deliveries in the order sent, as `(consumer sequence, stream sequence)`.
    by_inbox: HashMap<Bytes, BTreeSet<(u64, u64)>, FixedState>,
    by_seq: HashMap<u64, Owner, FixedState>,
    /// Inboxes that still hold messages but have stopped consuming.
    withdrawn: HashSet<Bytes, FixedState>,
    /// Inboxes that still hold messages but have no subscriber, each with the monotonic time at which the loss was noticed.
    unsubscribed: HashMap<Bytes, SteadyTime, FixedState>,
    /// Inboxes that have sent a drain request, which takes only the messages that are ready and then ends. These
    /// inboxes still count as readers, even without a waiting request or any messages.
    idle: HashSet<Bytes, FixedState>,
    /// Deliveries to check for a claim (the owner's confirmation of receipt), oldest first, as
    /// `(delivery time, stream sequence)`.
    unclaimed: VecDeque<(SteadyTime, u64)>,
    /// Time of the next check that the owning inboxes still have subscribers.
    next_check: SteadyTime,
    /// Deadline for claiming a previous leader's deliveries.
    claims_end: Option<SteadyTime>,
    /// The highest stream sequence that was delivered, and the inbox that received it.
    highest_sent: (u64, Bytes),
    /// The highest stream sequence delivered to any inbox other than the one in `highest_sent`.
    highest_sent_elsewhere: u64,
}

#[derive(Debug)]
struct Owner {
    inbox: Bytes,
    consumer_seq: u64,
    assigned_at: SteadyTime,
    /// Whether the owner has confirmed that it received the message.
    is_claimed: bool,
}

impl Owners {
    /// Starts the period in which owners can claim a previous leader's deliveries.
    pub(in crate::delivery) fn await_claims(&mut self, now: SteadyTime) {
        self.claims_end = Some(now + FAILOVER_CLAIM_TIMEOUT_NS);
    }

    /// Makes `inbox` the owner of a delivery.
    pub(in crate::delivery) fn assign(
        &mut self,
        (seq, consumer_seq): (u64, u64),
        inbox: &Bytes,
        now: SteadyTime,
    ) {
        self.release(seq);
        if self.highest_sent.1 != *inbox {
            self.highest_sent_elsewhere = self.highest_sent_elsewhere.max(seq.min(self.highest_sent.0));
            if seq > self.highest_sent.0 {
                self.highest_sent.1 = inbox.clone();
            }
        }
        self.highest_sent.0 = self.highest_sent.0.max(seq);
        let owner = Owner {
            inbox: inbox.clone(),
            consumer_seq,
            assigned_at: now,
            is_claimed: false,
        };
        self.by_seq.insert(seq, owner);
        self.unclaimed.push_back((now, seq));
        let sent = (consumer_seq, seq);
        match self.by_inbox.get_mut(inbox) {
            Some(held) => drop(held.insert(sent)),
            None => drop(self.by_inbox.insert(inbox.clone(), BTreeSet::from([sent]))),
        }
    }

    /// Returns a client's remaining credit: the credit in `window`, minus the deliveries that are still in flight to `inbox`.
    pub(super) fn credit_of(&self, inbox: &Bytes, window: Window) -> u64 {
        let held = self.by_inbox.get(inbox).into_iter().flatten();
        let in_flight = held
            .rev()
            .take_while(|(consumer_seq, _)| *consumer_seq > window.seen);
        window.credit.saturating_sub(in_flight.count() as u64)
    }

    /// Removes the owner of a message that was settled or requeued.
    pub(in crate::delivery) fn release(&mut self, seq: u64) {
        let Some(owner) = self.by_seq.remove(&seq) else {
            return;
        };
        if let Some(held) = self.by_inbox.get_mut(&owner.inbox) {
            held.remove(&(owner.consumer_seq, seq));
            if held.is_empty() {
                self.by_inbox.remove(&owner.inbox);
                self.withdrawn.remove(&owner.inbox);
                self.unsubscribed.remove(&owner.inbox);
            }
        }
    }

    /// Builds a claim for each owned delivery, for forwarding to the next leader.
    pub(in crate::delivery) fn claims(&self, pending: &PendingAcks) -> impl Iterator<Item = Ack> {
        self.by_seq.iter().filter_map(|(&seq, owner)| {
            let unacked = pending.get(seq)?;
            Some(Ack {
                kind: AckKind::Progress,
                stream_seq: seq,
                consumer_seq: owner.consumer_seq,
                delivered: unacked.count,
                reply: Some(owner.inbox.clone()),
                requester: Bytes::new(),
            })
        })
    }

    /// Returns the inboxes that are still consuming and either hold messages or are idle after a drain request.
    pub(super) fn inboxes(&self) -> impl Iterator<Item = &Bytes> {
        self.by_inbox
            .keys()
            .filter(|inbox| !self.withdrawn.contains(*inbox))
            .chain(&self.idle)
    }

    pub(super) fn register_idle(&mut self, reader: &Target, events: &dyn StreamEvents) {
        // Pruning idle inboxes only when the set is full keeps the set bounded at a constant amortized cost.
        if self.idle.len() == self.idle.capacity() {
            self.prune_idle(&reader.account, events);
        }
        self.idle.insert(reader.subject.clone());
    }

    /// Forgets the idle inboxes that have lost their subscribers. Returns whether any remain.
    pub(in crate::delivery) fn prune_idle(&mut self, account: &str, events: &dyn StreamEvents) -> bool {
        self.idle.retain(|inbox| events.has_interest(account, inbox));
        !self.idle.is_empty()
    }

    /// Marks `inbox` as no longer consuming. Returns the unclaimed messages that were sent to it after consumer sequence `seen`;
    /// they will not reach a client.
    fn withdraw(&mut self, inbox: &Bytes, seen: u64) -> Vec<u64> {
        self.idle.remove(inbox);
        let Some(held) = self.by_inbox.get(inbox) else {
            return Vec::new();
        };
        self.withdrawn.insert(inbox.clone());
        let later = held
            .iter()
            .rev()
            .take_while(|(consumer_seq, _)| *consumer_seq > seen);
        later
            .map(|&(_, seq)| seq)
            .filter(|seq| self.by_seq.get(seq).is_some_and(|owner| !owner.is_claimed))
            .collect()
    }

    /// Whether the inbox owns any messages.
    pub(super) fn owns_any(&self, inbox: &Bytes) -> bool {
        self.by_inbox.contains_key(inbox)
    }

    /// Number of owned messages.
    pub(in crate::delivery) fn count(&self) -> usize {
        self.by_seq.len()
    }

    /// Whether a previous leader's deliveries can still be claimed.
    pub(in crate::delivery) fn awaits_claims(&self) -> bool {
        self.claims_end.is_some()
    }

    /// Whether a message after `seq` was delivered to an inbox other than the owner of `seq`.
    pub(in crate::delivery) fn is_overtaken(&self, seq: u64) -> bool {
        match self.by_seq.get(&seq) {
            Some(owner) if owner.inbox == self.highest_sent.1 => self.highest_sent_elsewhere > seq,
            _ => self.highest_sent.0 > seq,
        }
    }

    fn has_owner(&self, seq: u64) -> bool {
        self.by_seq.contains_key(&seq)
    }

    /// Records that `inbox` received message `seq`, provided that `inbox` owns the message.
    fn mark_claimed(&mut self, seq: u64, inbox: &Bytes) {
        if let Some(owner) = self.by_seq.get_mut(&seq).filter(|owner| owner.inbox == *inbox) {
            owner.is_claimed = true;
        }
    }

    /// Releases and returns the deliveries that were not claimed in time.
    fn take_lost(&mut self, now: SteadyTime) -> Vec<u64> {
        let mut lost = Vec::new();
        while let Some(&(assigned_at, seq)) = self.unclaimed.front()
            && assigned_at + CLAIM_TIMEOUT_NS <= now
        {
            self.unclaimed.pop_front();
            let is_lost = |owner: &Owner| owner.assigned_at == assigned_at && !owner.is_claimed;
            if self.by_seq.get(&seq).is_some_and(is_lost) {
                self.release(seq);
                lost.push(seq);
            }
        }
        lost
    }

    pub(in crate::delivery) fn next_check(&self) -> Option<SteadyTime> {
        let next_check = (!self.by_inbox.is_empty()).then_some(self.next_check);
        next_check.into_iter().chain(self.claims_end).min()
    }

    /// Releases and returns, in ascending order, the messages whose owner has unsubscribed or did not claim them in time.
    fn take_abandoned(
        &mut self,
        now: SteadyTime,
        pending: &PendingAcks,
        is_subscribed: impl Fn(&Bytes) -> bool,
    ) -> Vec<u64> {
        let noticed = std::mem::take(&mut self.unsubscribed);
        let mut gone = Vec::new();
        for inbox in self.by_inbox.keys().filter(|inbox| !is_subscribed(inbox)) {
            let since = noticed.get(inbox).copied().unwrap_or(now);
            if now.ns_since(since) >= LAST_ACKS_TIMEOUT_NS {
                gone.push(inbox.clone());
            } else {
                self.unsubscribed.insert(inbox.clone(), since);
            }
        }
        let mut abandoned = Vec::new();
        for (_, seq) in gone
            .iter()
            .filter_map(|inbox| self.by_inbox.remove(inbox))
            .flatten()
        {
            self.by_seq.remove(&seq);
            abandoned.push(seq);
        }
        self.withdrawn.retain(|inbox| self.by_inbox.contains_key(inbox));
        abandoned.extend(self.take_lost(now));
        if self.claims_end.take_if(|end| *end <= now).is_some() {
            abandoned.extend(pending.sequences().filter(|&seq| !self.has_owner(seq)));
        }
        if self.by_seq.len() > 2 * pending.len() + MAX_STALE_ENTRIES {
            let settled: Vec<u64> = self
                .by_seq
                .keys()
                .copied()
                .filter(|&seq| pending.get(seq).is_none())
                .collect();
            settled.into_iter().for_each(|seq| self.release(seq));
        }
        abandoned.sort_unstable();
        abandoned.dedup();
        abandoned
    }
}

/// Whether `subject` is `inbox` followed by further tokens.
fn is_under_inbox(subject: &[u8], inbox: &[u8]) -> bool {
    subject
        .strip_prefix(inbox)
        .is_some_and(|rest| rest.first() == Some(&b'.'))
}

impl ConsumerEngine {
    /// Handles a queue reader that has stopped consuming. The reader keeps its messages up to consumer sequence `seen`; later
    /// ones are requeued.
    pub(super) fn withdraw(&mut self, key: ConsumerKey, inbox: &Bytes, seen: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(queue) = consumer.kind.queue_mut() else {
            return;
        };
        consumer
            .waiting
            .requests
            .retain(|request| request.to.subject != *inbox);
        if let Some(single_active) = &mut queue.single_active {
            single_active.withdraw(inbox);
        }
        for seq in queue.owners.withdraw(inbox, seen) {
            self.end_delivery(key, seq, DeliveryEnd::Unsent);
        }
        self.check_single_active(key);
        self.make_ready(key);
    }

    /// Requeues messages whose owner has unsubscribed or did not claim them in time.
    pub(in crate::delivery) fn requeue_abandoned(&mut self, key: ConsumerKey) {
        let now = self.now;
        let consumers = self.consumers.len() as u64;
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(owners) = consumer
            .kind
            .queue_mut()
            .map(|queue| &mut queue.owners)
            .filter(|owners| owners.next_check().is_some_and(|at| at <= now))
        else {
            return;
        };
        owners.next_check = now + CHECK_INTERVAL_NS.max(consumers * CHECK_INTERVAL_PER_CONSUMER_NS);
        let events = &self.parts.events;
        let account = consumer.handle.stream().account();
        let abandoned = owners.take_abandoned(now, &consumer.pending, |inbox| {
            events.has_interest(account, inbox)
        });
        for seq in abandoned {
            self.end_delivery(key, seq, DeliveryEnd::Interrupted);
        }
    }

    /// Whether a nak comes from the message's current owner and refers to its current delivery. Always true for a consumer that
    /// is not a queue.
    pub(in crate::delivery) fn is_from_owner(&self, key: ConsumerKey, ack: &Ack) -> bool {
        let Some(consumer) = self.consumers.get(&key).filter(|consumer| consumer.is_queue()) else {
            return true;
        };
        consumer.pending.is_outstanding(ack.stream_seq, ack.delivered) && !self.is_owned_by_other(key, ack)
    }

    /// Replaces the annotations of a queue's message, if `ack` comes from the message's owner.
    pub(in crate::delivery) fn annotate(&mut self, key: ConsumerKey, ack: &Ack, annotations: Arc<[u8]>) {
        if self.is_from_owner(key, ack)
            && let Some(consumer) = self.consumers.get_mut(&key)
            && consumer.is_queue()
            && !consumer.pending.annotate(ack.stream_seq, annotations)
        {
            let stream = consumer.handle.stream();
            Limit::ModifiedAnnotations.report_in(
                stream.account(),
                format_args!(
                    "dropped the annotations that a consumer of {:?} added to a message",
                    stream.name()
                ),
            );
        }
    }

    /// Whether the message that `ack` refers to is now owned by a reader other than the ack's sender. Such an ack is ignored, and
    /// a sender that needs a confirmation retries.
    pub(in crate::delivery) fn is_owned_by_other(&self, key: ConsumerKey, ack: &Ack) -> bool {
        let is_owned_by_other = || {
            let consumer = self.consumers.get(&key)?;
            let Owner {
                inbox,
                is_claimed,
                assigned_at,
                consumer_seq,
            } = consumer.kind.queue()?.owners.by_seq.get(&ack.stream_seq)?;
            let unacked = consumer.pending.get(ack.stream_seq)?;
            Some(match &ack.reply {
                // Accept the ack: the new owner claimed the message long ago, so the message cannot be delivered after this ack
                // is confirmed.
                Some(_)
                    if ack.kind == AckKind::Ack
                        && *is_claimed
                        && *assigned_at + FAILOVER_CLAIM_TIMEOUT_NS <= self.now =>
                {
                    false
                }
                Some(reply) => !is_under_inbox(reply, inbox),
                // Compare the consumer sequence too: a delivery that does not count towards the delivery limit leaves the
                // delivery count unchanged, so the count alone does not identify a delivery.
                None => unacked.count != ack.delivered || *consumer_seq != ack.consumer_seq,
            })
        };
        is_owned_by_other().unwrap_or(false)
    }

    /// Handles an inbox's claim that it received a delivery, possibly from a previous leader. Returns `false` if the ack is not a
    /// claim: it has no inbox, or the consumer is not a queue.
    pub(in crate::delivery) fn claim(&mut self, key: ConsumerKey, ack: &Ack) -> bool {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return false;
        };
        let (Some(queue), Some(inbox)) = (consumer.kind.queue_mut(), &ack.reply) else {
            return false;
        };
        let owners = &mut queue.owners;
        let is_current = consumer.pending.is_outstanding(ack.stream_seq, ack.delivered);
        if is_current && !owners.has_owner(ack.stream_seq) {
            owners.assign((ack.stream_seq, ack.consumer_seq), inbox, self.now);
            consumer.pending.confirm(ack.stream_seq);
            if let Some(single_active) = &mut queue.single_active {
                single_active.on_claim(inbox, self.parts.events.queues().reader_priority(inbox));
            }
        }
        let is_renewal = owners
            .by_seq
            .get(&ack.stream_seq)
            .is_some_and(|owner| owner.is_claimed && owner.inbox == *inbox);
        owners.mark_claimed(ack.stream_seq, inbox);
        if is_renewal {
            self.extend_ack_wait(key, ack.stream_seq);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ns: u64) -> SteadyTime {
        SteadyTime::from_ns(ns)
    }

    #[test]
    fn messages_of_unsubscribed_owner_are_abandoned() {
        let a = Bytes::from_static(b"a");
        let b = Bytes::from_static(b"b");
        let mut owners = Owners::default();
        let mut pending = PendingAcks::default();
        for (seq, inbox) in [(1, &a), (2, &b), (3, &a), (4, &a)] {
            pending.record_delivery(seq, seq, 1, SteadyTime::NEVER);
            owners.assign((seq, seq), inbox, at(0));
        }
        owners.release(3);
        let mut abandoned_at = |now| owners.take_abandoned(now, &pending, |inbox| *inbox == b);
        assert!(abandoned_at(at(0)).is_empty());
        assert_eq!(abandoned_at(at(LAST_ACKS_TIMEOUT_NS)), [1, 4]);
        assert!(abandoned_at(at(LAST_ACKS_TIMEOUT_NS)).is_empty());
        assert_eq!(owners.by_seq.len(), 1);
    }

    #[test]
    fn messages_unclaimed_after_failover_are_abandoned() {
        let inbox = Bytes::from_static(b"a");
        let mut owners = Owners::default();
        let mut pending = PendingAcks::default();
        for seq in 1..=3 {
            pending.record_delivery(seq, seq, 1, SteadyTime::NEVER);
        }
        owners.await_claims(at(0));
        owners.assign((2, 2), &inbox, at(0));
        owners.mark_claimed(2, &inbox);
        assert!(
            owners
                .take_abandoned(at(FAILOVER_CLAIM_TIMEOUT_NS - 1), &pending, |_| true)
                .is_empty()
        );
        assert_eq!(
            owners.take_abandoned(at(FAILOVER_CLAIM_TIMEOUT_NS), &pending, |_| true),
            [1, 3]
        );
        assert!(
            owners
                .take_abandoned(SteadyTime::NEVER, &pending, |_| true)
                .is_empty()
        );
    }

    #[test]
    fn unclaimed_delivery_is_abandoned_after_timeout() {
        let inbox = Bytes::from_static(b"a");
        let mut owners = Owners::default();
        let mut pending = PendingAcks::default();
        for seq in 1..=2 {
            pending.record_delivery(seq, seq, 1, SteadyTime::NEVER);
            owners.assign((seq, seq), &inbox, at(7));
        }
        owners.mark_claimed(1, &inbox);
        assert!(
            owners
                .take_abandoned(at(6 + CLAIM_TIMEOUT_NS), &pending, |_| true)
                .is_empty()
        );
        assert_eq!(
            owners.take_abandoned(at(7 + CLAIM_TIMEOUT_NS), &pending, |_| true),
            [2]
        );
        assert!(owners.has_owner(1) && owners.unclaimed.is_empty());
    }

    #[test]
    fn entries_of_settled_messages_are_cleaned_up() {
        let inbox = Bytes::from_static(b"a");
        let mut owners = Owners::default();
        let pending = PendingAcks::default();
        (0..=MAX_STALE_ENTRIES as u64).for_each(|seq| owners.assign((seq, seq), &inbox, at(0)));
        owners.take_abandoned(at(0), &pending, |_| true);
        assert!(owners.by_seq.is_empty() && owners.by_inbox.is_empty());
    }
}

//! Tracks unacknowledged deliveries: their deadlines, delivery counts and the redelivery queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::attempts::{DeliveryState, ENDED_FLAG};
use crate::instants::SteadyTime;
use crate::share::LockHolder;

/// Number of stale deadlines that are tolerated before the heap is rebuilt.
const MAX_STALE_DEADLINES: usize = 1024;

/// Maximum total size of the annotations of a queue's messages. Each checkpoint includes all annotations.
const MAX_ANNOTATION_BYTES: usize = 4 << 20;

/// A delivered message that awaits its acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Unacked {
    /// Consumer sequence of the message's first delivery.
    pub(super) consumer_seq: u64,
    /// The delivery count: the earlier deliveries that [count towards the delivery limit](super::attempts), plus the current one.
    pub(super) count: u64,
    pub(super) state: DeliveryState,
    /// The reader that has locked the message. Only share consumers have locks.
    holder: Option<LockHolder>,
    /// Time at which the message's ack wait or retry delay ends.
    deadline: SteadyTime,
    /// Whether the message is due for redelivery.
    is_due: bool,
    /// Whether the redelivery queue has an entry for the message. The entry remains if the redelivery is deferred.
    has_queue_entry: bool,
}

impl Unacked {
    pub(super) fn is_queued(&self) -> bool {
        self.is_due
    }

    /// The delivery count as it is replicated.
    pub(super) fn stored_count(&self) -> u32 {
        let count = self.count.min(u64::from(ENDED_FLAG - 1)) as u32;
        if self.state == DeliveryState::Ended {
            count | ENDED_FLAG
        } else {
            count
        }
    }

    /// Time until the message is due for redelivery.
    pub(super) fn remaining_ns(&self, now: SteadyTime) -> u64 {
        self.deadline.ns_since(now)
    }

    /// Time of the last delivery, assuming that its ack wait was `wait_ns`.
    pub(super) fn delivered_at(&self, wait_ns: u64) -> SteadyTime {
        self.deadline - wait_ns
    }
}

/// A consumer's unacknowledged messages, by stream sequence.
#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    unacked: BTreeMap<u64, Unacked>,
    /// Min-heap of (redelivery deadline, stream sequence). Entries that no longer match their message's deadline are ignored.
    deadlines: BinaryHeap<Reverse<(SteadyTime, u64)>>,
    redelivery_queue: VecDeque<u64>,
    /// The messages to redeliver, sorted by sequence. Used instead of `redelivery_queue` if redeliveries must follow stream
    /// order.
    ordered_queue: Option<BTreeSet<u64>>,
    /// Sequences of the messages that are waiting for a [retry delay](super::queue::delayed_retry) to end.
    delayed: BTreeSet<u64>,
    /// The annotations of a queue's messages, by sequence. Any entry also marks its message as redelivered; an empty entry serves
    /// only as that mark.
    annotations: BTreeMap<u64, Arc<[u8]>>,
    annotation_bytes: usize,
    redelivered: usize,
    queued: usize,
}

impl PendingAcks {
    /// Makes redeliveries follow stream order instead of the order of requeueing.
    pub(super) fn keep_order(&mut self) {
        self.ordered_queue = Some(BTreeSet::new());
    }

    pub(super) fn len(&self) -> usize {
        self.unacked.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unacked.is_empty()
    }

    /// Number of unacknowledged messages that were delivered more than once.
    pub(super) fn redelivered_count(&self) -> usize {
        self.redelivered
    }

    /// Number of messages that are due for redelivery.
    pub(super) fn queued(&self) -> usize {
        self.queued
    }

    pub(super) fn delayed(&self) -> &BTreeSet<u64> {
        &self.delayed
    }

    /// Marks a pending message as waiting for a retry delay, until the message is queued, removed or given another deadline.
    pub(super) fn mark_delayed(&mut self, seq: u64) {
        self.delayed.insert(seq);
    }

    /// Whether the `count`th delivery of a message is its latest, and the message is neither requeued nor waiting for a retry.
    pub(super) fn is_outstanding(&self, seq: u64, count: u64) -> bool {
        self.get(seq)
            .is_some_and(|unacked| unacked.count == count && !unacked.is_due)
            && !self.delayed.contains(&seq)
    }

    pub(super) fn get(&self, seq: u64) -> Option<&Unacked> {
        self.unacked.get(&seq)
    }

    /// The pending message with the lowest sequence.
    pub(super) fn first(&self) -> Option<(u64, &Unacked)> {
        self.unacked.iter().next().map(|(&seq, unacked)| (seq, unacked))
    }

    pub(super) fn last_seq(&self) -> Option<u64> {
        self.unacked.last_key_value().map(|(&seq, _)| seq)
    }

    pub(super) fn sequences(&self) -> impl Iterator<Item = u64> {
        self.unacked.keys().copied()
    }

    pub(super) fn locked_count(&self) -> usize {
        self.unacked
            .values()
            .filter(|unacked| unacked.holder.is_some())
            .count()
    }

    /// The messages in a non-empty `range` that `holder` has locked.
    pub(super) fn locked_by(&self, holder: LockHolder, range: RangeInclusive<u64>) -> Vec<u64> {
        let locked = self
            .unacked
            .range(range)
            .filter(|(_, unacked)| unacked.holder == Some(holder));
        locked.map(|(&seq, _)| seq).collect()
    }

    /// Locks a pending message for a share consumer's reader, which has yet to load and send the message.
    pub(super) fn lock(&mut self, seq: u64, holder: LockHolder) {
        if let Some(unacked) = self.unacked.get_mut(&seq) {
            unacked.holder = Some(holder);
            unacked.state = DeliveryState::Unconfirmed;
        }
    }

    /// Unlocks a pending message, and returns whether it was locked.
    pub(super) fn unlock(&mut self, seq: u64) -> bool {
        self.unacked
            .get_mut(&seq)
            .is_some_and(|unacked| unacked.holder.take().is_some())
    }

    /// Records the `count`th delivery of a message.
    pub(super) fn record_delivery(&mut self, seq: u64, consumer_seq: u64, count: u64, deadline: SteadyTime) {
        let unacked = self.unacked.entry(seq).or_insert(Unacked {
            consumer_seq,
            count: 0,
            state: DeliveryState::Sent,
            holder: None,
            deadline,
            is_due: false,
            has_queue_entry: false,
        });
        if unacked.count <= 1 && count > 1 {
            self.redelivered += 1;
        }
        if let Some(queue) = &mut self.ordered_queue
            && std::mem::take(&mut unacked.has_queue_entry)
        {
            queue.remove(&seq);
        }
        unacked.count = count;
        unacked.state = DeliveryState::Sent;
        self.set_deadline(seq, deadline);
    }

    pub(super) fn set_state(&mut self, seq: u64, state: DeliveryState) {
        if let Some(unacked) = self.unacked.get_mut(&seq) {
            unacked.state = state;
        }
    }

    /// Records that a client has received the message, unless the delivery has already ended.
    pub(super) fn confirm(&mut self, seq: u64) {
        if let Some(unacked) = self.unacked.get_mut(&seq)
            && unacked.state == DeliveryState::Unconfirmed
        {
            unacked.state = DeliveryState::Sent;
        }
    }

    /// Marks as sent the deliveries in a non-empty `range` that `holder` has locked. Returns the sequences of the newly marked
    /// deliveries whose lock ends before `before`.
    pub(super) fn confirm_locks(
        &mut self,
        holder: LockHolder,
        range: RangeInclusive<u64>,
        before: SteadyTime,
    ) -> Vec<u64> {
        let mut ending_early = Vec::new();
        for (&seq, unacked) in self.unacked.range_mut(range) {
            if unacked.holder == Some(holder) && unacked.state == DeliveryState::Unconfirmed {
                unacked.state = DeliveryState::Sent;
                if unacked.deadline < before {
                    ending_early.push(seq);
                }
            }
        }
        ending_early
    }

    /// Ends a message's latest delivery. Returns `false` if the delivery had already ended, or the message is not pending.
    pub(super) fn mark_ended(&mut self, seq: u64) -> bool {
        self.unacked.get_mut(&seq).is_some_and(|unacked| {
            std::mem::replace(&mut unacked.state, DeliveryState::Ended) != DeliveryState::Ended
        })
    }

    /// Decrements a message's delivery count, for a delivery that does not count towards the delivery limit.
    pub(super) fn decrement_delivery_count(&mut self, seq: u64) {
        if let Some(unacked) = self.unacked.get_mut(&seq) {
            self.redelivered -= usize::from(unacked.count == 2);
            unacked.count = unacked.count.saturating_sub(1);
        }
    }

    #[inline]
    pub(super) fn annotations(&self, seq: u64) -> Option<Arc<[u8]>> {
        self.annotations.get(&seq).cloned()
    }

    /// Replaces a pending message's annotations. Returns `false` if the annotations of all messages would then exceed
    /// [`MAX_ANNOTATION_BYTES`].
    pub(super) fn annotate(&mut self, seq: u64, annotations: Arc<[u8]>) -> bool {
        let replaced = self.annotations.get(&seq).map_or(0, |known| known.len());
        let total_bytes = self.annotation_bytes - replaced + annotations.len();
        if total_bytes > MAX_ANNOTATION_BYTES {
            return false;
        }
        self.annotation_bytes = total_bytes;
        self.annotations.insert(seq, annotations);
        true
    }

    /// Marks all further deliveries of a message as redeliveries, whatever its delivery count.
    pub(super) fn mark_redelivered(&mut self, seq: u64) {
        self.annotations.entry(seq).or_default();
    }

    #[inline]
    pub(super) fn is_marked_redelivered(&self, seq: u64) -> bool {
        self.annotations.contains_key(&seq)
    }

    /// Sets a message's redelivery deadline, and cancels an immediate redelivery.
    pub(super) fn set_deadline(&mut self, seq: u64, deadline: SteadyTime) {
        let Some(unacked) = self.unacked.get_mut(&seq) else {
            return;
        };
        unacked.deadline = deadline;
        self.delayed.remove(&seq);
        if std::mem::take(&mut unacked.is_due) {
            self.queued -= 1;
        }
        self.deadlines.push(Reverse((deadline, seq)));
        if self.deadlines.len() > 2 * self.unacked.len() + MAX_STALE_DEADLINES {
            self.deadlines = self
                .unacked
                .iter()
                .filter(|(_, unacked)| !unacked.is_due)
                .map(|(&seq, unacked)| Reverse((unacked.deadline, seq)))
                .collect();
        }
    }

    /// Recomputes each deadline as `moved(delivery count, old deadline)`, except for messages that are already due for
    /// redelivery.
    pub(super) fn move_deadlines(&mut self, moved: impl Fn(u64, SteadyTime) -> SteadyTime) {
        let unqueued = self.unacked.iter().filter(|(_, unacked)| !unacked.is_due);
        let deadlines: Vec<_> = unqueued
            .map(|(&seq, unacked)| (seq, moved(unacked.count, unacked.deadline)))
            .collect();
        for (seq, deadline) in deadlines {
            self.set_deadline(seq, deadline);
        }
    }

    pub(super) fn remove(&mut self, seq: u64) -> Option<Unacked> {
        let unacked = self.unacked.remove(&seq)?;
        if let Some(annotations) = self.annotations.remove(&seq) {
            self.annotation_bytes -= annotations.len();
        }
        self.delayed.remove(&seq);
        if let Some(queue) = self.ordered_queue.as_mut().filter(|_| unacked.has_queue_entry) {
            queue.remove(&seq);
        }
        self.on_removed(&unacked);
        Some(unacked)
    }

    /// Removes the messages in `range`, and returns their sequences in ascending order.
    pub(super) fn remove_range(&mut self, range: RangeInclusive<u64>) -> Vec<u64> {
        let removed: Vec<u64> = self.unacked.range(range).map(|(&seq, _)| seq).collect();
        for &seq in &removed {
            self.remove(seq);
        }
        removed
    }

    fn on_removed(&mut self, unacked: &Unacked) {
        self.redelivered -= usize::from(unacked.count > 1);
        self.queued -= usize::from(unacked.is_due);
        if self.unacked.is_empty() {
            self.deadlines.clear();
            self.redelivery_queue.clear();
            self.ordered_queue.iter_mut().for_each(BTreeSet::clear);
        }
    }

    /// Queues a message for redelivery as soon as possible.
    pub(super) fn queue(&mut self, seq: u64) {
        if let Some(unacked) = self.unacked.get_mut(&seq)
            && !std::mem::replace(&mut unacked.is_due, true)
        {
            self.queued += 1;
            self.delayed.remove(&seq);
            if !std::mem::replace(&mut unacked.has_queue_entry, true) {
                match &mut self.ordered_queue {
                    Some(ordered) => drop(ordered.insert(seq)),
                    None => self.redelivery_queue.push_back(seq),
                }
            }
        }
    }

    /// Pops the next message that is due for redelivery. The message still counts as queued until it is delivered.
    pub(super) fn next_queued(&mut self) -> Option<(u64, Unacked)> {
        while let Some(seq) = self.pop_queue() {
            if let Some(unacked) = self.unacked.get_mut(&seq) {
                unacked.has_queue_entry = false;
                if unacked.is_due {
                    return Some((seq, *unacked));
                }
            }
        }
        None
    }

    /// Returns the next message that is due for redelivery, without popping it.
    pub(super) fn first_queued(&mut self) -> Option<(u64, Unacked)> {
        let first = self.next_queued()?;
        self.put_back(first.0);
        Some(first)
    }

    fn pop_queue(&mut self) -> Option<u64> {
        match &mut self.ordered_queue {
            Some(queue) => queue.pop_first(),
            None => self.redelivery_queue.pop_front(),
        }
    }

    /// Puts an undelivered message that [`next_queued`](PendingAcks::next_queued) popped back at the front of the redelivery
    /// queue.
    pub(super) fn put_back(&mut self, seq: u64) {
        if let Some(unacked) = self.unacked.get_mut(&seq)
            && !std::mem::replace(&mut unacked.has_queue_entry, true)
        {
            match &mut self.ordered_queue {
                Some(queue) => drop(queue.insert(seq)),
                None => self.redelivery_queue.push_front(seq),
            }
        }
    }

    /// Returns the sequences of the messages whose ack wait has ended at `now`, in ascending order. The caller must queue, defer
    /// or remove each message.
    pub(super) fn take_expired(&mut self, now: SteadyTime) -> Vec<u64> {
        let mut expired = Vec::new();
        while let Some(&Reverse((deadline, seq))) = self.deadlines.peek() {
            if deadline > now {
                break;
            }
            self.deadlines.pop();
            if self.is_current(seq, deadline) {
                expired.push(seq);
            }
        }
        expired.sort_unstable();
        expired.dedup();
        expired
    }

    /// The earliest ack deadline.
    pub(super) fn next_deadline(&mut self) -> Option<SteadyTime> {
        while let Some(&Reverse((deadline, seq))) = self.deadlines.peek() {
            if self.is_current(seq, deadline) {
                return Some(deadline);
            }
            self.deadlines.pop();
        }
        None
    }

    /// The latest ack deadline.
    pub(super) fn last_deadline(&self) -> Option<SteadyTime> {
        self.unacked.values().map(|unacked| unacked.deadline).max()
    }

    fn is_current(&self, seq: u64, deadline: SteadyTime) -> bool {
        self.unacked
            .get(&seq)
            .is_some_and(|unacked| unacked.deadline == deadline && !unacked.is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ns: u64) -> SteadyTime {
        SteadyTime::from_ns(ns)
    }

    #[test]
    fn unacknowledged_message_expires_once() {
        let mut pending = PendingAcks::default();
        pending.record_delivery(1, 1, 1, at(100));
        pending.record_delivery(2, 2, 1, at(101));
        assert_eq!(pending.next_deadline(), Some(at(100)));
        assert_eq!(pending.take_expired(at(100)), [1]);
        pending.queue(1);
        assert!(pending.take_expired(at(100)).is_empty());
        assert_eq!(pending.next_deadline(), Some(at(101)));
    }

    #[test]
    fn a_later_deadline_replaces_the_earlier() {
        let mut pending = PendingAcks::default();
        pending.record_delivery(1, 1, 1, at(100));
        pending.set_deadline(1, at(200));
        assert!(pending.take_expired(at(150)).is_empty());
        assert_eq!(pending.take_expired(at(200)), [1]);
    }

    #[test]
    fn an_acknowledged_message_is_not_delivered_again() {
        let mut pending = PendingAcks::default();
        pending.record_delivery(1, 1, 1, at(100));
        pending.record_delivery(2, 2, 1, at(100));
        pending.queue(1);
        pending.queue(2);
        assert!(pending.remove(1).is_some());
        assert_eq!(pending.next_queued().map(|(seq, _)| seq), Some(2));
        assert_eq!(pending.queued(), 1);
        pending.record_delivery(2, 3, 2, at(300));
        assert_eq!((pending.queued(), pending.redelivered_count()), (0, 1));
        assert_eq!(pending.get(2).map(|unacked| unacked.consumer_seq), Some(2));
    }

    #[test]
    fn a_queued_message_that_gets_a_delay_waits_for_it() {
        let mut pending = PendingAcks::default();
        pending.record_delivery(1, 1, 1, at(100));
        pending.queue(1);
        pending.set_deadline(1, at(500));
        assert_eq!(pending.next_queued(), None);
        assert_eq!(pending.take_expired(at(500)), [1]);
    }

    #[test]
    fn a_message_is_queued_only_once() {
        let mut pending = PendingAcks::default();
        pending.record_delivery(1, 1, 1, at(100));
        for _ in 0..3 {
            pending.queue(1);
            pending.set_deadline(1, at(500));
        }
        pending.queue(1);
        assert_eq!(pending.redelivery_queue.len(), 1);
        assert_eq!(pending.next_queued().map(|(seq, _)| seq), Some(1));
        assert_eq!(pending.next_queued(), None);
        pending.put_back(1);
        pending.put_back(1);
        assert_eq!(pending.next_queued().map(|(seq, _)| seq), Some(1));
        assert_eq!(pending.next_queued(), None);
    }

    #[test]
    fn requeued_messages_keep_stream_order() {
        let mut pending = PendingAcks::default();
        pending.keep_order();
        (1..=4).for_each(|seq| pending.record_delivery(seq, seq, 1, at(100)));
        [3, 1, 4].into_iter().for_each(|seq| pending.queue(seq));
        assert_eq!(pending.next_queued().map(|(seq, _)| seq), Some(1));
        pending.put_back(1);
        pending.queue(2);
        let order: Vec<u64> = std::iter::from_fn(|| pending.next_queued().map(|(seq, _)| seq)).collect();
        assert_eq!(order, [1, 2, 3, 4]);
    }

    #[test]
    fn stale_deadlines_do_not_accumulate() {
        let mut pending = PendingAcks::default();
        pending.record_delivery(1, 1, 1, SteadyTime::NEVER);
        for seq in 2..100_000 {
            pending.record_delivery(seq, seq, 1, at(1_000_000 + seq));
            pending.remove(seq);
        }
        assert!(pending.deadlines.len() <= MAX_STALE_DEADLINES + 3);
    }
}

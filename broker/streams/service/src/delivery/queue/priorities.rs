//! Priority queues: higher priorities are delivered first, in FIFO order within each.
//!
//! Each priority has its own subjects, so the subject index finds a priority's next message regardless of how many messages other
//! priorities have. Requeued messages are found in the same way, in their original positions. The scan positions are not
//! persisted.
//!
//! A queue that is read with [selectors](super::selectors) also delivers out of order, and uses this code even if it has only
//! one priority.

use std::collections::BTreeSet;

use mainstem_storage::StorageError;

use super::selectors::SelectorBacklogs;
use crate::command::StreamId;
use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::delivery::pending::PendingAcks;
use crate::delivery::picks::{Pick, Picks, StopReason, try_pick};
use crate::events::StreamEvents;
use crate::machine::{Position, StreamState, View};
use crate::matching::Filters;
use crate::queue_events::Selector;

/// A queue's priority levels, and its readers' scan positions in them.
#[derive(Debug, Default)]
pub(in crate::delivery) struct Priorities {
    /// Subject filters of each priority except the lowest, highest first. The lowest priority has all remaining messages.
    filters: Vec<Filters>,
    /// The backlog being served. It belongs to the readers without a selector, except while another backlog is temporarily
    /// swapped in.
    pub(super) backlog: Backlog,
    /// The backlogs of readers with selectors. `None` until a reader uses a selector on this queue.
    pub(super) selector_backlogs: Option<SelectorBacklogs>,
    /// The backlog for the scan of the queue's head during a [bypass](super::bypass). It still includes the expired messages that
    /// readers skip. `None` outside a bypass.
    head: Option<Backlog>,
    /// Settled messages that may still be in the stream.
    settled: BTreeSet<u64>,
}

/// The ready messages as seen by one reader with a selector, or by all readers without a selector.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The selector of this backlog's reader; `None` accepts all messages.
    pub(super) selector: Option<Selector>,
    /// For each priority, the sequence below which no message is ready for this backlog's readers. Empty if unknown.
    next_seqs: Vec<u64>,
    /// Messages that the last delivery batch picked but did not send, because they expired, failed a selector or were deleted.
    declined: BTreeSet<u64>,
}

impl Backlog {
    pub(in crate::delivery) fn new(selector: Option<Selector>) -> Self {
        Self {
            selector,
            ..Self::default()
        }
    }

    /// Whether messages up to `last_seq` may still be ready for this backlog's readers.
    pub(super) fn is_behind(&self, last_seq: u64) -> bool {
        self.next_seqs.iter().min().is_none_or(|&next| next <= last_seq)
    }
}

impl Priorities {
    /// Builds a queue's priority levels. Returns `None` if the stream has no priorities, or if its priorities are implicit
    /// (chosen by the broker) and it holds at most one subject.
    pub(in crate::delivery) fn for_stream(
        events: &dyn StreamEvents,
        stream: &StreamState,
    ) -> Option<Box<Self>> {
        if stream.num_subjects <= 1
            && events
                .queues()
                .queue_policy(&stream.config)
                .has_implicit_priorities
        {
            return None;
        }
        let filters = events.queues().priority_subjects(&stream.config);
        (!filters.is_empty()).then(|| {
            Box::new(Self {
                filters: filters.iter().map(|subject| Filters::new([&**subject])).collect(),
                ..Self::default()
            })
        })
    }

    /// Adopts the priorities of a reconfigured stream, and resets all scan positions.
    fn replace(&mut self, new: Self) {
        self.filters = new.filters;
        self.rewind();
    }

    fn backlogs(&mut self) -> impl Iterator<Item = &mut Backlog> {
        let selected = self
            .selector_backlogs
            .iter_mut()
            .flat_map(SelectorBacklogs::values_mut);
        selected.chain(&mut self.head).chain([&mut self.backlog])
    }

    /// Gives the scan of the queue's head its own position, which stays at the expired messages that readers skip.
    pub(super) fn separate_head(&mut self) {
        self.head.get_or_insert_default();
    }

    pub(super) fn has_separate_head(&self) -> bool {
        self.head.is_some()
    }

    /// Ends the separate scan of the queue's head that [`separate_head`](Self::separate_head) started. Readers then rescan the
    /// messages that they skipped.
    pub(super) fn rejoin_head(&mut self) {
        if self.head.take().is_some() {
            self.rewind();
        }
    }

    fn rewind(&mut self) {
        for backlog in self.backlogs() {
            backlog.next_seqs.clear();
            backlog.declined.clear();
        }
    }

    /// Returns the message at the head of the queue.
    pub(super) fn first_ready(
        &mut self,
        view: &mut View,
        queue: (StreamId, &PendingAcks),
    ) -> Result<Option<Position>, StorageError> {
        self.swap_head();
        let first = self.next_ready(view, queue, 1);
        self.swap_head();
        Ok(first?.pop())
    }

    fn swap_head(&mut self) {
        if let Some(head) = &mut self.head {
            std::mem::swap(head, &mut self.backlog);
        }
    }

    /// Returns up to `max` ready messages in delivery order.
    fn next_ready(
        &mut self,
        view: &mut View,
        (stream, pending): (StreamId, &PendingAcks),
        max: usize,
    ) -> Result<Vec<Position>, StorageError> {
        let last_seq = view.stream(stream).map_or(0, |stream| stream.last_seq);
        let backlog = &mut self.backlog;
        let all = Filters::all();
        backlog.next_seqs.resize(self.filters.len() + 1, 0);
        let is_ready = |seq| {
            !self.settled.contains(&seq)
                && !backlog.declined.contains(&seq)
                && pending.get(seq).is_none_or(|unacked| unacked.is_queued())
        };
        let mut next_ready: Vec<Position> = Vec::new();
        let mut found: Vec<Position> = Vec::new();
        for (filters, next_seq) in self.filters.iter().chain([&all]).zip(&mut backlog.next_seqs) {
            let mut from = *next_seq;
            let before = next_ready.len();
            while from <= last_seq && next_ready.len() < max {
                let wanted = max - next_ready.len();
                view.next_matches(stream, filters, from, wanted, &mut found)?;
                let is_end = found.len() < wanted;
                from = found.last().map_or(from, |last| last.seq + 1);
                for position in found.drain(..) {
                    let is_known = || next_ready[..before].iter().any(|known| known.seq == position.seq);
                    if is_ready(position.seq) && !is_known() {
                        next_ready.push(position);
                    }
                }
                if is_end {
                    from = last_seq + 1;
                }
                *next_seq = next_ready.get(before).map_or(from, |first| first.seq);
            }
        }
        backlog.declined.clear();
        Ok(next_ready)
    }

    /// Counts the messages that are neither pending nor settled. Requeued messages count as pending.
    pub(in crate::delivery) fn ready_count(
        &self,
        view: &mut View,
        (stream, pending): (StreamId, &PendingAcks),
    ) -> Result<u64, StorageError> {
        let removed = view.missing_seqs(stream, self.settled.iter().copied())?.len();
        let known = pending.len() + self.settled.len() - removed;
        let msgs = view.stream(stream).map_or(0, |stream| stream.msgs);
        Ok(msgs.saturating_sub(known as u64))
    }

    /// Moves every scan position that is past the requeued message `seq` back to that message.
    pub(in crate::delivery) fn requeue(&mut self, seq: u64) {
        for next_seq in self.backlogs().flat_map(|backlog| &mut backlog.next_seqs) {
            *next_seq = seq.min(*next_seq);
        }
    }

    /// Records that message `seq` is settled, so that scans skip it until it is removed from the stream.
    pub(in crate::delivery) fn mark_settled(&mut self, seq: u64) {
        self.settled.insert(seq);
    }

    pub(super) fn is_settled(&self, seq: u64) -> bool {
        self.settled.contains(&seq)
    }

    /// Forgets settled messages whose removal from the stream is committed.
    pub(in crate::delivery) fn on_removed(&mut self, ranges: &[(u64, u64)]) {
        for &(first, last) in ranges {
            if first == last {
                self.settled.remove(&first);
            } else {
                self.settled.retain(|seq| !(first..=last).contains(seq))
            }
        }
    }
}

/// Selects up to `limit` messages in priority order.
pub(in crate::delivery) fn pick_by_priority(
    view: &mut View,
    consumer: &mut Consumer,
    picks: &mut Picks,
    limit: usize,
    mut bytes: u64,
) -> Result<(), StorageError> {
    let stream = consumer.key.0;
    let mut capacity = consumer.ack_capacity();
    let Some(priorities) = consumer.kind.priorities_mut() else {
        return Ok(());
    };
    let next = priorities.next_ready(view, (stream, &consumer.pending), limit)?;
    let mut left =
        priorities.ready_count(view, (stream, &consumer.pending))? + consumer.pending.queued() as u64;
    if next.len() < limit {
        picks.stop = StopReason::End;
    }
    if next.is_empty() && priorities.backlog.selector.is_none() {
        // No message is ready, so this leader has redelivered every message that a previous leader may have delivered.
        consumer.reservation.maybe_delivered = 0;
    }
    for position in next {
        if picks.is_full(limit, bytes) {
            picks.stop = StopReason::SliceFull;
            break;
        }
        let candidate = consumer.pick(position);
        if candidate.is_new {
            if !try_pick(consumer, picks, &position, &mut capacity, &mut bytes) {
                break;
            }
        } else {
            bytes += u64::from(position.size);
            picks.list.push(candidate);
        }
    }
    for pick in &mut picks.list {
        left = left.saturating_sub(1);
        pick.pending = left;
    }
    Ok(())
}

impl ConsumerEngine {
    /// Switches a queue to out-of-order delivery, unless it already delivers out of order.
    pub(super) fn deliver_out_of_order(&mut self, key: ConsumerKey) -> Option<&mut Priorities> {
        if self.consumers.get(&key)?.kind.priorities().is_none() {
            let settled = self.uncommitted_acks(key).collect();
            let consumer = self.consumers.get_mut(&key)?;
            consumer.kind.queue_mut()?.priorities = Some(Box::new(Priorities {
                settled,
                ..Priorities::default()
            }));
            if consumer.reservation.maybe_delivered < consumer.next_seq {
                // This leader has already redelivered every message that a previous leader may have delivered.
                consumer.reservation.maybe_delivered = 0;
            }
        }
        self.consumers.get_mut(&key)?.kind.priorities_mut()
    }

    /// Loads a queue's priority levels from its stream.
    pub(super) fn load_priorities(&mut self, key: ConsumerKey) {
        let events = &*self.parts.events;
        let new = self
            .parts
            .machine
            .with(|view| Priorities::for_stream(events, view.stream(key.0)?));
        let is_out_of_order = self
            .consumers
            .get(&key)
            .is_some_and(|consumer| consumer.kind.priorities().is_some());
        if (new.is_some() || is_out_of_order)
            && let Some(priorities) = self.deliver_out_of_order(key)
        {
            priorities.replace(*new.unwrap_or_default());
        }
    }

    /// Loads a queue's implicit (broker-chosen) priority levels once the queue holds messages of more than one priority.
    pub(in crate::delivery) fn check_implicit_priorities(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get(&key)
            && consumer
                .kind
                .dead_letters()
                .is_some_and(|dead| dead.policy.has_implicit_priorities)
            && consumer
                .kind
                .priorities()
                .is_none_or(|priorities| priorities.filters.is_empty())
            && self
                .parts
                .machine
                .with(|view| view.stream(key.0).is_some_and(|stream| stream.num_subjects > 1))
        {
            self.load_priorities(key);
        }
    }
}

impl Consumer {
    /// Number of messages to scan beyond the readers' demand: twice the number that was skipped in the last delivery batch.
    pub(in crate::delivery) fn lookahead(&self) -> u64 {
        self.kind
            .priorities()
            .map_or(0, |priorities| 2 * priorities.backlog.declined.len() as u64)
    }

    /// Skips a message for the readers of the backlog being served. The message stays ready for other readers.
    pub(in crate::delivery) fn decline(&mut self, pick: &Pick) {
        if let Some(priorities) = self.kind.priorities_mut() {
            priorities.backlog.declined.insert(pick.position.seq);
        }
    }

    /// Builds the [`Pick`] for a ready message, with its delivery count.
    pub(in crate::delivery) fn pick(&self, position: Position) -> Pick {
        let unacked = self.pending.get(position.seq);
        Pick {
            position,
            count: unacked.map_or(0, |unacked| unacked.count) + 1,
            is_new: unacked.is_none(),
            pending: 0,
        }
    }
}

//! Queue readers with selectors. Messages that a selector rejects stay ready for other readers.
//!
//! Each such reader has its own [`Backlog`], so it scans each message only once, however many it rejects. Each delivery batch
//! (slice) serves one backlog. The backlogs are not persisted: a new leader detects that messages were delivered out of order,
//! and readers send their selectors with each request.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use foldhash::fast::FixedState;
use mainstem_storage::StorageError;

use super::priorities::Backlog;
use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::delivery::picks::StopReason;
use crate::delivery::reading::Entries;
use crate::delivery::waiting::WaitingPull;
use crate::instants::SteadyTime;
use crate::machine::View;
use crate::queue_events::Selector;

/// The backlogs of readers with selectors, by inbox.
pub(super) type SelectorBacklogs = HashMap<Bytes, Backlog, FixedState>;

/// Requests of equal priority that are served together: those of one reader with a selector, or of all readers without a
/// selector.
struct RequestGroup {
    inbox: Option<Bytes>,
    selector: Option<Selector>,
    effective_priority: i64,
    /// Index of the group's first request among the consumer's waiting requests.
    index: usize,
}

impl RequestGroup {
    /// Finds the first group of requests whose backlog may have ready messages, and whose client is not blocked.
    fn next(consumer: &Consumer, last_seq: u64, now: SteadyTime) -> Option<Self> {
        let priorities = consumer.kind.priorities()?;
        let is_behind = |request: &WaitingPull| {
            let backlog = match inbox_of(request) {
                Some(inbox) => priorities
                    .selector_backlogs
                    .as_ref()
                    .and_then(|backlogs| backlogs.get(inbox)),
                None => Some(&priorities.backlog),
            };
            backlog.is_none_or(|backlog| backlog.is_behind(last_seq))
        };
        let mut requests = consumer.waiting.requests.iter().enumerate();
        let (index, first) = requests.find(|(_, request)| !request.is_blocked(now) && is_behind(request))?;
        Some(Self {
            inbox: inbox_of(first).cloned(),
            selector: first.selector.clone(),
            effective_priority: first.effective_priority,
            index,
        })
    }

    /// Makes this group's backlog the one being served, and removes all other groups' requests from the consumer's waiting
    /// requests. Returns the removed requests.
    fn isolate(&self, consumer: &mut Consumer) -> VecDeque<WaitingPull> {
        let is_own = |request: &WaitingPull| {
            request.effective_priority == self.effective_priority && inbox_of(request) == self.inbox.as_ref()
        };
        let (own, others) = consumer.waiting.requests.drain(..).partition(is_own);
        consumer.waiting.requests = own;
        self.swap_backlogs(consumer);
        others
    }

    /// Puts back the backlog and the `others` requests that [`isolate`](Self::isolate) set aside. If `was_used`, this group's
    /// remaining requests move behind the other requests of equal priority.
    fn restore(&self, consumer: &mut Consumer, others: VecDeque<WaitingPull>, was_used: bool) {
        self.swap_backlogs(consumer);
        let waiting = &mut consumer.waiting;
        for (at, request) in (self.index..).zip(std::mem::replace(&mut waiting.requests, others)) {
            if was_used {
                waiting.push(request)
            } else {
                waiting.requests.insert(at, request)
            }
        }
        waiting.refresh();
    }

    fn swap_backlogs(&self, consumer: &mut Consumer) {
        let (Some(inbox), Some(priorities)) = (&self.inbox, consumer.kind.priorities_mut()) else {
            return;
        };
        let backlogs = priorities.selector_backlogs.get_or_insert_default();
        let backlog = backlogs
            .entry(inbox.clone())
            .or_insert_with(|| Backlog::new(self.selector.clone()));
        std::mem::swap(backlog, &mut priorities.backlog);
    }
}

/// The request's inbox, if the request has a selector.
fn inbox_of(request: &WaitingPull) -> Option<&Bytes> {
    request.selector.as_ref().map(|_| &request.to.subject)
}

impl ConsumerEngine {
    /// Returns the selector of the reader at `inbox`. The first selector switches the queue to out-of-order delivery.
    pub(in crate::delivery) fn selector_of(&mut self, key: ConsumerKey, inbox: &Bytes) -> Option<Selector> {
        self.consumers.get(&key)?.kind.queue()?;
        let selector = self.parts.events.queues().selector(inbox)?;
        self.deliver_out_of_order(key)?;
        let consumer = self.consumers.get_mut(&key)?;
        let backlogs = consumer
            .kind
            .priorities_mut()?
            .selector_backlogs
            .get_or_insert_default();
        if !backlogs.contains_key(inbox) {
            let account = consumer.handle.stream().account();
            backlogs.retain(|inbox, _| self.parts.events.has_interest(account, inbox));
        }
        Some(selector)
    }

    /// Delivers one batch of messages for a queue with selectors. The batch comes from one backlog, and the consumer is
    /// rescheduled to serve the next backlog.
    pub(in crate::delivery) fn deliver_selected(&mut self, key: ConsumerKey, read: &Entries) {
        let last_seq = |view: &mut View| view.stream(key.0).map_or(0, |stream| stream.last_seq);
        let last_seq = self.parts.machine.with(last_seq);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let now = self.now;
        let Some(group) = RequestGroup::next(consumer, last_seq, now) else {
            return self.end_of_stream_for(key, |request| !request.is_blocked(now));
        };
        let others = group.isolate(consumer);
        let before = consumer.delivered.consumer;
        let stop = self.deliver(key, read);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let was_used = consumer.delivered.consumer > before || stop == Some(StopReason::SliceFull);
        group.restore(consumer, others, was_used);
        // Only the end of a backlog needs rescheduling here. After any other stop, the consumer is rescheduled once it can
        // continue.
        if stop == Some(StopReason::End) {
            self.make_ready(key);
        }
    }
}

impl Consumer {
    /// Whether any reader has used a selector on this queue.
    pub(in crate::delivery) fn has_selectors(&self) -> bool {
        self.kind
            .priorities()
            .is_some_and(|priorities| priorities.selector_backlogs.is_some())
    }

    /// The selector of the reader being served.
    pub(in crate::delivery) fn selector(&self) -> Option<&Selector> {
        self.kind.priorities()?.backlog.selector.as_ref()
    }
}

/// Whether the queue has undelivered messages below its last delivered sequence.
pub(in crate::delivery) fn has_skipped_messages(
    view: &mut View,
    consumer: &Consumer,
) -> Result<bool, StorageError> {
    let stream = consumer.key.0;
    let delivered_seq = consumer.delivered.stream;
    let first_seq = view.stream(stream).map_or(0, |stream| stream.first_local_seq());
    // Skip the check if there is a delivery limit: messages that reached it stay in the stream, and would look undelivered.
    if first_seq > delivered_seq || consumer.max_deliver().is_some() {
        return Ok(false);
    }
    let mut first = Vec::new();
    view.next_matches(
        stream,
        &consumer.filters,
        first_seq,
        consumer.pending.len() + 1,
        &mut first,
    )?;
    let is_skipped = |seq| seq <= delivered_seq && consumer.pending.get(seq).is_none();
    Ok(first.iter().any(|position| is_skipped(position.seq)))
}

//! Queue readers with selectors. Messages that a selector rejects stay ready for other readers.
//!
//! Each such reader has its own [`Backlog`], so it scans each message only once, however many it rejects. A slice serves one
//! backlog. This state is not persisted: a new leader detects that messages were delivered out of order, and readers send their
//! selectors with each request.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use foldhash::fast::FixedState;
use mainstem_storage::StorageError;

use super::Engine;
use super::consumer::Consumer;
use super::input::Key;
use super::picks::Stop;
use super::ranks::{Line, Ranks};
use super::reading::Entries;
use super::waiting::Waiting;
use crate::machine::View;
use crate::outlet::Selector;

/// The backlogs of readers with selectors, by inbox.
pub(super) type Lines = HashMap<Bytes, Line, FixedState>;

/// Requests of equal priority that are served together: those of one reader with a selector, or all without one.
struct Turn {
    inbox: Option<Bytes>,
    selector: Option<Selector>,
    urgency: i64,
    /// Index of the first of them among the consumer's waiting requests.
    place: usize,
}

impl Turn {
    /// Finds the first group of requests whose backlog may have ready messages.
    fn next(consumer: &Consumer, last_seq: u64) -> Option<Self> {
        let ranks = consumer.ranks.as_ref()?;
        let is_behind = |request: &Waiting| {
            let line = match inbox_of(request) {
                Some(inbox) => ranks.selected.as_ref().and_then(|lines| lines.get(inbox)),
                None => Some(&ranks.line),
            };
            line.is_none_or(|line| line.is_behind(last_seq))
        };
        let mut requests = consumer.waiting.requests.iter().enumerate();
        let (place, first) = requests.find(|(_, request)| is_behind(request))?;
        Some(Self {
            inbox: inbox_of(first).cloned(),
            selector: first.selector.clone(),
            urgency: first.urgency,
            place,
        })
    }

    /// Swaps in this group's backlog and leaves only its requests waiting. Returns the other requests.
    fn begin(&self, consumer: &mut Consumer) -> VecDeque<Waiting> {
        let is_own = |of: &Waiting| of.urgency == self.urgency && inbox_of(of) == self.inbox.as_ref();
        let (own, others) = consumer.waiting.requests.drain(..).partition(is_own);
        consumer.waiting.requests = own;
        self.swap_lines(consumer);
        others
    }

    /// Undoes [`begin`](Self::begin). If `was_used`, the group's remaining requests move behind the others of equal priority.
    fn end(&self, consumer: &mut Consumer, others: VecDeque<Waiting>, was_used: bool) {
        self.swap_lines(consumer);
        let waiting = &mut consumer.waiting;
        for (at, request) in (self.place..).zip(std::mem::replace(&mut waiting.requests, others)) {
            match was_used {
                true => waiting.push(request),
                false => waiting.requests.insert(at, request),
            }
        }
        waiting.look_through();
    }

    fn swap_lines(&self, consumer: &mut Consumer) {
        let (Some(inbox), Some(ranks)) = (&self.inbox, consumer.ranks.as_deref_mut()) else {
            return;
        };
        let lines = ranks.selected.get_or_insert_default();
        let line = lines
            .entry(inbox.clone())
            .or_insert_with(|| Line::of(self.selector.clone()));
        std::mem::swap(line, &mut ranks.line);
    }
}

/// The request's inbox, if it has a selector.
fn inbox_of(request: &Waiting) -> Option<&Bytes> {
    request.selector.as_ref().map(|_| &request.to.subject)
}

impl Engine {
    /// Returns the selector of the reader at `inbox`. The first selector switches the queue to out-of-order delivery.
    pub(super) fn selector_of(&mut self, key: Key, inbox: &Bytes) -> Option<Selector> {
        let consumer = self.consumers.get(&key).filter(|of| of.owners.is_some())?;
        let selector = self.parts.outlet.selector(inbox)?;
        if consumer.ranks.is_none() {
            let mut ranks = Box::<Ranks>::default();
            self.done_uncommitted(key).for_each(|seq| ranks.done(seq));
            self.consumers.get_mut(&key)?.ranks = Some(ranks);
        }
        let consumer = self.consumers.get_mut(&key)?;
        let lines = consumer.ranks.as_mut()?.selected.get_or_insert_default();
        if !lines.contains_key(inbox) {
            let account = consumer.handle.stream().account();
            lines.retain(|inbox, _| self.parts.outlet.has_interest(account, inbox));
        }
        Some(selector)
    }

    /// Delivers a slice of one backlog, and reschedules the consumer for the next backlog.
    pub(super) fn deliver_selected(&mut self, key: Key, read: &Entries) {
        let last_seq = |view: &mut View| view.stream(key.0).map_or(0, |stream| stream.last_seq);
        let last_seq = self.parts.machine.with(last_seq);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(turn) = Turn::next(consumer, last_seq) else {
            return self.end_of_stream(key);
        };
        let (others, before) = (turn.begin(consumer), consumer.delivered.consumer);
        let stop = self.deliver(key, read);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let was_used = consumer.delivered.consumer > before || stop == Some(Stop::Slice);
        turn.end(consumer, others, was_used);
        // For any other stop reason, the consumer is rescheduled elsewhere once it can continue.
        if stop == Some(Stop::End) {
            self.make_ready(key);
        }
    }
}

impl Consumer {
    /// Whether any reader has used a selector on this queue.
    pub(super) fn is_selected(&self) -> bool {
        self.ranks.as_ref().is_some_and(|ranks| ranks.selected.is_some())
    }

    /// The selector of the reader being served.
    pub(super) fn selector(&self) -> Option<&Selector> {
        self.ranks.as_ref()?.line.selector.as_ref()
    }
}

/// Whether the queue has undelivered messages below its last delivered sequence.
pub(super) fn has_overtaken(view: &mut View, consumer: &Consumer) -> Result<bool, StorageError> {
    let (stream, delivered_seq) = (consumer.key.0, consumer.delivered.stream);
    let first_seq = view.stream(stream).map_or(0, |stream| stream.first_seq);
    // Messages that reached the delivery limit also stay in the stream, and would look undelivered.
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
    let is_overtaken = |seq| seq <= delivered_seq && consumer.pending.get(seq).is_none();
    Ok(first.iter().any(|position| is_overtaken(position.seq)))
}

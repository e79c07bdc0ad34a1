//! Readers of a queue that take only some of its messages. The others stay in line for whoever else reads.
//!
//! Each such reader has a [`Line`] of its own, so it looks at a message once, however many wait that it does not take. A slice is for
//! one line. Nothing of this is stored: whoever leads next sees that messages were overtaken, and readers name their selectors with each
//! request.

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

/// By the inboxes of their readers.
pub(super) type Lines = HashMap<Bytes, Line, FixedState>;

/// Requests that are served together: those of one reader with a selector, or all without one, of one urgency.
struct Turn {
    inbox: Option<Bytes>,
    selector: Option<Selector>,
    urgency: i64,
    /// Where the first of them stands among all requests.
    place: usize,
}

impl Turn {
    /// The first requests for which something may wait.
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

    /// Leaves only its own requests waiting, with their line. Gives the others.
    fn begin(&self, consumer: &mut Consumer) -> VecDeque<Waiting> {
        let is_own = |of: &Waiting| of.urgency == self.urgency && inbox_of(of) == self.inbox.as_ref();
        let (own, others) = consumer.waiting.requests.drain(..).partition(is_own);
        consumer.waiting.requests = own;
        self.swap_lines(consumer);
        others
    }

    /// `was_used`: what is left of its requests waits behind the others.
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

/// The inbox of a request that has a selector.
fn inbox_of(request: &Waiting) -> Option<&Bytes> {
    request.selector.as_ref().map(|_| &request.to.subject)
}

impl Engine {
    /// The selector of whoever asks a queue for messages. With the first one the queue gives up its order.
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

    /// Delivers a slice of one line, and has the consumer come again for the next one.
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
        // Whatever else has stopped it has it come again when that is over.
        if stop == Some(Stop::End) {
            self.make_ready(key);
        }
    }
}

impl Consumer {
    /// Somebody has read its queue by a selector.
    pub(super) fn is_selected(&self) -> bool {
        self.ranks.as_ref().is_some_and(|ranks| ranks.selected.is_some())
    }

    /// That of whoever is served.
    pub(super) fn selector(&self) -> Option<&Selector> {
        self.ranks.as_ref()?.line.selector.as_ref()
    }
}

/// Messages wait in a queue although later ones were delivered.
pub(super) fn has_overtaken(view: &mut View, consumer: &Consumer) -> Result<bool, StorageError> {
    let (stream, delivered_seq) = (consumer.key.0, consumer.delivered.stream);
    let first_seq = view.stream(stream).map_or(0, |stream| stream.first_seq);
    // What was delivered too often stays in its stream as well.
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

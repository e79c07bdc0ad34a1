//! Publishes that are kept aside: their stream moves to another group, or they went to a node that did not lead.
//!
//! A group that a stream leaves refuses what is published to it, and that has no effect there. It is not refused to the client:
//! it waits here, with all that comes behind it, and goes in by the door of the other group when the stream is there. What
//! went to a node that did not lead waits for the next leader in the same way. So what a connection publishes stays in its
//! order; should something have its turn that was sent behind it, it is refused.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use foldhash::fast::FixedState;
use tokio::time::Instant;

use super::chunk::Chunk;
use crate::command::StreamId;
use crate::handle::StreamRef;

/// How long publishes wait for a move to end, before they are refused.
const PATIENCE: Duration = Duration::from_secs(5);

/// Time before publishes are proposed again that were refused because of a move of which nothing is known here.
const PAUSE: Duration = Duration::from_millis(10);

/// Publishes that are refused again within this time wait since they were refused first.
const TRIED: Duration = Duration::from_millis(500);

/// What is kept aside, by streams.
#[derive(Default)]
pub(super) struct Aside {
    streams: HashMap<StreamId, Kept, FixedState>,
    /// Those that were tried again just now, and since when they wait.
    tried: HashMap<StreamId, Tried, FixedState>,
}

/// What is kept aside of one stream.
struct Kept {
    stream: StreamRef,
    /// What was proposed, and had no effect.
    refused: VecDeque<Chunk>,
    /// What came behind it.
    later: VecDeque<Chunk>,
    /// Flights that were begun before this: they may have something of the stream.
    flights: u64,
    since: Instant,
    /// Nothing is tried before this.
    not_before: Instant,
}

/// A stream whose publishes were proposed again.
struct Tried {
    since: Instant,
    at: Instant,
}

/// What becomes of a stream's publishes that were kept aside.
pub(super) enum Turn {
    /// They go in by the door of the group that has the stream now.
    Elsewhere(StreamRef, VecDeque<Chunk>),
    /// They are proposed here again.
    Here(VecDeque<Chunk>),
    /// They waited for too long.
    Over(VecDeque<Chunk>),
}

impl Aside {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub(super) fn keeps(&self, stream: StreamId) -> bool {
        !self.streams.is_empty() && self.streams.contains_key(&stream)
    }

    pub(super) fn bytes(&self) -> usize {
        let chunks = self
            .streams
            .values()
            .flat_map(|kept| kept.refused.iter().chain(&kept.later));
        chunks.map(Chunk::bytes).sum()
    }

    /// Keeps what was refused. `flights`: how many were begun up to now.
    pub(super) fn keep_refused(&mut self, stream: &StreamRef, chunk: Chunk, flights: u64) {
        self.of(stream, flights).refused.push_back(chunk);
    }

    /// Takes what was refused, and will not be proposed again.
    pub(super) fn take_refused(&mut self, stream: StreamId) -> VecDeque<Chunk> {
        match self.streams.get_mut(&stream) {
            Some(kept) => std::mem::take(&mut kept.refused),
            None => VecDeque::new(),
        }
    }

    /// Publishes to these streams were not turned away: those that are next have all their time to wait.
    pub(super) fn went_on(&mut self, streams: impl Iterator<Item = StreamId>) {
        if !self.tried.is_empty() {
            for stream in streams {
                self.tried.remove(&stream);
            }
        }
    }

    /// Keeps what comes behind what is kept of the stream already.
    pub(super) fn keep_later(&mut self, stream: StreamId, chunk: Chunk) {
        if let Some(kept) = self.streams.get_mut(&stream) {
            kept.later.push_back(chunk);
        }
    }

    /// Keeps what will come of the stream.
    pub(super) fn expect(&mut self, stream: &StreamRef, flights: u64) {
        self.of(stream, flights);
    }

    fn of(&mut self, stream: &StreamRef, flights: u64) -> &mut Kept {
        let now = Instant::now();
        let tried = &mut self.tried;
        self.streams.entry(stream.id()).or_insert_with(|| Kept {
            stream: stream.clone(),
            refused: VecDeque::new(),
            later: VecDeque::new(),
            flights,
            since: tried
                .remove(&stream.id())
                // Longer ago it was another move.
                .filter(|tried| tried.at.elapsed() < TRIED)
                .map_or(now, |tried| tried.since),
            not_before: now + PAUSE,
        })
    }

    /// A stream of this `group` whose publishes have their turn, now that so many flights have landed.
    pub(super) fn next(&mut self, group: u32, landed: u64, is_closed: bool) -> Option<Turn> {
        let (id, kept) = self.streams.iter().find(|(_, kept)| {
            let may_try = !kept.stream.is_moving() && Instant::now() >= kept.not_before;
            let may_turn = kept.stream.group() != group || may_try || kept.since.elapsed() >= PATIENCE;
            landed >= kept.flights && (may_turn || is_closed)
        })?;
        let (id, is_elsewhere) = (*id, kept.stream.group() != group);
        let is_over = !is_elsewhere && (is_closed || kept.since.elapsed() >= PATIENCE);
        if !is_over && !is_elsewhere {
            self.tried.retain(|_, tried| tried.at.elapsed() < TRIED);
            let (since, at) = (kept.since, Instant::now());
            self.tried.insert(id, Tried { since, at });
        }
        let mut kept = self.streams.remove(&id)?;
        kept.refused.append(&mut kept.later);
        Some(match (is_over, is_elsewhere) {
            (true, _) => Turn::Over(kept.refused),
            (false, true) => Turn::Elsewhere(kept.stream, kept.refused),
            (false, false) => Turn::Here(kept.refused),
        })
    }

    /// When to look again, at the latest.
    pub(super) fn next_look(&self) -> Option<Instant> {
        (!self.streams.is_empty()).then(|| Instant::now() + PAUSE)
    }
}

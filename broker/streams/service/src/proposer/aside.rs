//! Buffers publishes whose stream is moving to another group, or that were sent to a node that was not the leader.
//!
//! The source group of a move refuses publishes without any effect. The client does not see that refusal: the publish waits here
//! with all later ones, and is submitted to the target group after the move. Publishes sent to a non-leader wait for the next
//! leader in the same way. This preserves each connection's order. If a later publish has already been accepted, the earlier one
//! is refused instead.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use foldhash::fast::FixedState;
use tokio::time::Instant;

use super::chunk::Chunk;
use crate::command::StreamId;
use crate::handle::StreamRef;

/// Time that publishes wait for a move to end before they are refused.
const PATIENCE: Duration = Duration::from_secs(5);

/// Delay before retrying publishes that were refused for a move that this node does not know about.
const PAUSE: Duration = Duration::from_millis(10);

/// Publishes that are refused again within this time of a retry keep their original timeout.
const TRIED: Duration = Duration::from_millis(500);

/// The buffered publishes, by stream.
#[derive(Default)]
pub(super) struct Aside {
    streams: HashMap<StreamId, Kept, FixedState>,
    /// Streams whose publishes were just retried, with the time that they were first buffered.
    tried: HashMap<StreamId, Tried, FixedState>,
}

/// The buffered publishes of one stream.
struct Kept {
    stream: StreamRef,
    /// Chunks that were proposed and refused without effect.
    refused: VecDeque<Chunk>,
    /// Chunks that were submitted after them.
    later: VecDeque<Chunk>,
    /// Number of proposals started before buffering began. They may contain publishes to the stream, so they must complete
    /// first.
    flights: u64,
    since: Instant,
    /// Earliest time of a retry.
    not_before: Instant,
}

/// A stream whose publishes were proposed again.
struct Tried {
    since: Instant,
    at: Instant,
}

/// The action to take for a stream's buffered publishes.
pub(super) enum Turn {
    /// Submit them to the group that now holds the stream.
    Elsewhere(StreamRef, VecDeque<Chunk>),
    /// Propose them to this group again.
    Here(VecDeque<Chunk>),
    /// Refuse them, after the timeout or at shutdown.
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

    /// Buffers a refused chunk. `proposals_started` counts all proposals so far.
    pub(super) fn keep_refused(&mut self, stream: &StreamRef, chunk: Chunk, flights: u64) {
        self.of(stream, flights).refused.push_back(chunk);
    }

    /// Takes a stream's refused chunks, which will not be proposed again.
    pub(super) fn take_refused(&mut self, stream: StreamId) -> VecDeque<Chunk> {
        match self.streams.get_mut(&stream) {
            Some(kept) => std::mem::take(&mut kept.refused),
            None => VecDeque::new(),
        }
    }

    /// Records that publishes to these streams were accepted, so that the next ones to be buffered get a full timeout.
    pub(super) fn went_on(&mut self, streams: impl Iterator<Item = StreamId>) {
        if !self.tried.is_empty() {
            for stream in streams {
                self.tried.remove(&stream);
            }
        }
    }

    /// Buffers a chunk behind the stream's already buffered ones.
    pub(super) fn keep_later(&mut self, stream: StreamId, chunk: Chunk) {
        if let Some(kept) = self.streams.get_mut(&stream) {
            kept.later.push_back(chunk);
        }
    }

    /// Starts buffering the stream's future publishes.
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
                // An older retry belonged to a different move.
                .filter(|tried| tried.at.elapsed() < TRIED)
                .map_or(now, |tried| tried.since),
            not_before: now + PAUSE,
        })
    }

    /// Removes and returns the buffered publishes of a stream that is ready for release, given that `completed` proposals have
    /// finished.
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

    /// The latest time for the next check.
    pub(super) fn next_look(&self) -> Option<Instant> {
        (!self.streams.is_empty()).then(|| Instant::now() + PAUSE)
    }
}

//! Buffers publishes whose stream is moving to another group, or that were sent to a node that was not the leader.
//!
//! The source group of a move refuses publishes without any effect. The client does not see that refusal: the publish waits here
//! with all later ones, and is submitted to the target group after the move. Publishes sent to a non-leader wait for the next
//! leader in the same way. This preserves each connection's order. If a later publish has already been accepted, the earlier one
//! is refused instead.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use foldhash::fast::FixedState;
use tokio::time::Instant;

use super::chunk::Chunk;
use crate::command::StreamId;
use crate::handle::StreamRef;

/// Time that publishes wait for a move to end before they are refused.
const BUFFER_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before retrying publishes that were refused for a move that this node does not know about.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Publishes that are refused again within this time of a retry keep their original timeout.
const RETRY_WINDOW: Duration = Duration::from_millis(500);

/// Buffered chunks, in the order in which they must be proposed.
pub(super) type Chunks = BTreeMap<Position, Chunk>;

/// A chunk's place among those of all streams: refused chunks come first, and each kind is in the order of buffering.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Position {
    Refused(u64),
    Later(u64),
}

/// The buffered publishes, by stream.
#[derive(Default)]
pub(super) struct BufferedPublishes {
    streams: HashMap<StreamId, StreamBuffer, FixedState>,
    /// Streams whose publishes were just retried, with the time that they were first buffered.
    retried: HashMap<StreamId, Retry, FixedState>,
    /// Running total of the chunks buffered.
    pushed_count: u64,
}

/// The buffered publishes of one stream.
struct StreamBuffer {
    stream: StreamRef,
    /// Chunks that were proposed and refused without effect.
    refused: Chunks,
    /// Chunks that were submitted after the refused ones.
    later: Chunks,
    /// Number of proposals started before buffering began. They may contain publishes to the stream, so they must complete
    /// first.
    proposals_started: u64,
    since: Instant,
    /// Earliest time of a retry.
    not_before: Instant,
}

/// The times at which a stream's publishes were first buffered, and last proposed again.
struct Retry {
    since: Instant,
    at: Instant,
}

/// The action to take for a stream's buffered publishes.
pub(super) enum Release {
    /// Submit the publishes to the group that now holds the stream.
    Redirect(StreamRef, Chunks),
    /// Propose the publishes to this group again.
    Retry(Chunks),
    /// Refuse the publishes, after the timeout or at shutdown.
    Refuse(Chunks),
}

impl BufferedPublishes {
    pub(super) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    pub(super) fn contains(&self, stream: StreamId) -> bool {
        !self.streams.is_empty() && self.streams.contains_key(&stream)
    }

    pub(super) fn bytes(&self) -> usize {
        let chunks = self
            .streams
            .values()
            .flat_map(|buffer| buffer.refused.values().chain(buffer.later.values()));
        chunks.map(Chunk::bytes).sum()
    }

    /// Buffers a refused chunk. `proposals_started` counts all proposals so far.
    pub(super) fn push_refused(
        &mut self,
        stream: &StreamRef,
        chunk: Chunk,
        proposals_started: u64,
        now: Instant,
    ) {
        self.pushed_count += 1;
        let position = Position::Refused(self.pushed_count);
        self.entry(stream, proposals_started, now)
            .refused
            .insert(position, chunk);
    }

    /// Takes a stream's refused chunks, which will not be proposed again.
    pub(super) fn take_refused(&mut self, stream: StreamId) -> Chunks {
        match self.streams.get_mut(&stream) {
            Some(buffer) => std::mem::take(&mut buffer.refused),
            None => Chunks::new(),
        }
    }

    /// Records that publishes to these streams were accepted, so that the next ones to be buffered get a full timeout.
    pub(super) fn on_accepted(&mut self, streams: impl Iterator<Item = StreamId>) {
        if !self.retried.is_empty() {
            for stream in streams {
                self.retried.remove(&stream);
            }
        }
    }

    /// Buffers a chunk behind the stream's already buffered ones.
    pub(super) fn push_later(&mut self, stream: StreamId, chunk: Chunk) {
        debug_assert!(
            self.contains(stream),
            "the stream must have a buffer, or the chunk is lost"
        );
        if let Some(buffer) = self.streams.get_mut(&stream) {
            self.pushed_count += 1;
            buffer.later.insert(Position::Later(self.pushed_count), chunk);
        }
    }

    /// Starts buffering the stream's future publishes.
    pub(super) fn start_buffering(&mut self, stream: &StreamRef, proposals_started: u64) {
        self.entry(stream, proposals_started, Instant::now());
    }

    fn entry(&mut self, stream: &StreamRef, proposals_started: u64, now: Instant) -> &mut StreamBuffer {
        let retried = &mut self.retried;
        self.streams.entry(stream.id()).or_insert_with(|| StreamBuffer {
            stream: stream.clone(),
            refused: Chunks::new(),
            later: Chunks::new(),
            proposals_started,
            since: retried
                .remove(&stream.id())
                // An older retry belonged to a different move.
                .filter(|retried| retried.at.elapsed() < RETRY_WINDOW)
                .map_or(now, |retried| retried.since),
            not_before: now + RETRY_DELAY,
        })
    }

    /// Removes and returns the buffered publishes of a stream that is ready for release, given that `completed` proposals have
    /// finished.
    pub(super) fn pop_releasable(&mut self, group: u32, completed: u64, is_closed: bool) -> Option<Release> {
        let (id, buffer) = self.streams.iter().find(|(_, buffer)| {
            let may_try = !buffer.stream.is_moving() && Instant::now() >= buffer.not_before;
            let may_release =
                buffer.stream.group() != group || may_try || buffer.since.elapsed() >= BUFFER_TIMEOUT;
            completed >= buffer.proposals_started && (may_release || is_closed)
        })?;
        let id = *id;
        let has_moved = buffer.stream.group() != group;
        let mut buffer = self.streams.remove(&id)?;
        buffer.refused.append(&mut buffer.later);
        if has_moved {
            return Some(Release::Redirect(buffer.stream, buffer.refused));
        }
        if is_closed || buffer.since.elapsed() >= BUFFER_TIMEOUT {
            return Some(Release::Refuse(buffer.refused));
        }
        // Remember when buffering began, so that another refusal does not restart the timeout.
        self.retried
            .retain(|_, retried| retried.at.elapsed() < RETRY_WINDOW);
        let since = buffer.since;
        let at = Instant::now();
        self.retried.insert(id, Retry { since, at });
        Some(Release::Retry(buffer.refused))
    }

    /// The latest time at which to check again for buffered publishes to release. `None` if there are none.
    pub(super) fn next_check(&self) -> Option<Instant> {
        (!self.streams.is_empty()).then(|| Instant::now() + RETRY_DELAY)
    }
}

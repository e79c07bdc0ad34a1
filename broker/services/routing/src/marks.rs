//! Validates forwarding marks. A mark is the last origin position that a destination stream stored, and filters out duplicates.
//!
//! If the origin stream loses messages and reuses their sequences, a stale mark would drop the new messages as duplicates. An
//! origin loses messages only together with its leader, so one check per destination and leadership suffices.

use std::sync::Arc;

use foldhash::HashSet;
use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::machine::Trace;
use mainstem_streams::{Error, StreamRef, Streams};
use parking_lot::Mutex;

use crate::{ForwardedMessage, sources};

/// Tracks which destinations have a valid forwarding mark for one origin stream. Drop it when this node stops leading the origin.
pub struct Marks {
    streams: Arc<Streams>,
    origin: StreamRef,
    /// The destinations whose forwarding marks are known to cover only messages that they have received.
    verified: Mutex<HashSet<StreamId>>,
}

impl Marks {
    pub fn new(streams: &Arc<Streams>, origin: &StreamRef) -> Arc<Self> {
        Arc::new(Self {
            streams: Arc::clone(streams),
            origin: origin.clone(),
            verified: Mutex::default(),
        })
    }

    pub(crate) fn origin(&self) -> StreamId {
        self.origin.id()
    }

    pub(crate) fn is_verified(&self, destination: StreamId) -> bool {
        self.verified.lock().contains(&destination)
    }

    /// Clears the destination's forwarding mark if it could wrongly drop any of `messages` as a duplicate.
    pub(crate) async fn check(
        &self,
        destination: &StreamRef,
        messages: &[ForwardedMessage],
    ) -> Result<(), Error> {
        let streams = &*self.streams;
        let origin = &self.origin;
        let mark = sources::position(streams, destination, Some(origin.id())).await?;
        if messages.iter().any(|message| mark.covers(message.seq)) {
            streams.reads().catch_up(origin.account(), origin.name()).await?;
            if streams.reads().trace(origin, mark).await? != Trace::Found {
                clear(streams, origin, destination, origin.id(), mark).await?;
            }
        } else if messages.first().is_some_and(|first| first.seq.seq <= mark.seq) {
            // Leave the mark unverified until a stored copy replaces it: a timestamp correction could make a message look old.
            return Ok(());
        }
        let mut verified = self.verified.lock();
        if verified.insert(destination.id()) && verified.len() == verified.capacity() {
            verified.retain(|id| streams.by_id(*id).is_some());
            let kept = verified.len();
            verified.reserve(kept);
        }
        Ok(())
    }
}

/// Resets a forwarding `mark` so that it drops no message as a duplicate. The sequence stays, so `source` does not count as new.
///
/// # Errors
/// The destination is unavailable.
pub(crate) async fn clear(
    streams: &Streams,
    origin: &StreamRef,
    destination: &StreamRef,
    source: StreamId,
    mark: SourceSeq,
) -> Result<SourceSeq, Error> {
    let cleared = SourceSeq { stored_ns: 0, ..mark };
    streams
        .publishing()
        .set_source_position(destination, source, cleared)
        .await?;
    tracing::warn!(
        ?origin,
        ?destination,
        seq = mark.seq,
        "cleared a forwarding mark whose message is not in its origin: messages up to it may be stored twice"
    );
    Ok(cleared)
}

//! Decides where a stream source or a `mainstem.to` route resumes, given a position stored outside the origin stream.
//!
//! The position is valid if the origin still has the message at it. If not, the origin may have reused sequences, and forwarding
//! resumes at the *checkpoint*: a recent position that is stored in the origin itself, and so is never ahead of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::machine::{Trace, is_ahead};
use mainstem_streams::{Error, StreamRef, Streams};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::sources;

/// Minimum time between two writes of a checkpoint.
const INTERVAL: Duration = Duration::from_secs(1);

/// A forwarder's recent position, stored in the stream that the forwarder reads.
pub struct Checkpoint {
    streams: Arc<Streams>,
    origin: StreamRef,
    /// The synthetic source ID under which the origin stream stores the checkpoint.
    key: StreamId,
    /// For a stream source: the destination stream, and the key under which it records the ID of the checkpointed origin.
    destination: Option<(StreamRef, StreamId)>,
    position: watch::Sender<SourceSeq>,
    has_warned: AtomicBool,
}

impl Checkpoint {
    /// Creates the checkpoint for forwarding a partition's records through its topic's `mainstem.to` route.
    pub fn of_partition(streams: &Arc<Streams>, origin: &StreamRef) -> Self {
        Self {
            streams: Arc::clone(streams),
            origin: origin.clone(),
            key: sources::pseudo_source(&["mainstem.to"]),
            destination: None,
            position: watch::Sender::default(),
            has_warned: AtomicBool::new(false),
        }
    }

    pub(crate) fn of_source(
        streams: &Arc<Streams>,
        origin: &StreamRef,
        destination: &StreamRef,
        source: StreamId,
    ) -> Self {
        let source = &*source.0.to_string();
        let mut key = vec!["checkpoint.", &**destination.name(), source];
        key.extend((destination.account() != origin.account()).then(|| &**destination.account()));
        Self {
            key: sources::pseudo_source(&key),
            destination: Some((destination.clone(), sources::pseudo_source(&["origin.", source]))),
            ..Self::of_partition(streams, origin)
        }
    }

    /// Declares that the origin's messages up to `position` need no forwarding.
    pub fn advance(&self, position: SourceSeq) {
        self.position
            .send_if_modified(|current| std::mem::replace(current, position) != position);
    }

    pub(crate) fn has_advanced(&self) -> bool {
        self.position.borrow().seq > 0
    }

    /// Stores the checkpoint as it advances, until the future is dropped.
    pub async fn run(&self) {
        let mut changes = self.position.subscribe();
        let mut stored = SourceSeq::default();
        while changes.wait_for(|position| *position != stored).await.is_ok() {
            let position = *changes.borrow();
            if self.store(position, stored.seq == 0).await.is_ok() {
                stored = position;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn store(&self, position: SourceSeq, is_first: bool) -> Result<(), Error> {
        let streams = &*self.streams;
        streams
            .publishing()
            .set_source_position(&self.origin, self.key, position)
            .await?;
        if let Some((destination, key)) = self.destination.as_ref().filter(|_| is_first) {
            let origin = SourceSeq {
                seq: self.origin.id().0,
                stored_ns: 1,
            };
            streams
                .publishing()
                .set_source_position(destination, *key, origin)
                .await?;
        }
        Ok(())
    }

    /// Returns the first sequence to forward after `position`. If the origin may have lost messages, the result can be
    /// `position.seq` or lower. This node's replica must have caught up since the position was read.
    ///
    /// # Errors
    /// The origin or the destination is unavailable.
    #[crate::boxed]
    pub async fn resume(&self, position: SourceSeq) -> Result<u64, Error> {
        let streams = &*self.streams;
        let origin = &self.origin;
        let next_seq = position.seq.saturating_add(1);
        let start_seq = streams.reads().bounds(origin.account(), origin.name())?.start_seq;
        if next_seq <= start_seq {
            return Ok(next_seq);
        }
        let trace = streams.reads().trace(origin, position).await?;
        if trace == Trace::Found {
            return Ok(next_seq);
        }
        let later_seq = streams
            .reads()
            .seq_at(
                origin.account(),
                origin.name(),
                position.stored_ns.saturating_add(1),
            )
            .await?
            .min(next_seq);
        if trace == Trace::Earlier {
            return Ok(later_seq);
        }
        let checkpoint = streams.reads().source_position(origin, Some(self.key)).await?;
        if let Some((destination, key)) = self.destination.as_ref().filter(|_| trace != Trace::Lost) {
            let known = sources::position(streams, destination, Some(*key)).await?;
            let has_checkpoint = checkpoint.seq > 0;
            if has_checkpoint && known.seq == origin.id().0 && !streams.reads().may_lose_tail(origin) {
                return Ok(next_seq);
            }
            // A position from a migration or from before format 6 has no checkpoint. Resume by timestamp, or such positions would
            // routinely cause the whole origin to be copied again.
            if !has_checkpoint && known.stored_ns == 0 && !is_ahead(position.stored_ns, streams.wall_ns()) {
                if later_seq > start_seq.max(1) {
                    self.warn(later_seq, "assuming that earlier messages were forwarded");
                }
                return Ok(later_seq);
            }
        }
        // A position behind the checkpoint has been rewound, so it may date from before the origin lost messages.
        let is_behind = position.stored_ns > 0 && !position.covers(checkpoint);
        let first_seq = checkpoint
            .seq
            .saturating_add(1)
            .min(if is_behind { later_seq } else { next_seq });
        if first_seq < next_seq {
            self.warn(first_seq, "messages may be stored twice");
        }
        Ok(first_seq)
    }

    fn warn(&self, seq: u64, effect: &str) {
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            let destination = self.destination.as_ref().map(|(stream, _)| &**stream.name());
            tracing::warn!(
                origin = ?self.origin,
                destination,
                "the last forwarded message is not in its origin; continuing at sequence {seq}: {effect}"
            );
        }
    }
}

//! Checks forwarding positions against the stream that they refer to.

use crate::command::{SourceSeq, StreamId};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::{Trace, View};
use crate::{Reads, from_storage};

impl<'a> Reads<'a> {
    /// Looks for the message at `position` in this node's replica, which must have caught up since the position was read.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    #[crate::boxed]
    pub async fn trace(self, stream: &'a StreamRef, position: SourceSeq) -> Result<Trace, Error> {
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        let id = stream.id();
        let may_lose_tail = self.may_lose_tail(stream);
        replica
            .lookup(|view| view.trace(id, position, may_lose_tail).map_err(from_storage))
            .await
    }

    /// Whether the stream can lose its last messages and keep its ID: in a crash, or in the repair of a standalone node.
    pub fn may_lose_tail(self, stream: &StreamRef) -> bool {
        !self.streams.is_clustered()
            || self
                .streams
                .config(stream.account(), stream.name())
                .is_none_or(|config| !config.is_synced())
    }

    /// Returns the position of the last message copied from `source`, or without a source the stream's own last sequence. Needs
    /// a local replica.
    #[crate::boxed]
    pub async fn source_position(
        self,
        stream: &'a StreamRef,
        source: Option<StreamId>,
    ) -> Result<SourceSeq, Error> {
        let (_, replica) = self
            .streams
            .locate_after_barrier(stream.account(), stream.name())
            .await?;
        replica
            .lookup(|view: &mut View| {
                view.source_position(stream.id(), source)
                    .map_err(from_storage)?
                    .ok_or(Error::NotAvailable)
            })
            .await
    }
}

//! Checks forwarding positions against the stream that they refer to.

use crate::command::SourceSeq;
use crate::config::{PersistMode, Storage};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::Trace;
use crate::{Streams, from_storage};

impl Streams {
    /// Looks for the message at `position` in this node's replica, which must have caught up since the position was read.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    #[crate::boxed]
    pub async fn trace(&self, stream: &StreamRef, position: SourceSeq) -> Result<Trace, Error> {
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        let id = stream.id();
        let may_lose_tail = self.may_lose_tail(stream);
        replica
            .lookup(|view| view.trace(id, position, may_lose_tail).map_err(from_storage))
            .await
    }

    /// Whether the stream can lose its last messages and keep its ID: in a crash, or in the repair of a standalone node.
    pub fn may_lose_tail(&self, stream: &StreamRef) -> bool {
        !self.is_clustered()
            || self.config(stream.account(), stream.name()).is_none_or(|config| {
                config.storage == Storage::Memory || config.persist_mode == PersistMode::Async
            })
    }
}

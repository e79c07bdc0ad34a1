//! Deletions that another node can cancel until they commit.
//!
//! The deleting node records its intent in the metadata group, and then checks that the stream is unused. A user records its use,
//! and then cancels any intent. Whatever the order and the leaders, at least one of them sees the other.

use std::sync::Arc;

use crate::Streams;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::meta::{MetaCommand, StreamRecord};

/// Stream metadata key of a pending deletion. Its value is unique to each deletion intent.
pub(crate) const INTENT_KEY: &str = "mainstem.deleting";

/// A deletion that any later change to the stream's configuration cancels.
pub struct DeletionIntent(pub(crate) Arc<StreamRecord>);

impl Streams {
    /// Whether a stream that this node had registered is deleted. The local metadata and the registry can learn that in either order.
    pub fn is_deleted(&self, id: StreamId) -> bool {
        self.meta.with(|catalog| catalog.get(id).is_none()) || self.registry.by_id(id).is_none()
    }

    /// Records the intent to delete a stream, which stays usable.
    pub async fn prepare_deletion(&self, stream: &StreamRef) -> Result<DeletionIntent, Error> {
        let token = format!("{}.{}", self.cluster().node_id(), self.clock.wall_ns());
        self.set_intent(stream, Some(token)).await.map(DeletionIntent)
    }

    /// Deletes the stream, or fails with [`Error::NotAvailable`] if the intent was cancelled.
    pub async fn commit_deletion(&self, intent: DeletionIntent) -> Result<(), Error> {
        self.delete(&intent.0.account, &intent.0.config.name, Some(&intent))
            .await
    }

    /// Cancels the deletions prepared so far, or fails with [`Error::StreamNotFound`] if one has committed.
    pub async fn cancel_deletion(&self, stream: &StreamRef) -> Result<(), Error> {
        self.cluster().barrier().await?;
        self.set_intent(stream, None).await.map(drop)
    }

    async fn set_intent(
        &self,
        stream: &StreamRef,
        token: Option<String>,
    ) -> Result<Arc<StreamRecord>, Error> {
        let id = stream.id();
        let record = self
            .meta
            .with(|catalog| catalog.get(id))
            .ok_or(Error::StreamNotFound)?;
        let mut config = StreamConfig::clone(&record.config);
        match token {
            Some(token) => config.metadata.insert(INTENT_KEY.into(), token.into()),
            None => config.metadata.remove(INTENT_KEY),
        };
        if config == *record.config {
            return Ok(record);
        }
        let expected = Box::new(StreamConfig::clone(&record.config));
        self.change_stream(&MetaCommand::UpdateIf { id, expected, config })
            .await
    }
}

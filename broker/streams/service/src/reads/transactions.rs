//! Reads a stream's transaction state and writers from the local replica.

use crate::api::compaction::LOOKUP_LIMIT;
use crate::command::Writer;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::keys::transaction_state::{TimestampPeriod, TransactionState};
use crate::machine::{View, WriterInfo};
use crate::{Reads, from_storage};

impl Reads<'_> {
    /// Returns the note that the last [compaction](crate::Streams::compact) stored with the stream.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub fn compaction_note(self, stream: &StreamRef) -> Result<Box<[u8]>, Error> {
        self.with_transaction_state(stream, |state| state.compaction_note.clone())
    }

    /// Returns the producer timestamps of the stream's records, summarized in periods. Plain publishes and messages before the
    /// first period are not covered.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub fn timestamp_periods(self, stream: &StreamRef) -> Result<Vec<TimestampPeriod>, Error> {
        self.with_transaction_state(stream, |state| state.periods.clone())
    }

    /// The latest leader epochs with the first sequence written in each, ascending.
    pub fn leader_epochs(self, stream: &StreamRef) -> Result<Vec<(u32, u64)>, Error> {
        self.with_transaction_state(stream, |state| state.epochs.clone())
    }

    /// Whether transactions have ended in the stream, judged by a sample of its writers.
    pub async fn has_transactions(self, stream: &StreamRef) -> Result<bool, Error> {
        let id = stream.id();
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        replica
            .lookup(|view| {
                Ok(view.has_transactions(id, 1).map_err(from_storage)?
                    || view.has_transactions(id, LOOKUP_LIMIT).map_err(from_storage)?)
            })
            .await
    }

    fn with_transaction_state<T: Default>(
        self,
        stream: &StreamRef,
        query: impl FnOnce(&TransactionState) -> T,
    ) -> Result<T, Error> {
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        let query = |view: &mut View| view.stream(stream.id())?.txn_state.as_deref().map(query);
        Ok(replica.machine.with(query).unwrap_or_default())
    }

    /// Returns up to `limit` writers known to the local replica, starting at ID `from`.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub async fn writers(
        self,
        stream: &StreamRef,
        from: u64,
        limit: usize,
    ) -> Result<Vec<WriterInfo>, Error> {
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        replica
            .lookup(|view| view.writers(stream.id(), from, limit).map_err(from_storage))
            .await
    }

    /// Whether the writer has an open transaction in the local replica.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub async fn is_in_transaction(self, stream: &StreamRef, writer: Writer) -> Result<bool, Error> {
        let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
        replica
            .lookup(|view| view.is_in_transaction(stream.id(), writer).map_err(from_storage))
            .await
    }
}

//! Per-stream operations for transactions and compaction. A frontend coordinates them.

use crate::command::{Command, Marker, Outcome, StreamId, Writer};
use crate::error::Error;
use crate::handle::StreamRef;
use crate::keys::transaction_state::{TimestampPeriod, TransactionState};
use crate::machine::{View, WriterInfo};
use crate::types::PurgeOptions;
use crate::{Streams, from_storage};

/// Maximum records or writers visited per lookup.
const LOOKUP_LIMIT: usize = 1024;

impl Streams {
    /// Begins or ends a transaction in a stream, from any node. Idempotent.
    ///
    /// # Errors
    /// [`Error::Writer`] if the transaction cannot begin. Otherwise as [`store`](Streams::store).
    pub async fn write_marker(&self, stream: StreamId, marker: Marker) -> Result<(), Error> {
        if self.meta.with(|catalog| catalog.get(stream).is_none()) {
            // The caller treats "not found" as final, so the metadata must be current.
            self.refresh().await?;
        }
        self.repeat_until_done(stream, &Command::TransactionMarker { stream, marker })
            .await
            .map(drop)
    }

    /// Removes the superseded messages in `ranges`, and returns their number. A non-empty `note` is
    /// [stored](Streams::compaction_note) with the stream.
    ///
    /// # Errors
    /// Some of the messages may not have been removed.
    pub async fn compact(
        &self,
        stream: StreamId,
        ranges: Vec<(u64, u64)>,
        note: &[u8],
    ) -> Result<u64, Error> {
        let note = note.into();
        self.repeat_until_done(stream, &Command::Compact { stream, ranges, note })
            .await
    }

    /// Repeats a command until it completes. Returns the number of messages removed.
    pub(crate) async fn repeat_until_done(&self, stream: StreamId, command: &Command) -> Result<u64, Error> {
        let mut total = 0;
        loop {
            match self.propose_to_stream(stream, command).await? {
                Outcome::Refused(error) => return Err(error),
                Outcome::Partial { removed } => total += removed,
                Outcome::Done { removed } => return Ok(total + removed),
                _ => return Ok(total),
            }
        }
    }

    /// Returns the note that the last [compaction](Streams::compact) stored with the stream.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub fn compaction_note(&self, stream: &StreamRef) -> Result<Box<[u8]>, Error> {
        self.with_transaction_state(stream, |state| state.compaction_note.clone())
    }

    /// Returns the producer timestamps of the stream's records, summarized in periods. Plain publishes and messages before the
    /// first period are not covered.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub fn timestamp_periods(&self, stream: &StreamRef) -> Result<Vec<TimestampPeriod>, Error> {
        self.with_transaction_state(stream, |state| state.periods.clone())
    }

    /// The latest leader epochs with the first sequence written in each, ascending.
    pub fn leader_epochs(&self, stream: &StreamRef) -> Result<Vec<(u32, u64)>, Error> {
        self.with_transaction_state(stream, |state| state.epochs.clone())
    }

    /// Whether transactions have ended in the stream, judged by a sample of its writers.
    pub async fn has_transactions(&self, stream: &StreamRef) -> Result<bool, Error> {
        let id = stream.id();
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        replica
            .lookup(|view| {
                Ok(view.has_transactions(id, 1).map_err(from_storage)?
                    || view.has_transactions(id, LOOKUP_LIMIT).map_err(from_storage)?)
            })
            .await
    }

    /// Removes the oldest whole records below `below_seq` as long as at least `keep_bytes` remain.
    pub async fn trim(&self, stream: &StreamRef, keep_bytes: u64, below_seq: u64) -> Result<(), Error> {
        let id = stream.id();
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        let last_surplus = |view: &mut View| {
            let bytes = view.stream(id).map_or(0, |state| state.bytes);
            let mut surplus = bytes.saturating_sub(keep_bytes);
            let spans = view
                .records(id, 1, (LOOKUP_LIMIT, surplus))
                .map_err(from_storage)?
                .into_iter()
                .map_while(|span| {
                    let messages = span.last_seq + 1 - span.first_seq - span.deleted.len() as u64;
                    surplus = surplus.checked_sub(messages * u64::from(span.position.size))?;
                    (span.last_seq < below_seq).then_some(span.last_seq)
                });
            Ok(spans.last())
        };
        while let Some(last_seq) = replica.lookup(last_surplus).await? {
            // Purging goes by name, which a new stream may have taken.
            self.by_id(id).ok_or(Error::StreamNotFound)?;
            let purge = PurgeOptions {
                below_seq: last_seq + 1,
                ..PurgeOptions::default()
            };
            if self.purge(stream.account(), stream.name(), purge).await? == 0 {
                break;
            }
        }
        Ok(())
    }

    fn with_transaction_state<T: Default>(
        &self,
        stream: &StreamRef,
        query: impl FnOnce(&TransactionState) -> T,
    ) -> Result<T, Error> {
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        let query = |view: &mut View| view.stream(stream.id())?.txn_state.as_deref().map(query);
        Ok(replica.machine.with(query).unwrap_or_default())
    }

    /// Returns up to `limit` writers known to the local replica, starting at ID `from`.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub async fn writers(
        &self,
        stream: &StreamRef,
        from: u64,
        limit: usize,
    ) -> Result<Vec<WriterInfo>, Error> {
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        replica
            .lookup(|view| view.writers(stream.id(), from, limit).map_err(from_storage))
            .await
    }

    /// Whether the writer has an open transaction in the local replica.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub async fn is_in_transaction(&self, stream: &StreamRef, writer: Writer) -> Result<bool, Error> {
        let (_, replica) = self.locate_complete(stream.account(), stream.name())?;
        replica
            .lookup(|view| view.is_in_transaction(stream.id(), writer).map_err(from_storage))
            .await
    }
}

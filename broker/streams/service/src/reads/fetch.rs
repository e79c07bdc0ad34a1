//! Reads whole records as stored, for clients that track their own offsets and fetch in bulk.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mainstem_record::Origin;
use tokio::sync::watch;

use super::messages::LOOKUP_ATTEMPTS;
use super::watermarks::HighWatermark;
use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{RecordSpan, View, is_ahead};
use crate::replica_manager::replica::{ReadEntry, Replica};
use crate::tier::Download;
use crate::unpack::{EntryRecord, find_record};
use crate::{Reads, from_storage};

/// Maximum records per fetch.
const MAX_RECORDS: usize = 1024;

/// Maximum read-ahead: a small fraction of the log cache.
const MAX_READ_AHEAD_BYTES: u64 = 1 << 20;

/// A record as stored. Its buffers are slices of the log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedRecord {
    /// Start of the record's sequence range, which ends at `last_seq` inclusive.
    pub first_seq: u64,
    pub last_seq: u64,
    /// Time of storage, in nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
    /// The record's deleted sequences, ascending. Readers must skip them.
    pub deleted: Vec<u64>,
    pub content: RecordContent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecordContent {
    Message {
        subject: Bytes,
        headers: Bytes,
        payload: Bytes,
    },
    /// A batch of messages in the encoding of the frontend that wrote it.
    Batch {
        origin: Origin,
        subject: Bytes,
        data: Bytes,
    },
}

/// A stream's sequence bounds and size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamBounds {
    /// The lowest sequence from which a reader misses nothing. It is `last_seq + 1` if everything was removed.
    pub start_seq: u64,
    /// The last sequence before the first message of any open transaction.
    pub stable_seq: u64,
    pub last_seq: u64,
    /// The timestamp of the last message, which may have been removed.
    pub last_ns: u64,
    /// The creation time, as stream info reports it.
    pub created_ns: u64,
    /// The first sequence that can be read without a download from tiered storage.
    pub local_seq: u64,
    /// The totals include the messages in tiered storage.
    pub msgs: u64,
    pub bytes: u64,
    pub local_bytes: u64,
}

/// Waits for new messages in the local replica of a stream.
pub struct GrowthWatch(watch::Receiver<HighWatermark>);

impl<'a> Reads<'a> {
    /// Reads records from the local replica without a barrier, starting with the one that contains or follows `from`. Returns at
    /// least one if any exists, and stops at the latest once they total `bytes`.
    ///
    /// # Errors
    /// [`Error::StreamNotFound`], or [`Error::NotAvailable`] if this node has no complete replica.
    pub async fn fetch(
        self,
        account: &'a str,
        stream: &str,
        from: u64,
        bytes: u64,
    ) -> Result<Vec<FetchedRecord>, Error> {
        self.fetch_range(account, stream, from..=u64::MAX, bytes).await
    }

    /// Like [`fetch`](Self::fetch), but returns only records that have messages in `seqs`.
    #[crate::boxed]
    pub async fn fetch_range(
        self,
        account: &'a str,
        stream: &str,
        seqs: RangeInclusive<u64>,
        bytes: u64,
    ) -> Result<Vec<FetchedRecord>, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        for _ in 0..LOOKUP_ATTEMPTS {
            let spans = find_spans(&replica, record.id, seqs.clone(), bytes).await?;
            if spans.is_empty() {
                return Ok(Vec::new());
            }
            let entries = replica.bulk_entries(&spans, bytes).await?;
            let found = extract_records(spans, &entries)?;
            // If nothing was found, the records were removed between lookup and read, so look up again.
            if !found.is_empty() {
                return Ok(found);
            }
        }
        // An empty result would make the reader skip the remaining records.
        Err(Error::NotAvailable)
    }

    /// Starts the download from tiered storage that a [`fetch`](Self::fetch) at `from` would wait for. Returns `None` if it would
    /// not wait.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    #[crate::boxed]
    pub async fn start_download(
        self,
        account: &'a str,
        stream: &str,
        from: u64,
    ) -> Result<Option<Download>, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let query = |view: &mut View| view.missing_block(record.id, from).map_err(from_storage);
        let Some(block) = replica.lookup(query).await? else {
            return Ok(None);
        };
        Ok(Some(replica.readers.tier().request(&block)).filter(|download| !download.is_cached()))
    }

    /// Loads the log entries that a [`fetch`](Self::fetch) with these arguments would read into the log cache. Does nothing
    /// while fetches need no reader thread, or during other disk reads, which would evict the entries.
    pub async fn read_ahead(self, account: &str, stream: &str, from: u64, bytes: u64) {
        let Ok((record, replica)) = self.streams.locate_complete(account, stream) else {
            return;
        };
        if !replica.has_slow_reads.load(Ordering::Relaxed) || !replica.readers.are_idle() {
            return;
        }
        // The actual fetch reports any error.
        let Ok(spans) = find_spans(
            &replica,
            record.id,
            from..=u64::MAX,
            bytes.min(MAX_READ_AHEAD_BYTES),
        )
        .await
        else {
            return;
        };
        replica.cache_entries(&spans).await;
    }

    /// Decompresses a large batch on a reader thread. At most a quarter of those threads do so at once.
    ///
    /// # Errors
    /// The node is stopping or overloaded.
    pub async fn decompress<R: Send + 'static>(
        self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.streams.readers.decompress(work).await
    }

    /// Returns a stream's bounds in the local replica.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub fn bounds(self, account: &str, stream: &str) -> Result<StreamBounds, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let bounds = |view: &mut View| {
            let stream = view.stream(record.id)?;
            Some(StreamBounds {
                created_ns: stream.created_ns,
                start_seq: stream.start_seq(),
                stable_seq: stream.stable_seq(),
                last_seq: stream.last_seq,
                last_ns: stream.last_ns,
                local_seq: if stream.has_remote() {
                    stream.first_local_seq()
                } else {
                    0
                },
                msgs: stream.total_msgs(),
                bytes: stream.total_bytes(),
                local_bytes: stream.bytes,
            })
        };
        replica.machine.with(bounds).ok_or(Error::NotAvailable)
    }

    /// Returns the first sequence stored at or after `at_ns`, or the next one to be assigned if there is none.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub async fn seq_at(self, account: &str, stream: &str, at_ns: u64) -> Result<u64, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        replica
            .lookup(|view| view.seq_at_time(record.id, at_ns).map_err(from_storage))
            .await
    }

    /// Like [`seq_at`](Self::seq_at), but ignores the messages in tiered storage, and so needs no bucket.
    pub async fn local_seq_at(self, account: &str, stream: &str, at_ns: u64) -> Result<u64, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        replica
            .lookup(|view| view.local_seq_at_time(record.id, at_ns).map_err(from_storage))
            .await
    }

    /// Fails while the stream's group is about to set its time back. Until then, new messages share a time from the future,
    /// which does not identify them.
    pub(crate) fn check_rewound(self, account: &str, stream: &str) -> Result<(), Error> {
        let group_ns = {
            let (_, replica) = self.streams.locate_complete(account, stream)?;
            replica.machine.with(|view| view.last_timestamp_ns())
        };
        if is_ahead(group_ns, self.streams.wall_ns()) {
            return Err(Error::NotAvailable);
        }
        Ok(())
    }

    /// Starts watching a stream for new messages. Check for existing messages only after this call, or one may be missed.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub fn watch_growth(self, account: &str, stream: &str) -> Result<GrowthWatch, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        replica
            .watermarks
            .watch(record.id)
            .map(GrowthWatch)
            .ok_or(Error::NotAvailable)
    }

    /// Signals every change to a stream in the local replica, including removals and its consumers' progress. The channel closes when
    /// the stream is deleted or leaves the replica.
    ///
    /// # Errors
    /// As [`fetch`](Self::fetch).
    pub fn watch_changes(self, account: &str, stream: &str) -> Result<watch::Receiver<()>, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        replica
            .watermarks
            .watch_changes(record.id)
            .ok_or(Error::NotAvailable)
    }
}

impl GrowthWatch {
    /// Waits until the stream reaches `seq`, is deleted, or leaves this replica. Cancel safe.
    pub async fn wait_for_seq(&mut self, seq: u64) {
        let is_due = |watermark: &HighWatermark| match watermark {
            HighWatermark::At(last_seq) => *last_seq >= seq,
            HighWatermark::Ended => true,
        };
        // An error means that the replica is gone.
        let _ = self.0.wait_for(is_due).await;
    }
}

/// Looks up the records that have messages in `seqs`, until they total `bytes`.
async fn find_spans(
    replica: &Replica,
    stream: StreamId,
    seqs: RangeInclusive<u64>,
    bytes: u64,
) -> Result<Vec<RecordSpan>, Error> {
    let query = |view: &mut View| {
        view.records(stream, seqs.clone(), (MAX_RECORDS, bytes.max(1)))
            .map_err(from_storage)
    };
    replica.lookup(query).await
}

/// Extracts the records from `entries`, stopping at the first whose entry was not read.
fn extract_records(spans: Vec<RecordSpan>, entries: &[ReadEntry]) -> Result<Vec<FetchedRecord>, Error> {
    let mut entries = entries.iter().peekable();
    let mut all = Vec::with_capacity(spans.len());
    for span in spans {
        while entries
            .next_if(|(index, _)| *index != span.position.index)
            .is_some()
        {}
        let Some((_, entry)) = entries.peek() else { break };
        let Some(entry) = entry else { continue };
        let content = match find_record(entry, span.position.ordinal as usize).map_err(from_storage)? {
            EntryRecord::Message(native) => RecordContent::Message {
                subject: entry.slice_ref(native.subject),
                headers: entry.slice_ref(native.headers),
                payload: entry.slice_ref(native.payload),
            },
            EntryRecord::Batch(batch) => RecordContent::Batch {
                origin: batch.origin,
                subject: entry.slice_ref(batch.subject),
                data: entry.slice_ref(batch.data),
            },
            EntryRecord::Omitted => continue,
        };
        all.push(FetchedRecord {
            first_seq: span.first_seq,
            last_seq: span.last_seq,
            timestamp_ns: span.position.timestamp_ns,
            deleted: span.deleted,
            content,
        });
    }
    Ok(all)
}

//! Fetch: the partition's leader returns batches as they are stored.

use bytes::Bytes;
use mainstem_core::auth::WildcardScope;
use mainstem_record::Origin;
use mainstem_streams::command::StreamId;
use mainstem_streams::share::AcquiredRange;
use mainstem_streams::tier::Download;
use mainstem_streams::{Error, FetchedRecord, RecordContent, StreamBounds, StreamRef, Streams};
use wire_kafka::messages::FetchedPartition;
use wire_kafka::{Batch, BatchBuilder, ErrorCode, RecordContents};

use super::spans::{self, TracedRead};
use super::{Epochs, convert, decode};
use crate::error::kafka_code;
use crate::scope::Scope;
use crate::topic::Topic;

/// Messages from other protocols are packed into batches of about this size.
const PACKED_BATCH_BYTES: usize = 256 << 10;
/// A rebuilt batch is uncompressed. It is split at this size, because clients refuse very large responses.
const MAX_REBUILT_BATCH_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// One pass over partitions that share a size limit.
pub struct Fetch {
    /// Remaining byte budget. With `None`, no records are read.
    budget: Option<usize>,
    isolation: Isolation,
    pub bytes: usize,
    /// Some partition has more records than were returned.
    pub is_full: bool,
    /// The stream that was read last, and its last sequence.
    pub end: Option<(StreamRef, u64)>,
    /// Whether a partition's read stops at a record that must be downloaded from tiered storage, instead of waiting for it.
    pub defers_downloads: bool,
    /// The download at which the last read of a partition stopped.
    pub download: Option<Download>,
    pub read_ahead: Option<ReadAhead>,
    /// The number of records read, by topic and partition. The caller counts them if it sends them.
    pub consumed: Vec<(String, StreamId, u64)>,
    /// What was read from topics with `mainstem.trace`.
    pub(super) traced: Vec<TracedRead>,
}

/// The first partition's records that did not fit in a response. The client will probably fetch them next.
pub struct ReadAhead {
    stream: StreamRef,
    from: u64,
    bytes: u64,
}

/// What [`Fetch::read_ranges`] has read.
pub(crate) struct RangesRead {
    pub(crate) batches: Vec<Bytes>,
    /// The ranges were read up to this sequence.
    pub(crate) last_seq: u64,
    /// The end of the stored record at which the read stopped, because it is unreadable or the principal may not receive it.
    pub(crate) withheld_seq: Option<u64>,
}

impl ReadAhead {
    /// Prefetches the records from disk while the client processes the response.
    pub async fn read_ahead(self, streams: &Streams) {
        let Self { stream, from, bytes } = self;
        streams
            .reads()
            .read_ahead(stream.account(), stream.name(), from, bytes)
            .await;
    }
}

impl Isolation {
    /// The last visible sequence.
    pub(crate) fn last_seq(self, ends: &StreamBounds) -> u64 {
        match self {
            Self::ReadUncommitted => ends.last_seq,
            Self::ReadCommitted => ends.stable_seq,
        }
    }
}

impl Fetch {
    /// Starts a fetch of up to `max_bytes`. The first batch is returned even if it is larger. With `None`, only offsets are
    /// returned.
    pub fn new(max_bytes: Option<usize>, isolation: Isolation) -> Self {
        Self {
            budget: max_bytes,
            isolation,
            bytes: 0,
            is_full: false,
            end: None,
            defers_downloads: false,
            download: None,
            read_ahead: None,
            consumed: Vec::new(),
            traced: Vec::new(),
        }
    }

    /// Whether [`Scope::trace_fetch`] has records to inspect.
    pub fn is_traced(&self) -> bool {
        !self.traced.is_empty()
    }

    /// Reads a partition that this node leads.
    #[crate::boxed]
    pub async fn read_partition(
        &mut self,
        scope: &Scope<'_>,
        topic: Option<&Topic>,
        partition: i32,
        offset: i64,
        max_bytes: usize,
    ) -> Result<FetchedPartition, ErrorCode> {
        tokio::task::coop::consume_budget().await;
        let (mut stream, mut ends) = scope.led_partition(topic, partition)?;
        let from = offset.saturating_add(1);
        if from > ends.last_seq as i64 + 1 {
            // The previous leader may have acknowledged records that this node has not applied yet.
            (stream, ends) = scope.caught_up_partition(topic, partition).await?;
        }
        if from < ends.start_seq as i64 || from > ends.last_seq as i64 + 1 {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        let last = self.isolation.last_seq(&ends);
        let mut records = self.collector(scope, max_bytes);
        if from as u64 <= last {
            let streams = &scope.store.streams;
            records.traced = topic.is_some_and(spans::is_traced).then(Vec::new);
            records.epochs = Epochs::read(streams, &stream, ends.last_seq)?;
            if self.defers_downloads {
                records.local_seq = ends.local_seq;
            }
            let read = records.read(scope, &stream, from as u64, last).await;
            records.finish_packed();
            match read {
                Ok(()) if records.bytes > 0 => self.is_full |= records.download.is_some(),
                Ok(()) if records.download.as_ref().is_some_and(Download::has_failed) => {
                    return Err(ErrorCode::KAFKA_STORAGE_ERROR);
                }
                Ok(()) => self.download = records.download.take(),
                // Return the records read before the failure; the next fetch reports it.
                Err(_) if records.bytes > 0 => self.is_full = true,
                Err(Error::NotAvailable) if !streams.is_clustered() || (from as u64) < ends.local_seq => {
                    return Err(ErrorCode::KAFKA_STORAGE_ERROR);
                }
                Err(error) => return Err(kafka_code(&error)),
            }
        }
        if let Some(traced) = records.traced.take() {
            self.traced.push(TracedRead {
                stream: stream.clone(),
                from: from as u64,
                records: traced,
            });
        }
        self.is_full |= records.is_full;
        if let (None, Some(from)) = (&self.read_ahead, records.first_omitted)
            && from >= ends.local_seq
        {
            let stream = stream.clone();
            let bytes = records.budget as u64;
            self.read_ahead = Some(ReadAhead { stream, from, bytes });
        }
        self.spend(records.bytes);
        self.consumed.extend(
            topic
                .filter(|_| records.count > 0)
                .map(|topic| (topic.name.clone(), stream.id(), records.count)),
        );
        self.end = Some((stream, ends.last_seq));
        Ok(FetchedPartition {
            partition,
            error: ErrorCode::NONE,
            high_watermark: convert::offset_of(ends.last_seq) + 1,
            last_stable: convert::offset_of(ends.stable_seq) + 1,
            log_start: convert::offset_of(ends.start_seq),
            records: records.pieces,
        })
    }

    /// Reads the batches that contain a share group's acquired records, as far as they fit.
    pub(crate) async fn read_ranges(
        &mut self,
        scope: &Scope<'_>,
        topic: &Topic,
        stream: &StreamRef,
        ranges: &[AcquiredRange],
    ) -> Result<RangesRead, ErrorCode> {
        let streams = &scope.store.streams;
        let ends = streams.reads().bounds(stream.account(), stream.name());
        let mut records = self.collector(scope, usize::MAX);
        records.traced = spans::is_traced(topic).then(Vec::new);
        records.epochs = Epochs::read(
            streams,
            stream,
            ends.map_err(|error| kafka_code(&error))?.last_seq,
        )?;
        let read = records.read_ranges(scope, stream, ranges).await;
        records.finish_packed();
        let withheld_seq = read.as_ref().ok().copied().flatten();
        let last_seq = match read {
            Ok(None) if !records.is_full => ranges.last().map_or(0, |range| range.last_seq),
            Err(Error::NotAvailable) if records.bytes == 0 && !streams.is_clustered() => {
                return Err(ErrorCode::KAFKA_STORAGE_ERROR);
            }
            Err(error) if records.bytes == 0 => return Err(kafka_code(&error)),
            _ => records.last_seq,
        };
        if let Some(mut traced) = records.traced.take() {
            // The client drops the other records of a batch, so they get no span.
            let is_sent = |seq: u64| {
                let next = ranges.partition_point(|range| range.last_seq < seq);
                seq <= last_seq && ranges.get(next).is_some_and(|range| range.first_seq <= seq)
            };
            for record in &mut traced {
                record.deleted = (record.first_seq..=record.last_seq)
                    .filter(|seq| !is_sent(*seq))
                    .collect();
            }
            self.traced.push(TracedRead {
                stream: stream.clone(),
                from: ranges.first().map_or(0, |range| range.first_seq),
                records: traced,
            });
        }
        self.spend(records.bytes);
        Ok(RangesRead {
            batches: records.pieces,
            last_seq,
            withheld_seq,
        })
    }

    fn collector(&self, scope: &Scope<'_>, max_bytes: usize) -> RecordCollector {
        RecordCollector {
            budget: self.budget.unwrap_or(0).min(max_bytes),
            is_first: self.bytes == 0 && self.budget.is_some(),
            validated_since_ms: scope.store.validated_since_ms.get().copied(),
            ..RecordCollector::default()
        }
    }

    fn spend(&mut self, bytes: usize) {
        self.budget = self.budget.map(|budget| budget.saturating_sub(bytes));
        self.bytes += bytes;
    }
}

/// Collects one partition's records for a response, up to a size limit.
#[derive(Default)]
struct RecordCollector {
    pieces: Vec<Bytes>,
    /// Records from the requested offset on.
    count: u64,
    bytes: usize,
    budget: usize,
    /// The response is still empty, so the first batch is included whatever its size.
    is_first: bool,
    is_full: bool,
    /// The last sequence that `pieces` cover.
    last_seq: u64,
    /// The sequence of the first record that did not fit.
    first_omitted: Option<u64>,
    /// Records below this sequence are in tiered storage, and their download is deferred.
    local_seq: u64,
    /// The download that the next record needs. Waiting for it here would delay the other partitions of the request.
    download: Option<Download>,
    /// The batch being built from messages of other protocols.
    packed: Option<BatchBuilder>,
    epochs: Epochs,
    validated_since_ms: Option<i64>,
    /// The stored records that were added, if the topic is traced.
    traced: Option<Vec<FetchedRecord>>,
}

impl RecordCollector {
    async fn read(
        &mut self,
        scope: &Scope<'_>,
        stream: &StreamRef,
        from: u64,
        last: u64,
    ) -> Result<(), Error> {
        let streams = &scope.store.streams;
        let mut next = from;
        while !self.is_full && next <= last && (self.budget > 0 || self.is_first) {
            if next < self.local_seq {
                self.download = streams
                    .reads()
                    .start_download(stream.account(), stream.name(), next)
                    .await?;
                if self.download.is_some() {
                    return Ok(());
                }
            }
            let budget = self.budget.saturating_sub(self.bytes) as u64;
            let mut found = streams
                .reads()
                .fetch(stream.account(), stream.name(), next, budget)
                .await?;
            found.retain(|record| record.last_seq <= last);
            let end = found.last().map_or(last, |record| record.last_seq);
            found.retain(|record| may_receive(scope, record));
            if found.is_empty() {
                self.skip_gap(from, end, streams.reads().has_transactions(stream).await?);
                return Ok(());
            }
            for record in found {
                if let Some(data) = self.add(&record) {
                    Box::pin(self.add_parsed(streams, &record, data, from)).await?;
                }
                if self.is_full {
                    self.first_omitted = Some(record.first_seq);
                    break;
                }
                let deleted = record.deleted.iter().filter(|seq| **seq >= from).count() as u64;
                self.count += (record.last_seq + 1).saturating_sub(record.first_seq.max(from) + deleted);
                if let Some(traced) = &mut self.traced {
                    traced.push(record);
                }
            }
            next = end + 1;
        }
        if next > last && !self.is_full {
            // All records may have been unreadable.
            self.skip_gap(from, last, false);
        }
        Ok(())
    }

    /// Adds each stored record that has messages in `ranges`, until one does not fit. Also stops at one that cannot be sent, and
    /// returns its last sequence.
    async fn read_ranges(
        &mut self,
        scope: &Scope<'_>,
        stream: &StreamRef,
        ranges: &[AcquiredRange],
    ) -> Result<Option<u64>, Error> {
        let streams = &scope.store.streams;
        let mut next = 0;
        for range in ranges {
            next = range.first_seq.max(next);
            while next <= range.last_seq {
                self.is_full = self.bytes >= self.budget && !(self.is_first && self.bytes == 0);
                if self.is_full {
                    return Ok(None);
                }
                let from = next;
                let budget = self.budget.saturating_sub(self.bytes) as u64;
                let reads = streams.reads();
                let found = reads
                    .fetch_range(stream.account(), stream.name(), from..=range.last_seq, budget)
                    .await?;
                next = found.last().map_or(range.last_seq, |record| record.last_seq) + 1;
                for record in found {
                    if !may_receive(scope, &record) {
                        return Ok(Some(record.last_seq));
                    }
                    if let Some(data) = self.add(&record) {
                        Box::pin(self.add_parsed(streams, &record, data, from)).await?;
                    }
                    let withheld_seq =
                        (!self.is_full && !self.has_all_of(&record)).then_some(record.last_seq);
                    if let Some(traced) = &mut self.traced {
                        traced.push(record);
                    }
                    if self.is_full || withheld_seq.is_some() {
                        return Ok(withheld_seq);
                    }
                }
            }
        }
        Ok(None)
    }

    /// Whether all live messages of the record that was added last were readable.
    fn has_all_of(&self, record: &FetchedRecord) -> bool {
        let mut unread = record.first_seq.max(self.last_seq + 1)..=record.last_seq;
        matches!(record.content, RecordContent::Message { .. })
            || unread.all(|seq| record.deleted.binary_search(&seq).is_ok())
    }

    /// Adds a stored record. If it is a batch that must be parsed first, because it has deleted records or was never validated,
    /// returns it instead.
    fn add<'a>(&mut self, record: &'a FetchedRecord) -> Option<&'a Bytes> {
        match &record.content {
            RecordContent::Message {
                subject,
                headers,
                payload,
            } => {
                let len = subject.len() + headers.len() + payload.len();
                let waiting = self.packed.as_ref().map_or(0, BatchBuilder::len);
                if self.fits(waiting + len, waiting > 0) {
                    let offset = convert::offset_of(record.first_seq);
                    let packed = self.packed.get_or_insert_with(|| BatchBuilder::new(offset));
                    convert::pack(packed, record, subject, headers, payload);
                    if packed.len() >= PACKED_BATCH_BYTES {
                        self.finish_packed();
                    }
                }
            }
            RecordContent::Batch { origin, data, .. } if *origin == Origin::KAFKA => {
                self.finish_packed();
                let (batch, _) = Batch::read(data).ok()?;
                if !convert::omits_exactly(&batch, &record.deleted) {
                    return Some(data);
                }
                if self.fits(data.len(), false) {
                    let offset = convert::offset_of(record.first_seq);
                    let stored_ms = (record.timestamp_ns / 1_000_000) as i64;
                    let is_old = self
                        .validated_since_ms
                        .is_none_or(|since_ms| stored_ms <= since_ms);
                    if self.epochs.predates_validation(offset).unwrap_or(is_old) {
                        return Some(data);
                    }
                    self.push_stored(&batch, data, offset);
                }
            }
            // Batches in other formats cannot be read here.
            RecordContent::Batch { .. } => {}
        }
        None
    }

    fn push_stored(&mut self, batch: &Batch<'_>, data: &Bytes, offset: i64) {
        let placed = batch.prefix_with_offset(offset, self.epochs.at_offset(offset));
        self.last_seq = (offset + i64::from(batch.last_offset_delta())) as u64 + 1;
        self.push(Bytes::copy_from_slice(&placed));
        self.push(data.slice(placed.len()..));
    }

    async fn add_parsed(
        &mut self,
        streams: &Streams,
        record: &FetchedRecord,
        data: &Bytes,
        from: u64,
    ) -> Result<(), Error> {
        let offset = convert::offset_of(record.first_seq);
        if let Ok((batch, _)) = Batch::read(data)
            && convert::omits_exactly(&batch, &record.deleted)
        {
            let checked = decode::decode_bounded(streams, data, decode::is_well_formed).await?;
            if matches!(checked, Ok(true)) {
                self.push_stored(&batch, data, offset);
                return Ok(());
            }
        }
        let is_first = self.is_first && self.pieces.is_empty();
        let max_bytes = if is_first {
            MAX_REBUILT_BATCH_BYTES
        } else {
            self.budget.saturating_sub(self.bytes)
        };
        let first_seq = record.first_seq;
        let deleted: Vec<u64> = (first_seq..from)
            .chain(record.deleted.iter().copied().filter(|seq| *seq >= from))
            .collect();
        match decode::decode_bounded(streams, data, move |data, limit| {
            convert::rebuild_without(data, first_seq, &deleted, max_bytes, limit)
        })
        .await?
        {
            Ok(rebuilt) => {
                self.is_full = rebuilt.len() > max_bytes;
                if is_first || !self.is_full {
                    self.push_built(rebuilt);
                }
            }
            Err(error) => tracing::warn!(offset, "skipping an unreadable batch: {error}"),
        }
        Ok(())
    }

    /// Moves a consumer that fetches at `from_seq` past a gap that ends at `last_seq`.
    fn skip_gap(&mut self, from_seq: u64, last_seq: u64, has_transactions: bool) {
        self.finish_packed();
        let from = convert::offset_of(from_seq);
        let last = convert::offset_of(last_seq);
        if has_transactions {
            // librdkafka commits past a control record, so its groups show no lag.
            self.push_built(BatchBuilder::marker(last).finish());
        } else if self.pieces.is_empty() {
            self.push_built(gap_filler_batch(from, last));
        }
    }

    /// Adds a batch that this broker built, with the leader epoch of its last offset: an earlier epoch would look like
    /// truncation to clients.
    fn push_built(&mut self, mut built: Vec<u8>) {
        if let Ok((batch, _)) = Batch::read(&built) {
            let last = batch.base_offset() + i64::from(batch.last_offset_delta());
            let placed = batch.prefix_with_offset(batch.base_offset(), self.epochs.at_offset(last));
            built[..placed.len()].copy_from_slice(&placed);
            self.last_seq = last as u64 + 1;
        }
        self.push(built.into());
    }

    /// Whether `bytes` more fit, updating `is_full`. `is_begun`: they extend a batch that is already part of the response.
    fn fits(&mut self, bytes: usize, is_begun: bool) -> bool {
        let is_empty = self.pieces.is_empty() && !is_begun;
        self.is_full = self.bytes + bytes > self.budget && !(is_empty && self.is_first);
        !self.is_full
    }

    fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        self.pieces.push(piece);
    }

    /// Finishes the batch being built, if any.
    fn finish_packed(&mut self) {
        if let Some(packed) = self.packed.take() {
            self.push_built(packed.finish());
        }
    }
}

/// Whether the principal may receive a record. A stream may hold subjects that it no longer captures.
fn may_receive(scope: &Scope<'_>, record: &FetchedRecord) -> bool {
    let (RecordContent::Message { subject, .. } | RecordContent::Batch { subject, .. }) = &record.content;
    !scope.principal.denies_any(subject, WildcardScope::All)
}

/// Builds a batch that moves a consumer over offsets without records. A control record or an empty batch would not do:
/// segmentio/kafka-go delivers the former, and continues at offset 1 after the latter. So the batch looks compacted instead: its
/// only record precedes the fetch offset, where every consumer discards it.
fn gap_filler_batch(from: i64, last: i64) -> Vec<u8> {
    if from == 0 {
        return BatchBuilder::new(last).finish();
    }
    let mut filler = BatchBuilder::new(from - 1);
    filler.push(
        from - 1,
        &RecordContents {
            timestamp_ms: -1,
            key: None,
            value: None,
            headers: &[],
        },
    );
    filler.set_last_offset(last.min(from.saturating_add(1 << 30)));
    filler.finish()
}

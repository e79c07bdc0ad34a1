//! Fetch: batches go out as they are stored, from the node that leads the partition's stream.

use bytes::Bytes;
use mainstem_core::auth::Reach;
use mainstem_record::Origin;
use mainstem_streams::{Ends, Error, Fetched, Kept, StreamRef, Streams};
use wire_kafka::messages::FetchedPartition;
use wire_kafka::{Batch, BatchBuilder, ErrorCode};

use super::{convert, decode};
use crate::error::code;
use crate::scope::Scope;
use crate::topic::Topic;

/// Messages of others are put together into batches of about that size.
const PACKED_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
}

/// One pass over partitions that share a size limit.
pub struct Fetch {
    /// Bytes left; `None`: no records are read.
    room: Option<usize>,
    isolation: Isolation,
    pub bytes: usize,
    /// The streams that were read, and the last sequence of each.
    pub ends: Vec<(StreamRef, u64)>,
    pub rest: Option<Rest>,
}

/// Records that an answer had no room for, of the first partition that has some: the client is likely to ask for them next.
pub struct Rest {
    stream: StreamRef,
    from: u64,
    bytes: u64,
}

impl Rest {
    /// The disk is read while the client is busy with what it got.
    pub async fn read_ahead(self, streams: &Streams) {
        let Self { stream, from, bytes } = self;
        streams
            .read_ahead(stream.account(), stream.name(), from, bytes)
            .await;
    }
}

impl Isolation {
    /// The last visible sequence.
    pub(crate) fn last_seq(self, ends: &Ends) -> u64 {
        match self {
            Self::ReadUncommitted => ends.last_seq,
            Self::ReadCommitted => ends.stable_seq,
        }
    }
}

impl Fetch {
    /// The first batch is returned even if it exceeds `max_bytes`. With `None`, only offsets are.
    pub fn new(max_bytes: Option<usize>, isolation: Isolation) -> Self {
        Self {
            room: max_bytes,
            isolation,
            bytes: 0,
            ends: Vec::new(),
            rest: None,
        }
    }

    /// Reads a partition that this node leads.
    pub async fn partition(
        &mut self,
        scope: &Scope<'_>,
        topic: Option<&Topic>,
        partition: i32,
        offset: i64,
        max_bytes: usize,
    ) -> Result<FetchedPartition, ErrorCode> {
        tokio::task::coop::consume_budget().await;
        let (mut stream, mut ends) = scope.led(topic, partition)?;
        let from = offset.saturating_add(1);
        if from > ends.last_seq as i64 + 1 {
            // Who led before may have known more than this node has heard yet.
            (stream, ends) = scope.caught_up(topic, partition).await?;
        }
        if from < ends.start_seq as i64 || from > ends.last_seq as i64 + 1 {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        let last = self.isolation.last_seq(&ends);
        let mut records = Records {
            room: self.room.unwrap_or(0).min(max_bytes),
            is_first: self.bytes == 0 && self.room.is_some(),
            ..Records::default()
        };
        let mut next = from as u64;
        while !records.is_full && next <= last && (records.room > 0 || records.is_first) {
            let room = records.room.saturating_sub(records.bytes) as u64;
            let found = scope
                .store
                .streams
                .fetch(stream.account(), stream.name(), next, room)
                .await;
            let mut found = found.map_err(|error: Error| code(&error))?;
            found.retain(|record| record.last_seq <= last);
            let Some(end) = found.last().map(|record| record.last_seq) else {
                records.skip(last, topic.is_some_and(Topic::is_own));
                break;
            };
            // The stream may hold subjects that it no longer captures.
            found.retain(|record| {
                let (Kept::Message { subject, .. } | Kept::Batch { subject, .. }) = &record.kept;
                !scope.principal.denies_any(subject, Reach::All)
            });
            if found.is_empty() {
                records.skip(end, topic.is_some_and(Topic::is_own));
                break;
            }
            for record in found {
                if let Some(partial) = records.add(&record) {
                    Box::pin(records.add_partial(&scope.store.streams, &record, partial))
                        .await
                        .map_err(|error| code(&error))?;
                }
                if records.is_full {
                    records.left_out = Some(record.first_seq);
                    break;
                }
            }
            next = end + 1;
        }
        records.close();
        if let (None, Some(from)) = (&self.rest, records.left_out) {
            let (stream, bytes) = (stream.clone(), records.room as u64);
            self.rest = Some(Rest { stream, from, bytes });
        }
        self.room = self.room.map(|room| room.saturating_sub(records.bytes));
        self.bytes += records.bytes;
        self.ends.push((stream, ends.last_seq));
        Ok(FetchedPartition {
            partition,
            error: ErrorCode::NONE,
            high_watermark: convert::offset_of(ends.last_seq) + 1,
            last_stable: convert::offset_of(ends.stable_seq) + 1,
            log_start: convert::offset_of(ends.start_seq),
            records: records.pieces,
        })
    }
}

/// Records of an answer, up to a size.
#[derive(Default)]
struct Records {
    pieces: Vec<Bytes>,
    bytes: usize,
    room: usize,
    /// The answer has none yet: one batch goes out, however large it is.
    is_first: bool,
    is_full: bool,
    /// The sequence of the first record for which it had no room.
    left_out: Option<u64>,
    /// Messages of others that are being put together.
    packed: Option<BatchBuilder>,
}

impl Records {
    /// Returns a batch that has to be rebuilt without its deleted records instead.
    fn add<'a>(&mut self, record: &'a Fetched) -> Option<&'a Bytes> {
        match &record.kept {
            Kept::Message {
                subject,
                headers,
                payload,
            } => {
                let len = subject.len() + headers.len() + payload.len();
                let waiting = self.packed.as_ref().map_or(0, BatchBuilder::len);
                if self.has_room(waiting + len, waiting > 0) {
                    let offset = convert::offset_of(record.first_seq);
                    let packed = self.packed.get_or_insert_with(|| BatchBuilder::new(offset));
                    convert::pack(packed, record, subject, headers, payload);
                    if packed.len() >= PACKED_BYTES {
                        self.close();
                    }
                }
            }
            Kept::Batch { origin, data, .. } if *origin == Origin::KAFKA => {
                self.close();
                let (batch, _) = Batch::read(data).ok()?;
                if !convert::is_without(&batch, &record.gone) {
                    return Some(data);
                }
                if self.has_room(data.len(), false) {
                    let placed = batch.placed(convert::offset_of(record.first_seq));
                    self.push(Bytes::copy_from_slice(&placed));
                    self.push(data.slice(placed.len()..));
                }
            }
            // Nobody here can read it.
            Kept::Batch { .. } => {}
        }
        None
    }

    async fn add_partial(&mut self, streams: &Streams, record: &Fetched, data: &Bytes) -> Result<(), Error> {
        let max_bytes = if self.is_first && self.pieces.is_empty() {
            usize::MAX
        } else {
            self.room.saturating_sub(self.bytes)
        };
        let (first_seq, gone) = (record.first_seq, record.gone.clone());
        match decode::bounded(streams, data, move |data, limit| {
            convert::without(data, first_seq, &gone, max_bytes, limit)
        })
        .await?
        {
            Ok(Some(left)) => self.push(left.into()),
            Ok(None) => self.is_full = true,
            Err(error) => tracing::warn!("skipping an unreadable batch with deleted records: {error}"),
        }
        Ok(())
    }

    /// Nothing is left up to there: a batch says so, and whoever reads goes on behind it. `may_mark`: transactions may have ended there.
    /// librdkafka commits no offset behind a batch without records, and its groups would lag for ever.
    fn skip(&mut self, last_seq: u64, may_mark: bool) {
        self.close();
        let nothing = match may_mark {
            true => BatchBuilder::marker(convert::offset_of(last_seq)),
            false => BatchBuilder::new(convert::offset_of(last_seq)),
        };
        self.push(nothing.finish().into());
    }

    /// So many bytes may follow; `is_begun`: they belong to a batch that is in the answer already.
    fn has_room(&mut self, bytes: usize, is_begun: bool) -> bool {
        let is_empty = self.pieces.is_empty() && !is_begun;
        self.is_full = self.bytes + bytes > self.room && !(is_empty && self.is_first);
        !self.is_full
    }

    fn push(&mut self, piece: Bytes) {
        self.bytes += piece.len();
        self.pieces.push(piece);
    }

    /// What was put together so far is a batch.
    fn close(&mut self) {
        if let Some(packed) = self.packed.take() {
            self.push(packed.finish().into());
        }
    }
}

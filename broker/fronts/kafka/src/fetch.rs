//! Fetch: batches go out as they are stored, from the node that leads the partition's stream.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::select_all;
use mainstem_record::Origin;
use mainstem_streams::{Ends, Error, Fetched, Growth, Kept, StreamRef, Streams};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire_kafka::messages::{FetchPartition, FetchRequest, FetchedPartition, FetchedTopic};
use wire_kafka::{Batch, BatchBuilder, ErrorCode};

use crate::desk::Desk;
use crate::error::code;
use crate::front::count;
use crate::messages;
use crate::topics::Topic;

const READ_COMMITTED: i8 = 1;

/// No answer waits longer for records.
const MAX_WAIT_MS: i32 = 300_000;
/// Messages of others are put together into batches of about that size.
const PACKED_BYTES: usize = 256 << 10;

/// What one look at all partitions found.
#[derive(Default)]
struct Look {
    topics: Vec<FetchedTopic>,
    /// Bytes that the answer may still have.
    room: usize,
    bytes: usize,
    has_error: bool,
    isolation_level: i8,
    /// The streams that were read, and the last sequence of each.
    ends: Vec<(StreamRef, u64)>,
    rest: Option<Rest>,
}

/// Records that an answer had no room for, of the first partition that has some: the client is likely to ask for them next.
pub(crate) struct Rest {
    stream: StreamRef,
    from: u64,
    bytes: u64,
}

impl Rest {
    /// The disk is read while the client is busy with what it got.
    pub(crate) async fn read_ahead(self, streams: &Streams) {
        let Self { stream, from, bytes } = self;
        streams
            .read_ahead(stream.account(), stream.name(), from, bytes)
            .await;
    }
}

/// What was found. Waits, as long as the client says, until it is worth an answer.
pub(crate) async fn answer(desk: &Desk<'_>, request: &FetchRequest) -> (Vec<FetchedTopic>, Option<Rest>) {
    let (client, streams) = (desk.client, &desk.store.streams);
    let wait = Duration::from_millis(request.max_wait_ms.clamp(0, MAX_WAIT_MS) as u64);
    let until = Instant::now() + wait;
    let mut growths: Vec<Growth> = Vec::new();
    loop {
        if !client.is_current() {
            // First it is to be seen who may read what now.
            return (Vec::new(), None);
        }
        let found = look(desk, request).await;
        let is_enough = found.bytes as i64 >= i64::from(request.min_bytes) || found.has_error;
        if is_enough || Instant::now() >= until {
            count(&client.front.counts.bytes_out, found.bytes as u64);
            return (found.topics, found.rest);
        }
        if found.ends.is_empty() {
            sleep_until(until).await;
        } else if growths.is_empty() {
            let follow =
                |(stream, _): &(StreamRef, u64)| streams.growth(client.account(), stream.name()).ok();
            growths = found.ends.iter().filter_map(follow).collect();
            if growths.len() < found.ends.len() {
                // One has left meanwhile, as the next look says.
                growths.clear();
            }
            // What came before they were followed is seen by another look.
        } else {
            let grown = growths.iter_mut().zip(&found.ends);
            let grown = grown.map(|(growth, (_, end))| Box::pin(growth.reaches(end + 1)));
            // Either way it is looked again.
            let _ = timeout_at(until, select_all(grown)).await;
        }
    }
}

async fn look(desk: &Desk<'_>, request: &FetchRequest) -> Look {
    let most = desk.client.front.config.load().max_fetch_bytes;
    let mut look = Look {
        room: most.min(request.max_bytes.max(0) as usize),
        isolation_level: request.isolation_level,
        ..Look::default()
    };
    for of_topic in &request.topics {
        let topic = desk.topic(&of_topic.name);
        let mut partitions = Vec::with_capacity(of_topic.partitions.len());
        for wanted in &of_topic.partitions {
            let found = look.partition(desk, topic.as_ref(), wanted).await;
            partitions.push(found.unwrap_or_else(|error| {
                look.has_error = true;
                FetchedPartition {
                    partition: wanted.partition,
                    error,
                    high_watermark: -1,
                    last_stable: -1,
                    log_start: -1,
                    records: Vec::new(),
                }
            }));
        }
        look.topics.push(FetchedTopic {
            name: of_topic.name.clone(),
            partitions,
        });
    }
    look
}

/// The last sequence that a client may see.
pub(crate) fn visible(ends: &Ends, isolation_level: i8) -> u64 {
    if isolation_level == READ_COMMITTED {
        ends.stable_seq
    } else {
        ends.last_seq
    }
}

impl Look {
    async fn partition(
        &mut self,
        desk: &Desk<'_>,
        topic: Option<&Topic>,
        wanted: &FetchPartition,
    ) -> Result<FetchedPartition, ErrorCode> {
        let (mut stream, mut ends) = desk.led(topic, wanted.partition)?;
        let from = wanted.offset.saturating_add(1);
        if from > ends.last_seq as i64 + 1 {
            // Who led before may have known more than this node has heard yet.
            (stream, ends) = desk.caught_up(topic, wanted.partition).await?;
        }
        if from < ends.start_seq as i64 || from > ends.last_seq as i64 + 1 {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        let last = visible(&ends, self.isolation_level);
        let mut records = Records {
            room: self.room.min(wanted.max_bytes.max(0) as usize),
            is_first: self.bytes == 0,
            ..Records::default()
        };
        let mut next = from as u64;
        while !records.is_full && next <= last && (records.room > 0 || records.is_first) {
            let room = records.room.saturating_sub(records.bytes) as u64;
            let found = desk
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
            found.into_iter().for_each(|record| records.add(record));
            next = end + 1;
        }
        records.close();
        if let (None, Some(from)) = (&self.rest, records.left_out) {
            let (stream, bytes) = (stream.clone(), records.room as u64);
            self.rest = Some(Rest { stream, from, bytes });
        }
        self.room = self.room.saturating_sub(records.bytes);
        self.bytes += records.bytes;
        self.ends.push((stream, ends.last_seq));
        Ok(FetchedPartition {
            partition: wanted.partition,
            error: ErrorCode::NONE,
            high_watermark: messages::offset_of(ends.last_seq) + 1,
            last_stable: messages::offset_of(ends.stable_seq) + 1,
            log_start: messages::offset_of(ends.start_seq),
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
    fn add(&mut self, record: Fetched) {
        if self.is_full {
            return;
        }
        match &record.kept {
            Kept::Message {
                subject,
                headers,
                payload,
            } => {
                let len = subject.len() + headers.len() + payload.len();
                let waiting = self.packed.as_ref().map_or(0, BatchBuilder::len);
                if self.has_room(waiting + len, waiting > 0) {
                    let offset = messages::offset_of(record.first_seq);
                    let packed = self.packed.get_or_insert_with(|| BatchBuilder::new(offset));
                    messages::pack(packed, &record, subject, headers, payload);
                    if packed.len() >= PACKED_BYTES {
                        self.close();
                    }
                }
            }
            Kept::Batch { origin, data, .. } if *origin == Origin::KAFKA => {
                self.close();
                self.add_batch(&record, data);
            }
            // Nobody here can read it.
            Kept::Batch { .. } => {}
        }
        self.left_out = self.is_full.then_some(record.first_seq);
    }

    fn add_batch(&mut self, record: &Fetched, data: &Bytes) {
        let Ok((batch, _)) = Batch::read(data) else { return };
        if !messages::is_without(&batch, &record.gone) {
            match messages::without(data, record.first_seq, &record.gone, usize::MAX) {
                Ok(Some(left)) if self.has_room(left.len(), false) => self.push(left.into()),
                Ok(_) => {}
                Err(error) => tracing::warn!("skipping an unreadable batch with deleted records: {error}"),
            }
        } else if self.has_room(data.len(), false) {
            let placed = batch.placed(messages::offset_of(record.first_seq));
            let rest = data.slice(placed.len()..);
            self.push(Bytes::copy_from_slice(&placed));
            self.push(rest);
        }
    }

    /// Nothing is left up to there: a batch says so, and whoever reads goes on behind it. `may_mark`: transactions may have ended there.
    /// librdkafka commits no offset behind a batch without records, and its groups would lag for ever.
    fn skip(&mut self, last_seq: u64, may_mark: bool) {
        self.close();
        let nothing = match may_mark {
            true => BatchBuilder::marker(messages::offset_of(last_seq)),
            false => BatchBuilder::new(messages::offset_of(last_seq)),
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

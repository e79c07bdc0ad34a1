//! The spans of sampled records, in topics with `mainstem.trace`: receive, commit, delivery, and the commit of their offsets.

use std::hash::BuildHasher;
use std::ops::ControlFlow;

use foldhash::fast::FixedState;
use futures_util::future::BoxFuture;
use mainstem_core::telemetry::recent::Unsettled;
use mainstem_core::telemetry::{
    self, DropReason, KAFKA_KEY, MessageTrace, Number, Operation, SpanBuilder, TRACEPARENT, Text,
    TraceContext,
};
use mainstem_rpc::topics::TraceCommitRequest;
use mainstem_streams::command::StreamId;
use mainstem_streams::share::{Settlement, Share, Verdict};
use mainstem_streams::{Error, FetchedRecord, RecordContent, Stored, StreamRef};
use wire_kafka::NextRecord;

use super::{Cursor, Fetch, PartitionRecords, Refusal, decode};
use crate::scope::Scope;
use crate::service::Topics;
use crate::settings;
use crate::topic::Topic;

/// Maximum sampled records per batch that get spans.
pub(super) const MAX_SAMPLED_RECORDS: usize = 1024;

/// The sampled deliveries whose offsets are not committed yet, by partition, hash of the client ID and sequence. A fetch does not
/// name its group, so the client ID relates it to a commit.
pub(crate) type TracedFetches = Unsettled<(StreamId, u64, u64), MessageTrace>;

/// The protocol and identity of a [`Scope`]'s client, for span attributes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Client<'a> {
    pub(crate) protocol: &'a str,
    pub(crate) id: &'a str,
    /// The root span ID of the trace contexts that the broker generated for the client's records.
    pub(crate) root: Option<telemetry::SpanId>,
    /// Whether the client resubmits a batch with invalid records in halves. If so, only the halves get spans.
    pub(crate) bisects: bool,
}

impl Client<'_> {
    fn describe(self, span: SpanBuilder) -> SpanBuilder {
        span.text(Text::Protocol, self.protocol)
            .text(Text::ClientId, self.id)
    }

    fn key(self, stream: StreamId, seq: u64) -> (StreamId, u64, u64) {
        (stream, FixedState::default().hash_one(self.id), seq)
    }
}

#[inline]
pub(crate) fn is_traced(topic: &Topic) -> bool {
    telemetry::is_enabled() && settings::asks_for_tracing(&topic.config)
}

/// The trace of a record, if its first `traceparent` is sampled.
fn sampled_context<'a, H>(key: Option<&'a [u8]>, headers: impl Fn() -> H) -> Option<MessageTrace>
where
    H: Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
{
    let (_, value) = headers().find(|(name, _)| name.eq_ignore_ascii_case(TRACEPARENT.as_bytes()))?;
    let context = TraceContext::parse_sampled(value?)?;
    let fields = std::iter::once((KAFKA_KEY.as_bytes(), key)).chain(headers());
    Some(MessageTrace::of_fields(
        context,
        fields.map(|(name, value)| (name, value.unwrap_or_default())),
    ))
}

/// The sampled records of a batch.
#[derive(Default)]
pub(crate) struct SampledRecords {
    /// Each sampled record's index in the batch, trace context and value size.
    records: Vec<(u32, MessageTrace, usize)>,
    omitted: u64,
}

impl SampledRecords {
    pub(crate) fn inspect(&mut self, index: u32, record: &wire_kafka::Record<'_>) {
        match sampled_context(record.key, || {
            record.headers().map(|header| (header.name, header.value))
        }) {
            Some(context) if self.records.len() < MAX_SAMPLED_RECORDS => {
                self.records
                    .push((index, context, record.value.map_or(0, <[u8]>::len)));
            }
            Some(_) => self.omitted += 1,
            None => {}
        }
    }
}

/// A batch that is produced to a traced topic.
pub(crate) struct TracedBatch {
    stream: StreamRef,
    received_ns: u64,
    pub(crate) sampled: SampledRecords,
}

impl TracedBatch {
    pub(crate) fn start(topic: &Topic, stream: &StreamRef) -> Option<Box<Self>> {
        is_traced(topic).then(|| {
            Box::new(Self {
                stream: stream.clone(),
                received_ns: telemetry::now(),
                sampled: SampledRecords::default(),
            })
        })
    }

    /// Emits the receive spans. Returns each sampled record's index, with the parent context for its commit span.
    fn receive(&self, client: Client<'_>) -> Vec<(u32, MessageTrace)> {
        DropReason::FanOut.report(self.sampled.omitted);
        let receive = |&(index, ref trace, bytes): &(u32, MessageTrace, usize)| {
            let mut span = client.describe(self.stream.span(Operation::Receive, trace, 0)?);
            if client.root == Some(trace.context.span) {
                span = span.into_root();
            }
            let parent = span.as_parent();
            span.since(self.received_ns)
                .number(Number::BodySize, bytes as u64)
                .finish();
            Some((index, parent))
        };
        self.sampled.records.iter().filter_map(receive).collect()
    }

    pub(crate) fn on_refused(&self, client: Client<'_>, refusal: &Refusal) {
        if client.bisects && refusal.may_be_partial() {
            return;
        }
        for (_, parent) in self.receive(client) {
            if let Some(span) = self.stream.span(Operation::Commit, &parent, 0) {
                span.error(&format!("kafka_{}", refusal.error.0)).finish();
            }
        }
    }

    /// Wraps `outcome` so that it emits the commit spans. A separate task awaits the commit, so the spans end on time even if the
    /// producer has disconnected or its response waits behind earlier responses.
    pub(crate) fn on_submitted(
        self,
        client: Client<'_>,
        count: u64,
        outcome: BoxFuture<'static, Result<Stored, Error>>,
    ) -> BoxFuture<'static, Result<Stored, Error>> {
        let parents = self.receive(client);
        if parents.is_empty() {
            return outcome;
        }
        let stream = self.stream;
        let started_ns = telemetry::now();
        let task = tokio::spawn(async move {
            let outcome = outcome.await;
            for (index, parent) in parents {
                // Derive this record's sequence from the outcome, which has the sequence of the batch's last record.
                let result = outcome.as_ref().map(|last| Stored {
                    seq: (last.seq + 1 + u64::from(index)).saturating_sub(count),
                    ..*last
                });
                stream.trace_commit(&parent, started_ns, result);
            }
            outcome
        });
        Box::pin(async move { task.await.unwrap_or(Err(Error::OutcomeUnknown)) })
    }
}

/// The stored records of a traced partition that are part of a fetch.
pub(crate) struct TracedRead {
    pub(crate) stream: StreamRef,
    /// The first sequence that the client asked for.
    pub(crate) from: u64,
    pub(crate) records: Vec<FetchedRecord>,
}

/// A sampled record that is about to be sent to a consumer.
pub struct SampledDelivery {
    stream: StreamRef,
    seq: u64,
    stored_ns: u64,
    context: MessageTrace,
}

impl SampledDelivery {
    pub fn offset(&self) -> i64 {
        super::convert::offset_of(self.seq)
    }
}

impl Scope<'_> {
    /// Emits the delivery spans of a fetch whose records are about to be sent. A cancelled call emits no spans. `group` is
    /// empty if it is unknown.
    #[crate::boxed]
    pub async fn trace_fetch(&self, fetch: &mut Fetch, group: &str) {
        let mut deliveries = Vec::new();
        let mut omitted = 0;
        for TracedRead {
            stream,
            from,
            records,
        } in std::mem::take(&mut fetch.traced)
        {
            let limit = deliveries.len() + MAX_SAMPLED_RECORDS;
            for record in records {
                let sampled = self.sampled_in(&record, from).await;
                omitted += sampled.omitted;
                for (index, context, _) in sampled.records {
                    let seq = record.first_seq + u64::from(index);
                    if record.deleted.binary_search(&seq).is_ok() {
                        continue;
                    }
                    if deliveries.len() == limit {
                        omitted += 1;
                        continue;
                    }
                    deliveries.push(SampledDelivery {
                        stream: stream.clone(),
                        seq,
                        stored_ns: record.timestamp_ns,
                        context,
                    });
                }
            }
        }
        DropReason::FanOut.report(omitted);
        for delivery in &deliveries {
            self.trace_delivery(delivery, group);
        }
    }

    /// The sampled messages of a stored record from sequence `from` on; none if it is unreadable.
    async fn sampled_in(&self, record: &FetchedRecord, from: u64) -> SampledRecords {
        let first = from.saturating_sub(record.first_seq);
        let inspect = move |data: &[u8], limit| {
            let mut sampled = SampledRecords::default();
            let read = decode::read(data, limit, &mut |index, seen| {
                if let (NextRecord::Record(record), true) = (seen, u64::from(index) >= first) {
                    sampled.inspect(index, &record);
                }
                ControlFlow::Continue(())
            });
            read.map(|()| sampled)
        };
        match &record.content {
            RecordContent::Message { headers, payload, .. } => SampledRecords {
                records: Vec::from_iter(
                    MessageTrace::sampled(headers).map(|context| (0, context, payload.len())),
                ),
                omitted: 0,
            },
            RecordContent::Batch { data, .. } => {
                let decoded = decode::decode_bounded(&self.store.streams, data, inspect).await;
                decoded.ok().and_then(Result::ok).unwrap_or_default()
            }
        }
    }

    /// The sampled records among those that [`read`](Self::read) has returned for a cursor.
    pub fn sampled_deliveries(&self, cursor: &Cursor, found: &PartitionRecords) -> Vec<SampledDelivery> {
        let topic = (telemetry::is_enabled() && !found.records.is_empty()).then(|| self.topic(&cursor.topic));
        let topic = topic.flatten().filter(is_traced);
        let Ok(stream) = self.partition(topic.as_ref(), cursor.partition, Topic::may_read) else {
            return Vec::new();
        };
        let mut sampled = found.records.iter().filter_map(|record| {
            let headers = || record.headers.iter();
            Some(SampledDelivery {
                context: sampled_context(record.key.as_deref(), || {
                    headers().map(|header| (&header.name[..], header.value.as_deref()))
                })?,
                stream: stream.clone(),
                seq: record.offset as u64 + 1,
                // Use the record's timestamp, because only the partition's leader knows the commit time.
                stored_ns: u64::try_from(record.timestamp_ms)
                    .map_or(u64::MAX, |ms| ms.saturating_mul(1_000_000)),
            })
        });
        let deliveries = sampled.by_ref().take(MAX_SAMPLED_RECORDS).collect();
        DropReason::FanOut.report(sampled.count() as u64);
        deliveries
    }

    /// Makes the span of a delivery to this scope's client. `group` is empty if it is unknown.
    pub fn trace_delivery(&self, delivery: &SampledDelivery, group: &str) {
        let SampledDelivery { stream, seq, .. } = delivery;
        if let Some(span) = stream.delivery_span(&delivery.context, *seq, delivery.stored_ns) {
            let key = self.client.key(stream.id(), *seq);
            self.store.traced_fetches.lock().insert(key, span.as_parent());
            self.client
                .describe(span)
                .text(Text::ConsumerGroup, group)
                .finish();
        }
    }

    /// Makes a span for each record that this node has delivered to the client, and that its share group has settled.
    pub(crate) fn trace_settlement(&self, share: &Share, settlement: &Settlement) {
        let operation = match settlement.verdict {
            Verdict::Accept => Operation::Ack,
            Verdict::Release => Operation::Nack,
            Verdict::Reject => Operation::Reject,
            Verdict::Renew | Verdict::Gap | Verdict::Unsent => return,
        };
        let stream = share.stream();
        let key = |seq: &u64| self.client.key(stream.id(), *seq);
        let keys = key(settlement.seqs.start())..=key(settlement.seqs.end());
        let settled = self.store.traced_fetches.lock().take(keys);
        for ((_, _, seq), delivery) in settled {
            if let Some(span) = stream.span(operation, &delivery, seq) {
                self.client
                    .describe(span)
                    .text(Text::ConsumerGroup, share.group())
                    .finish();
            }
        }
    }
}

/// Makes an acknowledgement span for each record below a committed offset that this node has delivered to the client.
pub(crate) fn trace_offset_commit(store: &Topics, commit: &TraceCommitRequest) {
    let client = Client {
        protocol: &commit.protocol,
        id: &commit.client_id,
        ..Client::default()
    };
    let started_ns = telemetry::now().saturating_sub(commit.duration_ns);
    for (&partition, &offset) in &commit.offsets {
        let partition = StreamId(partition);
        let (Some(stream), Ok(last_seq)) = (store.streams.by_id(partition), u64::try_from(offset)) else {
            continue;
        };
        let keys = client.key(partition, 0)..=client.key(partition, last_seq);
        let settled = store.traced_fetches.lock().take(keys);
        for ((_, _, seq), delivery) in settled {
            if let Some(span) = stream.span(Operation::Ack, &delivery, seq) {
                let span = client.describe(span).text(Text::ConsumerGroup, &commit.group);
                span.since(started_ns).finish();
            }
        }
    }
}

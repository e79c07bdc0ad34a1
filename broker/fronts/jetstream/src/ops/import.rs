//! `STREAM.IMPORT`, which a migration uses to fill a stream that is marked as importing. Requests are idempotent.
//!
//! The body is an [`ImportHeader`] on one line, followed by messages: a [`MessageHeader`] on one line, and then the message's
//! subject, headers and payload.

use std::collections::BTreeSet;

use mainstem_core::subject::{is_reserved, is_valid_filter};
use mainstem_record::{Native, Record};
use mainstem_routing::sources::{filters, hold_name, imported_conditions, source_id};
use mainstem_streams::command::{Conditions, ForwardingLink, Import, SeqPair, SourceSeq};
use mainstem_streams::config::{self, DeliverPolicy, Retention, StreamConfig, StreamSource};
use mainstem_streams::{Error, StoreBatch, StreamRef, TrustedClock};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Context;
use crate::error::ApiError;
use crate::json::consumer::ConsumerConfig;
use crate::json::info::Success;
use crate::json::time::Time;
use crate::json::version;

/// Maximum time by which the origin server's clock may be ahead of this node's. A stream's timestamps must ascend, and moving
/// the stream would carry a future timestamp over to a whole Raft group.
const MAX_SKEW_NS: u64 = 60_000_000_000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ImportHeader {
    /// The sequence preceding the first message.
    previous: u64,
    /// Ranges of sequences to remove, both ends included.
    deleted: Vec<(u64, u64)>,
    sources: Vec<SourcePosition>,
    consumer: Option<ImportedConsumer>,
    schedules: Option<Schedules>,
    hold: Option<HoldingConsumer>,
}

impl ImportHeader {
    fn changes_messages(&self) -> bool {
        !self.deleted.is_empty() || self.schedules.is_some()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Schedules {
    /// Scheduled messages due up to this time have already fired on the origin server.
    fired_until: Time,
    /// The sequence of each schedule, and the `Nats-Schedule-Next` of its latest stored copy.
    next: Vec<(u64, Option<Time>)>,
}

/// The consumer on the origin server through which `stream` mirrors or sources this stream.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HoldingConsumer {
    stream: String,
    consumer: ImportedConsumer,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MessageHeader {
    seq: u64,
    time: Time,
    /// Lengths of the subject, headers and payload. If absent, the item only raises the last sequence.
    sizes: Option<[usize; 3]>,
}

/// The last message that a source has copied.
#[derive(Deserialize)]
struct SourcePosition {
    index: usize,
    seq: u64,
    time: Time,
}

/// A consumer and its acknowledgement floor.
#[derive(Deserialize)]
struct ImportedConsumer {
    config: ConsumerConfig,
    created: Time,
    stream_seq: u64,
    consumer_seq: u64,
}

fn invalid(reason: impl Into<String>) -> ApiError {
    ApiError::new(400, 10003, reason)
}

pub(super) async fn import(context: &Context<'_>, name: &str) -> Result<Success, ApiError> {
    let streams = context.streams;
    let stream = streams.find(context.account, name)?;
    let config = streams
        .config(context.account, name)
        .ok_or(Error::StreamNotFound)?;
    let mut body = context.body();
    let head: ImportHeader = read_json_line(&mut body)?;
    // A fully imported stream can still get a holding consumer for a stream that is still importing. The state machine refuses
    // messages and other consumers for it.
    let holder = head
        .hold
        .as_ref()
        .and_then(|hold| streams.config(context.account, &hold.stream));
    let is_for_holder =
        holder.as_ref().is_some_and(|holder| holder.is_importing()) && !head.changes_messages();
    if !config.is_importing() && !is_for_holder {
        return Err(ApiError::invalid_stream("stream is not being migrated"));
    }
    let batch = build_batch(context.streams.clock(), &stream, &config, &head, body)?;
    if let Some(refusal) = batch.store().await?.into_iter().next() {
        return Err(refusal.into());
    }
    if !head.deleted.is_empty() {
        streams.compact(stream.id(), head.deleted, &[]).await?;
    }
    if let Some(consumer) = head.consumer {
        import_consumer(context, &stream, consumer).await?;
    }
    if let Some(Schedules { fired_until, next }) = head.schedules {
        let next: Vec<_> = next
            .into_iter()
            .map(|(seq, time)| (seq, time.map(|time| time.0)))
            .collect();
        streams
            .publishing()
            .resume_schedules(&stream, &next, fired_until.0)
            .await?;
    }
    if let Some(hold) = head.hold.filter(|_| config.retention != Retention::Limits) {
        let holder = holder.ok_or(Error::StreamNotFound)?;
        import_holding_consumers(context, &stream, &holder, hold.consumer).await?;
    }
    Ok(Success::DONE)
}

fn read_json_line<T: DeserializeOwned>(body: &mut &[u8]) -> Result<T, ApiError> {
    let end = memchr::memchr(b'\n', body).map_or(body.len(), |at| at + 1);
    serde_json::from_slice(read_bytes(body, end)?).map_err(ApiError::invalid_json)
}

fn read_bytes<'a>(body: &mut &'a [u8], bytes: usize) -> Result<&'a [u8], ApiError> {
    body.split_off(..bytes)
        .ok_or_else(|| invalid("a message is truncated"))
}

fn build_batch(
    clock: &TrustedClock,
    stream: &StreamRef,
    config: &StreamConfig,
    head: &ImportHeader,
    mut body: &[u8],
) -> Result<StoreBatch, ApiError> {
    let mut batch = StoreBatch::new(stream);
    let mut previous = head.previous;
    let latest_ns = clock.wall_ns() + MAX_SKEW_NS;
    while !body.is_empty() {
        let MessageHeader {
            seq,
            time: Time(timestamp_ns),
            sizes,
        } = read_json_line(&mut body)?;
        if seq <= previous {
            return Err(invalid("sequences must ascend"));
        }
        if timestamp_ns > latest_ns {
            return Err(invalid(format!(
                "message {seq} is from the future: check the clocks"
            )));
        }
        let block;
        let properties;
        let mut import = Import {
            previous,
            seq,
            timestamp_ns,
            ..Import::default()
        };
        if let Some([subject, headers, payload]) = sizes {
            let subject = read_bytes(&mut body, subject)?;
            let headers = read_bytes(&mut body, headers)?;
            let payload = read_bytes(&mut body, payload)?;
            if !is_valid_filter(subject)
                || is_reserved(subject)
                || subject.iter().any(|byte| b" \t\r\n".contains(byte))
            {
                return Err(invalid(format!(
                    "message {seq} has an invalid or reserved subject"
                )));
            }
            // Encode as for a publish, so that no header is mistaken for another protocol's property.
            block = mainstem_message::nats::encode(headers);
            let headers = &block[..];
            import.conditions = imported_conditions(config, headers, timestamp_ns);
            properties = mainstem_streams::timed::imported_properties(config, headers, clock.wall_ns());
            import.record = Some(Record::Native(Native {
                subject,
                headers,
                properties: &properties,
                payload,
                ..Native::default()
            }));
        }
        batch.push(&import);
        previous = seq;
    }
    for position in &head.sources {
        let source = config
            .sources
            .get(position.index)
            .ok_or_else(|| invalid("no such source"))?;
        let seq = SourceSeq {
            seq: position.seq,
            stored_ns: position.time.0.min(latest_ns),
        };
        let link = Some(ForwardingLink {
            source: source_id(source),
            previous: SourceSeq::default(),
            seq,
        });
        batch.push(&Import {
            previous,
            conditions: Conditions {
                link,
                ..Conditions::default()
            },
            ..Import::default()
        });
    }
    Ok(batch)
}

async fn import_consumer(
    context: &Context<'_>,
    stream: &StreamRef,
    consumer: ImportedConsumer,
) -> Result<(), ApiError> {
    let mut config = config::ConsumerConfig::from(consumer.config).with_owner(None);
    if config.is_durable() {
        config.name = config.durable.clone();
    }
    if config.name.is_empty()
        || config
            .name
            .contains(['/', '\\', '.', '*', '>', ' ', '\t', '\r', '\n'])
    {
        return Err(invalid("the consumer needs a valid name"));
    }
    if is_reserved(config.deliver_subject.as_bytes()) {
        return Err(ApiError::unsupported_consumer_config(
            "the deliver subject is reserved",
        ));
    }
    version::set_consumer_api_level(&mut config);
    let next_seq = first_unacked_seq(context, stream, &config, consumer.created, consumer.stream_seq).await?;
    let position = SeqPair {
        consumer: consumer.consumer_seq,
        stream: next_seq.saturating_sub(1),
    };
    Ok(context
        .streams
        .consumers()
        .import(stream, config, consumer.created.0, position)
        .await?)
}

/// Creates the consumers that retain this stream's messages for a mirror or source, at the position of the origin server's
/// consumer. The copying task then acknowledges the messages that are already copied. If that task created the consumers itself,
/// they would start after those messages and leave them in the stream.
async fn import_holding_consumers(
    context: &Context<'_>,
    stream: &StreamRef,
    holder: &StreamConfig,
    consumer: ImportedConsumer,
) -> Result<(), ApiError> {
    let config = config::ConsumerConfig::from(consumer.config);
    let selected: BTreeSet<_> = config.filters().filter(|filter| !filter.is_empty()).collect();
    let is_served = |source: &&StreamSource| {
        *source.name == **stream.name()
            && source.consumer.is_none()
            && source.external.is_none()
            && BTreeSet::from_iter(filters(source)) == selected
    };
    let sources: Vec<_> = holder.origins().filter(is_served).collect();
    if sources.is_empty() {
        return Err(Error::StreamNotFound.into());
    }
    let start_seq =
        first_unacked_seq(context, stream, &config, consumer.created, consumer.stream_seq).await?;
    if consumer.stream_seq
        > context
            .streams
            .reads()
            .bounds(context.account, stream.name())?
            .last_seq
    {
        return Err(ApiError::invalid_stream(
            "the consumer's position is beyond the stream's last sequence",
        ));
    }
    for source in sources {
        let filters = filters(source).into_iter().map(Box::from).collect();
        let hold = config::ConsumerConfig::for_holder(
            &hold_name(&holder.name, holder, source),
            &holder.name,
            filters,
        );
        context
            .streams
            .consumers()
            .create_hold(stream, hold, start_seq)
            .await?;
    }
    Ok(())
}

/// The first sequence that a consumer has not acknowledged.
async fn first_unacked_seq(
    context: &Context<'_>,
    stream: &StreamRef,
    config: &config::ConsumerConfig,
    created: Time,
    floor: u64,
) -> Result<u64, Error> {
    let seq_at = |ns: u64| context.streams.reads().seq_at(context.account, stream.name(), ns);
    // nats-server reports no ack floor for a replicated consumer before its first acknowledgement.
    Ok(match (floor, config.deliver_policy) {
        (0, DeliverPolicy::New) => seq_at(created.0).await?,
        (0, DeliverPolicy::ByStartTime) => {
            seq_at(config.opt_start_time_ns.unwrap_or(0).max(0).unsigned_abs()).await?
        }
        (0, DeliverPolicy::ByStartSequence) => config.opt_start_seq.min(seq_at(u64::MAX).await?),
        (floor, _) => floor.saturating_add(1),
    })
}

//! Recovers the positions of a stream's sources. nats-server does not report them, so they are derived from:
//!
//! - The header of the source's last stored message, which gives a lower bound.
//! - The number of sequences deleted after that message, which limits how many more messages it can have copied.
//! - The source's lag: the number of messages that it has not copied.
//!
//! If the position remains ambiguous, a message is copied again rather than skipped, and a note reports this.

use std::time::Duration;

use anyhow::Result;
use mainstem_record::headers::value;
use mainstem_streams_model::config::SubjectTransform;
use mainstem_streams_model::matching::Filters;
use serde_json::{Value, json};

use super::api::{self, exceeds, parse_unix_nanos, quoted};
use super::consumers;
use super::reader::{Message, Reader};
use super::stream::{Migration, Snapshot, StreamTask};
use crate::jetstream::{SourceInfo, StreamConfig, StreamInfo, StreamSource, Transform};

/// Wait before reading a source's lag. After a refused message, a source retries in about 2 s and only then updates its lag.
const LAG_UPDATE_DELAY: Duration = Duration::from_secs(4);
/// A source counts as active if its origin contacted it within this time. Heartbeats arrive every second.
const MAX_IDLE_NS: i64 = 3_000_000_000;
/// Messages by which nats-server may understate a source's lag: it omits the message that the destination refused, and one more.
const UNREPORTED_LAG: u64 = 2;
/// Maximum assumed clock skew between the origin's nodes.
const MAX_CLOCK_SKEW_NS: u64 = 1_000_000_000;
/// Upper bound on the bytes that a stream charges for a message and its source header, excluding the names in the header.
const MESSAGE_OVERHEAD_BYTES: usize = 96;

/// A source's last stored message.
#[derive(Clone, Copy, Default)]
struct LastStored {
    /// Its sequence in the source.
    source_seq: u64,
    time_ns: u64,
    /// Number of deleted sequences before it in the destination stream.
    deleted_before: u64,
}

struct Source<'a> {
    config: &'a StreamSource,
    /// The source's filters and transform destinations, formatted as in the `Nats-Stream-Source` header.
    selection: String,
    stored: LastStored,
}

pub(super) struct Sources<'a> {
    sources: Vec<Source<'a>>,
    messages: u64,
}

fn filters(source: &StreamSource) -> Vec<&str> {
    let transforms = source.subject_transforms.iter().map(|transform| &transform.src);
    transforms
        .chain([&source.filter_subject])
        .map(String::as_str)
        .filter(|filter| !filter.is_empty())
        .collect()
}

fn format_selection(source: &StreamSource) -> String {
    let or_all = |part: &str| if part.is_empty() { ">" } else { part }.to_owned();
    let transforms = source.subject_transforms.iter();
    let destinations: Vec<_> = transforms.map(|transform| or_all(&transform.dest)).collect();
    format!(
        "{} {}",
        or_all(&filters(source).join("\x0c")),
        or_all(&destinations.join("\x0c"))
    )
}

impl<'a> Sources<'a> {
    pub(super) fn new(config: &'a StreamConfig) -> Self {
        let source = |config| Source {
            config,
            selection: format_selection(config),
            stored: LastStored::default(),
        };
        Self {
            sources: config.sources.iter().map(source).collect(),
            messages: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// Records a message. Call it for each of the stream's messages, in order.
    pub(super) fn observe(&mut self, message: &Message) -> Result<()> {
        self.messages += 1;
        let headers = message.headers()?;
        let header = String::from_utf8_lossy(value(&headers, "Nats-Stream-Source").unwrap_or_default());
        let mut fields = header.split(' ');
        let name = fields.next().and_then(|name| name.split(":C=").next());
        let Some(source_seq) = fields.next().and_then(|seq| seq.parse().ok()) else {
            return Ok(());
        };
        // Before version 2.10, the header ended here.
        let selection = fields.take(2).collect::<Vec<_>>().join(" ");
        let mut matching = self.sources.iter_mut().filter(|source| {
            name == Some(source.config.name.as_str())
                && source.config.external.is_none()
                && (selection.is_empty() || selection == source.selection)
        });
        if let (Some(source), None) = (matching.next(), matching.next()) {
            source.stored = LastStored {
                source_seq,
                time_ns: message.time_ns(),
                deleted_before: message.seq - self.messages,
            };
        }
        Ok(())
    }

    /// Computes the source positions for `STREAM.IMPORT`. They are valid only if the stream does not grow meanwhile.
    pub(super) async fn positions(
        &self,
        migration: &Migration<'_>,
        task: &StreamTask<'_>,
        snapshot: &Snapshot,
        notes: &mut Vec<String>,
    ) -> Result<Vec<Value>> {
        let deleted = snapshot.info.state.last_seq - self.messages;
        let mut positions = Vec::new();
        for (index, source) in self.sources.iter().enumerate() {
            // The target derives the position in another domain from the headers.
            if source.config.external.is_some() {
                continue;
            }
            let Some(origin) = migration.snapshot(task.origin, &source.config.name).await? else {
                continue;
            };
            let search = PositionSearch {
                task,
                source,
                destination: snapshot,
                upstream: &origin,
                deleted: deleted - source.stored.deleted_before,
            };
            if let Some((seq, time)) = search.run(notes).await? {
                positions.push(json!({"index": index, "seq": seq, "time": time}));
            }
        }
        Ok(positions)
    }
}

/// Iterates over the upstream messages that a source may have copied: those that match its filters and follow its last stored
/// message.
struct Candidates<'a> {
    reader: Reader<'a>,
    filters: Filters,
    stored: LastStored,
    start_ns: u64,
}

impl Candidates<'_> {
    async fn next(&mut self) -> Result<Option<Message>> {
        while let Some(message) = self.reader.next().await? {
            let time_ns = message.time_ns();
            let is_covered = message.seq <= self.stored.source_seq && time_ns <= self.stored.time_ns;
            if !is_covered && time_ns >= self.start_ns && self.filters.matches(message.subject.as_bytes()) {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }
}

/// Finds the last message that one source has copied.
struct PositionSearch<'a> {
    task: &'a StreamTask<'a>,
    source: &'a Source<'a>,
    destination: &'a Snapshot,
    upstream: &'a Snapshot,
    /// Number of destination sequences deleted after the source's last stored message.
    deleted: u64,
}

impl PositionSearch<'_> {
    /// Returns the sequence and time of the last copied message. With `None`, the target keeps the position that it derived from
    /// the headers.
    async fn run(&self, notes: &mut Vec<String>) -> Result<Option<(u64, String)>> {
        let mut left = 0_u64;
        let mut candidates = self.candidates().await?;
        while candidates.next().await?.is_some() {
            left += 1;
        }
        let mut copied = None;
        let mut deleted = self.deleted;
        let lag = if left > 0 { self.lag().await? } else { None };
        if let Some(lag) = lag {
            let mut candidates = self.candidates().await?;
            while let Some(message) = candidates.next().await?
                && self.was_copied(&message, lag, left, deleted).await?
            {
                left = left.saturating_sub(1);
                deleted = deleted.saturating_sub(1);
                copied = Some((message.seq, message.time));
            }
        }
        if left > 0 {
            let mut note = format!(
                "source {} has {left} messages left to copy",
                quoted(&self.source.config.name)
            );
            if deleted > 0 {
                note += &format!(
                    "; its position is not reported, so up to {} of them may be repeats",
                    left.min(deleted)
                );
            }
            notes.push(note);
        }
        // The stored message's time comes from the destination's node, whose clock may be behind the upstream node's. So use the
        // upstream's last timestamp.
        let is_header_last =
            self.source.stored.source_seq > 0 && !self.is_recreated() && (left == 0 || deleted == 0);
        let last_time = &self.upstream.info.state.last_ts;
        Ok(copied.or_else(|| is_header_last.then(|| (self.source.stored.source_seq, last_time.to_owned()))))
    }

    /// Whether the upstream stream was created after the source's last stored message, so that it may have reused sequences.
    fn is_recreated(&self) -> bool {
        parse_unix_nanos(&self.upstream.info.created) > self.source.stored.time_ns
    }

    async fn candidates(&self) -> Result<Candidates<'_>> {
        let Source { config, stored, .. } = *self.source;
        let name = &config.name;
        let mut after = if self.is_recreated() { 0 } else { stored.source_seq };
        let mut start_ns = 0;
        if stored.source_seq == 0 {
            after = config.opt_start_seq.saturating_sub(1);
            start_ns = config.opt_start_time.as_deref().map_or(0, parse_unix_nanos);
        }
        let mut filters = Filters::new(filters(config));
        if let Some(named) = config
            .consumer
            .as_ref()
            .and_then(|consumer| consumer.name.as_ref())
        {
            let consumers = consumers::list(self.task.origin, name).await?;
            if let Some(consumer) = consumers.iter().find(|consumer| consumer.name == *named) {
                filters = Filters::new(consumer.config.filters());
                after = after.max(consumers::ack_floor(consumer).stream_seq);
            }
        }
        let last_seq = self.upstream.info.state.last_seq;
        Ok(Candidates {
            reader: Reader::new(self.task.origin, name, after, last_seq, self.task.max_window),
            filters,
            stored,
            start_ns,
        })
    }

    /// Returns the source's lag, after waiting for it to reflect both snapshots. `None` if the source is inactive or failing.
    async fn lag(&self) -> Result<Option<u64>> {
        tokio::time::sleep_until(self.destination.taken.max(self.upstream.taken) + LAG_UPDATE_DELAY).await;
        let config = self.source.config;
        let info = api::info(self.task.origin, self.task.stream).await?;
        let statuses = info.sources.iter().filter(|SourceInfo { source, .. }| {
            source.name == config.name && source.external.is_none() && filters(source) == filters(config)
        });
        let lag = |status: &SourceInfo| {
            let is_active = matches!(status.active, Some(0..MAX_IDLE_NS));
            (is_active && status.error.is_none()).then_some(status.lag)
        };
        let lags: Option<Vec<_>> = statuses.map(lag).collect();
        Ok(lags.and_then(|lags| lags.into_iter().max()))
    }

    /// Whether the source has certainly copied `message`. `left` is the number of candidates from this one on; `deleted` is the
    /// number of deleted destination sequences that they may have occupied.
    async fn was_copied(&self, message: &Message, lag: u64, left: u64, deleted: u64) -> Result<bool> {
        let last_stored_ns = parse_unix_nanos(&self.destination.info.state.last_ts);
        if message.time_ns() > last_stored_ns.saturating_add(MAX_CLOCK_SKEW_NS) {
            return Ok(false);
        }
        let may_be_waiting = left <= lag.saturating_add(UNREPORTED_LAG);
        if deleted > 0 && !may_be_waiting {
            return Ok(true);
        }
        // A duplicate is skipped without taking a sequence.
        let is_explained = deleted > 0 || value(&message.headers()?, "Nats-Msg-Id").is_some();
        // With zero lag, the message is uncopied only if the destination refused it.
        Ok(is_explained && lag == 0 && !self.may_be_refused(message).await?)
    }

    /// Whether the destination's limits, as of its snapshot, may have refused the message.
    async fn may_be_refused(&self, message: &Message) -> Result<bool> {
        let StreamInfo { config, state, .. } = &self.destination.info;
        let subject = self.stored_subject(&message.subject);
        let names = [
            self.source.config.name.as_str(),
            &self.source.selection,
            &message.subject,
            &subject,
        ]
        .concat();
        let size =
            (message.headers()?.len() + message.payload()?.len() + names.len() + MESSAGE_OVERHEAD_BYTES)
                as u64;
        if exceeds(size, config.max_msg_size) || exceeds(size, config.max_bytes) {
            return Ok(true);
        }
        if config.discard != "new" {
            return Ok(false);
        }
        if exceeds(state.messages + 1, config.max_msgs) || exceeds(state.bytes + size, config.max_bytes) {
            return Ok(true);
        }
        if !config.discard_new_per_subject {
            return Ok(false);
        }
        let request = json!({"subjects_filter": subject});
        let info: StreamInfo = api::call(
            self.task.origin,
            &format!("STREAM.INFO.{}", self.task.stream),
            &request,
        )
        .await?;
        // If the message count changed since the snapshot, the subject may have been full then.
        let has_changed = info.state.messages != state.messages;
        let stored = info.state.subjects.get(&subject).copied().unwrap_or(0);
        Ok(has_changed || exceeds(stored + 1, config.max_msgs_per_subject))
    }

    /// Returns the subject after applying the source's first matching transform, and then the destination stream's transform.
    fn stored_subject(&self, subject: &str) -> String {
        let apply = |transform: &Transform, subject: &str| {
            let transformed =
                SubjectTransform::new(&*transform.src, &*transform.dest).apply(subject.as_bytes());
            transformed.and_then(|subject| String::from_utf8(subject).ok())
        };
        let mut transforms = self.source.config.subject_transforms.iter();
        let subject = transforms
            .find_map(|transform| apply(transform, subject))
            .unwrap_or_else(|| subject.to_owned());
        let transform = self.destination.info.config.subject_transform.as_ref();
        transform
            .and_then(|transform| apply(transform, &subject))
            .unwrap_or(subject)
    }
}

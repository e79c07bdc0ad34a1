//! Finishes the records that a share group has rejected or that have reached its delivery limit (KIP-1191).
//!
//! A task on the partition's leader archives such a record only after the group's dead-letter topic has stored its letter. Each
//! letter has a message ID, so that a retry within the topic's duplicate window is not stored twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_core::auth::Principal;
use mainstem_core::retry::LogThrottle;
use mainstem_routing::supervisor::{BACKOFF, LOG_INTERVAL};
use mainstem_streams::DeadLetterCause;
use mainstem_streams::share::{DeadRecord, MAX_DEAD_RECORDS, Share};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use wire_kafka::{BatchBuilder, ErrorCode, RecordContents};

use crate::error::{Refused, describe, plain};
use crate::records::convert::offset_of;
use crate::records::{Cursor, Record};
use crate::scope::Scope;
use crate::service::{Topics, count};
use crate::settings::group::GroupSettings;
use crate::settings::{self, DEAD_LETTERS_ENABLED};
use crate::topic::{self, Topic};

const HEADER_PREFIX: &str = "__dlq.errors.";
/// Bytes of records that one attempt reads to copy them.
const READ_BYTES: usize = 1 << 20;
/// Pause after a few dropped records were logged, so that a stream of rejections takes few lines.
const DROP_LOG_INTERVAL: Duration = Duration::from_millis(200);
/// Refusals are logged only this long after the first, so that a short leader change is not.
const REFUSAL_LOG_DELAY: Duration = Duration::from_secs(1);
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// A dead-letter topic, and the principal that writes to it.
pub(super) struct Destination {
    owner: Principal,
    pub(super) topic: Topic,
}

/// Why a group may not both read `topic` and send dead letters to it.
pub(super) fn cycle_reason(topic: &str) -> String {
    format!("a group cannot read its own dead-letter topic {topic}: each failed letter would cause another")
}

/// Checks that the group's dead-letter topic exists and has opted in, and that the owner of the setting may write to it.
pub(super) fn destination(
    store: &Topics,
    account: &str,
    settings: &GroupSettings,
) -> Result<Destination, Refused> {
    let name = settings.dead_letter_topic().unwrap_or_default();
    let denied = || {
        let reason = format!("the user who sets the dead-letter topic must be allowed to write to {name}");
        (ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason)
    };
    let owner = store
        .routes
        .owner(account, settings.owner.as_deref())
        .ok_or_else(denied)?;
    let reason = match Topic::find(&store.streams, account, name) {
        Some(topic) if !topic.may_write(&owner) => return Err(denied()),
        Some(topic) if settings::accepts_dead_letters(&topic.config) => {
            return Ok(Destination { owner, topic });
        }
        Some(_) => format!("the dead-letter topic {name} needs the setting {DEAD_LETTERS_ENABLED}=true"),
        None => format!("the dead-letter topic {name} does not exist"),
    };
    Err((ErrorCode::INVALID_CONFIG, reason))
}

/// Runs a task for each share consumer that has dead records.
pub(crate) async fn supervise(store: Arc<Topics>) {
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            shares = store.streams.consumers().await_dead_records() => for share in shares {
                tasks.spawn(finish_dead_records(Arc::clone(&store), share));
            },
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Runs until the consumer has no dead records, or another node leads its partition. It goes round the records, so that one that
/// the destination refuses does not hold up the others.
async fn finish_dead_records(store: Arc<Topics>, share: Share) {
    let (account, stream) = (&**share.stream().account(), share.stream().name());
    let (topic, partition) = topic::partition_of(stream).unwrap_or_default();
    let source = Source {
        store: &store,
        share: &share,
        topic: &topic,
        partition,
    };
    let mut backoff = BACKOFF;
    let mut throttle = LogThrottle::default();
    let mut logged_reason = None;
    let mut first_refused_at = None;
    let mut after_seq = 0;
    while let Some(dead) = share.dead_records(after_seq).await {
        let settings = GroupSettings::from_consumer_config(&dead.config);
        let outcomes = match settings.dead_letter_topic() {
            Some(_) => source.store_letters(&settings, &dead.records).await,
            None => source.log_dropped(&dead.records),
        };
        let mut finished = Vec::new();
        let mut first_refusal = None;
        for (record, outcome) in dead.records.iter().zip(outcomes) {
            after_seq = record.seq;
            match outcome {
                Ok(()) => {
                    finished.push(record.seq);
                    source.count_archived(record, &settings);
                }
                Err(refusal) => first_refusal = first_refusal.or(Some((record.seq, refusal))),
            }
        }
        if let Some((seq, refusal)) = first_refusal
            && first_refused_at.get_or_insert_with(Instant::now).elapsed() >= REFUSAL_LOG_DELAY
        {
            let reason = describe(refusal);
            if throttle.should_log(LOG_INTERVAL) || logged_reason.as_ref() != Some(&reason) {
                let (group, offset) = (share.group(), offset_of(seq));
                tracing::warn!(
                    account,
                    group,
                    topic,
                    partition,
                    offset,
                    reason,
                    "cannot store a dead letter; the record stays unfinished"
                );
            }
            logged_reason = Some(reason);
        }
        if finished.is_empty() {
            backoff.wait().await;
        } else {
            share.archive(finished);
            backoff.reset();
        }
        if settings.dead_letter_topic().is_none() && dead.records.len() < MAX_DEAD_RECORDS {
            sleep(DROP_LOG_INTERVAL).await;
        }
    }
    if logged_reason.is_some() {
        tracing::info!(
            account,
            group = share.group(),
            topic,
            partition,
            "no dead letters wait on this node any more"
        );
    }
}

/// The partition that dead records come from.
struct Source<'a> {
    store: &'a Topics,
    share: &'a Share,
    topic: &'a str,
    partition: i32,
}

impl Source<'_> {
    fn log_dropped(&self, records: &[DeadRecord]) -> Vec<Result<(), Refused>> {
        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for record in records {
            by_reason
                .entry(record.cause.reason())
                .or_default()
                .push(offset_of(record.seq));
        }
        for (reason, offsets) in by_reason {
            tracing::warn!(
                account = &**self.share.stream().account(),
                group = self.share.group(),
                topic = self.topic,
                partition = self.partition,
                ?offsets,
                reason,
                "a share group without a dead-letter topic has given up on records"
            );
        }
        vec![Ok(()); records.len()]
    }

    fn count_archived(&self, record: &DeadRecord, settings: &GroupSettings) {
        let counts = &self.store.counts;
        match record.cause {
            DeadLetterCause::Rejected => count(&counts.share_rejected, 1),
            _ => count(&counts.share_exhausted, 1),
        }
        match settings.dead_letter_topic() {
            Some(_) => count(&counts.share_dead_letters, 1),
            None => count(&counts.share_dropped, 1),
        }
    }

    /// Stores the letters of the first records, and returns their outcomes. There is at least one.
    #[crate::boxed]
    async fn store_letters(
        &self,
        settings: &GroupSettings,
        records: &[DeadRecord],
    ) -> Vec<Result<(), Refused>> {
        let account = self.share.stream().account();
        let name = settings.dead_letter_topic().unwrap_or_default();
        if name == self.topic {
            return vec![Err((ErrorCode::INVALID_CONFIG, cycle_reason(name)))];
        }
        let _permit = self.store.dead_letter_attempts.acquire(account, name).await;
        let destination = match destination(self.store, account, settings) {
            Ok(destination) => destination,
            Err(refusal) => return vec![Err(refusal)],
        };
        let scope = Scope {
            writes_dead_letters: true,
            ..self.store.scope(&destination.owner)
        };
        let mut originals = Vec::new();
        let mut end_offset = i64::MAX;
        if settings.copies_records() {
            let cursor = Cursor {
                topic: self.topic.to_owned(),
                partition: self.partition,
                offset: offset_of(records[0].seq),
            };
            let found = scope.peek(&[cursor], READ_BYTES).await.pop().unwrap_or_default();
            if found.error != 0 || found.next_offset <= offset_of(records[0].seq) {
                let reason = describe(plain(ErrorCode(found.error as i16)));
                return vec![Err((
                    ErrorCode::INVALID_REQUEST,
                    format!("cannot read the record: {reason}"),
                ))];
            }
            (originals, end_offset) = (found.records, found.next_offset);
        }
        let mut writes = Vec::new();
        let mut without_original = Vec::new();
        for record in records
            .iter()
            .take_while(|record| offset_of(record.seq) < end_offset)
        {
            let index = originals.binary_search_by_key(&offset_of(record.seq), |original| original.offset);
            let original = index.ok().map(|index| &originals[index]);
            if original.is_none() && settings.copies_records() {
                without_original.push(writes.len());
            }
            writes.push(self.store_letter(&scope, &destination.topic, record, original));
        }
        let outcomes = join_all(writes).await;
        without_original.retain(|&index| outcomes[index].is_ok());
        if !without_original.is_empty() {
            let offsets = Vec::from_iter(
                without_original
                    .iter()
                    .map(|&index| offset_of(records[index].seq)),
            );
            tracing::warn!(
                account = &**account,
                group = self.share.group(),
                topic = self.topic,
                partition = self.partition,
                ?offsets,
                "stored dead letters without copies: their records were removed, cannot be decoded, or may not be read"
            );
        }
        outcomes
    }

    async fn store_letter(
        &self,
        scope: &Scope<'_>,
        destination: &Topic,
        record: &DeadRecord,
        original: Option<&Record>,
    ) -> Result<(), Refused> {
        let letter = self.build_letter(record, original);
        let id = format!(
            "dlq/{}/{}/{}",
            self.share.stream().id().0,
            record.seq,
            self.share.group()
        );
        let partition = self.partition % destination.partitions as i32;
        let deadline = Instant::now() + STORE_TIMEOUT;
        let stored = scope.append_once(&destination.name, partition, &letter, id.as_bytes(), deadline);
        match timeout_at(deadline, stored).await {
            Ok(stored) => stored.map_err(|refusal| (refusal.error, refusal.reason)),
            Err(_) => Err((
                ErrorCode::REQUEST_TIMED_OUT,
                "the dead-letter topic did not answer".to_owned(),
            )),
        }
    }

    /// Encodes a batch of one record, which has KIP-1191's headers after those of the original.
    fn build_letter(&self, record: &DeadRecord, original: Option<&Record>) -> Vec<u8> {
        let message = match record.cause {
            DeadLetterCause::Rejected => "Offset rejected by client.",
            _ => "Offset delivery count exceeded the threshold.",
        };
        let context = [
            ("topic", self.topic.to_owned()),
            ("partition", self.partition.to_string()),
            ("offset", offset_of(record.seq).to_string()),
            ("group", self.share.group().to_owned()),
            ("delivery.count", record.deliveries.to_string()),
            ("message", message.to_owned()),
        ]
        .map(|(name, value)| (format!("{HEADER_PREFIX}{name}"), value));
        let mut headers = Vec::new();
        for header in original.iter().flat_map(|original| &original.headers) {
            if !header.name.starts_with(HEADER_PREFIX.as_bytes()) {
                headers.push((&header.name[..], header.value.as_deref()));
            }
        }
        headers.extend(
            context
                .iter()
                .map(|(name, value)| (name.as_bytes(), Some(value.as_bytes()))),
        );
        let contents = RecordContents {
            timestamp_ms: self.store.now_ms(),
            key: original.and_then(|original| original.key.as_deref()),
            value: original.and_then(|original| original.value.as_deref()),
            headers: &headers,
        };
        let mut batch = BatchBuilder::new(0);
        batch.push(0, &contents);
        batch.finish()
    }
}

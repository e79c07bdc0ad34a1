//! Returns dead-lettered messages to their original queues.
//!
//! A message is removed only after its copy is committed. The copy's ID is derived from the message, so the destination
//! deduplicates it if an interrupted replay is repeated within its duplicate window.

use std::ops::Range;
use std::slice;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_auth::Actor;
use mainstem_core::auth::{Principal, Role};
use mainstem_message::deaths::Deaths;
use mainstem_queues::{name_of, permissions, stream_name_of, subject_by_priority};
use mainstem_record::{Origin, headers};
use mainstem_streams::{StoredMessage, StreamRef};
use tokio::time::Instant;

use super::entry::is_from_denied_topic;
use super::log::{Log, decode_cursor, encode_cursor};
use super::model::{Replay, Replayed, SourceKind};
use super::{RemoveMessages, authorize, lossy_text};
use crate::{Error, Kind, Result, Service};

const BATCH_SIZE: usize = 256;
/// Time budget per request. Once it is spent, the request returns a cursor instead of starting another batch.
const TIME_BUDGET: Duration = Duration::from_secs(3);
const MAX_REASONS: usize = 10;
const REPLAY_COUNT_HEADER: &str = "x-replay-count";

impl Service {
    pub async fn replay_dead_letters(&self, actor: &Actor, request: &Replay) -> Result<Replayed> {
        let target = request.position.map_or(request.queue.clone(), |position| {
            format!("{} at {}", request.queue, position.0)
        });
        actor
            .change(
                Role::Operator,
                "queue.replay",
                &target,
                self.replay(actor.principal(), request),
            )
            .await
    }

    async fn replay(&self, principal: &Principal, request: &Replay) -> Result<Replayed> {
        let log = self
            .open_log(principal, SourceKind::Queue, &request.queue)
            .await?;
        let mut unread = replay_range(&log, request).await?;
        let mut report = Replayed::default();
        let deadline = Instant::now() + TIME_BUDGET;
        while !unread.is_empty() && Instant::now() < deadline {
            let (mut letters, next) = log.read_stored(unread.start, BATCH_SIZE).await?;
            letters.retain(|letter| letter.seq < unread.end);
            unread.start = next;
            for outcome in self.move_dead_letters(principal, &log.stream, &letters).await? {
                match outcome {
                    Ok(()) => report.replayed += 1,
                    Err(error) if request.position.is_some() => return Err(error),
                    Err(error) => skip(&mut report, error.message),
                }
            }
        }
        if let (Some(position), 0) = (request.position, report.replayed) {
            return Err(Error::not_found("message", &position.0.to_string()));
        }
        report.cursor =
            (!unread.is_empty()).then(|| encode_cursor(slice::from_ref(&log), &[unread.start, unread.end]));
        Ok(report)
    }

    async fn move_dead_letters(
        &self,
        principal: &Principal,
        source: &StreamRef,
        letters: &[StoredMessage],
    ) -> Result<Vec<Result<()>>> {
        let store = self.store()?;
        if !letters.is_empty() && store.queues.counts(source).await?.unacked > 0 {
            return Err(Kind::Conflict.with(
                "a consumer holds messages of this queue, which would be processed twice: stop it first",
            ));
        }
        let copies: Vec<_> = letters
            .iter()
            .map(|letter| self.copy_dead_letter(principal, source, letter))
            .collect();
        let outcomes = join_all(copies).await;
        let sequences: Vec<_> = letters
            .iter()
            .zip(&outcomes)
            .filter(|(_, outcome)| outcome.is_ok())
            .map(|(letter, _)| letter.seq)
            .collect();
        // Remove the originals, unless the source is a stream queue, which keeps messages after they are read.
        if !sequences.is_empty() && !store.queues.is_stream_queue(source) {
            self.call_leader(
                source,
                &RemoveMessages {
                    stream: source.id().0,
                    sequences,
                },
            )
            .await?;
        }
        Ok(outcomes)
    }

    async fn copy_dead_letter(
        &self,
        principal: &Principal,
        source: &StreamRef,
        letter: &StoredMessage,
    ) -> Result<()> {
        let store = self.store()?;
        let own_name = name_of(source);
        let deaths = Deaths::read(&letter.headers);
        authorize(
            !is_from_denied_topic(letter, principal),
            "read some topics in queue",
            &own_name,
        )?;
        let death = deaths
            .0
            .first()
            .filter(|death| *death.queue != *own_name)
            .ok_or_else(|| Kind::Conflict.with("the message is not a dead letter"))?;
        permissions::publish(principal, "", death.queue.as_bytes())?;
        let queue = self
            .find_stream(principal, &stream_name_of(&death.queue), ("queue", &death.queue))
            .await?;

        let block = deaths.write(
            &letter.headers,
            (&death.exchange, death.routing_keys.first().map_or("", |key| key)),
        );
        let count = headers::value(&block, REPLAY_COUNT_HEADER)
            .and_then(|count| lossy_text(count).parse::<u64>().ok())
            .unwrap_or(0);
        let block = mainstem_message::with_user_headers(
            &block,
            &[(REPLAY_COUNT_HEADER, &count.saturating_add(1).to_string())],
        );
        let subject = subject_by_priority(Some(&store.streams), &queue, mainstem_message::priority(&block));
        // Include the timestamp, because an in-memory queue reuses its sequences after a restart.
        let id = format!("replay.{}.{}.{}", source.id().0, letter.seq, letter.timestamp_ns);
        let mut copy =
            mainstem_queues::build_publish(Origin::AMQP, subject.as_bytes(), &block, &letter.payload);
        copy.conditions.msg_id = id.as_bytes();
        let stored = store
            .streams
            .publishing()
            .store(&queue, &copy)
            .await
            .map_err(Error::from);
        stored
            .map(drop)
            .map_err(|error| error.kind.with(format!("queue {:?}: {error}", death.queue)))
    }
}

/// Returns the sequence range to replay. The first request fixes its end, so that messages that are dead-lettered again are not
/// replayed forever.
async fn replay_range(log: &Log<'_>, request: &Replay) -> Result<Range<u64>> {
    let bounds = log.bounds(None).await?;
    let cursor = request
        .cursor
        .as_deref()
        .map(|cursor| decode_cursor(slice::from_ref(log), cursor))
        .transpose()?;
    match (request.position, cursor.as_deref()) {
        (None, None) => Ok(bounds),
        (Some(position), None) => Ok(position.0..position.0.saturating_add(1).min(bounds.end)),
        (None, Some(&[start, end])) => Ok(start..end.min(bounds.end)),
        _ => Err(Kind::Invalid.with("pass either a position or the cursor of an earlier replay")),
    }
}

fn skip(outcome: &mut Replayed, reason: String) {
    outcome.skipped += 1;
    if outcome.reasons.len() < MAX_REASONS && !outcome.reasons.contains(&reason) {
        outcome.reasons.push(reason);
    }
}

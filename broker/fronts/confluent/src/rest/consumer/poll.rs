//! Polling a consumer instance for records. Positions advance only once the response is complete, so a cancelled poll consumes
//! nothing.

use std::time::Duration;

use front_http_common::ReadPermit;
use mainstem_core::Standing;
use mainstem_topics::Scope;
use mainstem_topics::records::{Cursor, PartitionRecords};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire_kafka::ErrorCode;

use super::instance::{Instance, State};
use super::render::{record_bytes, render};
use super::stored::{Partition, Source};
use crate::rest::coordinator::IDEMPOTENCY_KEY;
use crate::rest::error::{Code, Error, Result};
use crate::rest::request::Context;

const MAX_TIMEOUT_MS: u64 = 300_000;
const MAX_POLL_BYTES: usize = 4 << 20;
/// In-memory copies of each record: as read, as text, and in the response.
const COPIES_PER_RECORD: usize = 3;
/// Delay between reads while a partition is unavailable or `fetch.min.bytes` has not been reached.
const BACKOFF: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct LastPoll {
    idempotency_key: Vec<u8>,
    /// Each partition that the poll advanced, with its previous and new offset.
    advanced: Vec<(Partition, i64, i64)>,
    /// Rotates the partition that is read first.
    rotation: usize,
}

impl Instance {
    pub(crate) async fn poll(
        &self,
        context: &mut Context,
        timeout_ms: u64,
        max_bytes: usize,
    ) -> Result<Vec<u8>> {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms.min(MAX_TIMEOUT_MS));
        let Ok(mut last) = timeout_at(deadline, self.last_poll.lock()).await else {
            return Ok(b"[]".into());
        };
        self.begin_poll(context, &mut last).await?;
        let mut changes = self.changes.subscribe();
        let mut charge = context.caller.charge();
        loop {
            let mut state = self.lock().await?;
            context.caller.refresh()?;
            let budget = context.caller.output_budget();
            let wanted_bytes = COPIES_PER_RECORD * max_bytes.min(MAX_POLL_BYTES);
            let Some(permit) = ReadPermit::acquire(budget, wanted_bytes, Standing::New) else {
                if Instant::now() >= deadline {
                    return Ok(b"[]".into());
                }
                drop(state);
                sleep_until(deadline.min(Instant::now() + BACKOFF)).await;
                continue;
            };
            let max_bytes = permit.max_bytes / COPIES_PER_RECORD;
            let found = self
                .read(context.scope(), &mut state, last.rotation, max_bytes)
                .await?;
            let bytes: usize = found
                .iter()
                .flat_map(|(_, found)| &found.records)
                .map(record_bytes)
                .sum();
            // A read exceeds its limit by up to one record per leader, whose size is known only after decompression.
            if bytes > 2 * MAX_POLL_BYTES {
                charge.set(COPIES_PER_RECORD * bytes);
                if let Err(error) = charge.require_room() {
                    return Err(Code::TOO_MANY_REQUESTS.with_message(error));
                }
            }
            let is_due = Instant::now() >= deadline;
            if bytes > 0 && (is_due || bytes >= self.definition.min_bytes.min(max_bytes)) {
                let scope = context.scope().serving("http", &self.definition.name);
                let mut sampled = Vec::new();
                for (cursor, found) in &found {
                    let deliveries = scope.sampled_deliveries(cursor, found);
                    if !deliveries.is_empty() {
                        sampled.push(((cursor.topic.clone(), cursor.partition), deliveries));
                    }
                }
                let rendered = render(context, self.definition.format, found, max_bytes).await?;
                // The response may end before the records that were read.
                for (partition, deliveries) in sampled.iter().filter(|_| rendered.body.is_ok()) {
                    let end = rendered.positions.iter().find(|(known, _)| known == partition);
                    let end = end.map_or(0, |(_, offset)| *offset);
                    for delivery in deliveries.iter().take_while(|delivery| delivery.offset() < end) {
                        scope.trace_delivery(delivery, &self.definition.group);
                    }
                }
                for (partition, offset) in rendered.positions {
                    if let Some(position) = state.stored.positions.get_mut(&partition) {
                        position.unconfirmed = Some(position.offset);
                        last.advanced.push((
                            partition,
                            std::mem::replace(&mut position.offset, offset),
                            offset,
                        ));
                    }
                }
                return rendered.body;
            } else if is_due {
                return Ok(b"[]".into());
            }
            let is_complete = state
                .assigned
                .as_ref()
                .is_none_or(|assigned| assigned.len() == found.len());
            drop(state);
            let cursors: Vec<_> = found
                .into_iter()
                .map(|(cursor, found)| Cursor {
                    offset: found.next_offset,
                    ..cursor
                })
                .collect();
            charge.set(0);
            drop(permit);
            let principal = context.caller.principal.clone();
            let retry = deadline.min(Instant::now() + BACKOFF);
            let more = async {
                if bytes > 0 {
                    sleep_until(retry).await;
                }
                let until = if is_complete { deadline } else { retry };
                self.topics
                    .scope(&principal)
                    .wait(&cursors, until - Instant::now())
                    .await;
            };
            tokio::select! {
                () = more => {}
                _ = changes.changed() => {}
                changed = context.caller.wait_for_reload() => changed?,
            }
        }
    }

    /// Starts a poll. A new poll confirms the previous one; a retry with the same idempotency key rewinds it.
    async fn begin_poll(&self, context: &Context, last: &mut LastPoll) -> Result<()> {
        let mut state = self.lock().await?;
        let key = context
            .headers
            .get(IDEMPOTENCY_KEY)
            .map(|key| key.as_bytes().to_vec())
            .unwrap_or_default();
        let advanced = std::mem::take(&mut last.advanced);
        if key == last.idempotency_key {
            for (partition, before, after) in advanced {
                if let Some(position) = state
                    .stored
                    .positions
                    .get_mut(&partition)
                    .filter(|position| position.offset == after)
                {
                    position.offset = before;
                }
            }
        } else {
            (last.idempotency_key, last.rotation) = (key, last.rotation.wrapping_add(1));
        }
        state.confirm_last_poll();
        self.auto_commit(context.scope(), &mut state).await;
        Ok(())
    }

    /// Reads the assigned partitions that are available.
    async fn read(
        &self,
        scope: Scope<'_>,
        state: &mut State,
        rotation: usize,
        max_bytes: usize,
    ) -> Result<Vec<(Cursor, PartitionRecords)>> {
        state.error.clone().map_or(Ok(()), Err)?;
        let is_denied = |name: &String| {
            scope
                .topic(name)
                .is_some_and(|topic| !scope.is_permitted(&topic, mainstem_topics::Topic::may_read))
        };
        let denied = match &state.stored.source {
            Source::None => {
                return Err(
                    Code::ILLEGAL_STATE.with_message("the instance has no subscription or assignment")
                );
            }
            Source::Topics(names) => names.iter().any(is_denied),
            Source::Partitions(partitions) => partitions.iter().any(|(name, _)| is_denied(name)),
            Source::Pattern(_) => false,
        };
        if denied {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED.into());
        }
        self.init_positions(scope, state).await?;
        let cursor = |key: &Partition| {
            Some(Cursor {
                topic: key.0.clone(),
                partition: key.1,
                offset: state.position(scope, key)?.offset,
            })
        };
        let mut cursors: Vec<_> = state.assigned.iter().flatten().filter_map(cursor).collect();
        let first = rotation % cursors.len().max(1);
        cursors.rotate_left(first);
        let mut available = Vec::new();
        let mut failure = None;
        for (mut found, cursor) in scope.read(&cursors, max_bytes).await.into_iter().zip(cursors) {
            match ErrorCode(found.error as i16) {
                ErrorCode::NONE => {}
                ErrorCode::OFFSET_OUT_OF_RANGE => {
                    found.next_offset = self
                        .reset_offset(scope, &cursor.topic, cursor.partition, cursor.offset)
                        .await?
                }
                error @ (ErrorCode::KAFKA_STORAGE_ERROR | ErrorCode::UNKNOWN_SERVER_ERROR) => {
                    failure = Some(Error::from(error));
                    continue;
                }
                _ => continue,
            }
            // Skip transaction markers and deleted records.
            if found.records.is_empty()
                && let Some(position) = state
                    .stored
                    .positions
                    .get_mut(&(cursor.topic.clone(), cursor.partition))
            {
                position.offset = found.next_offset;
            }
            available.push((cursor, found));
        }
        failure
            .filter(|_| available.iter().all(|(_, found)| found.records.is_empty()))
            .map_or(Ok(available), Err)
    }
}

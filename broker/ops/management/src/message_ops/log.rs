//! A stream, partition, queue, bucket or the retained messages, as a sequence of entries that one principal may read.

use std::ops::Range;
use std::time::Duration;

use mainstem_core::auth::{Principal, WildcardScope};
use mainstem_core::subject::is_valid_filter;
use mainstem_mqtt_store::admin::inspect::{RETAINED_STREAM, retained_filters};
use mainstem_queues::QueueDeclaration;
use mainstem_routing::UNDELIVERABLE_STREAM;
use mainstem_streams::{StoredMessage, StreamKind, StreamRef};
use mainstem_topics::Topic;
use mainstem_topics::records::{BEGINNING, Cursor, END};
use wire_kafka::ErrorCode;

use super::entry::Entry;
use super::model::{MessageQuery, SourceKind};
use super::{GetBounds, ReadMessages, WaitForMessages, authorize, require};
use crate::{Error, Kind, Result, Service, partitions};

/// Maximum entries per read.
pub(super) const MAX_READ_ENTRIES: usize = 1024;
/// Assumed record size, used to convert an entry limit to bytes, because partitions are read by size.
const ESTIMATED_RECORD_BYTES: usize = 2048;

pub(super) struct Log<'a> {
    pub(super) service: &'a Service,
    pub(super) principal: &'a Principal,
    pub(super) kind: SourceKind,
    pub(super) name: String,
    pub(super) filters: Vec<String>,
    pub(super) stream: StreamRef,
    /// The partition's number, if the log belongs to a topic.
    pub(super) partition: Option<i32>,
}

impl Service {
    /// Opens the logs that a query selects: one per partition of a topic, otherwise one. Returns none for retained messages if
    /// MQTT was never used.
    pub(super) async fn open_logs<'a>(
        &'a self,
        principal: &'a Principal,
        query: &MessageQuery,
    ) -> Result<Vec<Log<'a>>> {
        let store = self.store()?;
        let kind = query.kind;
        let name = &query.name;
        let filters = filters(query)?;
        require(
            query.partition.is_none() || kind == SourceKind::Topic,
            "only topics have partitions",
        )?;
        let open_log = |stream, partition| Log {
            service: self,
            principal,
            kind,
            name: name.clone(),
            filters: filters.clone(),
            stream,
            partition,
        };
        let stream = match kind {
            SourceKind::Topic => {
                let scope = store.topics.scope(principal);
                let topic = partitions::open_for_reading(scope, name).await?;
                let numbers = query
                    .partition
                    .map(i32::from)
                    .map_or(0..topic.partitions as i32, |only| only..only + 1);
                return numbers
                    .map(|number| {
                        Ok(open_log(
                            scope.partition(Some(&topic), number, Topic::may_read)?,
                            Some(number),
                        ))
                    })
                    .collect();
            }
            SourceKind::Stream => {
                // Internal streams hold other users' messages, sessions and logins.
                authorize(
                    StreamKind::from_reserved_name(name).is_none() || name == UNDELIVERABLE_STREAM,
                    "read the internal stream",
                    name,
                )?;
                self.find_stream(principal, name, ("stream", name)).await?
            }
            SourceKind::Queue => {
                store
                    .queues
                    .check_subscription(principal, &QueueDeclaration::named(name))?;
                self.find_stream(principal, &mainstem_queues::stream_name_of(name), ("queue", name))
                    .await?
            }
            SourceKind::Bucket => {
                self.find_stream(principal, &format!("KV_{name}"), ("bucket", name))
                    .await?
            }
            SourceKind::Retained => match self
                .find_stream(principal, RETAINED_STREAM, ("stream", RETAINED_STREAM))
                .await
            {
                Err(error) if error.kind == Kind::NotFound => return Ok(Vec::new()),
                found => found?,
            },
        };
        Ok(vec![open_log(stream, None)])
    }

    /// The log of a stream or a queue.
    pub(super) async fn open_log<'a>(
        &'a self,
        principal: &'a Principal,
        kind: SourceKind,
        name: &str,
    ) -> Result<Log<'a>> {
        let query = MessageQuery {
            kind,
            name: name.to_owned(),
            ..MessageQuery::default()
        };
        self.open_logs(principal, &query)
            .await?
            .pop()
            .ok_or_else(|| Error::not_found("stream", name))
    }

    /// Looks up the stream that backs a resource. `noun` and `name` describe the resource in the not-found error.
    pub(super) async fn find_stream(
        &self,
        principal: &Principal,
        stream: &str,
        (noun, name): (&str, &str),
    ) -> Result<StreamRef> {
        let store = self.store()?;
        let account = &principal.account().name;
        authorize(
            store.streams.is_enabled(account),
            "use streams in account",
            account,
        )?;
        match store.streams.look_up(account, stream).await {
            Err(mainstem_streams::Error::StreamNotFound) => Err(Error::not_found(noun, name)),
            found => Ok(found?),
        }
    }
}

fn filters(query: &MessageQuery) -> Result<Vec<String>> {
    let Some(filter) = query.filter.as_deref().filter(|filter| !filter.is_empty()) else {
        return Ok(Vec::new());
    };
    let filters = match query.kind {
        SourceKind::Stream => Some(vec![filter.to_owned()]),
        // A mirrored bucket keeps its origin's subjects.
        SourceKind::Bucket => Some(vec![format!("$KV.*.{filter}")]),
        SourceKind::Retained => retained_filters(filter),
        SourceKind::Topic | SourceKind::Queue => {
            return Err(Kind::Invalid.with("topics and queues cannot be filtered"));
        }
    };
    filters
        .filter(|filters| filters.iter().all(|filter| is_valid_filter(filter.as_bytes())))
        .ok_or_else(|| Kind::Invalid.with(format!("invalid filter {filter:?}")))
}

impl Log<'_> {
    /// Whether the log is a partition for which no leader answers.
    pub(super) async fn is_leaderless(&self) -> Result<bool> {
        let Some(partition) = self.partition else {
            return Ok(false);
        };
        let store = self.service.store()?;
        let scope = store.topics.scope(self.principal);
        Ok(partitions::end_offset(&store, scope, &self.name, partition)
            .await?
            .is_none())
    }

    /// Returns the range of readable positions, starting at `since_ns` if it is given.
    pub(super) async fn bounds(&self, since_ns: Option<u64>) -> Result<Range<u64>> {
        let Some(partition) = self.partition else {
            return self
                .service
                .call_replica(
                    &self.stream,
                    &GetBounds {
                        stream: self.stream.id().0,
                        since_ns,
                    },
                )
                .await;
        };
        let store = self.service.store()?;
        let scope = store.topics.scope(self.principal);
        // Read the end offset first, so that a record that arrives between the two calls is not skipped.
        let end = scope.offset(&self.name, partition, END).await? as u64;
        let start = scope
            .offset(
                &self.name,
                partition,
                since_ns.map_or(BEGINNING, |ns| ns.div_ceil(1_000_000) as i64),
            )
            .await?;
        Ok(u64::try_from(start).unwrap_or(end).min(end)..end)
    }

    /// Reads up to `limit` entries from position `from`, and returns them with the position at which to continue.
    pub(super) async fn read(&self, from: u64, limit: usize) -> Result<(Vec<Entry>, u64)> {
        // Yield first: reads from memory never wait, so a long scan would otherwise hold up other connections.
        tokio::task::yield_now().await;
        if let Some(cursor) = self.cursor(from) {
            return self.read_records(cursor, limit).await;
        }
        let (messages, next) = self.read_stored(from, limit).await?;
        let entries = messages.iter().filter_map(|message| {
            Entry::from_stored(
                self.kind,
                &self.name,
                message,
                self.principal,
                &self.service.clock,
            )
        });
        Ok((entries.collect(), next))
    }

    /// Like [`read`](Self::read), but includes the messages that the principal may not see.
    pub(super) async fn read_stored(&self, from: u64, limit: usize) -> Result<(Vec<StoredMessage>, u64)> {
        let (rows, next) = self
            .service
            .call_replica(&self.stream, &self.read_request(from, limit))
            .await?;
        Ok((rows.into_iter().map(|row| row.0).collect(), next))
    }

    async fn read_records(&self, cursor: Cursor, limit: usize) -> Result<(Vec<Entry>, u64)> {
        let store = self.service.store()?;
        let partition = cursor.partition;
        // The leader applies deny rules by the user's grant, and a system user has none in another account.
        let is_unfiltered = store.streams.is_clustered()
            && self.principal.owner().is_none()
            && self.principal.denies_any(b">", WildcardScope::All);
        authorize(
            !is_unfiltered,
            "read another account's topic under deny rules; browse the stream",
            self.stream.name(),
        )?;
        let found = store
            .topics
            .scope(self.principal)
            .peek(&[cursor], limit * ESTIMATED_RECORD_BYTES)
            .await
            .pop()
            .unwrap_or_default();
        match ErrorCode(found.error as i16) {
            ErrorCode::NONE => {}
            // Retention deleted the records at this offset, so continue at the new start.
            ErrorCode::OFFSET_OUT_OF_RANGE => return Ok((Vec::new(), self.bounds(None).await?.start)),
            error => return Err(error.into()),
        }
        let next = found
            .records
            .get(limit)
            .map_or(found.next_offset, |record| record.offset);
        let entries = found
            .records
            .into_iter()
            .take(limit)
            .map(|record| Entry::from_record(record, &self.name, partition));
        Ok((entries.collect(), next as u64))
    }

    /// Waits up to `limit` until one of the logs may have an entry at its position in `positions`.
    pub(super) async fn wait(logs: &[Self], positions: &[u64], limit: Duration) -> Result<()> {
        let cursors: Vec<_> = logs
            .iter()
            .zip(positions)
            .filter_map(|(log, from)| log.cursor(*from))
            .collect();
        match logs.first().zip(positions.first()) {
            Some((log, from)) if cursors.is_empty() => {
                log.service
                    .call_replica(
                        &log.stream,
                        &WaitForMessages {
                            read: log.read_request(*from, 1),
                            limit,
                        },
                    )
                    .await?
            }
            Some((log, _)) => {
                log.service
                    .store()?
                    .topics
                    .scope(log.principal)
                    .wait(&cursors, limit)
                    .await
            }
            None => tokio::time::sleep(limit).await,
        }
        Ok(())
    }

    /// Whether permissions may hide messages from reads. The result ignores what is stored, so that it reveals nothing about it.
    pub(super) fn is_restricted(&self) -> bool {
        match self.kind {
            SourceKind::Topic | SourceKind::Queue => self.principal.denies_any(b">", WildcardScope::Topics),
            SourceKind::Bucket => !self
                .principal
                .may_receive_all(format!("$KV.{}.>", self.name).as_bytes(), WildcardScope::All),
            SourceKind::Stream if self.name == UNDELIVERABLE_STREAM => self.principal.is_restricted(),
            SourceKind::Stream | SourceKind::Retained => {
                !self.principal.may_receive_all(b">", WildcardScope::All)
            }
        }
    }

    fn read_request(&self, from: u64, limit: usize) -> ReadMessages {
        ReadMessages {
            stream: self.stream.id().0,
            filters: self.filters.clone(),
            from,
            limit,
        }
    }

    fn cursor(&self, offset: u64) -> Option<Cursor> {
        Some(Cursor {
            partition: self.partition?,
            topic: self.name.clone(),
            offset: offset as i64,
        })
    }
}

/// Encodes log positions as a cursor token. It includes the first stream's ID, to detect a cursor from another source.
pub(super) fn encode_cursor(logs: &[Log<'_>], positions: &[u64]) -> String {
    let id = logs.first().map(|log| log.stream.id().0);
    let numbers: Vec<_> = id.iter().chain(positions).map(u64::to_string).collect();
    format!("c{}", numbers.join("."))
}

pub(super) fn decode_cursor(logs: &[Log<'_>], cursor: &str) -> Result<Vec<u64>> {
    let numbers: Option<Vec<u64>> = cursor.strip_prefix('c').and_then(|rest| {
        rest.split_terminator('.')
            .map(|number| number.parse().ok())
            .collect()
    });
    match (
        &numbers.ok_or_else(|| Kind::Invalid.with("invalid cursor"))?[..],
        logs,
    ) {
        ([], _) => Ok(Vec::new()),
        ([id, positions @ ..], [first, ..]) if *id == first.stream.id().0 => Ok(positions.to_vec()),
        _ => Err(Kind::Conflict
            .with("the cursor belongs to another source, or to one that was deleted: start again")),
    }
}

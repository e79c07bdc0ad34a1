//! Offset lookups by position or timestamp, and deletion of old records.

use mainstem_streams::{Error, PurgeOptions};
use wire_kafka::ErrorCode;

use super::convert::offset_of;
use super::fetch::Isolation;
use super::times::TimestampSearch;
use crate::admin::Operation;
use crate::error::kafka_code;
use crate::routes::rules::FROM;
use crate::scope::Scope;
use crate::settings::has_policy;
use crate::topic::Topic;

/// A position to look up.
#[derive(Clone, Copy, Debug)]
pub enum Seek {
    Earliest,
    /// The first record that needs no download from tiered storage.
    EarliestLocal,
    Latest,
    MaxTimestamp,
    /// The first record at or after this time, in milliseconds since the Unix epoch.
    Timestamp(i64),
}

impl Scope<'_> {
    /// Deletes the records before an offset, or all. Returns the first remaining offset.
    #[crate::boxed]
    pub async fn delete_records(
        &self,
        topic: Option<&Topic>,
        partition: i32,
        before: Option<i64>,
    ) -> Result<i64, ErrorCode> {
        let (stream, ends) = self.caught_up_partition(topic, partition).await?;
        let first = ends.start_seq;
        let last = ends.last_seq;
        let streams = &self.store.streams;
        if !self.may_administer(Operation::Purge, stream.name()) {
            return Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        }
        if topic
            .is_some_and(|topic| has_policy(&topic.config, "compact") && !has_policy(&topic.config, "delete"))
        {
            return Err(ErrorCode::POLICY_VIOLATION);
        }
        // The sequence of the last record to delete.
        let up_to = match before {
            None => last,
            Some(offset) => u64::try_from(offset).map_err(|_| ErrorCode::OFFSET_OUT_OF_RANGE)?,
        };
        if up_to > last {
            return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
        }
        if up_to < first {
            return Ok(offset_of(first));
        }
        let purge = PurgeOptions {
            below_seq: up_to + 1,
            ..PurgeOptions::default()
        };
        let purged = streams.purge(stream.account(), stream.name(), purge).await;
        purged.map_err(|error| kafka_code(&error))?;
        // If leadership has just moved, this replica may not have applied the purge yet.
        let ends = streams.reads().bounds(stream.account(), stream.name());
        ends.map(|ends| offset_of(ends.start_seq.max(up_to + 1)))
            .map_err(|error| kafka_code(&error))
    }

    /// Returns an offset and, for a timestamp lookup, its record's timestamp. Missing values are -1.
    #[crate::boxed]
    pub async fn find_offset(
        &self,
        topic: Option<&Topic>,
        partition: i32,
        seek: Seek,
        isolation: Isolation,
    ) -> Result<(i64, i64), ErrorCode> {
        let (stream, ends) = self.caught_up_partition(topic, partition).await?;
        let last = isolation.last_seq(&ends);
        let times = || {
            TimestampSearch::new(
                &self.store.streams,
                &stream,
                topic.is_some_and(|topic| {
                    topic.is_created_as_topic() && !topic.config.metadata.contains_key(FROM)
                }),
                last,
            )
            .map_err(|error| kafka_code(&error))
        };
        let found = match seek {
            Seek::Latest => Ok(Some((last + 1, -1))),
            Seek::Earliest => Ok(Some((ends.start_seq, -1))),
            Seek::EarliestLocal => Ok(Some((ends.start_seq.max(ends.local_seq), -1))),
            Seek::MaxTimestamp => times()?.newest().await,
            Seek::Timestamp(timestamp_ms) => times()?.first_since(timestamp_ms).await,
        };
        let found = found.map_err(|error| match error {
            Error::NotAvailable if ends.local_seq > 0 => ErrorCode::KAFKA_STORAGE_ERROR,
            error => kafka_code(&error),
        })?;
        Ok(found.map_or((-1, -1), |(seq, timestamp_ms)| (offset_of(seq), timestamp_ms)))
    }
}

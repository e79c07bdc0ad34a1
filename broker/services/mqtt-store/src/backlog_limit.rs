//! Enforces the backlog limits of offline sessions by skipping their oldest messages.

use std::sync::atomic::Ordering;

use mainstem_core::telemetry::{self, DropReason, Operation, Text, reason};
use mainstem_streams::error::Error;
use mainstem_streams::matching::Filters;

use crate::admin::clients::count_backlog;
use crate::lookup::PageSize;
use crate::record::Record;
use crate::store::{AccountStreams, MESSAGES, Store, session_client_id};

/// Maximum dropped messages that are read for their spans, each time that a session's backlog is limited.
const MAX_TRACED_DROPS: u64 = 1024;

impl Store {
    /// Makes the `drop` spans of the sampled messages that a session has skipped, from sequence `from` to its cursor.
    async fn trace_skipped(
        &self,
        account_streams: &AccountStreams,
        client_id: &str,
        record: &Record,
        from: u64,
    ) {
        if !telemetry::is_enabled() || from >= record.cursor {
            return;
        }
        let filters: Vec<_> = record.stored_filters().collect();
        let size = PageSize {
            messages: (record.cursor - from).min(MAX_TRACED_DROPS) as usize,
            ..PageSize::default()
        };
        let Ok((messages, next)) = self.read_messages(account_streams, &filters, from, size).await else {
            return;
        };
        if next < record.cursor {
            DropReason::FanOut.report_with(1, Some("an MQTT session dropped too many messages at once"));
        }
        let stream = &account_streams.messages;
        for message in messages.iter().take_while(|message| message.seq < record.cursor) {
            if let Some(sampled) = &message.sampled
                && let Some(span) = stream.span(
                    Operation::Drop,
                    &stream.commit_context(&sampled.context, message.seq),
                    message.seq,
                )
            {
                span.text(Text::Subject, &message.subject)
                    .text(Text::ClientId, client_id)
                    .lost(reason::MAX_LENGTH)
                    .finish();
            }
        }
    }

    /// Advances a session's cursor until its backlog is within the limits. `end` is the stream's last sequence. Returns whether
    /// any messages were dropped.
    pub(crate) async fn limit_backlog(
        &self,
        account_streams: &AccountStreams,
        client_id: &str,
        record: &mut Record,
        end: u64,
    ) -> Result<bool, Error> {
        let account = &*account_streams.account.name;
        let from = record.cursor;
        let lost = self.skip_excess_messages(account, record, end).await?
            + self.skip_excess_bytes(account, record).await?;
        if lost > 0 {
            self.trace_skipped(account_streams, client_id, record, from).await;
            let before = self.dropped_messages.fetch_add(lost, Ordering::Relaxed);
            // Log only when the total doubles, since many sessions may stay full for a long time.
            if before.checked_ilog2() < (before + lost).checked_ilog2() {
                tracing::warn!(
                    account,
                    lost,
                    in_all = before + lost,
                    "an MQTT session is full; dropping its oldest messages: see mqtt.max_session_messages and mqtt.max_session_bytes"
                );
            }
        }
        Ok(lost > 0)
    }

    /// Skips the messages in excess of the byte limit, and returns their number.
    async fn skip_excess_bytes(&self, account: &str, record: &mut Record) -> Result<u64, Error> {
        let max = self.max_backlog_bytes.load(Ordering::Relaxed);
        if max == 0 || record.stored_filters().next().is_none() {
            return Ok(0);
        }
        let filters = Filters::new(
            record
                .stored_filters()
                .map(|filter| [MESSAGES.prefix.as_bytes(), &filter].concat()),
        );
        let (cursor, lost) = self
            .streams
            .reads()
            .find_skip_position(account, MESSAGES.name, &filters, record.cursor, max)
            .await?;
        record.cursor = cursor;
        Ok(lost)
    }

    /// Skips the messages in excess of the count limit, and returns their number.
    async fn skip_excess_messages(&self, account: &str, record: &mut Record, end: u64) -> Result<u64, Error> {
        let max = self.max_backlog_messages.load(Ordering::Relaxed);
        if max == 0 || (end + 1).saturating_sub(record.cursor) <= max {
            return Ok(0);
        }
        let filters: Vec<Vec<u8>> = record.stored_filters().collect();
        let backlog = count_backlog(self, account, &filters, record.cursor).await?;
        if backlog <= max {
            return Ok(0);
        }
        // Binary search: the backlog from `over_limit` on is too large, and from `within_limit` on it is not.
        let mut over_limit = record.cursor;
        let mut within_limit = end + 1;
        while within_limit - over_limit > 1 {
            let middle = over_limit + (within_limit - over_limit) / 2;
            if count_backlog(self, account, &filters, middle).await? > max {
                over_limit = middle;
            } else {
                within_limit = middle;
            }
        }
        record.cursor = within_limit;
        Ok(backlog - max)
    }

    /// Limits the backlog of a session that is being resumed. If it cannot be counted, all of it is delivered.
    pub(crate) async fn limit_backlog_on_resume(
        &self,
        account_streams: &AccountStreams,
        client_id: &str,
        record: &mut Record,
    ) {
        let account = &*account_streams.account.name;
        if self.max_backlog_messages.load(Ordering::Relaxed) == 0
            && self.max_backlog_bytes.load(Ordering::Relaxed) == 0
        {
            return;
        }
        if let Ok(end) = self.last_seq_of(account, &MESSAGES).await {
            // On failure, the client just receives more messages than the limit.
            let _ = self.limit_backlog(account_streams, client_id, record, end).await;
        }
    }

    /// Limits the backlog of the offline session whose row has the sequence `seq`, and saves it.
    pub(crate) async fn limit_stored_backlog(
        &self,
        account_streams: &AccountStreams,
        seq: u64,
        end: u64,
    ) -> Result<(), Error> {
        let account = &*account_streams.account.name;
        if let Some((stored, mut record)) = self.session_at(account, seq).await?
            && let client_id = session_client_id(&stored.subject).unwrap_or_default()
            && self
                .limit_backlog(account_streams, &client_id, &mut record, end)
                .await?
        {
            match self
                .rewrite_record(account_streams, (&stored.subject, seq), &record)
                .await
            {
                // A client that has reconnected meanwhile keeps its record.
                Ok(_) | Err(Error::WrongLastSequence { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

//! Delivers a subscription's messages to its reader.

use std::time::Duration;

use axum::http::StatusCode;
use front_clients::{Message, Verdict, buffer_limit};
use futures_util::FutureExt;
use mainstem_core::auth::Principal;
use tokio::time::Instant;

use super::{Options, Reader, Subscription};
use crate::consume::response::Batch;
use crate::consume::source::{self, Source};
use crate::consume::tracker::{Delivery, Lease};
use crate::consume::{AckMode, ReadMode};
use crate::error::{Error, Result};

/// How long a poll that has a message waits for more.
const LINGER: Duration = Duration::from_millis(25);
/// How long a poll waits for the first message of a replay's backlog, whatever its own `wait`.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of frames to receive before handling commands again.
const FRAMES_PER_TURN: usize = 4096;

type Verdicts = Vec<(u64, Verdict)>;

impl Subscription {
    pub(super) async fn attach(&mut self, mut reader: Reader) -> Result<Option<String>> {
        self.source.resume(reader.mode.max).await?;
        let min_wait = if self.has_backlog() {
            BACKLOG_TIMEOUT
        } else {
            self.options.latency
        };
        reader.deadline = Instant::now() + reader.mode.wait.max(min_wait);
        let cursor = self.cursor(reader.after.unwrap_or(self.tracker.last_number));
        self.reader = Some(reader);
        Ok(cursor)
    }

    /// Whether the source is known to have messages, so that an empty batch would falsely mark the end of a replay.
    fn has_backlog(&self) -> bool {
        matches!(&self.source, Source::Stream(pull) if pull.has_backlog)
    }

    fn cursor(&self, number: u64) -> Option<String> {
        if self.options.is_replay {
            self.position.map(|position| position.to_string())
        } else {
            Some(self.token.with_number(number).to_string())
        }
    }

    /// Sends the reader a batch if one is due. Returns whether further batches must wait until the reader has consumed the
    /// pending one.
    pub(super) async fn serve(&mut self) -> Result<bool> {
        for _ in 0..FRAMES_PER_TURN {
            if !self.may_receive() || self.source.receive().now_or_never().transpose()?.is_none() {
                break;
            }
        }
        self.apply_reload()?;
        let Some(reader) = &mut self.reader else {
            self.shed_unread();
            return Ok(false);
        };
        let mode = reader.mode;
        if reader.batches.is_closed() {
            self.pause_or_unsubscribe().await?;
            return self.detach().await.map(|()| false);
        }
        if reader.batches.capacity() == 0 {
            return Ok(true);
        }
        let (mut missed, has_gap) = reader
            .after
            .take()
            .map(|seen| self.tracker.deliveries_after(seen))
            .unwrap_or_default();
        reader.has_gap |= has_gap | self.source.inbox().take_gap();
        if missed.is_empty() && !self.poll_batch_due().await? {
            return Ok(false);
        }
        if !mode.is_event_stream {
            missed.truncate(mode.max.into());
            self.pause_or_unsubscribe().await?;
            if self.has_backlog() && self.source.inbox().count() == 0 {
                return Err(Error::unavailable(
                    "the stored messages did not arrive in time: read again",
                ));
            }
        }
        let (deliveries, acks) = if missed.is_empty() {
            self.take_batch(mode)?
        } else {
            (missed, Vec::new())
        };
        // The acknowledgements may have taken effect despite an error, so send the messages to the reader regardless.
        let settled = self.source.settle(&acks).await;
        self.send(deliveries);
        settled?;
        if !mode.is_event_stream {
            self.detach().await?;
        }
        Ok(mode.is_event_stream)
    }

    /// Whether the source may add to the unread messages. An MQTT session cannot give them back, so while output memory is tight it
    /// receives only for a reader.
    pub(super) fn may_receive(&self) -> bool {
        let inbox = self.source.inbox();
        let is_unread_session = self.reader.is_none() && matches!(self.source, Source::Mqtt(..));
        !(inbox.is_full() || (is_unread_session && inbox.budget().is_tight()))
    }

    /// Frees the live messages that wait for the next reader if output memory is tight. That reader is told of the gap.
    fn shed_unread(&self) {
        let inbox = self.source.inbox();
        if inbox.budget().is_tight() {
            inbox.drop_live_backlog();
        }
    }

    /// Returns how many more messages the reader can accept.
    fn reader_capacity(&self, mode: ReadMode) -> usize {
        usize::from(mode.max).saturating_sub(if mode.is_event_stream {
            self.tracker.lease_count()
        } else {
            0
        })
    }

    /// Pulls more messages if the source is a stream, and decides whether to send a batch now.
    async fn poll_batch_due(&mut self) -> Result<bool> {
        let capacity = self
            .reader
            .as_ref()
            .map_or(0, |reader| self.reader_capacity(reader.mode));
        let Some(reader) = &mut self.reader else {
            return Ok(false);
        };
        let unread = self.source.inbox().count();
        let is_full = self.source.inbox().is_full();
        let now = Instant::now();
        if let Source::Stream(pull) = &mut self.source
            && !is_full
        {
            pull.request_messages(
                capacity.saturating_sub(unread),
                reader.mode.is_event_stream || unread == 0 && now < reader.deadline,
            )
            .await?;
        }
        if unread > 0 {
            reader.deadline = reader.deadline.min(now + LINGER);
        }
        Ok(if reader.mode.is_event_stream {
            reader.has_gap || unread.min(capacity) > 0
        } else {
            unread >= capacity || is_full || now >= reader.deadline
        })
    }

    /// Returns the next batch, and the automatic acknowledgements for it.
    fn take_batch(&mut self, mode: ReadMode) -> Result<(Vec<Delivery>, Verdicts)> {
        let mut deliveries = Vec::new();
        let mut acks = Vec::new();
        let mut bytes = 0;
        let capacity = self.reader_capacity(mode);
        let max_bytes = buffer_limit(self.source.inbox().budget());
        let takes_all_live = self.is_unsubscribed && self.options.is_shared;
        while let Some(message) = self.source.inbox().pop_if(|next| {
            deliveries.len() < capacity && bytes < max_bytes || takes_all_live && next.tag.is_none()
        }) {
            if !self.is_still_permitted(&message)? {
                continue;
            }
            bytes += message.size_bytes();
            if self.options.is_replay {
                self.position = source::position(&message);
            }
            let is_auto = mode.ack == AckMode::Auto || self.options.is_replay;
            acks.extend(message.tag.filter(|_| is_auto).map(|tag| (tag, Verdict::Ack)));
            let lease = |tag| Lease {
                tag,
                until: Instant::now() + mode.lease,
                is_cumulative: mode.ack == AckMode::Client,
            };
            let lease = message.tag.filter(|_| !is_auto).map(lease);
            deliveries.push(self.tracker.add(message, lease));
        }
        if self.is_resumable(mode) && !self.options.is_replay {
            self.tracker
                .add_to_history(&deliveries, self.options.keep, self.source.inbox().budget());
        }
        Ok((deliveries, acks))
    }

    fn is_resumable(&self, mode: ReadMode) -> bool {
        mode.is_event_stream || self.options.is_replay || !self.options.keep.is_zero()
    }

    fn send(&mut self, deliveries: Vec<Delivery>) {
        let Some(mut reader) = self.reader.take() else {
            return;
        };
        let cursor = self
            .cursor(
                deliveries
                    .last()
                    .map_or(self.tracker.last_number, |last| last.number),
            )
            .filter(|_| self.is_resumable(reader.mode));
        let batch = Batch {
            token: (!self.options.is_replay).then_some(self.token),
            deliveries,
            cursor,
            has_gap: std::mem::take(&mut reader.has_gap),
        };
        // If the reader has just disconnected, the batch remains recoverable through its leases and the history.
        let _ = reader.batches.try_send(Box::new(Ok(batch)));
        self.reader = Some(reader);
    }

    async fn pause_or_unsubscribe(&mut self) -> Result<()> {
        self.source.pause().await?;
        if self.options.keep.is_zero() {
            self.is_unsubscribed = self.source.unsubscribe().await?;
        }
        Ok(())
    }

    async fn detach(&mut self) -> Result<()> {
        (self.reader, self.kept_until) = (None, Instant::now() + self.options.keep);
        self.shed_unread();
        Ok(self.source.requeue_unread().await?)
    }

    /// Rechecks buffered messages after a configuration reload. The source applies the new permissions only to messages that it
    /// receives later.
    fn apply_reload(&mut self) -> Result<()> {
        let generation = self.access.generation();
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.principal = self.access.renew(&self.principal)?;
            self.tracker
                .retain(|message| permits(&self.principal, &self.options, message));
            self.unchecked_messages = Some(self.source.inbox().count());
        }
        Ok(())
    }

    /// Checks a message that may predate a reload. A forbidden stored message cannot be skipped here, so it ends the
    /// subscription and returns to the broker.
    fn is_still_permitted(&mut self, message: &Message) -> Result<bool> {
        let Some(unchecked) = &mut self.unchecked_messages else {
            return Ok(true);
        };
        let needs_check = *unchecked > 0 || message.redelivered;
        *unchecked = unchecked.saturating_sub(1);
        match !needs_check || permits(&self.principal, &self.options, message) {
            false if message.tag.is_some() => Err(Error::new(
                StatusCode::FORBIDDEN,
                "the user's permissions have changed: read again",
            )),
            is_permitted => Ok(is_permitted),
        }
    }
}

fn permits(principal: &Principal, options: &Options, message: &Message) -> bool {
    message
        .subject
        .as_ref()
        .is_none_or(|subject| principal.may_subscribe(subject, options.group.as_deref().map(str::as_bytes)))
}

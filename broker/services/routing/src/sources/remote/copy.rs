//! One attempt to copy from a stream behind a leaf link, which stores the delivered messages.

use std::convert::Infallible;
use std::sync::Arc;

use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::{Error, StoreBatch, StoredMessage};

use super::{RemoteFeed, position_of};
use crate::sources::copier::Copier;
use crate::sources::feed::{FeedError, MIN_BATCH};
use crate::sources::origin::Origin;
use crate::sources::{Service, position};
use crate::supervisor::BACKOFF;

const MIRROR_IS_AHEAD: FeedError =
    FeedError::Interrupted("the origin was recreated, and has not reached the mirror's last sequence");

impl RemoteFeed {
    /// Copies until the first error. `timeout_ticks` limits the wait for each response.
    pub(super) async fn copy(&self, service: &Service, timeout_ticks: u32) -> Result<Infallible, FeedError> {
        if self.config.sealed {
            return Err(FeedError::Paused("the stream is sealed"));
        }
        if self.config.is_importing() {
            return Err(FeedError::Paused("a migration is in progress"));
        }
        let owner = service.owner(&self.account, &self.config, &self.source, true)?;
        self.check_linked()?;
        let mut origin = Origin::load(&service.streams, &self.destination, &self.source).await?;
        let mut mark = origin.mark;
        let is_mirror = self.config.mirror.is_some();
        let mut consumer = if is_mirror {
            mark = self.last_copied(service, origin.mark_key).await?;
            self.resume_mirror(&service.sources, &mut origin, mark, timeout_ticks)
                .await?
        } else {
            self.resume_source(&service.sources, &mut origin, timeout_ticks)
                .await?
        };
        let is_durable = consumer.info.is_durable;
        let mut copier = Copier {
            config: Arc::clone(&self.config),
            source: self.source.clone(),
            mark_key: origin.mark_key,
            owner,
            is_in_cycle: false,
            consumes_origin: is_durable,
            crosses_accounts: consumer.crosses_accounts(),
            previous: mark,
        };
        // The origin clamps a start sequence that is beyond its end, so enforce the configured start here too.
        let first_seq = if mark.seq == 0 { origin.start_seq() } else { 0 };
        let is_ahead = origin.replacement_created_ns.is_some()
            || (is_mirror && !is_durable && consumer.info.first_seq <= mark.seq);
        let fault = self.blocking_fault().or(is_ahead.then_some(MIRROR_IS_AHEAD));
        // A source's consumer starts with the last copied message, which is not lag.
        let repeats_last = consumer.info.first_seq == mark.seq && consumer.pending == consumer.info.pending;
        self.report_contact(consumer.pending.saturating_sub(repeats_last.into()), fault);
        let mut last_skipped = None;
        loop {
            let mut batch = consumer.next().await?;
            batch.messages.retain(|message| message.seq >= first_seq);
            if !is_mirror && let Some(first) = batch.messages.first() {
                origin.check_message(position_of(first)).await?;
            }
            let copied = self.count_copied(&batch.messages, copier.previous, is_durable)?;
            let new = batch.messages.split_off(copied);
            // Redeliveries from the same origin end with the last copied message.
            last_skipped = batch.messages.last().map(position_of).or(last_skipped);
            if !is_mirror
                && (!new.is_empty() || consumer.pending == 0)
                && let Some(skipped) = last_skipped.take()
                && skipped != copier.previous
            {
                origin.warn_unverified(skipped.seq);
            }
            let new = self
                .cycles
                .filter(service, &self.destination, &self.config, &self.source, new)
                .await;
            if !is_mirror && let Some(first) = new.first() {
                if !is_durable && consumer.info.is_stream_synced && first.seq <= copier.previous.seq {
                    origin.switch_to_clone().await?;
                }
                self.rewind_mark(service, &mut copier, position_of(first)).await?;
            }
            self.store(service, &mut copier, &new, consumer.pending).await?;
            if copier.previous != mark {
                origin.accept_replacement(mark.seq).await?;
            }
            let is_ahead = is_ahead && copier.previous == mark;
            let mut fault = is_ahead.then_some(MIRROR_IS_AHEAD);
            // A new consumer starts with messages that are already copied, which do not show that the link lets the next one pass.
            if new.is_empty() && consumer.pending > 0 {
                fault = self.blocking_fault().or(fault);
            }
            self.report_contact(consumer.pending, fault);
            consumer.confirm(batch);
        }
    }

    pub(super) fn blocking_fault(&self) -> Option<FeedError> {
        self.state.borrow().blocking_fault.clone()
    }

    /// The origin position of the destination's last copy.
    async fn last_copied(&self, service: &Service, mark_key: StreamId) -> Result<SourceSeq, Error> {
        let key = self.config.mirror.is_none().then_some(mark_key);
        position(&service.streams, &self.destination, key).await
    }

    /// The number of leading `messages` to skip: the destination already has them, or is a mirror that is past their sequences.
    fn count_copied(
        &self,
        messages: &[StoredMessage],
        mark: SourceSeq,
        is_durable: bool,
    ) -> Result<usize, FeedError> {
        let passed = &messages[..messages.partition_point(|message| message.seq <= mark.seq)];
        if self.config.mirror.is_none() {
            // A durable consumer redelivers unacknowledged messages. An ephemeral one starts at the last copied
            // timestamp or later.
            let is_copied = |message: &&StoredMessage| {
                message.timestamp_ns == mark.stored_ns
                    || (is_durable && message.timestamp_ns < mark.stored_ns)
            };
            return Ok(passed.iter().take_while(is_copied).count());
        }
        // A mirror cannot store a new message at a reused sequence, and acknowledging it would delete its only copy.
        if is_durable
            && mark.stored_ns > 0
            && passed.iter().any(|message| message.timestamp_ns > mark.stored_ns)
        {
            return Err(FeedError::Paused(
                "the origin was created again: create the mirror again too",
            ));
        }
        Ok(passed.len())
    }

    /// Handles an origin that reuses sequences: warns, and rewinds the stored position if `next` would count as a duplicate.
    async fn rewind_mark(
        &self,
        service: &Service,
        copier: &mut Copier,
        next: SourceSeq,
    ) -> Result<(), FeedError> {
        if next.seq > copier.previous.seq {
            if next.stored_ns < copier.previous.stored_ns {
                tracing::warn!(
                    account = self.account.name,
                    stream = &*self.config.name,
                    origin = &*self.source.name,
                    api = self.api(),
                    "the origin's sequence {} is older than the last copied message: its clock was set back",
                    next.seq
                );
            }
            return Ok(());
        }
        tracing::warn!(
            account = self.account.name,
            stream = &*self.config.name,
            origin = &*self.source.name,
            api = self.api(),
            "the origin was recreated or has lost messages; continuing at sequence {}",
            next.seq
        );
        // If the timestamp is old as well as the sequence, the destination would drop the message as a duplicate.
        if copier.previous.covers(next) {
            let streams = &*service.streams;
            copier.previous = SourceSeq {
                seq: next.seq - 1,
                stored_ns: next.stored_ns.saturating_sub(1),
            };
            streams
                .publishing()
                .set_source_position(&self.destination, copier.mark_key, copier.previous)
                .await?;
        }
        Ok(())
    }

    /// Stores messages in order. Keeps and retries them while the destination is full, so that they cross the link only once.
    async fn store(
        &self,
        service: &Service,
        copier: &mut Copier,
        mut messages: &[StoredMessage],
        pending: u64,
    ) -> Result<(), FeedError> {
        let streams = &*service.streams;
        let mut count = messages.len();
        let mut backoff = BACKOFF;
        while !messages.is_empty() {
            if !self.is_current(streams) {
                return Err(Error::NotAvailable.into());
            }
            let (first, rest) = messages.split_at(count.min(messages.len()));
            let before = copier.previous;
            let mut batch = StoreBatch::new(&self.destination);
            let encoded = copier.encode(first, &mut batch);
            let refusals = batch.store().await;
            let stored = refusals.and_then(|refusals| service.count_skipped(&self.destination, refusals));
            let fault = match (stored, encoded) {
                (Ok(()), Ok(())) => {
                    messages = rest;
                    count *= 4;
                    backoff.reset();
                    continue;
                }
                (Ok(()), Err(fault)) => return Err(fault),
                (
                    Err(
                        error @ (Error::NotAvailable
                        | Error::OutcomeUnknown
                        | Error::WrongLastSequence { .. }),
                    ),
                    _,
                ) => {
                    return Err(error.into());
                }
                (Err(error), _) => error,
            };
            copier.previous = self.last_copied(service, copier.mark_key).await?;
            if copier.previous != before {
                messages =
                    &messages[messages.partition_point(|message| message.seq <= copier.previous.seq)..];
            }
            self.report_contact(pending.saturating_add(messages.len() as u64), Some(fault.into()));
            backoff.wait().await;
            count = MIN_BATCH;
        }
        Ok(())
    }
}

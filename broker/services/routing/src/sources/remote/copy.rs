//! One attempt to copy from a stream behind a leaf link: finds the position to resume at, and stores the delivered messages.

use std::convert::Infallible;
use std::sync::Arc;

use mainstem_streams::command::{SourceSeq, StreamId};
use mainstem_streams::{Error, StoreBatch, StoredMessage};

use super::api::Start;
use super::consumer::Consumer;
use super::{RemoteFeed, position_of};
use crate::sources::copier::Copier;
use crate::sources::feed::{FeedError, MIN_BATCH};
use crate::sources::{Service, position, rules};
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
        let streams = &*service.streams;
        let mark = position(streams, &self.destination, self.mark_key()).await?;
        let mut consumer = self.resume(service, mark, timeout_ticks).await?;
        let is_durable = consumer.info.is_durable;
        let is_mirror = self.config.mirror.is_some();
        let mut copier = Copier {
            config: Arc::clone(&self.config),
            source: self.source.clone(),
            owner,
            is_in_cycle: false,
            consumes_origin: is_durable,
            crosses_accounts: consumer.crosses_accounts(),
            previous: mark,
        };
        // The origin clamps a start sequence that is beyond its end, so enforce the configured start here too.
        let first_seq = if mark.seq == 0 {
            self.source.opt_start_seq
        } else {
            0
        };
        let is_ahead = is_mirror && !is_durable && consumer.info.first_seq <= mark.seq;
        let fault = self.blocking_fault().or(is_ahead.then_some(MIRROR_IS_AHEAD));
        // A source's consumer starts with the last copied message, which is not lag.
        let repeats_last = consumer.info.first_seq == mark.seq && consumer.pending == consumer.info.pending;
        self.report_contact(consumer.pending.saturating_sub(repeats_last.into()), fault);
        loop {
            let mut batch = consumer.next().await?;
            batch.messages.retain(|message| message.seq >= first_seq);
            let copied = self.count_copied(&batch.messages, copier.previous, is_durable)?;
            let new = &batch.messages[copied..];
            if !is_mirror && let Some(first) = new.first() {
                self.rewind_mark(service, &mut copier, position_of(first)).await?;
            }
            self.store(service, &mut copier, new, consumer.pending).await?;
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

    fn blocking_fault(&self) -> Option<FeedError> {
        self.state.borrow().blocking_fault.clone()
    }

    fn mark_key(&self) -> Option<StreamId> {
        self.config
            .mirror
            .is_none()
            .then(|| rules::source_id(&self.source))
    }

    /// Opens a consumer that starts at the first message that the destination lacks, or shortly before.
    async fn resume(
        &self,
        service: &Service,
        mark: SourceSeq,
        timeout_ticks: u32,
    ) -> Result<Consumer<'_>, FeedError> {
        let open = |start| Consumer::open(self, &service.sources, start, timeout_ticks);
        let next_seq = mark.seq.saturating_add(1);
        if mark.seq == 0 {
            let start = match self.source.opt_start_time_ns {
                Some(ns) if self.source.opt_start_seq == 0 => Start::Time(ns.max(0).unsigned_abs()),
                _ => Start::Seq(self.source.opt_start_seq),
            };
            return open(start).await;
        }
        if self.config.mirror.is_some() {
            return open(Start::Seq(next_seq)).await;
        }
        // Start by time: an origin that was recreated or lost its tail has new messages at sequences that were already copied.
        let by_time = open(Start::Time(mark.stored_ns)).await?;
        let first_seq = by_time.info.first_seq;
        if by_time.info.is_durable || (mark.seq..=next_seq).contains(&first_seq) {
            return Ok(by_time);
        }
        drop(by_time);
        if first_seq > next_seq {
            return open(Start::Seq(next_seq)).await;
        }
        // An origin whose clock was set back looks recreated too, but still has the last copied message. Check for that.
        let mut by_seq = open(Start::Seq(mark.seq)).await?;
        // That check needs a delivery, so update the lag of a blocked feed first.
        if let Some(fault) = self.blocking_fault() {
            self.report_contact(by_seq.pending.saturating_sub(1), Some(fault));
        }
        if by_seq.starts_with(mark).await? {
            return Ok(by_seq);
        }
        drop(by_seq);
        open(Start::Time(mark.stored_ns)).await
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
                    "the origin's sequence {} is older than the last copied message: its clock was set back, or two sides have \
                     its domain and messages may be copied twice",
                    next.seq
                );
            }
            return Ok(());
        }
        tracing::warn!(
            account = self.account.name,
            stream = &*self.config.name,
            origin = &*self.source.name,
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
            let source = rules::source_id(&self.source);
            streams
                .publishing()
                .set_source_position(&self.destination, source, copier.previous)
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
            copier.previous = position(streams, &self.destination, self.mark_key()).await?;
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

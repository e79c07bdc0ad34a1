//! Drains one stream's republish outbox.
//!
//! The first pass offers each batch to the durable destinations once, and then publishes it to live subscribers, whatever the
//! outcome. A second pass retries unconfirmed batches, so a full destination delays only its own copies. The outbox is trimmed
//! behind both, so a new leader may resend some messages. Durable destinations drop those duplicates.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashSet;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mainstem_core::retry::LogThrottle;
use mainstem_streams::command::{Cycle, SourceSeq, StreamId};
use mainstem_streams::{Error, StreamRef, Streams};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Republisher, refusal_reason, with_republish_headers};
use crate::supervisor::{BACKOFF, LOG_INTERVAL, MAX_BACKOFF};
use crate::{ForwardedMessage, Forwarder, Marks, sources};

const TRIM_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time that live subscribers wait for the durable destinations to store a batch.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// The part of `STORE_TIMEOUT` that the first pass waits for the marks of new destinations.
const MARK_TIMEOUT: Duration = Duration::from_millis(750);
/// Replaces `STORE_TIMEOUT` while a destination lacks an earlier batch.
const STALLED_TIMEOUT: Duration = Duration::from_millis(20);

/// A message that one stream has republished this many times is considered to be in a cycle through other streams.
const MAX_REPUBLISH_COUNT: usize = 8;

/// Pseudo source ID under which a stream stores [`Progress::live`] during a stall, so that a new leader does not publish the
/// whole outbox to live subscribers again. No stream has an ID this high.
const LIVE_MARK: StreamId = StreamId(1 << 63);

#[derive(Clone, Copy, Default)]
struct Progress {
    /// The first pass has reached this sequence.
    offered: u64,
    /// All durable destinations have the messages up to this sequence.
    stored: u64,
    /// The last message that live subscribers got.
    live: SourceSeq,
}

impl Progress {
    fn completed(self) -> u64 {
        self.offered.min(self.stored)
    }

    fn is_stalled(self) -> bool {
        self.stored < self.offered
    }
}

struct Batch {
    messages: Vec<ForwardedMessage>,
    /// The sequence to continue after.
    through: u64,
    /// The messages that were left out to end a cycle.
    cycling: Vec<SourceSeq>,
}

/// A pass's backoff and log throttling, kept across attempts.
#[derive(Default)]
struct Retry {
    /// Consecutive failures after the first.
    retries: u32,
    /// The last attempt's error, cleared when a batch succeeds.
    error: Option<Error>,
    stall_log: LogThrottle,
    refusal_log: LogThrottle,
}

impl Retry {
    async fn back_off(&mut self, stream: &StreamRef, error: Error) {
        self.retries = if self.error.is_some() {
            self.retries.saturating_add(1)
        } else {
            0
        };
        let delay = BACKOFF.delay_after(self.retries);
        if delay == MAX_BACKOFF && self.stall_log.should_log(LOG_INTERVAL) {
            tracing::warn!(?stream, %error, "republishing is stalled; retrying");
        }
        self.error = Some(error);
        sleep(delay).await;
    }
}

pub(super) struct Pump {
    republisher: Arc<Republisher>,
    streams: Arc<Streams>,
    stream: StreamRef,
    marks: Arc<Marks>,
    progress: watch::Sender<Progress>,
}

impl Pump {
    pub(super) fn new(republisher: &Arc<Republisher>, streams: &Arc<Streams>, stream: StreamRef) -> Self {
        Self {
            republisher: Arc::clone(republisher),
            streams: Arc::clone(streams),
            marks: Marks::new(streams, &stream),
            stream,
            progress: watch::Sender::default(),
        }
    }

    pub(super) async fn run(self) {
        tokio::join!(self.first_pass_loop(), self.resend_loop(), self.trim_loop());
    }

    fn progress(&self) -> Progress {
        *self.progress.borrow()
    }

    async fn first_pass_loop(&self) {
        let mut retry = Retry::default();
        loop {
            let Err(error) = self.offer(&mut retry).await;
            retry.back_off(&self.stream, error).await;
        }
    }

    /// The first pass: submits each outbox batch to the durable destinations once, then publishes it to live subscribers. Runs
    /// until an error.
    async fn offer(&self, retry: &mut Retry) -> Result<Infallible, Error> {
        let mut forwarder = self.forwarder().with_mark_timeout(MARK_TIMEOUT);
        let saved = self
            .streams
            .reads()
            .source_position(&self.stream, Some(LIVE_MARK))
            .await?;
        // Start before the first unconfirmed message, so that the new forwarder links every copy that a destination may lack to
        // its predecessor.
        let mut after = self.progress().completed();
        let mut missed = HashSet::default();
        let mut returns = FuturesUnordered::new();
        loop {
            for &destination in forwarder.unchecked() {
                if missed.insert(destination) {
                    returns.push(self.await_reachable(destination));
                }
            }
            let batch = tokio::select! {
                batch = self.read(after, retry) => batch?,
                // Start again, since another destination may hold the second pass back.
                Some(()) = returns.next() => {
                    missed.clear();
                    returns.clear();
                    forwarder.reset();
                    after = self.progress().completed();
                    continue;
                }
            };
            let progress = self.progress();
            let wait = if progress.stored >= after {
                forwarder.reset();
                STORE_TIMEOUT
            } else {
                STALLED_TIMEOUT
            };
            let is_stored = match timeout(STORE_TIMEOUT, forwarder.submit(&batch.messages)).await {
                Ok(Ok(submitted)) => matches!(timeout(wait, submitted.wait_until_stored()).await, Ok(Ok(()))),
                _ => false,
            };
            let is_new = |seq: SourceSeq| seq.seq > progress.offered.max(saved.seq);
            let mut messages = batch.messages;
            messages.retain(|message| is_new(message.seq));
            forwarder.publish_live(&messages).await;
            for _ in batch.cycling.into_iter().filter(|seq| is_new(*seq)) {
                forwarder.record_cycle(&self.stream);
            }
            self.progress.send_modify(|progress| {
                if is_stored && progress.stored >= after {
                    progress.stored = progress.stored.max(batch.through);
                }
                progress.offered = progress.offered.max(batch.through);
                progress.live = messages.last().map_or(progress.live, |last| last.seq);
            });
            after = batch.through;
            retry.error = None;
            tokio::task::yield_now().await;
        }
    }

    /// Waits until a destination responds, or is deleted.
    async fn await_reachable(&self, destination: StreamId) {
        while let Some(destination) = self.streams.by_id(destination) {
            sleep(MAX_BACKOFF).await;
            if sources::position(&self.streams, &destination, None).await.is_ok() {
                return;
            }
        }
    }

    async fn resend_loop(&self) {
        let mut changes = self.progress.subscribe();
        let mut retry = Retry::default();
        while changes.wait_for(|progress| progress.is_stalled()).await.is_ok() {
            if let Err(error) = self.resend(&mut retry).await {
                retry.back_off(&self.stream, error).await;
            }
        }
    }

    /// The second pass: resubmits the batches that a durable destination has not confirmed. Returns when it has caught up with
    /// the first pass.
    async fn resend(&self, retry: &mut Retry) -> Result<(), Error> {
        let mut forwarder = self.forwarder();
        // A destination reports a full outbox as `TooManyRequests`.
        if retry.error == Some(Error::TooManyRequests) {
            let upstream = self.streams.upstream_streams(&self.stream);
            if upstream.contains(&self.stream.id()) {
                forwarder.set_cycle(upstream);
            }
        }
        while self.progress().is_stalled() {
            let batch = self.read(self.progress().stored, retry).await?;
            forwarder.reset();
            forwarder
                .submit(&batch.messages)
                .await?
                .wait_until_stored()
                .await?;
            self.progress
                .send_modify(|progress| progress.stored = progress.stored.max(batch.through));
            retry.error = None;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    fn forwarder(&self) -> Forwarder {
        let routes = self.republisher.router.routes(self.stream.account());
        Forwarder::new(routes, &self.marks).republishing(&self.streams)
    }

    /// Waits for outbox messages after a sequence. Each is authorized separately, so that a denied one does not block the
    /// others.
    async fn read(&self, after: u64, retry: &mut Retry) -> Result<Batch, Error> {
        let stream = &self.stream;
        let (waiting, through) = self.streams.reads().read_outbox(stream, after).await?;
        let config = self
            .streams
            .config(stream.account(), stream.name())
            .ok_or(Error::StreamNotFound)?;
        let owner = self.republisher.owner(stream, &config);
        let mut batch = Batch {
            messages: Vec::with_capacity(waiting.len()),
            through,
            cycling: Vec::new(),
        };
        for outgoing in waiting {
            let message = &outgoing.message;
            if let Some(reason) =
                refusal_reason(&config, owner.as_ref(), &message.subject, &outgoing.destination)
            {
                if retry.refusal_log.should_log(LOG_INTERVAL) {
                    tracing::warn!(?stream, seq = message.seq, "message is not republished: {reason}");
                }
            } else if Cycle::republish_count(stream.name(), &message.headers) >= MAX_REPUBLISH_COUNT {
                batch.cycling.push(SourceSeq {
                    seq: message.seq,
                    stored_ns: message.timestamp_ns,
                });
            } else {
                batch
                    .messages
                    .push(with_republish_headers(stream.name(), outgoing));
            }
        }
        Ok(batch)
    }

    async fn trim_loop(&self) {
        let mut changes = self.progress.subscribe();
        let mut recorded = Progress::default();
        while changes.changed().await.is_ok() {
            while self.persist_progress(&mut recorded).await.is_err() {
                sleep(MAX_BACKOFF).await;
            }
            sleep(TRIM_INTERVAL).await;
        }
    }

    /// Trims the outbox and stores the live position, as far as either has advanced since `recorded`.
    async fn persist_progress(&self, recorded: &mut Progress) -> Result<(), Error> {
        let progress = self.progress();
        if progress.completed() > recorded.completed() {
            self.streams
                .publishing()
                .trim_outbox(&self.stream, progress.completed())
                .await?;
        }
        if progress.live != recorded.live && progress.live.seq > progress.completed() {
            self.streams
                .publishing()
                .set_source_position(&self.stream, LIVE_MARK, progress.live)
                .await?;
        }
        *recorded = progress;
        Ok(())
    }
}

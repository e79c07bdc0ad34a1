//! Atomic batches: staged until their commit, and then stored in one log entry.

use std::sync::Arc;

use mainstem_core::Injection;
use mainstem_core::config::allowances::ATOMIC_BATCHES;
use mainstem_core::limits::Limit;
use mainstem_routing::{Ingest, Message, OnRefusal, Receipt};
use mainstem_streams::Error;
use mainstem_streams::command::{Conditions, StreamId};
use tokio::time::Instant;

use super::open::OpenBatches;
use super::{Batches, MAX_ID_BYTES, limit_or_default, parse_number, strip_api_level_header};
use crate::error::ApiError;
use crate::tap::requires_newer_api_level;
use crate::{advisory, headers, publish};

const DEFAULT_MAX_MESSAGES: u64 = 1000;
/// Default limits on open batches: per stream and per node.
const DEFAULT_MAX_OPEN: (u64, u64) = (50, 1000);
const MAX_BATCH_BYTES: usize = 32 << 20;

/// `Nats-Batch-Commit` value that commits the preceding messages without storing the message that carries it.
const END_OF_BATCH: &[u8] = b"eob";

/// The batch headers of a message.
#[derive(Default)]
pub(super) struct BatchHeaders<'a> {
    id: &'a [u8],
    seq: Option<&'a [u8]>,
    commit: Option<&'a [u8]>,
    has_api_level: bool,
    /// Whether the message has other `Nats-*` headers.
    has_conditions: bool,
}

impl<'a> BatchHeaders<'a> {
    /// Parses the batch headers. Returns `None` if there is no batch ID.
    pub(super) fn parse(block: &'a [u8]) -> Option<Self> {
        let mut found = Self::default();
        let mut id = None;
        for (name, value) in headers::lines(block) {
            match name.strip_prefix(b"Nats-") {
                Some(b"Batch-Id") => id = id.or(Some(value)),
                Some(b"Batch-Sequence") => found.seq = found.seq.or(Some(value)),
                Some(b"Batch-Commit") => found.commit = found.commit.or(Some(value)),
                Some(b"Required-Api-Level") => found.has_api_level = true,
                Some(_) => found.has_conditions = true,
                None => {}
            }
        }
        id.filter(|id| !id.is_empty()).map(|id| Self { id, ..found })
    }
}

#[derive(Default)]
pub(super) struct Staging {
    open: OpenBatches<Batch>,
    bytes: usize,
    has_timer: bool,
}

impl Staging {
    fn remove(&mut self, stream: StreamId, id: &[u8]) -> Option<Batch> {
        let batch = self.open.remove(stream, id)?;
        self.bytes -= batch.data.len();
        ATOMIC_BATCHES.record(batch.data.len(), 0);
        Some(batch)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        ATOMIC_BATCHES.record(self.bytes, 0);
    }
}

struct Batch {
    ingest: Ingest,
    data: Vec<u8>,
    /// The lengths of each message's subject, headers and payload in `data`.
    lengths: Vec<[usize; 3]>,
    has_conditions: bool,
    active_at: Instant,
}

impl Batch {
    fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        let mut rest = &self.data[..];
        self.lengths.iter().map(move |lengths| {
            let [subject, headers, payload] = lengths.map(|len| rest.split_off(..len).unwrap_or_default());
            Message {
                subject,
                headers,
                payload,
                ..Message::default()
            }
        })
    }
}

/// An error that aborts a batch, and the reason for its advisory, if any.
type Rejection = (ApiError, Option<&'static str>);

fn incomplete_error() -> ApiError {
    ApiError::new(400, 10176, "atomic publish batch is incomplete")
}

fn too_large_error(limit: impl std::fmt::Display) -> ApiError {
    Limit::BatchSize.report(format_args!("refused an atomic batch of more than {limit}"));
    ApiError::new(400, 10199, format!("atomic publish batch is too large: {limit}"))
}

fn too_many_error() -> ApiError {
    ApiError::new(429, 10210, "atomic publish too many inflight")
}

impl Batches {
    pub(super) fn accept_atomic(
        self: &Arc<Self>,
        ingest: &Ingest,
        message: &Message<'_>,
        headers: &BatchHeaders<'_>,
        reply: &[u8],
    ) -> Result<(), ApiError> {
        if headers.id.len() > MAX_ID_BYTES {
            return Err(ApiError::new(400, 10179, "atomic publish batch ID is invalid"));
        }
        let seq = headers
            .seq
            .and_then(parse_number)
            .ok_or_else(|| ApiError::new(400, 10175, "atomic publish sequence is missing"))?;
        let mut staging = self.atomic.lock();
        if seq == 1 {
            self.begin(&mut staging, ingest, headers.id)?;
        }
        let staged = self.stage(&mut staging, ingest.stream().id(), message, headers, seq);
        let ended = (staged.is_err() || headers.commit.is_some())
            .then(|| staging.remove(ingest.stream().id(), headers.id));
        drop(staging);
        match (staged, ended.flatten()) {
            (Ok(()), Some(batch)) => self.commit(&batch, headers, reply),
            (Ok(()), None) => {
                self.send(ingest, reply, b"");
                Ok(())
            }
            (Err((error, reason)), _) => {
                if let Some(reason) = reason {
                    self.publish_abandoned_advisory(ingest, headers.id, reason);
                }
                Err(error)
            }
        }
    }

    fn begin(self: &Arc<Self>, staging: &mut Staging, ingest: &Ingest, id: &[u8]) -> Result<(), ApiError> {
        let stream = ingest.stream().id();
        if staging.open.get(stream, id).is_some() {
            return Ok(());
        }
        if staging.open.is_full(stream, &self.limits, DEFAULT_MAX_OPEN) {
            return Err(too_many_error());
        }
        let batch = Batch {
            ingest: ingest.clone(),
            data: Vec::with_capacity(4096),
            lengths: Vec::new(),
            has_conditions: false,
            active_at: Instant::now(),
        };
        staging.open.insert(stream, id, batch);
        if !std::mem::replace(&mut staging.has_timer, true) {
            ingest.runtime().spawn(Arc::clone(self).expire_idle_batches());
        }
        Ok(())
    }

    fn stage(
        &self,
        staging: &mut Staging,
        stream: StreamId,
        message: &Message<'_>,
        headers: &BatchHeaders<'_>,
        seq: u64,
    ) -> Result<(), Rejection> {
        let is_end = headers.commit == Some(END_OF_BATCH);
        let count = seq.saturating_sub(is_end.into());
        let max = limit_or_default(self.limits.max_batch_size, DEFAULT_MAX_MESSAGES);
        let Some(batch) = staging.open.get(stream, headers.id) else {
            return Err((
                if count > max {
                    too_large_error(max)
                } else {
                    incomplete_error()
                },
                None,
            ));
        };
        if !matches!(headers.commit, None | Some(b"1" | END_OF_BATCH)) {
            return Err((
                ApiError::new(400, 10200, "atomic publish batch commit is invalid"),
                None,
            ));
        }
        if headers.has_api_level && requires_newer_api_level(message.headers) {
            return Err((ApiError::required_api_level(), Some("unsupported")));
        }
        if seq != batch.lengths.len() as u64 + 1 || count == 0 {
            return Err((incomplete_error(), Some("incomplete")));
        }
        if count > max {
            return Err((too_large_error(max), Some("large")));
        }
        if is_end {
            return Ok(());
        }
        let block = headers
            .has_api_level
            .then(|| strip_api_level_header(message.headers));
        let parts = [
            message.subject,
            block.as_deref().unwrap_or(message.headers),
            message.payload,
        ];
        let lengths = parts.map(<[u8]>::len);
        let bytes: usize = lengths.iter().sum();
        if batch.data.len() + bytes > MAX_BATCH_BYTES {
            return Err((
                too_large_error(format_args!("{MAX_BATCH_BYTES} bytes")),
                Some("large"),
            ));
        }
        // A lone batch may reach its full size on a node of any size.
        let is_alone = staging.bytes == batch.data.len();
        if !is_alone && staging.bytes + bytes > ATOMIC_BATCHES.limit() {
            Limit::BatchMemory.report("refused an atomic batch");
            return Err((too_many_error(), Some("large")));
        }
        staging.bytes += bytes;
        ATOMIC_BATCHES.record(0, bytes);
        for part in parts {
            batch.data.extend_from_slice(part);
        }
        batch.lengths.push(lengths);
        batch.has_conditions |= headers.has_conditions;
        batch.active_at = Instant::now();
        Ok(())
    }

    fn commit(
        self: &Arc<Self>,
        batch: &Batch,
        headers: &BatchHeaders<'_>,
        reply: &[u8],
    ) -> Result<(), ApiError> {
        let committing;
        let mut messages: Vec<_> = batch
            .messages()
            .map(|message| (message, Conditions::default()))
            .collect();
        if let (Some(END_OF_BATCH), Some((last, _))) = (headers.commit, messages.last_mut()) {
            committing = headers::Builder::from(last.headers)
                .line("Nats-Batch-Commit", "1")
                .finish();
            last.headers = &committing;
        }
        for (message, conditions) in messages.iter_mut().filter(|_| batch.has_conditions) {
            *conditions = publish::parse_conditions(
                message.headers,
                publish::AllowedHeaders::in_batch(batch.ingest.stream()),
            )?;
            if conditions.expected_last_msg_id.is_some() {
                return Err(ApiError::new(
                    400,
                    10177,
                    "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id",
                ));
            }
        }
        let batches = Arc::clone(self);
        let ingest = batch.ingest.clone();
        let count = messages.len() as u64;
        let id = headers.id.to_vec();
        let reply = reply.to_vec();
        let done = move |receipts: Vec<Receipt>| match receipts
            .into_iter()
            .reduce(Result::and)
            .unwrap_or(Err(Error::OutcomeUnknown))
        {
            Ok(stored) => batches.acknowledge(&ingest, &reply, (&id, count), stored),
            Err(error) => batches.refuse(&ingest, &reply, &error.into()),
        };
        Ok(batch.ingest.store(&messages, OnRefusal::Abort, done)?)
    }

    /// Abandons idle batches. Ends when none is open.
    async fn expire_idle_batches(self: Arc<Self>) {
        let mut wait = self.timeout();
        loop {
            tokio::time::sleep(wait).await;
            let mut staging = self.atomic.lock();
            let Some((id, oldest)) = staging.open.iter().min_by_key(|(_, batch)| batch.active_at) else {
                staging.has_timer = false;
                return;
            };
            wait = self.timeout().saturating_sub(oldest.active_at.elapsed());
            if wait.is_zero() {
                let ingest = oldest.ingest.clone();
                let id = id.to_vec();
                staging.remove(ingest.stream().id(), &id);
                drop(staging);
                self.publish_abandoned_advisory(&ingest, &id, "timeout");
            }
        }
    }

    fn publish_abandoned_advisory(&self, ingest: &Ingest, id: &[u8], reason: &str) {
        let id = String::from_utf8_lossy(id);
        let origin = advisory::Origin {
            domain: self.domain.as_deref(),
            clock: &self.clock,
        };
        let (subject, body) = advisory::batch_abandoned(ingest.stream().name(), &id, reason, origin);
        let mut injection = Injection::new(ingest.account()).deliver_to_taps();
        injection.push(subject.as_bytes(), subject.as_bytes(), b"", b"", &body);
        self.node.inject(injection);
    }
}

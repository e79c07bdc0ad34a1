//! Publishing a stream's messages so that each durable destination stores them exactly once and in order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use mainstem_core::auth::Principal;
use mainstem_core::{Gate, Injection};
use mainstem_record::Origin;
use mainstem_streams::command::{Link, SourceSeq, StreamId};
use mainstem_streams::{Error, Level4, StreamRef};
use tokio::sync::oneshot;

use crate::dispatch::flush;
use crate::outcomes::{Outcome, Waiter};
use crate::{Message, Routes, is_permanent};

/// How long a batch yields to live subscribers that are behind. Like any publisher, it does not wait for them for good.
const BACKPRESSURE: Duration = Duration::from_millis(10);

/// A message of the source stream.
#[derive(Clone, Debug)]
pub struct Forwarded {
    pub seq: SourceSeq,
    pub origin: Origin,
    pub subject: Bytes,
    pub headers: Bytes,
    pub payload: Bytes,
}

/// After an error, start a new [`Forwarder`] behind the last completed sequence, or anywhere before.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    #[error("the owner may not publish to the subject")]
    Forbidden,
    #[error(transparent)]
    Streams(#[from] Error),
}

/// The last sequence in flight to each destination.
#[derive(Default)]
pub(crate) struct Chains(HashMap<StreamId, SourceSeq>);

impl Chains {
    pub(crate) fn link(&mut self, message: &Message<'_>, destination: &StreamRef) -> Option<Link> {
        let (source, seq) = message.forwarded?;
        let previous = self.0.insert(destination.id(), seq).unwrap_or_default();
        Some(Link {
            source,
            previous,
            seq,
        })
    }
}

struct Batch {
    last_seq: u64,
    outcomes: VecDeque<oneshot::Receiver<Outcome>>,
    live: Injection,
}

/// Pipelines batches from one source. The caller bounds their size and number.
pub struct Forwarder {
    routes: Arc<Routes>,
    source: StreamId,
    chains: Chains,
    batches: VecDeque<Batch>,
    gate: Arc<Gate>,
    skips_refusals: bool,
}

impl Forwarder {
    pub fn new(routes: Arc<Routes>, source: StreamId, _: Level4) -> Self {
        Self {
            routes,
            source,
            chains: Chains::default(),
            batches: VecDeque::new(),
            gate: Gate::new(),
            skips_refusals: false,
        }
    }

    /// Skips a destination that [will never take](is_permanent) a message, such as a sealed stream, instead of failing.
    #[must_use]
    pub fn skipping_refusals(self) -> Self {
        Self {
            skips_refusals: true,
            ..self
        }
    }

    /// Batches that were sent and not completed.
    pub fn in_flight(&self) -> usize {
        self.batches.len()
    }

    /// Submits messages, in ascending order of sequence, without waiting for their commit. An empty batch is ignored.
    ///
    /// # Errors
    /// The owner lacks a right, or the routes are not known.
    pub async fn send(&mut self, owner: &Principal, messages: Vec<Forwarded>) -> Result<(), ForwardError> {
        let Some(last_seq) = messages.last().map(|last| last.seq.seq) else {
            return Ok(());
        };
        if !messages.iter().all(|message| owner.may_publish(&message.subject)) {
            return Err(ForwardError::Forbidden);
        }
        self.routes.ready_with_streams().await?;
        let live = Injection::new(&self.routes.account).gated(&self.gate);
        let mut batch = Batch {
            last_seq,
            outcomes: VecDeque::new(),
            live,
        };
        for forwarded in &messages {
            let message = Message {
                origin: forwarded.origin,
                subject: &forwarded.subject,
                headers: &forwarded.headers,
                payload: &forwarded.payload,
                at_least_once: true,
                forwarded: Some((self.source, forwarded.seq)),
                exclude: &[self.source],
                ..Message::default()
            };
            let (task, mut outcome) = oneshot::channel();
            self.routes
                .dispatch_or_complete(&message, Waiter::Task(task), None, Some(&mut self.chains));
            match outcome.try_recv() {
                // It may be in no chain, so later messages could move a mark past it.
                Ok(Err(error)) => {
                    flush();
                    return Err(error.into());
                }
                Ok(Ok(_)) => {}
                Err(_) => batch.outcomes.push_back(outcome),
            }
            self.routes.push_live(&mut batch.live, &message);
        }
        flush();
        self.batches.push_back(batch);
        Ok(())
    }

    /// Waits for the oldest batch, publishes it to live subscribers and returns its last sequence. Cancel safe.
    ///
    /// # Errors
    /// A destination is full or unavailable. One that a message can never fit is skipped, counted and logged instead.
    pub async fn complete(&mut self) -> Result<Option<u64>, ForwardError> {
        let Some(batch) = self.batches.front_mut() else {
            return Ok(None);
        };
        while let Some(outcome) = batch.outcomes.front_mut() {
            if let Err(error) = outcome.await.unwrap_or(Err(Error::OutcomeUnknown))
                && !(self.skips_refusals && is_permanent(&error))
            {
                self.batches.clear();
                return Err(error.into());
            }
            batch.outcomes.pop_front();
        }
        let node = &self.routes.shared.node;
        if node.is_full() || !self.gate.is_open() {
            tokio::time::sleep(BACKPRESSURE).await;
        }
        Ok(self.batches.pop_front().map(|batch| {
            node.inject(batch.live);
            self.chains.0.retain(|_, sent| sent.seq > batch.last_seq);
            batch.last_seq
        }))
    }
}

//! Publishing a stream's messages so that each durable destination stores them exactly once and in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use mainstem_core::auth::Principal;
use mainstem_core::subject::collide;
use mainstem_core::{BackpressureGate, Injection};
use mainstem_record::Origin;
use mainstem_streams::command::{Conditions, Cycle, ForwardingLink, SourceSeq, StreamId};
use mainstem_streams::{Error, Format4, Format6, StreamRef, Streams};
use tokio::sync::oneshot;

use crate::dispatch::flush;
use crate::outcomes::{Outcome, Waiter};
use crate::{Message, Routes, is_permanent, sources};

/// The pause before a batch when live subscribers are behind. It is bounded, as for any publisher.
const BACKPRESSURE_DELAY: Duration = Duration::from_millis(10);

/// A message of the source stream.
#[derive(Clone, Debug)]
pub struct ForwardedMessage {
    pub seq: SourceSeq,
    pub origin: Origin,
    pub subject: Bytes,
    pub headers: Bytes,
    pub payload: Bytes,
}

impl ForwardedMessage {
    fn message<'a>(&'a self, source: &'a StreamId) -> Message<'a> {
        Message {
            origin: self.origin,
            subject: &self.subject,
            headers: &self.headers,
            payload: &self.payload,
            at_least_once: true,
            forwarded: Some((*source, self.seq)),
            exclude: std::slice::from_ref(source),
            ..Message::default()
        }
    }
}

/// A failure to forward a batch. The caller may resume from the same messages or from any earlier position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    #[error("the owner may not publish to the subject")]
    Forbidden,
    #[error(transparent)]
    Streams(#[from] Error),
}

/// Links each copy to the previous one for the same destination. A destination refuses a copy whose predecessor it lacks.
#[derive(Default)]
pub(crate) struct Chains {
    /// The last sequence that was submitted to each destination.
    last: HashMap<StreamId, SourceSeq>,
    /// Set for `republish`, whose copies are JetStream publishes to the stream that captures them.
    republishing: Option<Arc<Streams>>,
    /// The destinations that are in a cycle with the source.
    cycle: Option<(Format6, Vec<StreamId>)>,
}

impl Chains {
    fn link(&mut self, message: &Message<'_>, destination: &StreamRef) -> Option<ForwardingLink> {
        let (source, seq) = message.forwarded?;
        let previous = self.last.insert(destination.id(), seq).unwrap_or_default();
        Some(ForwardingLink {
            source,
            previous,
            seq,
        })
    }

    /// The conditions of a message's copy for one destination.
    pub(crate) fn conditions<'a>(
        &mut self,
        message: &Message<'a>,
        destination: &StreamRef,
    ) -> Conditions<'a> {
        let cycle = match &self.cycle {
            Some((format, members)) if members.contains(&destination.id()) => {
                Cycle::classify(*format, destination.name(), message.headers)
            }
            _ => Cycle::None,
        };
        Conditions {
            link: self.link(message, destination),
            cycle,
            ..self.header_conditions(message, destination).unwrap_or_default()
        }
    }

    /// The ID and the rollup of a republished message. Queues, topics and sessions ignore them, as they do in a publish.
    fn header_conditions<'a>(
        &self,
        message: &Message<'a>,
        destination: &StreamRef,
    ) -> Option<Conditions<'a>> {
        let streams = self
            .republishing
            .as_ref()
            .filter(|_| message.origin == Origin::NATS)?;
        let config = streams.config(destination.account(), destination.name())?;
        let is_captured = config
            .subjects
            .iter()
            .any(|filter| collide(filter.as_bytes(), message.subject));
        is_captured.then(|| sources::conditions(&config, message.headers))
    }
}

/// Copies awaiting commit. Dropping this does not cancel them.
pub(crate) struct Submitted {
    outcomes: Vec<oneshot::Receiver<Outcome>>,
    skips_refusals: bool,
}

impl Submitted {
    /// Waits until all destinations have the messages.
    ///
    /// # Errors
    /// A destination is full or unavailable. If a message can never fit a destination, that copy is skipped, counted and logged
    /// instead.
    pub(crate) async fn wait_until_stored(self) -> Result<(), Error> {
        for outcome in self.outcomes {
            if let Err(error) = outcome.await.unwrap_or(Err(Error::OutcomeUnknown))
                && !(self.skips_refusals && is_permanent(&error))
            {
                return Err(error);
            }
        }
        Ok(())
    }
}

/// Forwards batches from one source, in ascending order of sequence. The caller bounds their size.
pub struct Forwarder {
    routes: Arc<Routes>,
    source: StreamId,
    chains: Chains,
    /// Set when a message could not be submitted. Later messages are then refused, since they could advance a destination's last
    /// forwarded sequence past it.
    has_gap: bool,
    gate: Arc<BackpressureGate>,
}

impl Forwarder {
    pub fn new(routes: Arc<Routes>, source: StreamId, _: Format4) -> Self {
        Self {
            routes,
            source,
            chains: Chains::default(),
            has_gap: false,
            gate: BackpressureGate::new(),
        }
    }

    /// Applies `Nats-Msg-Id` and `Nats-Rollup` in the capturing stream, and skips a destination that
    /// [will never take](is_permanent) a message, such as a sealed stream.
    #[must_use]
    pub(crate) fn republishing(mut self, streams: &Arc<Streams>) -> Self {
        self.chains.republishing = Some(Arc::clone(streams));
        self
    }

    /// Sets the source's [upstream](Streams::upstream) streams. Copies to them form a cycle, so their full outboxes must not
    /// block them.
    pub(crate) fn set_cycle(&mut self, format: Format6, upstream: Vec<StreamId>) {
        self.chains.cycle = Some((format, upstream));
    }

    /// Stores a batch and then publishes it to live subscribers. All earlier messages must be stored.
    ///
    /// # Errors
    /// The owner lacks a permission, or a destination may lack a message.
    pub async fn forward(
        &mut self,
        owner: &Principal,
        messages: &[ForwardedMessage],
    ) -> Result<(), ForwardError> {
        if !messages.iter().all(|message| owner.may_publish(&message.subject)) {
            return Err(ForwardError::Forbidden);
        }
        self.reset();
        self.submit(messages).await?.wait_until_stored().await?;
        self.publish_live(messages).await;
        Ok(())
    }

    /// Declares that all destinations have the messages before the next batch.
    pub fn reset(&mut self) {
        self.chains.last.clear();
        self.has_gap = false;
    }

    /// Submits a batch to the durable destinations. A destination that has missed a message since the last
    /// [`reset`](Self::reset) refuses its copies; the others store theirs. The caller checks permissions. Cancel safe.
    ///
    /// # Errors
    /// A message's destinations could not be resolved. All further batches fail until the next reset.
    pub(crate) async fn submit(&mut self, messages: &[ForwardedMessage]) -> Result<Submitted, Error> {
        let mut submitted = Submitted {
            outcomes: Vec::new(),
            skips_refusals: self.chains.republishing.is_some(),
        };
        if messages.is_empty() {
            return Ok(submitted);
        }
        if std::mem::replace(&mut self.has_gap, true) {
            return Err(Error::NotAvailable);
        }
        self.routes.ready_with_streams().await?;
        for forwarded in messages {
            let (task, mut outcome) = oneshot::channel();
            let message = forwarded.message(&self.source);
            self.routes
                .dispatch_or_complete(&message, Waiter::Task(task), None, Some(&mut self.chains));
            match outcome.try_recv() {
                Ok(Err(error)) => {
                    flush();
                    return Err(error);
                }
                Ok(Ok(_)) => {}
                Err(_) => submitted.outcomes.push(outcome),
            }
        }
        flush();
        self.has_gap = false;
        Ok(submitted)
    }

    /// Publishes a batch to live subscribers. The caller checks permissions.
    pub(crate) async fn publish_live(&self, messages: &[ForwardedMessage]) {
        if messages.is_empty() {
            return;
        }
        let node = &self.routes.shared.node;
        if node.is_full() || !self.gate.is_open() {
            tokio::time::sleep(BACKPRESSURE_DELAY).await;
        }
        let mut live = Injection::new(&self.routes.account).with_gate(&self.gate);
        for forwarded in messages {
            self.routes.push_live(&mut live, &forwarded.message(&self.source));
        }
        node.inject(live);
    }

    /// Counts and logs a message that `stream` drops to end a cycle.
    pub(crate) fn record_cycle(&self, stream: &StreamRef) {
        let failures = &self.routes.shared.failures;
        failures.record(stream.account(), Some(&**stream.name()), &Error::IN_CYCLE);
    }
}

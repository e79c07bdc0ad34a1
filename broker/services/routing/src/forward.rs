//! Publishing a stream's messages so that each durable destination stores them exactly once and in order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use futures_util::{StreamExt as _, stream};
use mainstem_core::auth::Principal;
use mainstem_core::subject::collide;
use mainstem_core::{BackpressureGate, Injection};
use mainstem_record::Origin;
use mainstem_streams::command::{Conditions, Cycle, ForwardingLink, SourceSeq, StreamId};
use mainstem_streams::{Error, StreamRef, Streams};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::dispatch::flush;
use crate::imports::{ServiceRequest, in_each_account};
use crate::outcomes::{Outcome, Waiter};
use crate::{Marks, Message, Routes, is_permanent, sources};

/// The pause before a batch when live subscribers are behind. It is bounded, as for any publisher.
const BACKPRESSURE_DELAY: Duration = Duration::from_millis(10);

/// Maximum destinations whose marks a forwarder reads at once.
const MAX_CONCURRENT_CHECKS: usize = 64;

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
pub(crate) struct Chains {
    marks: Arc<Marks>,
    /// The destinations that got no copies of the current batch, because their marks are not verified, each with the entry that
    /// it had in `last` before.
    withheld: HashMap<StreamId, (StreamRef, SourceSeq)>,
    /// The destinations whose marks could not be checked since the last reset.
    unchecked: HashSet<StreamId>,
    /// Set while a batch is repeated for these destinations alone.
    only: Option<HashSet<StreamId>>,
    /// The last sequence that was submitted to each destination.
    last: HashMap<StreamId, SourceSeq>,
    /// Set for `republish`, whose copies are JetStream publishes to the stream that captures them.
    republishing: Option<Arc<Streams>>,
    /// The destinations that are in a cycle with the source.
    cycle: Vec<StreamId>,
}

impl Chains {
    pub(crate) fn is_repeating(&self) -> bool {
        self.only.is_some()
    }

    /// Whether a destination gets its copy now.
    pub(crate) fn admit(&mut self, message: &Message<'_>, destination: &StreamRef) -> bool {
        let id = destination.id();
        if let Some(only) = &self.only {
            return only.contains(&id);
        }
        let is_verified = !self.withheld.contains_key(&id) && self.marks.is_verified(id);
        // The link makes the destination refuse later copies, should it never get this one.
        if !is_verified && let Some(link) = self.link(message, destination) {
            self.withheld
                .entry(id)
                .or_insert_with(|| (destination.clone(), link.previous));
        }
        is_verified
    }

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
        let cycle = if self.cycle.contains(&destination.id()) {
            Cycle::classify(destination.name(), message.headers)
        } else {
            Cycle::None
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
    /// The reason why a destination got no copies.
    withheld: Option<Error>,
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
        self.withheld.map_or(Ok(()), Err)
    }
}

/// Forwards batches from one source, in ascending order of sequence. The caller bounds their size.
pub struct Forwarder {
    routes: Arc<Routes>,
    source: StreamId,
    chains: Chains,
    /// For each message of the batch that is being [forwarded](Self::forward), its copies for imported services.
    requests: Vec<Vec<ServiceRequest>>,
    /// Set when a message could not be submitted. Later messages are then refused, since they could advance a destination's last
    /// forwarded sequence past it.
    has_gap: bool,
    mark_timeout: Duration,
    gate: Arc<BackpressureGate>,
}

impl Forwarder {
    pub fn new(routes: Arc<Routes>, marks: &Arc<Marks>) -> Self {
        Self {
            routes,
            source: marks.origin(),
            chains: Chains {
                marks: Arc::clone(marks),
                withheld: HashMap::default(),
                unchecked: HashSet::default(),
                only: None,
                last: HashMap::default(),
                republishing: None,
                cycle: Vec::new(),
            },
            requests: Vec::new(),
            has_gap: false,
            mark_timeout: Duration::MAX,
            gate: BackpressureGate::new(),
        }
    }

    /// Limits how long a batch waits for the marks of new destinations. Those that take longer miss it.
    #[must_use]
    pub(crate) fn with_mark_timeout(mut self, mark_timeout: Duration) -> Self {
        self.mark_timeout = mark_timeout;
        self
    }

    /// The destinations that have missed copies since the last reset, because their marks could not be checked.
    pub(crate) fn unchecked(&self) -> &HashSet<StreamId> {
        &self.chains.unchecked
    }

    /// Applies `Nats-Msg-Id` and `Nats-Rollup` in the capturing stream, and skips a destination that
    /// [will never take](is_permanent) a message, such as a sealed stream.
    #[must_use]
    pub(crate) fn republishing(mut self, streams: &Arc<Streams>) -> Self {
        self.chains.republishing = Some(Arc::clone(streams));
        self
    }

    /// Sets the source's [upstream](Streams::upstream_streams) streams. Copies to them form a cycle, so their full outboxes must not
    /// block them.
    pub(crate) fn set_cycle(&mut self, upstream: Vec<StreamId>) {
        self.chains.cycle = upstream;
    }

    /// Stores a batch and then publishes it to live subscribers, also in the accounts whose services it addresses. All earlier
    /// messages must be stored.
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
        let routes = Arc::clone(&self.routes);
        let source = self.source;
        let node = &routes.shared.node;
        let open = |forwarded: &ForwardedMessage| {
            ServiceRequest::open_permitted(
                node,
                (&routes.account, Some(&routes)),
                &forwarded.message(&source),
            )
        };
        self.requests = messages.iter().map(open).collect();
        let mut exporters: Vec<_> = self
            .requests
            .iter()
            .flatten()
            .filter_map(|request| request.routes.clone())
            .collect();
        exporters.sort_unstable_by_key(|exporter| exporter.account.id.0);
        exporters.dedup_by_key(|exporter| exporter.account.id);
        for exporter in exporters {
            exporter.ready_with_streams().await?;
        }
        self.submit(messages).await?.wait_until_stored().await?;
        self.publish_live(messages).await;
        for (forwarded, requests) in messages.iter().zip(std::mem::take(&mut self.requests)) {
            for request in requests {
                node.inject(request.live(&forwarded.message(&source)));
            }
        }
        Ok(())
    }

    /// Declares that all destinations have the messages before the next batch.
    pub fn reset(&mut self) {
        self.chains.last.clear();
        self.chains.unchecked.clear();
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
            withheld: None,
        };
        if messages.is_empty() {
            return Ok(submitted);
        }
        if std::mem::replace(&mut self.has_gap, true) {
            return Err(Error::NotAvailable);
        }
        self.routes.ready_with_streams().await?;
        self.chains.withheld.clear();
        self.dispatch(messages, &mut submitted)?;
        if !self.chains.withheld.is_empty() {
            let checked = self.check_marks(messages, &mut submitted).await;
            self.chains.only = Some(checked);
            let result = self.dispatch(messages, &mut submitted);
            self.chains.only = None;
            result?;
        }
        self.has_gap = false;
        Ok(submitted)
    }

    /// Checks the marks of the destinations that a batch was withheld from. Returns those that may have it.
    async fn check_marks(
        &mut self,
        messages: &[ForwardedMessage],
        submitted: &mut Submitted,
    ) -> HashSet<StreamId> {
        let chains = &mut self.chains;
        let count = chains.withheld.len();
        let marks = &*chains.marks;
        let mut checks = Vec::new();
        for (id, (destination, previous)) in chains.withheld.drain() {
            if chains.unchecked.insert(id) {
                checks.push(async move { (id, previous, marks.check(&destination, messages).await) });
            }
        }
        let mut results = stream::iter(checks).buffer_unordered(MAX_CONCURRENT_CHECKS);
        let mut checked = HashSet::default();
        let mut failure = Error::NotAvailable;
        let check_all = async {
            while let Some((id, previous, result)) = results.next().await {
                match result {
                    Ok(()) => {
                        chains.unchecked.remove(&id);
                        chains.last.insert(id, previous);
                        checked.insert(id);
                    }
                    Err(error) => failure = error,
                }
            }
        };
        // After a timeout, the remaining destinations stay unchecked.
        let _ = timeout(self.mark_timeout, check_all).await;
        submitted.withheld = (checked.len() < count).then_some(failure);
        checked
    }

    fn dispatch(&mut self, messages: &[ForwardedMessage], submitted: &mut Submitted) -> Result<(), Error> {
        let copies = messages.iter().enumerate().flat_map(|(at, forwarded)| {
            let requests = self.requests.get(at).map_or(&[][..], Vec::as_slice);
            in_each_account(&self.routes, forwarded.message(&self.source), requests)
        });
        for (routes, message) in copies {
            let (task, mut outcome) = oneshot::channel();
            routes.dispatch_or_complete(&message, Waiter::Task(task), None, Some(&mut self.chains));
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
        Ok(())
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

//! A feed: the task that copies messages from one origin to one destination.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_core::retry::LogThrottle;
use mainstem_streams::command::{Import, SourceSeq};
use mainstem_streams::config::{AckPolicy, ConsumerConfig, Retention, StreamConfig, StreamSource};
use mainstem_streams::machine::Trace;
use mainstem_streams::matching::Filters;
use mainstem_streams::{Error, Leadership, StoreBatch, StoredMessage, StreamRef, Streams};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::copier::Copier;
use super::cycles::CycleGuard;
use super::{Service, external, position, rules};
use crate::supervisor::{BACKOFF, LOG_INTERVAL};
use crate::{Checkpoint, marks};

/// Batches start small, because a nearly full destination refuses most of a large one after logging it.
pub(super) const MIN_BATCH: usize = 4;
const MAX_BATCH: usize = 1024;
const MAX_IN_FLIGHT: usize = 8;

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum FeedError {
    #[error("the user who configured it may not read the origin or publish to the transformed subjects")]
    Forbidden,
    #[error("{0}")]
    Paused(&'static str),
    #[error("{0}")]
    NotImported(String),
    #[error(
        "the leaf link is down, or no link or service import leads from {0:?} to the origin and permits it"
    )]
    NotLinked(String),
    #[error("the leaf link of account {account:?} is down, or does not serve or permit {subject:?}")]
    ExporterNotLinked { account: String, subject: String },
    #[error("the origin does not answer")]
    NoAnswer,
    #[error("the leaf link's permissions deny {0:?}")]
    LinkDenies(String),
    #[error("the origin does not answer, or the leaf link's permissions deny the request or \"$JSC.R.>\"")]
    NoResponse,
    #[error("the origin answers, but nothing arrives on {0:?}: check the leaf link's permissions")]
    NoDeliveries(String),
    #[error(
        "the origin's next message does not cross the leaf link: check the link's permissions and max_payload"
    )]
    NextMessageLost,
    #[error("the origin refused a consumer: {0:?}")]
    Refused(String),
    #[error("{0}")]
    Interrupted(&'static str),
    #[error("it would form a cycle with streams of other accounts")]
    Cycle,
    #[error("sources form a cycle across a leaf link: messages that return to this stream are skipped")]
    LinkCycle,
    #[error("the origin was replaced")]
    Replaced,
    #[error("consumer requires flow control ack policy")]
    AckPolicy,
    #[error("message {0} of the origin is too large for this stream")]
    TooLarge(u64),
    #[error(transparent)]
    Streams(#[from] Error),
}

impl FeedError {
    /// Whether the link withholds a consumer's messages, so that opening another consumer does not prove that the stall is over.
    pub(super) fn blocks_deliveries(&self) -> bool {
        matches!(
            self,
            Self::LinkDenies(_) | Self::NoDeliveries(_) | Self::NextMessageLost
        )
    }
}

#[derive(Clone, Default)]
pub(super) struct FeedState {
    /// The filters and the next sequence to copy.
    pub(super) backlog: Option<(Arc<Filters>, u64)>,
    /// The error that stalled the feed, and when the stall began.
    pub(super) fault: Option<(FeedError, Instant)>,
}

pub(super) struct Feed {
    /// The destination's account.
    pub(super) account: Arc<Account>,
    pub(super) destination: StreamRef,
    pub(super) config: Arc<StreamConfig>,
    pub(super) source: StreamSource,
    pub(super) origin: StreamRef,
    pub(super) origin_config: Arc<StreamConfig>,
    pub(super) leadership: Option<Leadership>,
    pub(super) state: watch::Sender<FeedState>,
    pub(super) restart: Notify,
    pub(super) cycles: CycleGuard,
}

/// One copying attempt, which lasts until the first error. The next attempt resumes from the destination's position.
struct CopyAttempt {
    copier: Copier,
    filters: Arc<Filters>,
    /// The origin's consumer for which copied messages are acknowledged.
    consumer: Option<String>,
    start_seq: u64,
}

impl Service {
    /// The user whose permissions apply to a source, if it has one.
    pub(super) fn owner(
        &self,
        account: &Arc<Account>,
        config: &StreamConfig,
        source: &StreamSource,
        consumes_origin: bool,
    ) -> Result<Option<Principal>, FeedError> {
        let Some(user) = config.owner() else {
            return Ok(None);
        };
        let owner = self.sources.access.route_principal(user, account);
        let may_transform = |owner: &Principal| {
            let transform = config.subject_transform.as_ref();
            transform.is_none_or(|transform| crate::permissions::may_transform(owner, config, transform))
        };
        owner
            .filter(|owner| rules::may_request(owner, source, consumes_origin) && may_transform(owner))
            .map(Some)
            .ok_or(FeedError::Forbidden)
    }

    /// Counts the messages that a destination can never store. Fails with the first other refusal.
    pub(super) fn count_skipped(&self, destination: &StreamRef, refusals: Vec<Error>) -> Result<(), Error> {
        for refusal in refusals {
            if !refusal.is_skipped_when_forwarding() {
                return Err(refusal);
            }
            let skipped = &self.sources.skipped;
            skipped.record(destination.account(), Some(destination.name()), &refusal);
        }
        Ok(())
    }
}

impl Feed {
    pub(super) async fn run(self: Arc<Self>, service: Arc<Service>) {
        let mut reloads = service.sources.access.reloads();
        let mut imports = service.sources.node.accounts.table_changes();
        let source = rules::source_id(&self.source);
        loop {
            let checkpoint = Checkpoint::of_source(&service.streams, &self.origin, &self.destination, source);
            tokio::select! {
                biased;
                _ = reloads.changed() => {}
                _ = imports.changed(), if self.source.external.is_some() => {}
                () = self.restart.notified() => {}
                () = checkpoint.run(), if self.config.mirror.is_none() => {}
                () = self.copy_with_retries(&service, &checkpoint) => {}
            }
        }
    }

    async fn copy_with_retries(&self, service: &Service, checkpoint: &Checkpoint) {
        let mut backoff = BACKOFF;
        let mut throttle = LogThrottle::default();
        let mut next_seq = None;
        loop {
            let Err(fault) = self.copy(service, checkpoint).await;
            self.state.send_modify(|state| {
                let before = std::mem::replace(&mut next_seq, state.backlog.as_ref().map(|(_, seq)| *seq));
                let since = state
                    .fault
                    .take()
                    .filter(|_| before == next_seq)
                    .map(|(_, since)| since);
                if since.is_none() {
                    backoff.reset();
                }
                state.fault = Some((fault.clone(), since.unwrap_or_else(Instant::now)));
            });
            if (backoff.is_at_max() || matches!(fault, FeedError::Forbidden | FeedError::NotImported(_)))
                && throttle.should_log(LOG_INTERVAL)
            {
                let account = &**self.destination.account();
                let stream = &*self.config.name;
                let origin = &*self.source.name;
                tracing::warn!(account, stream, origin, "mirror or source is stalled: {fault}");
            }
            match fault {
                // A reload restarts this task, and an update of either stream replaces it.
                FeedError::Forbidden | FeedError::NotImported(_) | FeedError::Paused(_) => {
                    std::future::pending().await
                }
                _ => backoff.wait().await,
            }
        }
    }

    async fn copy(&self, service: &Service, checkpoint: &Checkpoint) -> Result<Infallible, FeedError> {
        let streams = &*service.streams;
        let origin = &self.origin;
        let mut session = self.start_session(service, checkpoint).await?;
        let mut tail = streams
            .reads()
            .tail(origin.account(), origin.name(), session.start_seq)?
            .matching(Arc::clone(&session.filters));
        self.check_current(streams)?;
        if !tail.has_next().await? {
            self.state.send_modify(|state| state.fault = None);
        }
        let mut in_flight = FuturesOrdered::new();
        let mut batch_size = MIN_BATCH;
        let mut stop: Option<FeedError> = None;
        loop {
            if let Some(fault) = stop.take_if(|_| in_flight.is_empty()) {
                return Err(fault);
            }
            let has_capacity =
                stop.is_none() && in_flight.len() < if batch_size == MAX_BATCH { MAX_IN_FLIGHT } else { 1 };
            let readable = async {
                tail.readable().await?;
                service
                    .sources
                    .batches
                    .acquire()
                    .await
                    .map_err(|_| Error::NotAvailable)
            };
            tokio::select! {
                biased;
                Some((refusals, last, _)) = in_flight.next() => {
                    self.complete_batch(service, &session, refusals, last).await?;
                    checkpoint.advance(last);
                    batch_size = MAX_BATCH.min(4 * batch_size);
                }
                permit = readable, if has_capacity => {
                    let permit = permit?;
                    let mut messages = tail.try_next(batch_size).await?;
                    // A mirror cannot tag messages, so a cycle whose links are crossed only by mirrors is stopped here.
                    if self.origin_config.mirror.is_some() {
                        messages = self.cycles.filter(service, &self.destination, &self.config, &self.source, messages).await;
                    }
                    self.check_current(streams)?;
                    self.check_imports(service)?;
                    self.clear_obsolete_mark(streams, &mut session, &messages).await?;
                    let mut batch = StoreBatch::new(&self.destination);
                    let before = session.copier.previous;
                    stop = session.copier.encode(&messages, &mut batch).err();
                    if session.copier.previous != before {
                        let stored = batch.store();
                        let last = session.copier.previous;
                        in_flight.push_back(async move { (stored.await, last, permit) });
                    }
                    tokio::task::yield_now().await;
                }
            }
        }
    }

    /// Clears the destination's mark if it would drop one of `messages`. The feed starts below a mark only if it does not hold.
    async fn clear_obsolete_mark(
        &self,
        streams: &Streams,
        session: &mut CopyAttempt,
        messages: &[StoredMessage],
    ) -> Result<(), Error> {
        let mark = session.copier.previous;
        let mut reused = messages.iter().take_while(|message| message.seq <= mark.seq);
        if reused.any(|message| message.timestamp_ns <= mark.stored_ns) {
            let source = rules::source_id(&self.source);
            session.copier.previous =
                marks::clear(streams, &self.origin, &self.destination, source, mark).await?;
        }
        Ok(())
    }

    /// Checks that neither stream has changed. The supervisor replaces the feed only after a short delay.
    pub(super) fn check_current(&self, streams: &Streams) -> Result<(), Error> {
        let is_same = |stream: &StreamRef, config: &Arc<StreamConfig>| {
            streams.by_id(stream.id()).is_some()
                && streams.config(stream.account(), stream.name()).as_ref() == Some(config)
        };
        if is_same(&self.destination, &self.config) && is_same(&self.origin, &self.origin_config) {
            Ok(())
        } else {
            Err(Error::NotAvailable)
        }
    }

    /// Checks that the imports still lead to an external origin, and allow what the feed does there.
    fn check_imports(&self, service: &Service) -> Result<(), FeedError> {
        let node = &service.sources.node;
        if external::foreign(node, &self.source).is_none() {
            return Ok(());
        }
        let exporter = external::origin_account(node, &self.account, &self.config, &self.source)?;
        if *exporter.name != **self.origin.account() {
            return Err(Error::NotAvailable.into());
        }
        if !self.origin.is_enabled() {
            return Err(FeedError::Interrupted(
                "streams are disabled for the origin's account",
            ));
        }
        if self.consumes_origin() || self.source.consumer.is_some() {
            external::check_acknowledgements(&self.account, &exporter, &self.source)?;
        }
        Ok(())
    }

    fn consumes_origin(&self) -> bool {
        self.origin_config.retention != Retention::Limits
    }

    async fn start_session(
        &self,
        service: &Service,
        checkpoint: &Checkpoint,
    ) -> Result<CopyAttempt, FeedError> {
        let streams = &*service.streams;
        let origin = &self.origin;
        if self.config.sealed {
            return Err(FeedError::Paused("the stream is sealed"));
        }
        if self.config.is_importing() || self.origin_config.is_importing() {
            return Err(FeedError::Paused("a migration is in progress"));
        }
        let owner = service.owner(&self.account, &self.config, &self.source, self.consumes_origin())?;
        self.check_imports(service)?;
        if service.has_external_origins()
            && external::forms_cycle(
                (&service.sources.node, streams),
                &self.account.name,
                &self.config,
                &self.source,
            )
        {
            return Err(FeedError::Cycle);
        }
        let source = self
            .config
            .mirror
            .is_none()
            .then(|| rules::source_id(&self.source));
        let previous = position(streams, &self.destination, source).await?;
        streams.reads().catch_up(origin.account(), origin.name()).await?;
        let mut start_seq = self.start_seq(streams, checkpoint, previous).await?;
        let mut consumer = None;
        let mut filters = Filters::new(rules::filters(&self.source));
        self.check_current(streams)?;
        if let Some(named) = &self.source.consumer {
            let (config, floor) = streams.consumers().ack_floor(origin, &named.name)?;
            if config.ack_policy != AckPolicy::FlowControl {
                return Err(FeedError::AckPolicy);
            }
            if source.is_none() && self.consumes_origin() && self.would_skip(streams, previous, floor).await?
            {
                return Err(FeedError::Paused(
                    "the origin was created again: create the mirror again too",
                ));
            }
            (start_seq, filters) = (start_seq.max(floor + 1), Filters::new(config.filters()));
            consumer = Some(named.name.to_string());
        } else if self.consumes_origin() {
            let holder = rules::holder(&self.account.name, &self.config, &self.source);
            let name = consumer.insert(rules::hold_name(&holder, &self.config, &self.source));
            let hold = ConsumerConfig::for_holder(
                name,
                &holder,
                rules::filters(&self.source).into_iter().map(Box::from).collect(),
            );
            streams.consumers().create_hold(origin, hold, start_seq).await?;
        }
        if let Some(consumer) = &consumer {
            streams
                .consumers()
                .ack_up_to(origin, consumer, &filters, previous.seq.min(start_seq - 1))
                .await?;
        }
        if source.is_none()
            && (previous.seq + 1..=streams.reads().bounds(origin.account(), origin.name())?.last_seq)
                .contains(&(start_seq - 1))
        {
            let mut gap = StoreBatch::new(&self.destination);
            gap.push(&Import {
                is_mirror: true,
                previous: previous.seq,
                seq: start_seq - 1,
                ..Import::default()
            });
            gap.store().await?.pop().map_or(Ok(()), Err)?;
        }
        let filters = Arc::new(filters);
        self.state
            .send_modify(|state| state.backlog = Some((Arc::clone(&filters), start_seq)));
        Ok(CopyAttempt {
            copier: Copier {
                config: Arc::clone(&self.config),
                source: self.source.clone(),
                mark_key: rules::source_id(&self.source),
                owner,
                is_in_cycle: self.is_stopped_by_cycle(streams),
                consumes_origin: self.consumes_origin(),
                crosses_accounts: self.origin.account() != self.destination.account(),
                previous,
            },
            filters,
            consumer,
            start_seq,
        })
    }

    fn is_stopped_by_cycle(&self, streams: &Streams) -> bool {
        let was_refused = matches!(
            self.state.borrow().fault,
            Some((FeedError::Streams(Error::TooManyRequests), _))
        );
        was_refused
            && self.consumes_origin()
            && streams
                .upstream_streams(&self.origin)
                .contains(&self.destination.id())
    }

    /// Whether a recreated origin has uncopied messages at sequences that the mirror has already passed. A cumulative
    /// acknowledgement would delete them.
    async fn would_skip(&self, streams: &Streams, previous: SourceSeq, floor: u64) -> Result<bool, Error> {
        let origin = &self.origin;
        let first = (floor + 1).max(streams.reads().bounds(origin.account(), origin.name())?.start_seq);
        Ok(previous.stored_ns > 0
            && first <= previous.seq
            && !matches!(
                streams.reads().trace(origin, previous).await?,
                Trace::Found | Trace::Earlier
            ))
    }

    async fn start_seq(
        &self,
        streams: &Streams,
        checkpoint: &Checkpoint,
        previous: SourceSeq,
    ) -> Result<u64, Error> {
        let account = self.origin.account();
        let name = self.origin.name();
        let at = |ns: u64| streams.reads().seq_at(account, name, ns);
        let start_seq = match self.source.opt_start_time_ns {
            _ if previous.seq == 0 && self.source.opt_start_seq > 0 => self.source.opt_start_seq,
            Some(ns) if previous.seq == 0 => at(ns.max(0).unsigned_abs()).await?,
            _ if previous.seq == 0 || self.config.mirror.is_some() => previous.seq + 1,
            // This feed has verified or replaced the mark in an earlier attempt.
            _ if checkpoint.has_advanced() && previous.stored_ns > 0 => previous.seq.saturating_add(1),
            _ => {
                let start_seq = checkpoint.resume(previous).await?;
                if start_seq > previous.seq {
                    checkpoint.advance(previous);
                }
                start_seq
            }
        };
        Ok(start_seq
            .max(streams.reads().bounds(account, name)?.start_seq)
            .max(1))
    }

    async fn complete_batch(
        &self,
        service: &Service,
        session: &CopyAttempt,
        refusals: Result<Vec<Error>, Error>,
        last: SourceSeq,
    ) -> Result<(), Error> {
        service.count_skipped(&self.destination, refusals?)?;
        self.state.send_replace(FeedState {
            backlog: Some((Arc::clone(&session.filters), last.seq + 1)),
            fault: None,
        });
        match &session.consumer {
            Some(consumer) => {
                service
                    .streams
                    .consumers()
                    .ack_up_to(&self.origin, consumer, &session.filters, last.seq)
                    .await
            }
            None => Ok(()),
        }
    }
}

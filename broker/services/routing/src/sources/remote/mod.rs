//! Mirrors and sources of streams behind a leaf link. A task on the destination's leader, the *feed*, reads a push consumer of
//! the origin stream, as nats-server does.
//!
//! A link can lose messages. On a gap in the consumer sequence, the feed starts a new consumer at the last stored position.

mod api;
mod consumer;
mod copy;
mod inbox;
mod resume;
mod route;

use std::sync::Arc;
use std::time::Duration;

use foldhash::HashSet;
use mainstem_core::account::Account;
use mainstem_core::retry::LogThrottle;
use mainstem_streams::command::SourceSeq;
use mainstem_streams::config::{StreamConfig, StreamSource};
use mainstem_streams::{LeaderLocation, Leadership, StoredMessage, StreamRef, Streams};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::cycles::CycleGuard;
use super::feed::FeedError;
use super::status::error_status;
use super::{Destination, FeedKey, Feeds, Service, Status, external, rules};
use crate::supervisor::{BACKOFF, LOG_INTERVAL, MAX_BACKOFF, MIN_BACKOFF, Supervisor};

/// Initial response timeout in seconds. It doubles after each timeout, because a slow link may still carry earlier deliveries.
const MIN_TIMEOUT_TICKS: u32 = 2;
const MAX_TIMEOUT_TICKS: u32 = 16;
/// A stall is logged once it has lasted this long.
const LOG_DELAY: Duration = Duration::from_secs(3);
/// How long a status request waits for a remote mirror's or source's first attempt to reach its origin.
const START_TIMEOUT: Duration = Duration::from_millis(1500);
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct RemoteFeed {
    account: Arc<Account>,
    destination: StreamRef,
    config: Arc<StreamConfig>,
    source: StreamSource,
    leadership: Option<Leadership>,
    /// The remote consumer's name. It is the same on every node and after a restart, so that a durable consumer is found again.
    consumer_name: String,
    state: watch::Sender<State>,
    cycles: CycleGuard,
}

#[derive(Default)]
struct State {
    /// The number of messages left to copy at the last contact with the origin; `None` before the first contact.
    lag: Option<u64>,
    /// When the origin last sent a message or an idle heartbeat.
    heard: Option<Instant>,
    /// The error that stalled the feed, and when the stall began.
    fault: Option<(FeedError, Instant)>,
    /// The last error of the current stall that says that the link withholds deliveries. A timeout does not replace it.
    blocking_fault: Option<FeedError>,
    stall_log: LogThrottle,
}

impl Service {
    /// Keeps a copy task running for each remote mirror or source of the streams that this node leads.
    pub(super) fn update_remote_feeds(
        self: &Arc<Self>,
        feeds: &mut Supervisor<FeedKey, Arc<RemoteFeed>>,
        destinations: &[Destination],
    ) {
        let node = &self.sources.node;
        let streams = &*self.streams;
        let existing: HashSet<_> = destinations.iter().map(|(stream, _)| stream.id()).collect();
        let stopped = feeds.retain(|_, feed| {
            existing.contains(&feed.destination.id())
                && feed.is_current(streams)
                && external::is_remote(node, &feed.account, &feed.source)
        });
        for feed in stopped {
            feeds.spawn(feed.release_origin(Arc::clone(self)));
        }
        for (stream, config) in destinations {
            for source in config.origins().filter(|source| source.external.is_some()) {
                let key = (stream.id(), rules::source_id(source));
                if feeds.contains(key) || streams.cluster().leader_location(stream) != LeaderLocation::Local {
                    continue;
                }
                let account = node.accounts.get_or_create(stream.account());
                if !external::is_remote(node, &account, source) {
                    continue;
                }
                let holder = rules::holder(&account.name, config, source);
                let holder = format!("{}.{holder}", node.domain.token());
                let feed = Arc::new(RemoteFeed {
                    consumer_name: rules::hold_name(&holder, config, source),
                    account,
                    destination: stream.clone(),
                    config: Arc::clone(config),
                    source: source.clone(),
                    leadership: streams.cluster().leadership_of(stream),
                    state: watch::Sender::default(),
                    cycles: CycleGuard::default(),
                });
                feeds.start(key, Arc::clone(&feed), feed.run(Arc::clone(self)));
            }
        }
        self.sources.remote_feeds.send_replace(feeds.states());
    }
}

impl RemoteFeed {
    async fn run(self: Arc<Self>, service: Arc<Service>) {
        let mut reloads = service.sources.access.reloads();
        loop {
            tokio::select! {
                biased;
                _ = reloads.changed(), if self.config.owner().is_some() => {}
                () = self.copy_with_retries(&service) => {}
            }
        }
    }

    async fn copy_with_retries(&self, service: &Service) {
        let mut backoff = BACKOFF;
        // Skip the shortest backoff delay, which is only for retrying an attempt that ran for a while.
        backoff.next_delay();
        let mut timeout_ticks = MIN_TIMEOUT_TICKS;
        loop {
            let began = Instant::now();
            let Err(fault) = self.copy(service, timeout_ticks).await;
            timeout_ticks = match fault {
                FeedError::NoAnswer | FeedError::NoResponse => MAX_TIMEOUT_TICKS.min(2 * timeout_ticks),
                _ => MIN_TIMEOUT_TICKS,
            };
            if began.elapsed() >= MAX_BACKOFF {
                backoff.reset();
            }
            let is_final = matches!(fault, FeedError::Forbidden | FeedError::Paused(_));
            let is_lasting = is_final
                || backoff.is_at_max()
                || matches!(fault, FeedError::LinkDenies(_) | FeedError::NotImported(_));
            self.state
                .send_modify(|state| self.stall(state, fault, is_lasting));
            if is_final {
                // Do not retry: a configuration reload restarts this task, and an update of the stream replaces it.
                std::future::pending::<()>().await;
            }
            backoff.wait().await;
        }
    }

    fn stall(&self, state: &mut State, fault: FeedError, is_lasting: bool) {
        let since = state.fault.take().map_or_else(Instant::now, |(_, since)| since);
        if (is_lasting || since.elapsed() >= LOG_DELAY) && state.stall_log.should_log(LOG_INTERVAL) {
            tracing::warn!(
                account = self.account.name,
                stream = &*self.config.name,
                origin = &*self.source.name,
                api = self.api(),
                "mirror or source is stalled: {fault}"
            );
        }
        if fault.blocks_deliveries() {
            state.blocking_fault = Some(fault.clone());
        }
        state.fault = Some((fault, since));
    }

    /// Records a contact with the origin, the current lag, and any error that prevents storing messages.
    fn report_contact(&self, lag: u64, fault: Option<FeedError>) {
        self.state.send_modify(|state| {
            state.lag = Some(lag);
            state.blocking_fault = None;
            state.heard = Some(Instant::now());
            match fault {
                Some(fault) => self.stall(state, fault, false),
                None => state.fault = None,
            }
        });
    }

    /// Whether the destination is unchanged, and this node still leads it.
    fn is_current(&self, streams: &Streams) -> bool {
        let stream = &self.destination;
        streams.by_id(stream.id()).is_some()
            && streams.config(stream.account(), stream.name()).as_ref() == Some(&self.config)
            && streams.cluster().leader_location(stream) == LeaderLocation::Local
            && streams.cluster().leadership_of(stream) == self.leadership
    }

    /// Deletes the durable consumer that a work-queue or interest origin has for a source that no longer exists.
    async fn release_origin(self: Arc<Self>, service: Arc<Service>) {
        let stream = &self.destination;
        let id = rules::source_id(&self.source);
        let is_needed = || {
            let config = service.streams.config(stream.account(), stream.name());
            config.is_some_and(|config| config.origins().any(|source| rules::source_id(source) == id))
        };
        // A stream's deletion is announced before it commits and may still fail, so wait for the outcome.
        let deadline = Instant::now() + DELETION_TIMEOUT;
        let is_announced = || !service.sources.destinations.lock().contains_key(&stream.id());
        while is_needed() && is_announced() && Instant::now() < deadline {
            sleep(MIN_BACKOFF).await;
        }
        if is_needed() || self.source.consumer.is_some() {
            return;
        }
        let subject = self.consumer_subject("DELETE", &self.consumer_name);
        let sent = self
            .check_linked()
            .and_then(|route| route.request(&service.sources.node, &subject, &api::reply_subject(), b""));
        if let Err(fault) = sent
            && self.state.borrow().lag.is_some()
        {
            tracing::warn!(
                account = self.account.name,
                stream = &*self.config.name,
                origin = &*self.source.name,
                api = self.api(),
                "removed a mirror or source without a link to its origin: if that has the consumer {}, delete it there ({fault})",
                self.consumer_name
            );
        }
    }
}

impl Service {
    /// Returns the status of a remote mirror or source, after waiting for its task to start on this node.
    pub(super) async fn describe_remote(&self, key: FeedKey) -> Option<Status> {
        let mut feeds = self.sources.remote_feeds.subscribe();
        let is_running =
            |feeds: &Feeds<RemoteFeed>| feeds.get(&key).is_some_and(|feed| feed.is_current(&self.streams));
        let feed = Arc::clone(feeds.wait_for(is_running).await.ok()?.get(&key)?);
        let mut changes = feed.state.subscribe();
        let has_started = |state: &State| state.lag.is_some() || state.fault.is_some();
        if timeout(START_TIMEOUT, changes.wait_for(has_started))
            .await
            .is_err()
        {
            return Some(error_status(&FeedError::NoAnswer));
        }
        let state = feed.state.borrow();
        let fault = state.fault.as_ref();
        // Count inactivity from the start of a stall, because the origin may stay in contact while the
        // destination refuses writes.
        let active = state
            .heard
            .map(|heard| fault.map_or(heard, |(_, since)| heard.min(*since)));
        Some(Status {
            lag: state.lag.unwrap_or(0),
            inactive_ns: active.map(|at| at.elapsed().as_nanos() as u64),
            ..feed.cycles.status(fault.map(|(fault, _)| fault))
        })
    }
}

fn position_of(message: &StoredMessage) -> SourceSeq {
    SourceSeq {
        seq: message.seq,
        stored_ns: message.timestamp_ns,
    }
}

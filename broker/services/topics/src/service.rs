//! A node's topic service and its background tasks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use mainstem_core::auth::Principal;
use mainstem_core::retry::LogThrottle;
use mainstem_schema_registry::Registry;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{Published, Streams};
use send_sync::SendSync;
use tokio::task::JoinSet;
use wire_kafka::messages::DescribedConfig;

use crate::commands::StripedLock;
use crate::groups::share;
use crate::groups::share::attempts::AttemptLimits;
use crate::records::selection::Selection;
use crate::records::{backlog, compaction, reader, retention, spans, tickets::Tickets};
use crate::routes::{TopicRoutes, forwarder, position};
use crate::scope::Scope;
use crate::{groups, settings, transactions};

const TRANSACTION_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
/// Assumed upper bound on how far another node's clock is ahead.
const CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Default of `max.message.bytes`.
    pub max_batch_bytes: usize,
    /// Default partition count.
    pub partitions: u32,
    /// Whether the first use of an unknown topic may create it.
    pub auto_create: bool,
    pub max_transaction_ms: u64,
    /// Maximum transactional IDs per account.
    pub max_transactional_ids: usize,
    /// Session timeout of KIP-848 group members.
    pub session_timeout_ms: u64,
    /// Bounds on the session timeout that a classic group member may request.
    pub min_session_ms: u64,
    pub max_session_ms: u64,
    /// Default retention of new topics; 0: unlimited.
    pub retention_ms: u64,
    pub retention_bytes: u64,
    /// How long unused committed offsets are kept; 0: forever.
    pub offsets_retention_ms: u64,
}

/// Totals since the process started.
#[derive(Debug, Default)]
pub struct Counts {
    pub records_in: AtomicU64,
    pub bytes_in: AtomicU64,
    /// Records that could not be converted for other protocols.
    pub unreadable: AtomicU64,
    /// Committed and aborted transactions.
    pub committed: AtomicU64,
    pub aborted: AtomicU64,
    /// Transactional IDs that made room for new ones.
    pub evicted_ids: AtomicU64,
    /// Records that compaction removed.
    pub compacted: AtomicU64,
    /// Records that share groups received again.
    pub share_redeliveries: AtomicU64,
    /// Records that share groups archived because they were rejected, or had reached the delivery limit.
    pub share_rejected: AtomicU64,
    pub share_exhausted: AtomicU64,
    /// The same records, by whether they went to a dead-letter topic.
    pub share_dead_letters: AtomicU64,
    pub share_dropped: AtomicU64,
}

pub fn count(counter: &AtomicU64, amount: u64) {
    counter.fetch_add(amount, Ordering::Relaxed);
}

/// Folds a 64-bit node ID into a 31-bit Kafka broker ID. A standalone node has no ID yet, and counts as node 1.
pub fn broker_id(node: u64) -> i32 {
    ((node.max(1) ^ (node >> 32)) & i32::MAX as u64) as i32
}

pub fn cluster_id(streams: &Streams) -> String {
    match streams.cluster().name() {
        "" => "mainstem".to_owned(),
        name => name.to_owned(),
    }
}

/// The topics of all accounts.
#[derive(SendSync)]
pub struct Topics {
    pub(crate) streams: Arc<Streams>,
    pub(crate) routes: Arc<TopicRoutes>,
    pub(crate) options: ArcSwap<Options>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) groups: groups::Coordinator,
    pub(crate) offset_changes: parking_lot::Mutex<groups::progress::OffsetChanges>,
    pub(crate) transactions: transactions::Coordinator,
    pub(crate) tickets: Tickets,
    pub(crate) traced_fetches: parking_lot::Mutex<spans::TracedFetches>,
    pub(crate) config_locks: StripedLock,
    pub(crate) dead_letter_attempts: AttemptLimits,
    pub(crate) share_refusal_log: parking_lot::Mutex<LogThrottle>,
    /// Batches stored after this time were validated when they were produced.
    pub(crate) validated_since_ms: OnceLock<i64>,
}

impl Topics {
    pub fn new(
        streams: Arc<Streams>,
        routes: Arc<TopicRoutes>,
        options: Options,
        counts: Arc<Counts>,
    ) -> Arc<Self> {
        routes.open(&streams);
        Arc::new(Self {
            streams,
            routes,
            options: ArcSwap::from_pointee(options),
            counts,
            groups: groups::Coordinator::default(),
            offset_changes: parking_lot::Mutex::default(),
            transactions: transactions::Coordinator::default(),
            tickets: Tickets::default(),
            traced_fetches: parking_lot::Mutex::default(),
            config_locks: StripedLock::default(),
            dead_letter_attempts: AttemptLimits::default(),
            share_refusal_log: parking_lot::Mutex::default(),
            validated_since_ms: OnceLock::new(),
        })
    }

    /// Records when this node first validated a produced batch. Earlier batches may be from before format 5, and unvalidated.
    pub(crate) fn record_validation_start(&self, now_ms: i64) {
        if self.validated_since_ms.get().is_none() {
            let skew_ms = if self.streams.is_clustered() {
                CLOCK_SKEW_MS
            } else {
                0
            };
            self.validated_since_ms.get_or_init(|| now_ms + skew_ms);
        }
    }

    /// Starts the background tasks on the current runtime. They run until the result is dropped.
    pub fn start(self: &Arc<Self>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let one = Arc::clone(self);
        let other = Arc::clone(self);
        tasks.spawn(async move {
            // The sender is in `one`, so this does not fail.
            let _ = one
                .routes
                .has_offsets_stream
                .subscribe()
                .wait_for(|exists| *exists)
                .await;
            loop {
                tokio::time::sleep(TRANSACTION_CHECK_INTERVAL).await;
                one.maintain_transactions().await;
            }
        });
        tasks.spawn(async move {
            let mut jobs: [JoinSet<()>; 3] = Default::default();
            let mut compacted = Selection::new(|config| settings::Compaction::from_config(config).is_some());
            let mut limited = Selection::new(retention::is_limited);
            loop {
                tokio::time::sleep(MAINTENANCE_INTERVAL).await;
                start_unless_running(
                    &mut jobs[0],
                    compaction::compact_all(Arc::clone(&other), compacted.current(&other.streams)),
                );
                start_unless_running(
                    &mut jobs[1],
                    retention::trim_all(Arc::clone(&other), limited.current(&other.streams)),
                );
                start_unless_running(&mut jobs[2], groups::expiry::maintain(Arc::clone(&other)));
            }
        });
        self.streams.cluster().serve_call(self, position::serve_position);
        self.streams.cluster().serve_call(self, reader::serve_read);
        self.streams.cluster().serve_call(self, reader::serve_offset);
        self.streams.cluster().serve_call(self, backlog::serve);
        self.streams
            .cluster()
            .serve_call(self, crate::groups::fetch::serve);
        self.streams
            .cluster()
            .serve_call(self, crate::groups::spans::serve);
        self.streams.cluster().serve_call(self, share::commands::serve);
        self.streams
            .cluster()
            .serve_call(self, share::configuration::serve);
        self.streams.cluster().serve_call(self, crate::quorum::serve);
        tasks.spawn(share::dead_letters::supervise(Arc::clone(self)));
        tasks.spawn(forwarder::supervise(Arc::clone(self)));
        tasks
    }

    /// The operations available to a principal, in its account.
    pub fn scope<'a>(&'a self, principal: &'a Principal) -> Scope<'a> {
        Scope {
            store: self,
            principal,
            is_enabled: self.streams.is_enabled(&principal.account().name),
            client: spans::Client::default(),
            expected_version: None,
            writes_dead_letters: false,
        }
    }

    /// Applies new options, and the current permissions of route owners.
    pub fn reload(&self, options: Options) {
        self.options.store(Arc::new(options));
        self.routes.reauthorize();
    }

    /// The values that a topic's settings have when they are not set.
    pub fn default_settings(&self, config: &StreamConfig) -> Vec<DescribedConfig> {
        let mut config = config.clone();
        settings::reset(&mut config);
        settings::describe(&config, self.options.load().max_batch_bytes)
    }

    pub fn auto_creates(&self) -> bool {
        self.options.load().auto_create
    }

    pub fn routes(&self) -> &TopicRoutes {
        &self.routes
    }

    /// The node's schema registry.
    pub fn schema_registry(&self) -> &Registry {
        &self.routes.registry
    }

    pub fn streams(&self) -> &Streams {
        &self.streams
    }

    pub fn cluster_id(&self) -> String {
        cluster_id(&self.streams)
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_ms(&self) -> i64 {
        (self.streams.wall_ns() / 1_000_000) as i64
    }

    /// Start times of the open transactions that this node coordinates.
    pub fn open_transactions(&self) -> Vec<i64> {
        self.transactions.open_start_times()
    }

    /// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published): passes publish outcomes to the topic
    /// service.
    pub fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        self.tickets.published(outcomes);
    }
}

/// Spawns `job` unless its previous run is still going, so that a slow job does not delay the others.
fn start_unless_running(running: &mut JoinSet<()>, job: impl Future<Output = ()> + Send + 'static) {
    running.try_join_next();
    if running.is_empty() {
        running.spawn(job);
    }
}

//! This node's copy of one account's exchanges and bindings.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mainstem_core::retry::LogThrottle;
use parking_lot::{Mutex, MutexGuard};

use crate::matching::{Message, Target};
use arc_swap::ArcSwap;
use send_sync::SendSync;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::exchange::{Binding, Exchange};
use crate::lease::Lease;
use crate::row::{self, RowRef};
use crate::shared::SharedState;
use crate::sweep::Garbage;
use crate::view::{Change, View, ViewWriter};
use crate::{Delays, Refusal, STREAM, TopicChange, peers};

/// Maximum changes in flight per account and node.
pub(crate) const MAX_CONCURRENT_CHANGES: u32 = 1_024;
/// Minimum remaining lease time after [`Topology::wait_until_current`].
const LEASE_MARGIN: Duration = Duration::from_secs(1);
/// Minimum time between two warnings about an account's ignored delays.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(SendSync)]
pub struct Topology {
    pub(crate) account: Arc<str>,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) view: Arc<ArcSwap<View>>,
    /// Held from a change of the catalog until the view reflects it.
    pub(crate) writer: tokio::sync::Mutex<ViewWriter>,
    catalog: Mutex<Catalog>,
    garbage: Mutex<Garbage>,
    pub(crate) lease: Lease,
    /// The ID of the stream that the view is a copy of.
    stream: AtomicU64,
    /// The last sequence applied to the view. Its receivers are also woken when the lease is extended.
    pub(crate) applied_seq: watch::Sender<u64>,
    /// The last sequence known to be applied on all nodes.
    cluster_applied_seq: AtomicU64,
    /// A time at which the account's stream is known to have existed.
    stream_known_at: watch::Sender<Instant>,
    /// The highest sequence that this node has promised to apply, and when. A lease requested before then may not cover it.
    pub(crate) promised: watch::Sender<(u64, Instant)>,
    /// Limits concurrent changes. An exclusive change takes all permits.
    pub(crate) change_permits: Semaphore,
    ignored_delay_log: Mutex<LogThrottle>,
}

impl Topology {
    pub(crate) fn new(shared: &Arc<SharedState>, account: &str) -> Self {
        let view = Arc::default();
        Self {
            account: account.into(),
            shared: Arc::clone(shared),
            writer: ViewWriter::new(&view).into(),
            view,
            catalog: Mutex::new(Catalog::new(&mut Vec::new())),
            garbage: Mutex::default(),
            lease: Lease::default(),
            stream: AtomicU64::new(0),
            applied_seq: watch::Sender::new(0),
            cluster_applied_seq: AtomicU64::new(0),
            stream_known_at: watch::Sender::new(Instant::now()),
            promised: watch::Sender::new((0, Instant::now())),
            change_permits: Semaphore::new(MAX_CONCURRENT_CHANGES as usize),
            ignored_delay_log: Mutex::default(),
        }
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    pub(crate) fn garbage(&self) -> MutexGuard<'_, Garbage> {
        self.garbage.lock()
    }

    pub(crate) fn authorize(&self, catalog: &mut Catalog, link: RowRef) -> Option<Change> {
        catalog.authorize(link, &self.account, &**self.shared.authorizer.get()?)
    }

    pub(crate) async fn reauthorize(&self) {
        let mut after = Bound::Unbounded;
        loop {
            tokio::task::yield_now().await;
            let mut writer = self.writer.lock().await;
            let links = self.catalog().owned_links(after);
            let Some(&last) = links.last() else { return };
            after = Bound::Excluded(last);
            let changes = links
                .into_iter()
                .filter_map(|link| self.authorize(&mut self.catalog(), link))
                .collect();
            self.apply(&mut writer, changes).await;
        }
    }

    /// Resets the state before a full reload from the stream with this ID.
    pub(crate) fn reset(&self, stream: u64) {
        self.stream.store(stream, Ordering::Release);
        *self.garbage() = Garbage::default();
        self.stream_known_at.send_replace(Instant::now());
        self.notify_observer(&[TopicChange::Reset]);
        self.cluster_applied_seq.store(0, Ordering::Release);
        self.applied_seq.send_replace(0);
    }

    /// Extends the lease, once all rows that the leader had at the time of the request are applied.
    pub(crate) fn extend_lease(&self, requested_at: Instant) {
        if self.shared.streams.is_clustered() {
            self.lease.extend(requested_at);
        } else {
            self.lease.extend_forever();
        }
        // Wake the tasks that wait for the lease.
        self.applied_seq.send_modify(|_| ());
    }

    /// Calls `each` once with the name of every queue that gets the message. The caller checks that the queues exist. It neither
    /// waits nor locks, so it can run for each message. Returns whether the message reaches `amq.topic`.
    ///
    /// # Errors
    /// [`Refusal::NoExchange`], or [`Refusal::Stale`], which can be retried after
    /// [`wait_until_current`](Topology::wait_until_current).
    pub fn route(
        &self,
        exchange: &str,
        message: &Message<'_>,
        delays: Delays<'_>,
        each: impl FnMut(&str),
    ) -> Result<bool, Refusal> {
        if exchange.is_empty() {
            let names = message
                .keys
                .iter()
                .filter_map(|key| std::str::from_utf8(key).ok());
            names.for_each(each);
            return Ok(false);
        }
        if !self.lease.is_valid() {
            return Err(Refusal::Stale);
        }
        self.route_without_lease(exchange, message, delays, each)
    }

    /// Like [`route`](Self::route), for callers that do not acknowledge the message, or have checked [`is_current`](Self::is_current).
    pub fn route_without_lease(
        &self,
        exchange: &str,
        message: &Message<'_>,
        mut delays: Delays<'_>,
        each: impl FnMut(&str),
    ) -> Result<bool, Refusal> {
        if !self.lease.was_granted() {
            return Err(Refusal::Stale);
        }
        let passes = |name: &str| self.passes_delayed(name, message, &mut delays);
        self.view
            .load()
            .route(exchange, message, each, passes, |name| {
                self.shared.authorizer.get()?.alternate(&self.account, name)
            })
            .ok_or_else(|| Refusal::NoExchange(exchange.into()))
    }

    /// Whether a message that has reached a delayed exchange continues through it now.
    fn passes_delayed(&self, exchange: &str, message: &Message<'_>, delays: &mut Delays<'_>) -> bool {
        match (delays, message.delay_ms()) {
            (Delays::Hold(held), Some(delay_ms)) => {
                held.exchanges.push(exchange.into());
                held.delay_ms = delay_ms;
                false
            }
            (Delays::NotAmqp, Some(_)) => {
                if self
                    .ignored_delay_log
                    .try_lock()
                    .is_some_and(|mut log| log.should_log(LOG_INTERVAL))
                {
                    tracing::warn!(
                        account = &*self.account,
                        "exchange {exchange:?} ignores a message's x-delay: only AMQP publishes and dead letters are delayed"
                    );
                }
                true
            }
            (Delays::Pass, _) | (_, None) => true,
        }
    }

    /// Whether this node has finished loading the account's rows.
    pub fn is_loaded(&self) -> bool {
        self.lease.was_granted() && self.has_current_stream()
    }

    /// Whether this node knows all confirmed changes.
    pub fn is_current(&self) -> bool {
        self.lease.is_valid()
    }

    /// Whether the exchange is internal, so that clients may not publish to it. As cheap as [`route`](Topology::route).
    pub fn is_internal(&self, exchange: &str) -> bool {
        let view = self.view.load();
        view.exchange(exchange).is_some_and(|exchange| exchange.internal)
    }

    /// Whether this is a delayed-message exchange. As cheap as [`route`](Topology::route).
    pub fn is_delayed(&self, exchange: &str) -> bool {
        self.view.load().is_delayed(exchange)
    }

    /// Waits until this node has all confirmed changes and a valid lease.
    pub async fn wait_until_current(&self) {
        let mut applied_seq = self.applied_seq.subscribe();
        // The sender lives as long as `self`, so this cannot fail.
        let _ = applied_seq
            .wait_for(|_| self.lease.is_valid_for(LEASE_MARGIN) && self.has_current_stream())
            .await;
    }

    /// Whether the copy's stream still exists. An account that is deleted and created again gets a new one, and the lease on
    /// the old one may not have expired yet.
    fn has_current_stream(&self) -> bool {
        let stream = self.shared.streams.find(&self.account, STREAM);
        let is_current = stream.is_ok_and(|stream| stream.id().0 == self.stream.load(Ordering::Acquire));
        if !is_current {
            // The response names the new stream, which starts a reload.
            self.lease.request_renewal();
        }
        is_current
    }

    /// Looks up an exchange, as for a passive declaration.
    ///
    /// # Errors
    /// [`Refusal::NoExchange`], [`Refusal::Stale`]
    pub fn exchange(&self, name: &str) -> Result<Exchange, Refusal> {
        if name.is_empty() {
            return Ok(Exchange::new("direct", &wire_amqp::Table::default()));
        }
        if !self.lease.is_valid() {
            return Err(Refusal::Stale);
        }
        match self.view.load().exchange(name) {
            Some(exchange) => Ok(exchange.clone()),
            None => Err(Refusal::NoExchange(name.into())),
        }
    }

    /// All exchanges except the default one, with their names.
    pub fn exchanges(&self) -> Vec<(Arc<str>, Exchange)> {
        let catalog = self.catalog();
        let exchanges = catalog.exchanges();
        exchanges
            .map(|entry| (Arc::clone(&entry.name), Exchange::clone(&entry.exchange)))
            .collect()
    }

    /// Up to `limit` bindings after `after`, grouped by exchange. Each comes with the cursor for the next page.
    pub fn bindings(&self, after: Option<RowRef>, limit: usize) -> Vec<(RowRef, Binding)> {
        self.catalog().page(after, limit)
    }

    /// An exchange with its number, which no later exchange of that name has.
    pub fn numbered_exchange(&self, name: &str) -> Option<(u64, Exchange)> {
        let catalog = self.catalog();
        catalog
            .exchange(name)
            .map(|entry| (entry.number, Exchange::clone(&entry.exchange)))
    }

    /// The bindings with this source, destination and key. They differ in their arguments.
    pub fn bindings_of(&self, link: crate::Link<'_>) -> Vec<(RowRef, Binding)> {
        self.catalog().bindings_of(link).unwrap_or_default()
    }

    /// Calls `visit` for each binding and alternate exchange that has owners. It must not block.
    pub async fn visit_owned_links(&self, visit: &mut (dyn FnMut(crate::Link<'_>, &crate::Owners) + Send)) {
        let mut after = Bound::Unbounded;
        loop {
            tokio::task::yield_now().await;
            let catalog = self.catalog();
            let page = catalog.owned_links(after);
            let Some(&last) = page.last() else { return };
            after = Bound::Excluded(last);
            for (link, owners) in page.into_iter().filter_map(|row_ref| catalog.owned_link(row_ref)) {
                visit(link, owners);
            }
        }
    }

    /// Whether the queue has a binding, according to this node.
    pub fn has_bindings_to(&self, queue: &str) -> bool {
        let target = Target::Queue(row::queue_number(queue));
        self.catalog().bindings_to(target).next().is_some()
    }

    /// Waits until this node has applied the row at `seq`, or has no valid lease.
    pub(crate) async fn wait_applied(&self, seq: u64) {
        self.promised
            .send_modify(|promised| *promised = (promised.0.max(seq), Instant::now()));
        let mut applied_seq = self.applied_seq.subscribe();
        if self.lease.was_granted() {
            // An idle node has no valid lease but still routes unacknowledged publishes, so give it a moment to apply the row
            // too.
            let _ = tokio::time::timeout(
                LEASE_MARGIN,
                applied_seq.wait_for(|applied_seq| *applied_seq >= seq),
            )
            .await;
        }
        let is_applied = |applied_seq: &u64| *applied_seq >= seq || !self.lease.is_valid();
        loop {
            // Lease expiry sends no notification, so poll with a timeout.
            let waiting =
                tokio::time::timeout(crate::lease::LEASE_DURATION, applied_seq.wait_for(is_applied));
            if waiting.await.is_ok() {
                return;
            }
        }
    }

    /// Waits until every node has applied the rows up to `seq`, or has lost its lease.
    pub(crate) async fn wait_applied_everywhere(&self, seq: u64) {
        if seq <= self.cluster_applied_seq.load(Ordering::Acquire) {
            return;
        }
        self.wait_applied(seq).await;

        // A node that does not know of the stream yet assumes that there are no bindings, so wait until all nodes know of it.
        if let Ok(stream) = self.shared.streams.find(&self.account, STREAM) {
            let stream_known_at = *self.stream_known_at.borrow();
            self.shared
                .streams
                .cluster()
                .enforce(stream.id(), stream_known_at)
                .await;
        }
        peers::wait_for_peers(self, seq).await;
        self.cluster_applied_seq.fetch_max(seq, Ordering::Release);
    }
}

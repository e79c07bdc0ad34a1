//! This node's copy of one account's exchanges and bindings.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::matching::Message;
use arc_swap::ArcSwap;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use crate::catalog::Catalog;
use crate::exchange::{Binding, Exchange};
use crate::hub::Hub;
use crate::lease::Lease;
use crate::row::Place;
use crate::sweep::Waste;
use crate::view::{Change, View, Writer};
use crate::{Refusal, STREAM, TopicChange, others};

/// Maximum changes in flight per account and node.
pub(crate) const CHANGES: u32 = 1_024;
/// Minimum remaining lease time after [`Topology::refreshed`].
const MARGIN: Duration = Duration::from_secs(1);

pub struct Topology {
    pub(crate) account: Arc<str>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) view: Arc<ArcSwap<View>>,
    /// Held from a change of the catalog until the view reflects it.
    pub(crate) writer: tokio::sync::Mutex<Writer>,
    catalog: Mutex<Catalog>,
    waste: Mutex<Waste>,
    pub(crate) lease: Lease,
    /// The last sequence applied to the view. Its receivers are also woken when the lease is extended.
    pub(crate) routed: watch::Sender<u64>,
    /// The last sequence known to be applied on all nodes.
    known_everywhere: AtomicU64,
    /// A time by which the stream existed.
    created: watch::Sender<Instant>,
    /// The highest sequence that this node has promised to apply, and when. A lease requested before then may not cover it.
    pub(crate) promised: watch::Sender<(u64, Instant)>,
    /// Limits concurrent changes. An exclusive change takes all permits.
    pub(crate) changes: Semaphore,
}

impl Topology {
    pub(crate) fn new(hub: &Arc<Hub>, account: &str) -> Self {
        let view = Arc::default();
        Self {
            account: account.into(),
            hub: Arc::clone(hub),
            writer: Writer::new(&view).into(),
            view,
            catalog: Mutex::new(Catalog::new(&mut Vec::new())),
            waste: Mutex::default(),
            lease: Lease::default(),
            routed: watch::Sender::new(0),
            known_everywhere: AtomicU64::new(0),
            created: watch::Sender::new(Instant::now()),
            promised: watch::Sender::new((0, Instant::now())),
            changes: Semaphore::new(CHANGES as usize),
        }
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        self.catalog.lock()
    }

    pub(crate) fn waste(&self) -> MutexGuard<'_, Waste> {
        self.waste.lock()
    }

    pub(crate) fn authorize(&self, catalog: &mut Catalog, link: Place) -> Option<Change> {
        catalog.authorize(link, &self.account, &**self.hub.authorizer.get()?)
    }

    pub(crate) async fn reauthorize(&self) {
        let mut after = Bound::Unbounded;
        loop {
            tokio::task::yield_now().await;
            let mut writer = self.writer.lock().await;
            let links = self.catalog().owned(after);
            let Some(&last) = links.last() else { return };
            after = Bound::Excluded(last);
            let changes = links
                .into_iter()
                .filter_map(|link| self.authorize(&mut self.catalog(), link))
                .collect();
            self.apply(&mut writer, changes).await;
        }
    }

    /// Resets the state before a full reload.
    pub(crate) fn begin_anew(&self) {
        *self.waste() = Waste::default();
        self.created.send_replace(Instant::now());
        self.report(&[TopicChange::Reset]);
        self.known_everywhere.store(0, Ordering::Release);
        self.routed.send_replace(0);
    }

    /// Extends the lease, once all rows that the leader had at the time of the request are applied.
    pub(crate) fn extend(&self, asked: Instant) {
        match self.hub.streams.is_clustered() {
            true => self.lease.extend(asked),
            false => self.lease.extend_for_ever(),
        }
        // Wake the tasks that wait for the lease.
        self.routed.send_modify(|_| ());
    }

    /// Calls `each` once with the name of every queue that gets the message. The caller checks that the queues exist. It neither
    /// waits nor locks, so it can run for each message. Returns whether the message reaches `amq.topic`.
    ///
    /// # Errors
    /// [`Refusal::NoExchange`], or [`Refusal::Stale`], which can be retried after [`refreshed`](Topology::refreshed).
    pub fn route(
        &self,
        exchange: &str,
        message: &Message<'_>,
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
        self.route_without_lease(exchange, message, each)
    }

    /// Like [`route`](Self::route), for callers that do not acknowledge the message, or have checked [`is_current`](Self::is_current).
    pub fn route_without_lease(
        &self,
        exchange: &str,
        message: &Message<'_>,
        each: impl FnMut(&str),
    ) -> Result<bool, Refusal> {
        if !self.lease.was_granted() {
            return Err(Refusal::Stale);
        }
        self.view
            .load()
            .route(exchange, message, each, |name| {
                self.hub.authorizer.get()?.alternate(&self.account, name)
            })
            .ok_or_else(|| Refusal::NoExchange(exchange.into()))
    }

    /// Whether this node has finished loading the account's rows.
    pub fn is_loaded(&self) -> bool {
        self.lease.was_granted()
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
    pub fn delays(&self, exchange: &str) -> bool {
        let view = self.view.load();
        view.exchange(exchange)
            .is_some_and(|exchange| &*exchange.kind == crate::matching::DELAYED)
    }

    /// Waits until this node has all confirmed changes and a valid lease.
    pub async fn refreshed(&self) {
        let mut routed = self.routed.subscribe();
        // The sender lives as long as `self`, so this cannot fail.
        let _ = routed.wait_for(|_| self.lease.lasts(MARGIN)).await;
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
            .map(|known| (Arc::clone(&known.name), Exchange::clone(&known.exchange)))
            .collect()
    }

    /// Up to `limit` bindings after `after`, grouped by exchange. Each comes with the cursor for the next page.
    pub fn bindings(&self, after: Option<Place>, most: usize) -> Vec<(Place, Binding)> {
        self.catalog().page(after, most)
    }

    /// Waits until this node has applied the row at `seq`, or has no valid lease.
    pub(crate) async fn routes(&self, seq: u64) {
        self.promised
            .send_modify(|promised| *promised = (promised.0.max(seq), Instant::now()));
        let mut routed = self.routed.subscribe();
        if self.lease.was_granted() {
            // An idle node has no lease, but still routes messages that are not acknowledged.
            let _ = tokio::time::timeout(MARGIN, routed.wait_for(|routed| *routed >= seq)).await;
        }
        let is_routed = |routed: &u64| *routed >= seq || !self.lease.is_valid();
        loop {
            // Lease expiry sends no notification, so poll with a timeout.
            let waiting = tokio::time::timeout(crate::lease::LEASE, routed.wait_for(is_routed));
            if waiting.await.is_ok() {
                return;
            }
        }
    }

    /// Waits until every node has applied the rows up to `seq`, or has lost its lease.
    pub(crate) async fn known_everywhere(&self, seq: u64) {
        if seq <= self.known_everywhere.load(Ordering::Acquire) {
            return;
        }
        self.routes(seq).await;

        // A node that does not know of the stream yet assumes that there are no bindings.
        if let Ok(stream) = self.hub.streams.find(&self.account, STREAM) {
            let created = *self.created.borrow();
            self.hub.streams.enforce(stream.id(), created).await;
        }
        others::route(self, seq).await;
        self.known_everywhere.fetch_max(seq, Ordering::Release);
    }
}

//! Each account's exchanges and bindings (an AMQP virtual host), replicated to all nodes.
//!
//! Owns their storage, each node's in-memory copy and routing by that copy. It must not know about connections, permissions or
//! frames, and sees queues only as names. The `matching` module matches messages against bindings.
//!
//! Bindings and alternate exchanges record their [`Owners`]. Those that the [`Authorizer`] rejects are listed, but route
//! nothing.
//!
//! Each exchange and each binding is a message in the account's `$EXCHANGES` stream ([`row`]). A node reads the whole stream
//! once, when it learns of it, and then [follows](follow) it. Messages are routed in memory ([`view`]).
//!
//! **A confirmed change applies on all nodes.** A [change](change) returns once its row is committed and every other node has
//! confirmed that it routes by it. An unreachable node stops routing when its [`lease`] expires. A change waits for that, for at
//! most 6.5 s, and not at all if the lease has already expired.
//!
//! | Resource | Limit | At the limit |
//! |---|---|---|
//! | Exchanges and bindings per account | [`Limits`] | [`Refusal::TooMany`]; concurrent changes may exceed it |
//! | Names and binding keys; arguments | 255 bytes; 16 KiB | [`Refusal::TooLong`] |
//! | Changes in flight per account and node | 1,024 | Further changes wait |
//! | Time without contact to the stream's leader | 5 s | [`Refusal::Stale`] |
//! | Wait of a change for a leader | 10 s | [`Refusal::Failed`] |
//!
//! With a million bindings on two cores (`cargo run --release -p mainstem-exchanges --example million`), routing takes 0.4 µs
//! for `amq.direct` and 0.6 µs for `amq.topic`. A thousand clients create 26,000 bindings per second. The bindings use half a
//! gigabyte, and a starting node loads them in 20 s.

mod catalog;
mod change;
mod delays;
mod exchange;
mod follow;
mod incarnation;
mod lease;
pub mod matching;
mod owners;
mod peers;
mod refusal;
mod request;
mod row;
mod rows;
mod shared;
mod sweep;
mod topic;
mod topology;
mod view;

use std::sync::Arc;
use std::time::Duration;

use async_recursion::async_recursion as boxed;
use parking_lot::Mutex;

pub use crate::matching::Message;
use bytes::Bytes;
use foldhash::HashMap;
use mainstem_record::Writer;
use mainstem_streams::Streams;
use mainstem_streams::error::Error;
use mainstem_streams::table::{Mode, Query};
use send_sync::SendSync;
use tokio::runtime::Handle;

pub use crate::delays::{Delays, Held};
pub use crate::exchange::{Binding, Destination, Exchange, is_predeclared, is_reserved};
pub use crate::owners::{Authorizer, Link, Owners, log_change};
pub use crate::refusal::Refusal;
pub use crate::row::RowRef;
pub use crate::shared::{Limits, STREAM};
pub use crate::topic::{TopicChange, TopicObserver};
pub use crate::topology::Topology;

use crate::request::TopologyRequest;
use crate::shared::SharedState;

/// Timeout for the first load of an account's topology.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives the account and the name of each deleted exchange.
pub type DeletionObserver = Box<dyn Fn(&str, &str) + Send + Sync>;

/// A node's topologies, one per account. Recreated on each start of the stream service.
#[derive(SendSync)]
pub struct Topologies {
    shared: Arc<SharedState>,
    runtime: Handle,
    by_account: Mutex<HashMap<Box<str>, Arc<Topology>>>,
}

impl Topologies {
    /// Creates the set of topologies. Their background tasks run on `runtime` until it is dropped.
    pub fn new(streams: Arc<Streams>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::new(SharedState::new(streams)),
            runtime,
            by_account: Mutex::default(),
        })
    }

    /// Sets the authorizer that checks the owners of bindings and alternate exchanges. Call it once, before any topology is
    /// loaded.
    pub fn set_authorizer(&self, authorizer: Arc<dyn Authorizer>) {
        self.shared.authorizer.get_or_init(|| authorizer);
    }

    /// Re-checks the owners' permissions for all bindings and alternate exchanges. On return, this node routes by the results.
    pub async fn reauthorize(&self) {
        for topology in self.loaded() {
            topology.reauthorize().await;
        }
    }

    /// The number of suspended bindings and alternate exchanges.
    pub fn suspended_count(&self) -> usize {
        self.loaded()
            .iter()
            .map(|topology| topology.catalog().suspended_count())
            .sum()
    }

    fn loaded(&self) -> Vec<Arc<Topology>> {
        let topologies = self.by_account.lock();
        topologies.values().cloned().collect()
    }

    /// Sets the per-account limits. Existing exchanges and bindings are not affected.
    pub fn set_limits(&self, limits: Limits) {
        self.shared.set_limits(limits);
    }

    /// Returns an account's topology, loading it on first use. It then stays up to date, so callers can keep it.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: the account's stream has no leader.
    pub async fn load(&self, account: &str) -> Result<Arc<Topology>, Error> {
        if !self.shared.streams.is_enabled(account) {
            // Streams are disabled for the account, so fail at once unless its `$EXCHANGES` stream exists.
            self.shared.stream(account).await?;
        }
        let topology = self.follow(account);
        let refreshed = tokio::time::timeout(LOAD_TIMEOUT, topology.wait_until_current()).await;
        refreshed.map_err(|_| Error::NotAvailable)?;
        Ok(topology)
    }

    /// Sets the observer of changes to `amq.topic` bindings. Call it before any account's topology is loaded.
    pub fn observe_topic(&self, observer: TopicObserver) {
        self.shared.observer.get_or_init(|| observer);
    }

    /// Sets the observer of deleted exchanges. Call it before any account's topology is loaded.
    pub fn observe_deletions(&self, observer: DeletionObserver) {
        self.shared.deletion_observer.get_or_init(|| observer);
    }

    /// Like [`load`](Self::load), but does not wait for loading to finish.
    pub fn follow(&self, account: &str) -> Arc<Topology> {
        let mut topologies = self.by_account.lock();
        if let Some(topology) = topologies.get(account) {
            return Arc::clone(topology);
        }
        let topology = Arc::new(Topology::new(&self.shared, account));
        topologies.insert(account.into(), Arc::clone(&topology));
        self.runtime.spawn(follow::run(Arc::downgrade(&topology)));
        self.runtime.spawn(sweep::run(Arc::downgrade(&topology)));
        topology
    }

    fn get(&self, account: &str) -> Option<Arc<Topology>> {
        let topologies = self.by_account.lock();
        topologies.get(account).cloned()
    }

    /// Handles a topology request from another node. `None` makes the sender retry elsewhere.
    pub async fn handle_peer_request(self: Arc<Self>, request: Bytes) -> Option<Bytes> {
        let Ok((account, request)) = TopologyRequest::decode(&request) else {
            tracing::warn!("cannot decode a topology request from another node");
            return None;
        };
        match request {
            TopologyRequest::WaitApplied { seq } => {
                if let Some(topology) = self.get(account) {
                    topology.wait_applied(seq).await;
                }
                Some(Bytes::new())
            }
            TopologyRequest::RenewLease { node } => {
                // The request arrives at the stream's leader, which must load this topology too, because it runs the sweeper.
                self.follow(account);
                let position = self.shared.grant_lease(account, node).await;
                position.ok().map(shared::StreamPosition::encode)
            }
            TopologyRequest::LeaseRemaining { node } => {
                let remaining = self.shared.lease_remaining_on_leader(account, node).ok()?;
                let mut response = Vec::new();
                response.put_varint(remaining.as_millis() as u64);
                Some(response.into())
            }
            TopologyRequest::Read { from } => {
                let query = Query {
                    mode: Mode::Wait,
                    from,
                    limit: rows::PAGE_ROWS,
                    ..Query::default()
                };
                let page = rows::TABLE
                    .table(&self.shared.streams, account)
                    .read_local(&query)
                    .await;
                page.ok().as_ref().map(rows::encode)
            }
        }
    }
}

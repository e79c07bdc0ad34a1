//! The routing tables of a node, and their connection to the stream service.

use std::sync::{Arc, OnceLock, Weak};

use foldhash::HashMap;
use mainstem_core::Node;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{Error, Published, ROUTE_LEASE, StreamEvents, StreamRef, Streams, TrustedClock};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::failures::Failures;
use crate::outcomes::InFlight;
use crate::undeliverable::UndeliverableStats;
use crate::{Admission, BoxFuture, Overflow, Routes};

/// The node's routing tables. One is created before each start of the stream service, so that it is notified of the existing
/// streams.
#[derive(SendSync)]
pub struct Router {
    shared: Arc<Shared>,
    accounts: Mutex<HashMap<Box<str>, Arc<Routes>>>,
}

pub(crate) struct Shared {
    pub(crate) node: Arc<Node>,
    pub(crate) clock: Arc<TrustedClock>,
    pub(crate) router: Weak<Router>,
    pub(crate) runtime: Handle,
    pub(crate) admission: Arc<dyn Admission>,
    pub(crate) is_clustered: bool,
    pub(crate) in_flight: Mutex<InFlight>,
    pub(crate) failures: Failures,
    pub(crate) undeliverable: UndeliverableStats,
    overflow: OnceLock<Weak<dyn Overflow>>,
    service: OnceLock<(Weak<Streams>, Weak<dyn StreamEvents>)>,
}

impl Shared {
    pub(crate) fn overflow(&self) -> Option<Arc<dyn Overflow>> {
        self.overflow.get()?.upgrade()
    }

    pub(crate) fn streams(&self) -> Option<Arc<Streams>> {
        self.service.get()?.0.upgrade()
    }

    pub(crate) fn events(&self) -> Option<Arc<dyn StreamEvents>> {
        self.service.get()?.1.upgrade()
    }
}

impl Router {
    pub fn new(
        node: &Arc<Node>,
        clock: &Arc<TrustedClock>,
        admission: Arc<dyn Admission>,
        is_clustered: bool,
        runtime: Handle,
    ) -> Arc<Self> {
        let shared = |router: &Weak<Self>| Shared {
            node: Arc::clone(node),
            clock: Arc::clone(clock),
            router: Weak::clone(router),
            runtime,
            admission,
            is_clustered,
            in_flight: Mutex::default(),
            failures: Failures::default(),
            undeliverable: UndeliverableStats::default(),
            overflow: OnceLock::new(),
            service: OnceLock::new(),
        };
        Arc::new_cyclic(|router| Self {
            shared: Arc::new(shared(router)),
            accounts: Mutex::default(),
        })
    }

    /// Called once the stream service has started.
    pub fn open(&self, streams: &Arc<Streams>) {
        self.shared
            .service
            .get_or_init(|| (Arc::downgrade(streams), Arc::downgrade(streams.events())));
    }

    pub fn set_overflow(&self, overflow: Weak<dyn Overflow>) {
        self.shared.overflow.get_or_init(|| overflow);
    }

    /// Removes all accounts' routes. Called when a reload disables streams.
    pub fn close(&self) {
        let accounts = std::mem::take(&mut *self.accounts.lock());
        accounts.values().for_each(|routes| routes.close());
    }

    /// An account's table. This takes a lock, so publishers keep the result.
    pub fn routes(&self, account: &str) -> Arc<Routes> {
        let new = || {
            Arc::new(Routes::new(
                &self.shared,
                self.shared.node.accounts.get_or_create(account),
            ))
        };
        Arc::clone(self.accounts.lock().entry(account.into()).or_insert_with(new))
    }

    /// The runtime for tasks that maintain routes.
    pub fn runtime(&self) -> &Handle {
        &self.shared.runtime
    }

    /// Updates the subjects that a stream captures, after it was created, changed or deleted (`config` is `None`).
    pub fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        self.routes(stream.account())
            .set_captured_subjects(stream, config.map(|config| &config.subjects[..]));
    }

    /// Returns a future that waits until the routes stored in `stream`, if any, apply on this node.
    pub fn catch_up(&self, stream: &StreamRef) -> BoxFuture<'static, Result<(), Error>> {
        let table = self.routes(stream.account()).table.load_full();
        let source = table.sources.iter().find(|(id, _)| *id == stream.id()).cloned();
        Box::pin(async move {
            match source {
                Some((_, source)) => timeout(ROUTE_LEASE, source.catch_up())
                    .await
                    .unwrap_or(Err(Error::NotAvailable)),
                None => Ok(()),
            }
        })
    }

    /// Handles the outcomes of routed copies. Publishers receive their outcomes as stream events, under their own frontend's ID.
    pub fn published(&self, account: &str, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        self.shared.published(account, outcomes);
    }

    /// Failures to store a routed message in a destination since startup, by reason.
    pub fn failures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.shared.failures.counts()
    }

    /// Messages [quarantined](Routes::quarantine) since startup, by source and outcome.
    pub fn undeliverable(&self) -> Vec<(&'static str, &'static str, u64)> {
        self.shared.undeliverable.counts()
    }
}

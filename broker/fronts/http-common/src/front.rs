//! The state that all connections of one API share.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use axum::Router;
use axum::response::IntoResponse;
use front_common::connection_registry::Registry;
use front_common::ports::{BoundPorts, OpenPorts, Ports};
use front_common::serving::FrontLifecycle;
use mainstem_auth::{Access, Affected};
use mainstem_core::Node;
use mainstem_core::limits::Usage;
use send_sync::SendSync;
use tokio::sync::{Semaphore, watch};

use crate::app::{App, Rejection};
use crate::config::HttpConfig;
use crate::connection;
use crate::forward::Relay;
use crate::metrics::RequestCounts;

/// Maximum number of concurrent administrative changes. Further changes wait.
const MAX_CONCURRENT_CHANGES: usize = 256;
/// The epoch value during a drain. Connections and responses that start in this epoch also end immediately.
const DRAINING: u64 = u64::MAX;

#[derive(SendSync)]
pub struct Front {
    pub(crate) config: ArcSwap<HttpConfig>,
    pub(crate) node: Arc<Node>,
    pub(crate) access: Arc<Access>,
    pub(crate) app: ArcSwap<App>,
    pub(crate) relay: ArcSwapOption<Relay>,
    pub(crate) counts: RequestCounts,
    pub registry: Arc<Registry>,
    pub(crate) change_permits: Arc<Semaphore>,
    /// Each open connection holds a receiver. Sending a value signals that the drain timeout has expired.
    pub(crate) connections: watch::Sender<()>,
    /// Each request that another node has forwarded holds a receiver.
    pub(crate) forwarded: watch::Sender<()>,
    /// Incremented to close all connections. A reload notifies the receivers without changing the value.
    epoch: watch::Sender<u64>,
}

/// Notifies a connection or a long-running response of reloads, and of when it must end.
#[derive(Clone)]
pub(crate) struct Lifecycle {
    epoch: watch::Receiver<u64>,
    start_epoch: u64,
}

impl Lifecycle {
    pub(crate) async fn reloaded(&mut self) -> Result<(), Rejection> {
        if self.is_current() && self.epoch.changed().await.is_ok() && self.is_current() {
            Ok(())
        } else {
            Err(Rejection::unavailable("the node is draining: retry the request"))
        }
    }

    fn is_current(&self) -> bool {
        *self.epoch.borrow() == self.start_epoch && self.start_epoch != DRAINING
    }
}

impl Front {
    pub fn connection_usage(&self) -> Option<Usage> {
        let config = self.config.load();
        let open = self.connections.receiver_count() as u64;
        Usage::new(config.api.connection_limit(), None, open, config.max_connections)
    }

    pub fn new(node: Arc<Node>, config: HttpConfig, access: Arc<Access>) -> Self {
        Self {
            config: ArcSwap::from_pointee(config),
            node,
            access,
            app: ArcSwap::from_pointee(App::new(unavailable_router(), IntoResponse::into_response)),
            relay: ArcSwapOption::empty(),
            counts: RequestCounts::default(),
            registry: Arc::default(),
            change_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_CHANGES)),
            connections: watch::Sender::default(),
            forwarded: watch::Sender::default(),
            epoch: watch::Sender::default(),
        }
    }

    /// Serves `app` from now on, and closes the connections of the previous one.
    pub fn mount(&self, app: App) {
        self.app.store(Arc::new(app));
        self.epoch.send_modify(|epoch| *epoch = epoch.saturating_add(1));
    }

    /// Releases the app and the streams that it holds.
    pub fn unmount(&self) {
        self.mount(App::new(unavailable_router(), self.app.load().render_error));
    }

    /// Enables or disables forwarding between nodes.
    pub fn set_relay(self: &Arc<Self>, relay: Option<&Arc<Relay>>) {
        self.relay.store(relay.cloned());
        if let Some(relay) = relay {
            relay.register(self);
        }
    }

    pub(crate) fn is_draining(&self) -> bool {
        *self.epoch.borrow() == DRAINING
    }

    pub(crate) fn lifecycle(&self) -> Lifecycle {
        let epoch = self.epoch.subscribe();
        let started_in = *epoch.borrow();
        Lifecycle {
            epoch,
            start_epoch: started_in,
        }
    }
}

fn unavailable_router() -> Router {
    Router::new().fallback(async || Rejection::unavailable("streams are disabled on this node"))
}

impl FrontLifecycle for Front {
    type Config = HttpConfig;

    fn ports(config: &HttpConfig) -> Option<Ports<'_>> {
        config.enabled.then(|| config.ports())
    }

    fn accept(self: &Arc<Self>, bound: BoundPorts) -> OpenPorts {
        let front = Arc::clone(self);
        bound.open_with_sink(move |accepted| connection::spawn(&front, accepted))
    }

    async fn reload(&self, config: HttpConfig) {
        self.config.store(Arc::new(config));
        self.epoch.send_modify(|_| ());
    }

    /// Does nothing, because each connection and each long response waits for the changes to its own user.
    async fn recheck(&self, _: Arc<Affected>) {}

    async fn disconnect_clients(self: &Arc<Self>, timeout: Duration) {
        self.epoch.send_replace(DRAINING);
        let finished = async { tokio::join!(self.connections.closed(), self.forwarded.closed()) };
        if tokio::time::timeout(timeout, finished).await.is_err() {
            self.connections.send_replace(());
            let _ = tokio::time::timeout(connection::GRACE_PERIOD, self.connections.closed()).await;
        }
    }

    fn resume(&self) {
        self.epoch.send_replace(0);
    }
}

//! State shared by all MQTT connections on all workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use front_common::ConnectionCount;
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_mqtt_store::store::Store;
use mainstem_streams::TrustedClock;
use send_sync::SendSync;

use crate::admin::startup_check;
use crate::admin::sys::SysTopics;
use crate::admin::trace::Traces;
use crate::config::MqttConfig;

/// Shared state of the MQTT frontend.
#[derive(SendSync)]
pub struct Front {
    pub node: Arc<Node>,
    pub clock: Arc<TrustedClock>,
    pub(crate) open_connections: ConnectionCount,
    pub config: ArcSwap<MqttConfig>,
    pub access: Arc<Access>,
    pub(crate) counts: Counts,
    store: ArcSwapOption<Store>,
    pub(crate) sys: SysTopics,
    pub(crate) traces: Arc<Traces>,
}

/// Counters of infrequent events since startup.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    pub(crate) connections: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) slow_consumers: AtomicU64,
    pub(crate) stalls: AtomicU64,
    /// Publishes denied by authorization.
    pub(crate) denied: AtomicU64,
    /// Messages not delivered because they were too large for the client or had no valid topic.
    pub(crate) dropped: AtomicU64,
    /// Messages that expired before delivery.
    pub(crate) expired: AtomicU64,
    /// Damaged retained messages that new subscriptions did not get.
    pub(crate) unreadable: AtomicU64,
    pub(crate) wills: AtomicU64,
    /// Peak number of concurrent connections.
    pub(crate) peak_clients: AtomicU64,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Front {
    pub fn new(node: Arc<Node>, clock: Arc<TrustedClock>, config: MqttConfig, access: Arc<Access>) -> Self {
        Self {
            node,
            clock,
            open_connections: ConnectionCount::default(),
            config: ArcSwap::from_pointee(config),
            access,
            counts: Counts::default(),
            store: ArcSwapOption::empty(),
            sys: SysTopics::default(),
            traces: Arc::default(),
        }
    }

    /// Sets or clears the store. Without one, clients are limited to QoS 0.
    pub fn set_store(self: &Arc<Self>, store: Option<Arc<Store>>) {
        if let Some(store) = &store {
            store.configure(&self.config.load().store_limits());
            store
                .runtime
                .spawn(startup_check::check(Arc::downgrade(self), Arc::downgrade(store)));
        }
        self.store.store(store);
    }

    /// Applies a new configuration.
    pub(crate) fn configure(&self, config: MqttConfig) {
        if let Some(store) = self.store() {
            store.configure(&config.store_limits());
        }
        self.config.store(Arc::new(config));
    }

    pub fn store(&self) -> Option<Arc<Store>> {
        self.store.load_full()
    }

    /// The store, unless streams are disabled for the account.
    pub(crate) fn store_for(&self, account: &str) -> Option<Arc<Store>> {
        self.store().filter(|store| store.streams.is_enabled(account))
    }
}

impl front_common::Front for Front {
    fn node(&self) -> &Arc<Node> {
        &self.node
    }

    fn connection_count(&self) -> &ConnectionCount {
        &self.open_connections
    }

    fn write_deadline(&self) -> Duration {
        Duration::from_millis(self.config.load().write_deadline_ms)
    }

    fn on_publisher_stalled(&self) {
        count(&self.counts.stalls);
    }
}

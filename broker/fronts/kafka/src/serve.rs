//! The frontend's listening ports, configuration reload and shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use front_common::ports::{BoundPorts, OpenPorts, Ports};
use front_common::serving::FrontLifecycle;
use mainstem_auth::Affected;
use tokio::time::Instant;

use crate::config::KafkaConfig;
use crate::connection::serve;
use crate::front::Front;
use crate::listener::Listener;

/// Interval between checks that all clients have disconnected.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl FrontLifecycle for Front {
    type Config = KafkaConfig;

    fn ports(config: &KafkaConfig) -> Option<Ports<'_>> {
        config.enabled.then(|| Listener::Internal.ports(config))
    }

    fn accept(self: &Arc<Self>, bound: BoundPorts) -> OpenPorts {
        accept(self, Listener::Internal, bound)
    }

    /// Applies the new configuration and wakes every connection, so that each rechecks its user.
    async fn reload(&self, config: KafkaConfig) {
        if let Some(topics) = self.topics() {
            topics.reload(config.topic_options());
        }
        self.config.store(Arc::new(config));
        self.stopping.send_modify(|_| ());
    }

    /// Rechecks the owners of routes. Each connection waits for the changes to its own user.
    async fn recheck(&self, _: Arc<Affected>) {
        if let Some(topics) = self.topics() {
            topics.reload(self.config.load().topic_options());
        }
    }

    async fn disconnect_clients(self: &Arc<Self>, timeout: Duration) {
        self.stopping.send_replace(true);
        let deadline = Instant::now() + timeout;
        while self.counts.open.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    fn suspend(&self) {
        self.is_out_of_service.store(true, Ordering::Relaxed);
    }

    fn resume(&self) {
        self.is_out_of_service.store(false, Ordering::Relaxed);
        self.stopping.send_replace(false);
    }
}

/// The external listener. Its connections belong to the [`Front`], which reloads and ends them.
pub struct External(pub Arc<Front>);

impl FrontLifecycle for External {
    type Config = KafkaConfig;

    fn ports(config: &KafkaConfig) -> Option<Ports<'_>> {
        (config.enabled && config.external.is_some()).then(|| Listener::External.ports(config))
    }

    fn accept(self: &Arc<Self>, bound: BoundPorts) -> OpenPorts {
        accept(&self.0, Listener::External, bound)
    }

    async fn reload(&self, _: KafkaConfig) {}

    async fn recheck(&self, _: Arc<Affected>) {}

    async fn disconnect_clients(self: &Arc<Self>, _: Duration) {}
}

fn accept(front: &Arc<Front>, listener: Listener, bound: BoundPorts) -> OpenPorts {
    front.set_listening(listener, bound.listening());
    let front = Arc::clone(front);
    bound.open_with_sink(move |accepted| {
        tokio::spawn(serve(Arc::clone(&front), listener, accepted));
    })
}

//! The front's ports, and what a reload and a stop mean for its clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_front::ports::{Bound, OpenPorts, Ports};
use mainstem_front::serving::Served;
use tokio::time::Instant;

use crate::config::{DEFAULT_PORT, KafkaConfig};
use crate::connection::serve;
use crate::front::Front;

/// Time between two looks at whether all clients have gone.
const LOOK: Duration = Duration::from_millis(20);

impl Served for Front {
    type Config = KafkaConfig;

    fn ports(config: &KafkaConfig) -> Option<Ports<'_>> {
        config.enabled.then(|| ports(config))
    }

    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts {
        self.set_listening(bound.listening());
        let front = Arc::clone(self);
        bound.open_to(move |accepted| {
            tokio::spawn(serve(Arc::clone(&front), accepted));
        })
    }

    /// Each connection looks at its own user.
    async fn reload(&self, config: KafkaConfig) {
        if let Some(store) = self.store() {
            store.reload(config.topic_options());
        }
        self.config.store(Arc::new(config));
        if let Some(operators) = self.operators.get() {
            operators.attend();
        }
        if let Some(topic_api) = self.topic_api.get() {
            topic_api.attend();
        }
        self.stopping.send_modify(|_| ());
    }

    async fn end_clients(self: &Arc<Self>, timeout: Duration) {
        self.stopping.send_replace(true);
        let deadline = Instant::now() + timeout;
        while self.counts.open.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            tokio::time::sleep(LOOK).await;
        }
    }
}

pub(crate) fn ports(config: &KafkaConfig) -> Ports<'_> {
    Ports {
        protocol: "Kafka",
        host: config.host.as_deref(),
        port: config.port,
        default_port: DEFAULT_PORT,
        tls: config.tls.as_ref(),
        websocket: None,
        subprotocols: &[],
    }
}

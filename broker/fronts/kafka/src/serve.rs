//! Opens the front's port, and closes the front.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstem_front::ports::{Bound, OpenPorts, Ports, Securities, StartError};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::config::{DEFAULT_PORT, KafkaConfig};
use crate::connection::serve;
use crate::front::Front;

/// Time between two looks at whether all clients have gone.
const LOOK: Duration = Duration::from_millis(20);

/// A running front.
pub struct Serving {
    pub front: Arc<Front>,
    ports: OpenPorts,
}

/// A new configuration whose certificates are loaded.
pub struct Renewed {
    config: KafkaConfig,
    securities: Securities,
}

fn ports(config: &KafkaConfig) -> Ports<'_> {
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

/// Binds the front's port, as [`Ports::bind`] does. `None`: nothing is to listen, or nothing can.
///
/// # Errors
/// A configured address is taken or not ours; a certificate cannot be used.
pub fn bind(
    config: &KafkaConfig,
    is_public: bool,
    places: &Arc<Semaphore>,
) -> Result<Option<Bound>, StartError> {
    match config.enabled {
        true => ports(config).bind(is_public, places),
        false => Ok(None),
    }
}

impl Serving {
    /// Accepts connections. Call it on the runtime that is to serve them.
    pub fn start(bound: Bound, front: Arc<Front>) -> Self {
        front.set_listening(bound.listening());
        let of_sink = Arc::clone(&front);
        let ports = bound.open_to(move |accepted| {
            tokio::spawn(serve(Arc::clone(&of_sink), accepted));
        });
        Self { front, ports }
    }

    /// Ends all connections, and waits until they have, for `timeout` at most. Clients go on at another node by themselves.
    pub async fn drain(&mut self, timeout: Duration) {
        self.ports.stop().await;
        self.front.news.send_modify(|news| news.is_stopping = true);
        let deadline = Instant::now() + timeout;
        while self.front.counts.open.load(Ordering::Relaxed) > 0 && Instant::now() < deadline {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Makes ready what a new configuration needs.
    ///
    /// # Errors
    /// A certificate cannot be used.
    pub fn renew(&self, config: KafkaConfig) -> Result<Renewed, StartError> {
        let securities = ports(&config).securities()?;
        Ok(Renewed { config, securities })
    }

    /// Puts a new configuration in force, and the users that are loaded by now. Clients whose user is gone or changed are cut; the
    /// others get their new permissions.
    pub fn reload(&self, renewed: Renewed) {
        self.ports.renew(renewed.securities);
        self.front.config.store(Arc::new(renewed.config));
        if let Some(operators) = self.front.operators.get() {
            operators.attend();
        }
        self.front.news.send_modify(|news| news.users += 1);
    }
}

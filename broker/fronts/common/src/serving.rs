//! The life of a front with ports of its own: bound, open, reloaded, drained.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::ports::{Bound, Listening, OpenPorts, Ports, Securities, StartError};

/// What a front does at each step.
pub trait Served: Send + Sync + 'static {
    type Config: Clone;

    /// Where it is to listen; `None`: nowhere.
    fn ports(config: &Self::Config) -> Option<Ports<'_>>;

    /// Accepts connections.
    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts;

    /// Puts a new configuration in force, and re-checks connections. Clients whose user is gone or changed are cut;
    /// the others get their new permissions.
    fn reload(&self, config: Self::Config) -> impl Future<Output = ()>;

    /// Tells clients to go, and waits until they have, for `timeout` at most.
    fn end_clients(self: &Arc<Self>, timeout: Duration) -> impl Future<Output = ()>;
}

/// A front and its ports, if it has any.
pub struct Serving<F> {
    pub front: Arc<F>,
    bound: Option<Bound>,
    open: Option<OpenPorts>,
    listening: Listening,
    /// The connection limit that its listeners share with all others.
    places: Option<Arc<Semaphore>>,
}

/// A new configuration whose certificates are loaded.
pub struct Renewed<F: Served> {
    config: F::Config,
    securities: Option<Securities>,
}

impl<F: Served> Serving<F> {
    pub fn new(front: F) -> Self {
        Self {
            front: Arc::new(front),
            bound: None,
            open: None,
            listening: Listening::default(),
            places: None,
        }
    }

    /// Binds its sockets, as [`Ports::bind`] does.
    ///
    /// # Errors
    /// A configured address is taken or not ours; a certificate cannot be used.
    pub fn bind(
        &mut self,
        config: &F::Config,
        is_public: bool,
        places: &Arc<Semaphore>,
    ) -> Result<(), StartError> {
        if let Some(ports) = F::ports(config) {
            self.bound = ports.bind(is_public, places)?;
            self.places = Some(Arc::clone(places));
        }
        Ok(())
    }

    /// Accepts connections on what is bound. Call it on the runtime that runs handshakes, after the workers have started.
    pub fn open(&mut self) -> &Listening {
        if let Some(bound) = self.bound.take() {
            self.listening = bound.listening();
            self.open = Some(self.front.accept(bound));
        }
        &self.listening
    }

    pub fn listening(&self) -> Listening {
        self.listening.clone()
    }

    /// Makes ready what a new configuration needs.
    ///
    /// # Errors
    /// A certificate cannot be used.
    pub fn renew(&self, config: &F::Config) -> Result<Renewed<F>, StartError> {
        let ports = F::ports(config).filter(|_| self.open.is_some());
        Ok(Renewed {
            securities: ports.map(|ports| ports.securities()).transpose()?,
            config: config.clone(),
        })
    }

    /// Shows the new certificates, and has the front [reload](Served::reload).
    pub async fn reload(&self, renewed: Renewed<F>) {
        if let (Some(open), Some(securities)) = (&self.open, renewed.securities) {
            open.renew(securities);
        }
        self.front.reload(renewed.config).await;
    }

    /// Moves a listener without a configured host to loopback, or to all interfaces. Open connections are not affected.
    pub async fn rebind(&mut self, config: &F::Config, loopback: bool) {
        let ports = F::ports(config).filter(|ports| ports.host.is_none());
        let before = self
            .listening
            .client
            .filter(|addr| addr.ip().is_loopback() != loopback);
        let (Some(ports), Some(before), Some(open), Some(places)) =
            (ports, before, &mut self.open, self.places.clone())
        else {
            return;
        };
        open.stop().await;
        // Ports that the system chose stay the same.
        let mut websocket = ports.websocket.cloned();
        if let (Some(websocket), Some(addr)) = (&mut websocket, self.listening.websocket) {
            websocket.listen.port = addr.port();
            if let Some(tls) = &mut websocket.tls {
                tls.plaintext_port = self.listening.websocket_plaintext.map(|addr| addr.port());
            }
        }
        let mut tls = ports.tls.cloned();
        if let Some(tls) = &mut tls {
            tls.plaintext_port = self.listening.plaintext.map(|addr| addr.port());
        }
        let ports = Ports {
            port: Some(before.port()),
            tls: tls.as_ref(),
            websocket: websocket.as_ref(),
            ..ports
        };
        for loopback in [loopback, !loopback] {
            match ports.bind(loopback, &places) {
                Ok(bound) => {
                    self.bound = bound;
                    if let Some(addr) = self.open().client {
                        tracing::info!("{} now listens on {addr}", ports.protocol);
                    }
                    return;
                }
                Err(error) => tracing::error!("{error}; reload or restart to try again"),
            }
        }
    }

    /// Takes no new clients, and [ends](Served::end_clients) those that it has.
    pub async fn drain(&mut self, timeout: Duration) {
        if let Some(open) = &mut self.open {
            open.stop().await;
            self.front.end_clients(timeout).await;
        }
    }
}

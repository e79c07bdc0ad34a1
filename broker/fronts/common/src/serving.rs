//! Lifecycle of a frontend that has its own ports: bind, open, reload, drain.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::ports::{Bound, Listening, OpenPorts, Ports, Securities, StartError};

/// A frontend's lifecycle hooks.
pub trait Served: Send + Sync + 'static {
    type Config: Clone;

    /// The listener configuration; `None` if the frontend should not listen.
    fn ports(config: &Self::Config) -> Option<Ports<'_>>;

    /// Starts accepting connections.
    fn accept(self: &Arc<Self>, bound: Bound) -> OpenPorts;

    /// Applies a new configuration and re-checks connections. Clients whose user was removed or changed are disconnected; the
    /// others get their new permissions.
    fn reload(&self, config: Self::Config) -> impl Future<Output = ()>;

    /// Disconnects all clients, and waits up to `timeout` for them to close.
    fn end_clients(self: &Arc<Self>, timeout: Duration) -> impl Future<Output = ()>;
}

/// A frontend and its listeners, if it has any.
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

    /// Binds the sockets with [`Ports::bind`].
    ///
    /// # Errors
    /// A configured address is in use or not local, or a certificate is unusable.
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

    /// Starts accepting on the bound sockets. Call it on the runtime that runs handshakes, after the workers have started.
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

    /// Loads the certificates of a new configuration without applying it.
    ///
    /// # Errors
    /// A certificate is unusable.
    pub fn renew(&self, config: &F::Config) -> Result<Renewed<F>, StartError> {
        let ports = F::ports(config).filter(|_| self.open.is_some());
        Ok(Renewed {
            securities: ports.map(|ports| ports.securities()).transpose()?,
            config: config.clone(),
        })
    }

    /// Applies the new certificates and [reloads](FrontLifecycle::reload) the frontend.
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
        // Keep the ports that the system assigned.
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

    /// Stops accepting and [disconnects](FrontLifecycle::disconnect_clients) all clients.
    pub async fn drain(&mut self, timeout: Duration) {
        if let Some(open) = &mut self.open {
            open.stop().await;
            self.front.end_clients(timeout).await;
        }
    }
}

//! Lifecycle of a frontend that has its own ports: bind, open, reload, suspend, drain.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstem_auth::Affected;
use tokio::sync::Semaphore;

use crate::ports::{BoundPorts, ListenAddrs, ListenerSecurity, OpenPorts, Ports, StartError};

/// A frontend's lifecycle hooks.
pub trait FrontLifecycle: Send + Sync + 'static {
    type Config: Clone;

    /// The listener configuration; `None` if the frontend should not listen.
    fn ports(config: &Self::Config) -> Option<Ports<'_>>;

    /// Starts accepting connections.
    fn accept(self: &Arc<Self>, bound: BoundPorts) -> OpenPorts;

    /// Applies a new configuration and re-checks connections. Clients whose user was removed or changed are disconnected; the
    /// others get their new permissions.
    fn reload(&self, config: Self::Config) -> impl Future<Output = ()>;

    /// Applies a change of the managed users to the connections that it can affect.
    fn recheck(&self, affected: Arc<Affected>) -> impl Future<Output = ()>;

    /// Disconnects all clients, and waits up to `timeout` for them to close.
    fn disconnect_clients(self: &Arc<Self>, timeout: Duration) -> impl Future<Output = ()>;

    /// Notes that the node is going out of service, but keeps running.
    fn suspend(&self) {}

    /// Undoes what [`disconnect_clients`](Self::disconnect_clients) did to keep new clients from staying.
    fn resume(&self) {}
}

/// A frontend and its listeners, if it has any.
pub struct Serving<F> {
    pub front: Arc<F>,
    bound: Option<BoundPorts>,
    open: Option<OpenPorts>,
    listening: ListenAddrs,
    /// The connection limit that its listeners share with all others.
    permits: Option<Arc<Semaphore>>,
    is_refusing: Arc<AtomicBool>,
}

/// A new configuration whose certificates are loaded.
pub struct PreparedReload<F: FrontLifecycle> {
    config: F::Config,
    securities: Option<ListenerSecurity>,
}

impl<F: FrontLifecycle> Serving<F> {
    pub fn new(front: F) -> Self {
        Self {
            front: Arc::new(front),
            bound: None,
            open: None,
            listening: ListenAddrs::default(),
            permits: None,
            is_refusing: Arc::default(),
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
        permits: &Arc<Semaphore>,
    ) -> Result<(), StartError> {
        if let Some(ports) = F::ports(config) {
            self.bound = ports.bind(is_public, permits)?;
            self.permits = Some(Arc::clone(permits));
        }
        Ok(())
    }

    /// Starts accepting on the bound sockets. Call it on the runtime that runs handshakes, after the workers have started.
    pub fn open(&mut self) -> &ListenAddrs {
        if let Some(mut bound) = self.bound.take() {
            bound.is_refusing = Arc::clone(&self.is_refusing);
            self.listening = bound.listening();
            self.open = Some(self.front.accept(bound));
        }
        &self.listening
    }

    pub fn listening(&self) -> ListenAddrs {
        self.listening.clone()
    }

    /// Loads the certificates of a new configuration without applying it.
    ///
    /// # Errors
    /// A certificate is unusable.
    pub fn prepare_reload(&self, config: &F::Config) -> Result<PreparedReload<F>, StartError> {
        let ports = F::ports(config).filter(|_| self.open.is_some());
        Ok(PreparedReload {
            securities: ports.map(|ports| ports.load_security()).transpose()?,
            config: config.clone(),
        })
    }

    /// Applies the new certificates and [reloads](FrontLifecycle::reload) the frontend.
    pub async fn reload(&self, prepared: PreparedReload<F>) {
        if let (Some(open), Some(securities)) = (&self.open, prepared.securities) {
            open.reload_security(securities);
        }
        self.front.reload(prepared.config).await;
    }

    /// Rechecks the affected clients after a change of the users. `config` is the current configuration.
    pub async fn recheck_clients(&self, config: &F::Config, affected: &Arc<Affected>) {
        if affected.is_everyone() {
            self.front.reload(config.clone()).await;
        } else {
            self.front.recheck(Arc::clone(affected)).await;
        }
    }

    /// Moves a listener without a configured host to loopback, or to all interfaces. Open connections are not affected.
    pub async fn rebind(&mut self, config: &F::Config, loopback: bool) {
        let ports = F::ports(config).filter(|ports| ports.host.is_none());
        let before = self
            .listening
            .client
            .filter(|addr| addr.ip().is_loopback() != loopback);
        let (Some(ports), Some(before), Some(open), Some(permits)) =
            (ports, before, &mut self.open, self.permits.clone())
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
            match ports.bind(loopback, &permits) {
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

    /// Closes new connections from now on, or serves them again. The ports stay bound, so that no other program takes them.
    pub fn set_refusing(&self, is_refusing: bool) {
        if is_refusing {
            self.front.suspend();
        } else {
            self.front.resume();
        }
        self.is_refusing.store(is_refusing, Ordering::Relaxed);
    }

    /// [Disconnects](FrontLifecycle::disconnect_clients) all clients of a frontend that [refuses](Self::set_refusing) new ones.
    pub async fn release_clients(&self, timeout: Duration) {
        if self.open.is_some() {
            self.front.disconnect_clients(timeout).await;
            // A connection that was accepted just before may have reached its worker only now.
            self.front.disconnect_clients(Duration::ZERO).await;
        }
    }

    /// Stops accepting and [disconnects](FrontLifecycle::disconnect_clients) all clients.
    pub async fn drain(&mut self, timeout: Duration) {
        if let Some(open) = &mut self.open {
            open.stop().await;
            self.front.disconnect_clients(timeout).await;
        }
    }
}

//! Lifecycle of a frontend that has its own ports: bind, open, reload, suspend, drain.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstem_auth::Affected;
use tokio::sync::Semaphore;

use crate::port::Scope;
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
    blocked: Option<Blocked>,
    is_refusing: Arc<AtomicBool>,
}

/// A frontend that waits for its default port to become free.
struct Blocked {
    /// The latest failure and its remedy, for the log and the alarm.
    message: String,
    /// The connection limit that its listeners share with all others.
    permits: Arc<Semaphore>,
}

impl Blocked {
    fn describe(ports: &Ports<'_>, error: &StartError) -> String {
        let section = ports.protocol.to_ascii_lowercase();
        format!(
            "{error}; retrying until the port is free, unless you set {section}.port to another port or off"
        )
    }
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
            blocked: None,
            is_refusing: Arc::default(),
        }
    }

    /// Binds the sockets with [`Ports::bind`]. If the default port is taken, the frontend is [blocked](Self::blocked_reason).
    ///
    /// # Errors
    /// A configured address is in use or not local, or a certificate is unusable.
    pub fn bind(
        &mut self,
        config: &F::Config,
        scope: Scope,
        permits: &Arc<Semaphore>,
    ) -> Result<(), StartError> {
        let Some(ports) = F::ports(config) else {
            return Ok(());
        };
        match ports.bind(scope, permits) {
            Ok(bound) => self.bound = Some(bound),
            Err(error) if ports.is_default_port_error(&error) => {
                let message = Blocked::describe(&ports, &error);
                tracing::warn!("{message}");
                self.blocked = Some(Blocked {
                    message,
                    permits: Arc::clone(permits),
                });
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Why the frontend does not listen although it is enabled.
    pub fn blocked_reason(&self) -> Option<&str> {
        self.blocked.as_ref().map(|blocked| blocked.message.as_str())
    }

    /// Tries again to bind the sockets of a blocked frontend. Returns whether they are now bound, or fail for another reason.
    pub fn retry_bind(&mut self, config: &F::Config, scope: Scope) -> bool {
        let (Some(blocked), Some(ports)) = (&mut self.blocked, F::ports(config)) else {
            return false;
        };
        match ports.bind(scope, &blocked.permits) {
            Ok(bound) => {
                self.bound = Some(bound);
                self.blocked = None;
            }
            Err(error) => {
                let message = Blocked::describe(&ports, &error);
                if message == blocked.message {
                    return false;
                }
                tracing::warn!("{message}");
                blocked.message = message;
            }
        }
        true
    }

    /// Starts accepting on newly bound sockets, and returns their addresses. Call it on the runtime that runs handshakes, after
    /// the workers have started.
    pub fn open(&mut self) -> ListenAddrs {
        let Some(mut bound) = self.bound.take() else {
            return ListenAddrs::default();
        };
        bound.is_refusing = Arc::clone(&self.is_refusing);
        self.listening = bound.listening();
        self.open = Some(self.front.accept(bound));
        self.listening()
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
        if let (Some(OpenPorts(ports)), Some(securities)) = (&self.open, prepared.securities) {
            ports.set_security(securities);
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

    /// Moves the listeners without a configured host to `scope`. Open connections are not affected.
    pub async fn rebind(&mut self, scope: Scope) {
        if let Some(OpenPorts(ports)) = &mut self.open {
            ports.move_to(scope).await;
            self.bound = self.open.take().map(|OpenPorts(ports)| ports);
            self.open();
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
        if let Some(OpenPorts(ports)) = &mut self.open {
            ports.stop().await;
            self.front.disconnect_clients(timeout).await;
        }
    }
}

//! The frontend's lifecycle: binding listeners, reloading, and shutting down immediately or in lame duck mode.

use std::sync::Arc;
use std::time::Duration;

use front_common::accept::{close_all, close_some, hand_over, open_pairs, wait_until_closed};
use front_common::port::{BindError, Port, Scope};
use front_common::ports::{BoundPorts, ListenerSecurity};
use front_jetstream::ApiGuard;
use mainstem_auth::Affected;
use mainstem_core::auth::{AuthError, Principal};
use mainstem_net::Security;
use tokio::sync::Semaphore;

use crate::config::NatsConfig;
use crate::connection::Local;
use crate::encoder;
use crate::error::CloseReason;
use crate::front::Front;
use crate::handshake::{NatsGreeter, endpoint};
use crate::ops;
use crate::session::Session;

/// An error that prevents the frontend from starting or reloading.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("Error listening on port: {host}:{port}, {error:?}: {error}", error = source.to_string())]
    Listen {
        host: String,
        port: u16,
        source: std::io::Error,
    },
    #[error(transparent)]
    Security(#[from] mainstem_net::security::SecurityError),
}

impl From<BindError> for StartError {
    fn from(BindError { host, port, source }: BindError) -> Self {
        Self::Listen { host, port, source }
    }
}

/// A running frontend.
pub struct Serving {
    pub front: Arc<Front>,
    ports: BoundPorts,
}

/// A new configuration with its certificates loaded.
pub struct PreparedConfig {
    config: NatsConfig,
    security: ListenerSecurity,
}

/// Listeners that are bound but not yet accepting.
pub struct BoundListeners(BoundPorts);

/// Binds the frontend's listeners and loads their certificates. Those without a configured host are within `scope`. `permits`
/// limits connections, and is shared with other listeners.
///
/// # Errors
/// An address cannot be bound, or a certificate is unusable.
pub fn bind(
    config: &NatsConfig,
    scope: Scope,
    permits: &Arc<Semaphore>,
) -> Result<BoundListeners, StartError> {
    let client = if config.is_port_off {
        None
    } else {
        Some(Port::bind(&config.listen, config.tls.as_ref(), scope, permits)?)
    };
    let websocket = match &config.websocket {
        None => None,
        Some(websocket) => Some(Port::bind(
            &websocket.listen,
            websocket.tls.as_ref(),
            scope,
            permits,
        )?),
    };
    let security = load_security(config)?;
    Ok(BoundListeners(BoundPorts::new(
        "NATS", client, websocket, security,
    )))
}

fn load_security(config: &NatsConfig) -> Result<ListenerSecurity, StartError> {
    let mut clients = match &config.tls {
        Some(tls) => Security::with_tls(tls, config.allow_non_tls)?,
        None => Security::default(),
    };
    let limit = config.max_connections_per_second;
    clients.max_connections_per_second = (limit > 0).then_some(limit);
    let websocket = config.websocket.as_ref().map(Security::with_websocket);
    Ok(ListenerSecurity {
        clients,
        websocket: websocket.transpose()?,
    })
}

impl BoundListeners {
    /// Starts accepting connections. Must be called on the runtime that runs handshakes, after the workers have started.
    pub fn serve(self, front: Arc<Front>) -> Serving {
        front
            .node
            .guards
            .add(Arc::new(ApiGuard(Arc::downgrade(&front.jetstream_context))));
        let mut serving = Serving { front, ports: self.0 };
        serving.accept();
        serving
    }
}

impl Serving {
    fn accept(&mut self) {
        self.front.set_listening(self.ports.listening());
        let greeter = NatsGreeter(Arc::clone(&self.front));
        if let Some(port) = &mut self.ports.client {
            let front = Arc::clone(&self.front);
            port.open(&greeter, &move |accepted| hand_over::<Session>(&front, accepted));
        }
        if let Some(port) = &mut self.ports.websocket {
            let front = Arc::clone(&self.front);
            port.open(&greeter, &move |accepted| {
                if let Some(client) = crate::leaf::take_websocket(&front, accepted) {
                    hand_over::<Session>(&front, client);
                }
            });
        }
    }

    /// Moves the listeners without a configured host to `scope`. Open connections are not affected.
    pub async fn rebind(&mut self, scope: Scope) {
        self.ports.move_to(scope).await;
        self.accept();
    }

    pub async fn stop_accepting(&mut self) {
        self.ports.stop().await;
    }

    /// Announces lame duck mode, waits for `grace`, then closes the connections gradually over the rest of `total`. Calls
    /// `on_closed` after each.
    pub async fn run_lame_duck(&mut self, total: Duration, grace: Duration, on_closed: impl Fn()) {
        self.stop_accepting().await;
        if self.front.open_connections.count() == 0 {
            return;
        }
        self.front.announce_lame_duck().await;
        tokio::time::sleep(grace.min(total)).await;
        let clients = self.front.open_connections.count().max(1);
        let delay = (total.saturating_sub(grace) / clients as u32).min(Duration::from_secs(1));
        for _ in 0..clients {
            if close_some::<Session>(&self.front, 1, &CloseReason::ServerShutdown).await == 0 {
                break;
            }
            on_closed();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
        }
        self.close_all(&CloseReason::ServerShutdown).await;
    }

    /// Announces lame duck mode, and waits up to `timeout` for clients to leave before closing the remaining connections.
    pub async fn drain(&mut self, timeout: Duration) {
        self.stop_accepting().await;
        self.front.announce_lame_duck().await;
        wait_until_closed(&*self.front, timeout).await;
        self.close_all(&CloseReason::ServerShutdown).await;
    }

    /// Sends the lame duck notice, and closes the connections that a node [out of service](Front::set_out_of_service) does not
    /// serve. They get no `-ERR`, which clients may treat as fatal.
    pub async fn release_clients(&self) {
        self.front.send_info().await;
        let release = |_: &_| {
            for pair in open_pairs::<Session>() {
                let front = &pair.connection.local.front;
                let session = pair.connection.session.borrow();
                let identity = session.identity.as_ref();
                let is_served = identity.is_none_or(|identity| front.serves(&identity.account().name));
                drop(session);
                if !is_served {
                    pair.connection.close(CloseReason::ServerShutdown);
                }
            }
        };
        self.front.node.query_workers(release).await;
    }

    pub async fn close_all(&self, reason: &CloseReason) {
        close_all::<Session>(&self.front, reason).await;
    }

    /// Loads the certificates of a new configuration, without applying it.
    ///
    /// # Errors
    /// A certificate is unusable.
    pub fn prepare_reload(&self, config: NatsConfig) -> Result<PreparedConfig, StartError> {
        let security = load_security(&config)?;
        Ok(PreparedConfig { config, security })
    }

    /// Applies the reloadable parts of a new configuration: limits, timers, TLS files and users. Clients whose user was removed
    /// or whose credentials changed are disconnected. The others get their new permissions.
    pub async fn reload(&self, prepared: PreparedConfig) {
        self.ports.set_security(prepared.security);
        encoder::set_max_line(prepared.config.max_control_line_bytes);
        self.front.config.store(Arc::new(prepared.config));
        self.recheck_clients(Arc::new(Affected::everyone())).await;
        self.close_excess().await;
        self.front.broadcast_info().await;
    }

    /// Applies the current users and limits to the affected connections.
    pub async fn recheck_clients(&self, affected: Arc<Affected>) {
        self.front
            .node
            .query_workers(move |_| recheck_worker(&affected))
            .await;
    }

    /// Closes connections in excess of `max_connections`.
    async fn close_excess(&self) {
        let max = self.front.config.load().connection_limit();
        let open = self
            .front
            .node
            .query_workers(|_| open_pairs::<Session>().count())
            .await;
        let excess = open.into_iter().sum::<usize>().saturating_sub(max);
        if excess == 0 {
            return;
        }
        close_some::<Session>(&self.front, excess, &CloseReason::MaxConnections).await;
        tracing::info!("Closed {excess} connections to fall within max_connections");
    }
}

impl Front {
    /// Sends an INFO that asks clients to reconnect to another node.
    async fn announce_lame_duck(&self) {
        self.set_lame_duck();
        self.send_info().await;
    }

    /// Sends an updated INFO to all clients that accept asynchronous INFO. Skipped in lame duck mode, where clients would take
    /// it as a second lame duck notice.
    pub async fn broadcast_info(&self) {
        if !self.is_lame_duck() {
            self.send_info().await;
        }
    }

    async fn send_info(&self) {
        let send_on_worker = |_: &_| {
            let Some(local) = Local::current() else { return };
            for pair in local.pairs() {
                let takes_info = pair.connection.session.borrow().takes_info();
                if takes_info {
                    ops::info::send(&pair.connection, &pair.conn, false);
                }
            }
            local.worker.finish_batch();
        };
        self.node.query_workers(send_on_worker).await;
    }
}

fn recheck_worker(affected: &Affected) {
    let Some(local) = Local::current() else { return };
    let config = local.front.config.load();
    for pair in local.pairs() {
        if let Some(connected) = &pair.connection.session.borrow().identity
            && !affected.includes(connected)
        {
            continue;
        }
        if !endpoint(&config, &pair.connection.info).passes_pinning() {
            pair.connection.close(CloseReason::CredentialsChanged);
            continue;
        }
        let mut session = pair.connection.session.borrow_mut();
        let Some(connected) = &mut session.identity else {
            session.apply_limits(&config);
            continue;
        };
        let rechecked = local
            .front
            .access
            .recheck(connected)
            .map(|()| Principal::clone(connected));
        session.apply_limits(&config);
        let exceeds_subscription_limit = pair.conn.subscription_count() > session.max_subscriptions();
        drop(session);
        match rechecked {
            // Close without `-ERR`, as nats-server does: clients may treat an error as fatal, and these only need to reconnect.
            Err(error @ AuthError::NoAccess) => {
                mainstem_net::disconnects::log(pair.connection.label(&pair.conn), error);
                pair.connection.close(CloseReason::ClientClosed);
            }
            Err(error) => pair.connection.close(CloseReason::of_lost_access(error)),
            Ok(_) if exceeds_subscription_limit => pair.connection.close(CloseReason::MaxSubscriptions),
            Ok(principal) => ops::sub::apply_permissions(&pair.connection, &pair.conn, &principal),
        }
    }
    local.worker.invalidate_routes();
    local.worker.finish_batch();
}

//! A frontend's listeners: the main client port and an optional WebSocket port.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstem_net::config::{ListenAddr, TlsConfig, WebsocketConfig};
use mainstem_net::{Accepted, Security};
use tokio::sync::Semaphore;

use crate::accept::hand_over;
use crate::port::{BindError, Port, Scope};
use crate::session::Session;

/// A frontend's listener configuration.
#[derive(Clone, Copy, Debug)]
pub struct Ports<'a> {
    /// Protocol name for logs and errors.
    pub protocol: &'static str,
    /// `None`: all interfaces, or only loopback if anonymous access is allowed.
    pub host: Option<&'a str>,
    /// `None`: the default port, once it is free.
    pub port: Option<u16>,
    pub default_port: u16,
    pub tls: Option<&'a TlsConfig>,
    pub websocket: Option<&'a WebsocketConfig>,
    /// WebSocket subprotocols to accept, in order of preference.
    pub subprotocols: &'static [&'static str],
}

/// A frontend could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen for {protocol} clients on {error}")]
    Listen {
        protocol: &'static str,
        error: BindError,
    },
    #[error(transparent)]
    Security(#[from] mainstem_net::security::SecurityError),
}

/// A frontend's bound ports.
pub struct BoundPorts {
    protocol: &'static str,
    pub client: Option<Port>,
    pub websocket: Option<Port>,
    /// While this is set, new connections are closed at once.
    pub(crate) is_refusing: Arc<AtomicBool>,
}

/// The addresses that the listeners are bound to.
#[derive(Clone, Debug, Default)]
pub struct ListenAddrs {
    pub client: Option<SocketAddr>,
    pub websocket: Option<SocketAddr>,
    /// The `tls.plaintext_port` addresses of the two listeners.
    pub plaintext: Option<SocketAddr>,
    pub websocket_plaintext: Option<SocketAddr>,
}

/// Ports that are accepting clients.
pub struct OpenPorts(pub(crate) BoundPorts);

/// Loaded TLS and WebSocket settings for both listeners.
pub struct ListenerSecurity {
    pub clients: Security,
    pub websocket: Option<Security>,
}

impl Ports<'_> {
    /// Binds all sockets. Those without a configured host are within `scope`.
    ///
    /// # Errors
    /// An address is in use or not local, or a certificate is unusable.
    pub fn bind(&self, scope: Scope, permits: &Arc<Semaphore>) -> Result<BoundPorts, StartError> {
        let protocol = self.protocol;
        let bind = |addr: &ListenAddr, tls: Option<&TlsConfig>| {
            Port::bind(addr, tls, scope, permits).map_err(|error| StartError::Listen { protocol, error })
        };
        let addr = ListenAddr {
            host: self.host.unwrap_or_default().to_owned(),
            port: self.port.unwrap_or(self.default_port),
        };
        let client = bind(&addr, self.tls)?;
        let websocket = self
            .websocket
            .map(|websocket| bind(&websocket.listen, websocket.tls.as_ref()));
        Ok(BoundPorts::new(
            protocol,
            Some(client),
            websocket.transpose()?,
            self.load_security()?,
        ))
    }

    /// Whether `error` is about the default port of a listener with no configured address. The broker starts in spite of it.
    pub(crate) fn is_default_port_error(&self, error: &StartError) -> bool {
        let has_plaintext_port = self.tls.is_some_and(|tls| tls.plaintext_port.is_some());
        let is_configured = self.port.is_some() || self.host.is_some() || has_plaintext_port;
        !is_configured && matches!(error, StartError::Listen { error, .. } if error.port == self.default_port)
    }

    /// Loads the certificates.
    ///
    /// # Errors
    /// A certificate is unusable.
    pub fn load_security(&self) -> Result<ListenerSecurity, StartError> {
        let websocket = self.websocket.map(|websocket| {
            let mut security = Security::with_websocket(websocket)?;
            if let Some(websocket) = &mut security.websocket {
                websocket.rules.subprotocols = self.subprotocols;
            }
            Ok::<_, StartError>(security)
        });
        Ok(ListenerSecurity {
            clients: match self.tls {
                Some(tls) => Security::with_tls(tls, false)?,
                None => Security::default(),
            },
            websocket: websocket.transpose()?,
        })
    }
}

impl BoundPorts {
    /// `protocol` is the name for logs.
    pub fn new(
        protocol: &'static str,
        client: Option<Port>,
        websocket: Option<Port>,
        security: ListenerSecurity,
    ) -> Self {
        let ports = Self {
            protocol,
            client,
            websocket,
            is_refusing: Arc::default(),
        };
        ports.set_security(security);
        ports
    }

    pub fn listening(&self) -> ListenAddrs {
        ListenAddrs {
            client: self.client.as_ref().map(Port::addr),
            websocket: self.websocket.as_ref().map(Port::addr),
            plaintext: self.client.as_ref().and_then(Port::plaintext_addr),
            websocket_plaintext: self.websocket.as_ref().and_then(Port::plaintext_addr),
        }
    }

    /// Starts accepting connections. Call it on the runtime that runs handshakes, after the workers have started.
    pub fn open<S: Session<Greeting = ()>>(self, front: &Arc<S::Front>) -> OpenPorts {
        let front = Arc::clone(front);
        self.open_with_sink(move |accepted| hand_over::<S>(&front, accepted))
    }

    /// Like [`open`](Self::open), for a frontend that does not use workers. `sink` receives each connection and must not block.
    pub fn open_with_sink(
        mut self,
        sink: impl Fn(Accepted<()>) + Clone + Send + Sync + 'static,
    ) -> OpenPorts {
        let is_refusing = Arc::clone(&self.is_refusing);
        let sink = move |accepted: Accepted<()>| {
            if is_refusing.load(Ordering::Relaxed) {
                tracing::debug!(peer = %accepted.peer, "connection refused: this node is out of service");
            } else {
                sink(accepted);
            }
        };
        for port in self.client.iter_mut().chain(&mut self.websocket) {
            port.open(&(), &sink);
        }
        OpenPorts(self)
    }

    /// Stops accepting connections.
    pub async fn stop(&mut self) {
        for port in self.client.iter_mut().chain(&mut self.websocket) {
            port.stop().await;
        }
    }

    /// Moves the ports without a configured host to `scope`. They must be opened again afterwards.
    pub async fn move_to(&mut self, scope: Scope) {
        if let Some(port) = &mut self.client {
            port.move_to(scope, self.protocol).await;
        }
        if let Some(port) = &mut self.websocket {
            port.move_to(scope, &format!("{} over WebSocket", self.protocol))
                .await;
        }
    }

    /// Applies new certificates to future connections.
    pub fn set_security(&self, security: ListenerSecurity) {
        if let Some(port) = &self.client {
            port.security.store(Arc::new(security.clients));
        }
        if let (Some(port), Some(security)) = (&self.websocket, security.websocket) {
            port.security.store(Arc::new(security));
        }
    }
}

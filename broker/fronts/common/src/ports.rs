//! A frontend's listeners: the main client port and an optional WebSocket port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstem_net::config::{ListenAddr, TlsConfig, WebsocketConfig};
use mainstem_net::{Accepted, Listener, Security, SharedSecurity};
use tokio::sync::Semaphore;

use crate::accept::{AcceptLoops, hand_over};
use crate::session::Session;

/// A frontend's listener configuration.
#[derive(Clone, Copy, Debug)]
pub struct Ports<'a> {
    /// Protocol name for logs and errors.
    pub protocol: &'static str,
    /// `None`: all interfaces, or only loopback if anonymous access is allowed.
    pub host: Option<&'a str>,
    /// `None`: the default port, if it is free.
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
    #[error("cannot listen for {protocol} clients on {host}:{port}: {source}")]
    Listen {
        protocol: &'static str,
        host: String,
        port: u16,
        source: io::Error,
    },
    #[error(transparent)]
    Security(#[from] mainstem_net::security::SecurityError),
}

/// Bound sockets that are not accepting yet.
pub struct BoundPorts {
    clients: Vec<Listener>,
    security: SharedSecurity,
    websocket: Option<(Listener, SharedSecurity)>,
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

impl ListenAddrs {
    pub fn new(client: Option<&Listener>, websocket: Option<&Listener>) -> Self {
        Self {
            client: client.map(Listener::local_addr),
            websocket: websocket.map(Listener::local_addr),
            plaintext: client.and_then(Listener::plaintext_addr),
            websocket_plaintext: websocket.and_then(Listener::plaintext_addr),
        }
    }
}

/// Listeners that are accepting clients.
pub struct OpenPorts {
    security: SharedSecurity,
    websocket: Option<SharedSecurity>,
    accepting: AcceptLoops,
}

/// Loaded TLS and WebSocket settings for both listeners.
pub struct ListenerSecurity {
    clients: Security,
    websocket: Option<Security>,
}

impl Ports<'_> {
    /// Binds all sockets. `is_public` means that anonymous access is allowed. Returns `None` if no address is configured and the
    /// default port cannot be bound.
    ///
    /// # Errors
    /// A configured address is in use or not local, or a certificate is unusable.
    pub fn bind(&self, is_public: bool, permits: &Arc<Semaphore>) -> Result<Option<BoundPorts>, StartError> {
        let port = self.port.unwrap_or(self.default_port);
        let (host, other) = match (self.host, is_public) {
            (Some(host), _) => (host, None),
            (None, true) => ("127.0.0.1", Some("::1")),
            (None, false) => ("0.0.0.0", None),
        };
        let plaintext = self.tls.and_then(|tls| tls.plaintext_port);
        let is_optional = self.port.is_none() && self.host.is_none() && plaintext.is_none();
        let first = match self.listen(host, port, plaintext) {
            Err(StartError::Listen { source, .. }) if is_optional => {
                let protocol = self.protocol;
                tracing::warn!(
                    "{protocol} is disabled: cannot listen on port {port} ({source}); set {}.port to use another port",
                    protocol.to_ascii_lowercase()
                );
                return Ok(None);
            }
            first => first?,
        };
        let plaintext = first.plaintext_addr().map(|addr| addr.port());
        // Binding `::1` fails on a machine without IPv6, which is fine.
        let other = other.and_then(|host| self.listen(host, first.local_addr().port(), plaintext).ok());
        let securities = self.load_security()?;
        let websocket = match (self.websocket, securities.websocket) {
            (Some(websocket), Some(security)) => {
                let ListenAddr { host, port } = &websocket.listen;
                let plaintext = websocket.tls.as_ref().and_then(|tls| tls.plaintext_port);
                Some((
                    self.listen(host, *port, plaintext)?.with_limit(permits),
                    security.shared(),
                ))
            }
            _ => None,
        };
        let clients = [Some(first), other].into_iter().flatten();
        Ok(Some(BoundPorts {
            clients: clients.map(|listener| listener.with_limit(permits)).collect(),
            security: securities.clients.shared(),
            is_refusing: Arc::default(),
            websocket,
        }))
    }

    fn listen(&self, host: &str, port: u16, plaintext_port: Option<u16>) -> Result<Listener, StartError> {
        let addr = ListenAddr {
            host: host.into(),
            port,
        };
        Listener::bind_with_plaintext(&addr, plaintext_port).map_err(|(port, source)| StartError::Listen {
            protocol: self.protocol,
            host: host.into(),
            port,
            source,
        })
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
    pub fn listening(&self) -> ListenAddrs {
        ListenAddrs::new(
            self.clients.first(),
            self.websocket.as_ref().map(|(listener, _)| listener),
        )
    }

    /// Starts accepting connections. Call it on the runtime that runs handshakes, after the workers have started.
    pub fn open<S: Session<Greeting = ()>>(self, front: &Arc<S::Front>) -> OpenPorts {
        let front = Arc::clone(front);
        self.open_with_sink(move |accepted| hand_over::<S>(&front, accepted))
    }

    /// Like [`open`](Self::open), for a frontend that does not use workers. `sink` receives each connection and must not block.
    pub fn open_with_sink(self, sink: impl Fn(Accepted<()>) + Clone + Send + Sync + 'static) -> OpenPorts {
        let is_refusing = self.is_refusing;
        let sink = move |accepted: Accepted<()>| {
            if is_refusing.load(Ordering::Relaxed) {
                tracing::debug!(peer = %accepted.peer, "connection refused: this node is out of service");
            } else {
                sink(accepted);
            }
        };
        let mut accepting = AcceptLoops::default();
        for listener in self.clients {
            accepting.add_with_sink(listener, &self.security, (), sink.clone());
        }
        let websocket = self.websocket.map(|(listener, security)| {
            accepting.add_with_sink(listener, &security, (), sink);
            security
        });
        OpenPorts {
            security: self.security,
            websocket,
            accepting,
        }
    }
}

impl OpenPorts {
    /// Stops accepting connections.
    pub async fn stop(&mut self) {
        self.accepting.stop().await;
    }

    /// Applies new certificates to future connections.
    pub fn reload_security(&self, securities: ListenerSecurity) {
        self.security.store(Arc::new(securities.clients));
        if let (Some(shared), Some(websocket)) = (&self.websocket, securities.websocket) {
            shared.store(Arc::new(websocket));
        }
    }
}

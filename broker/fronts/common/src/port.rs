//! One listening port: the address that it binds, and its move when a reload adds the first user or removes the last.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use mainstem_net::config::{ListenAddr, TlsConfig};
use mainstem_net::{Accepted, Greeter, Listener, Security, SharedSecurity};
use tokio::sync::Semaphore;

use crate::accept::AcceptLoops;

/// Where a port without a configured host listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Loopback,
    AllInterfaces,
}

impl Scope {
    /// Other machines reach a port only if it requires a login.
    pub fn new(admits_anonymous: bool) -> Self {
        if admits_anonymous {
            Self::Loopback
        } else {
            Self::AllInterfaces
        }
    }
}

/// An address that cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("{host}:{port}: {source}")]
pub struct BindError {
    pub host: String,
    pub port: u16,
    pub source: io::Error,
}

/// The sockets of one port, and of its `tls.plaintext_port`.
pub struct Port {
    addr: SocketAddr,
    plaintext_addr: Option<SocketAddr>,
    has_configured_host: bool,
    /// `None` while the port is closed, because a move has failed.
    scope: Option<Scope>,
    pub(crate) security: SharedSecurity,
    permits: Arc<Semaphore>,
    /// Sockets that are bound, but not accepting yet.
    waiting: Vec<Listener>,
    accepting: AcceptLoops,
}

impl Port {
    /// Binds `addr`, within `scope` if it has no host. `permits` limits connections, and is shared with other ports.
    ///
    /// # Errors
    /// The address is in use or not local.
    pub fn bind(
        addr: &ListenAddr,
        tls: Option<&TlsConfig>,
        scope: Scope,
        permits: &Arc<Semaphore>,
    ) -> Result<Self, BindError> {
        Self::bind_sockets(addr, tls.and_then(|tls| tls.plaintext_port), scope, permits)
    }

    fn bind_sockets(
        addr: &ListenAddr,
        plaintext_port: Option<u16>,
        scope: Scope,
        permits: &Arc<Semaphore>,
    ) -> Result<Self, BindError> {
        let listen = |host: &str, port, plaintext_port| {
            let addr = ListenAddr {
                host: host.to_owned(),
                port,
            };
            match Listener::bind_with_plaintext(&addr, plaintext_port) {
                Ok(listener) => Ok(listener.with_limit(permits)),
                Err((port, source)) => Err(BindError {
                    host: addr.host,
                    port,
                    source,
                }),
            }
        };
        let has_configured_host = !addr.host.is_empty();
        let host = match scope {
            _ if has_configured_host => addr.host.as_str(),
            Scope::Loopback => "127.0.0.1",
            Scope::AllInterfaces => "0.0.0.0",
        };
        let first = listen(host, addr.port, plaintext_port)?;
        let addr = first.local_addr();
        let plaintext_addr = first.plaintext_addr();
        let mut waiting = vec![first];
        if !has_configured_host && scope == Scope::Loopback {
            // Binding `::1` fails on a machine without IPv6, which is fine.
            waiting.extend(listen("::1", addr.port(), plaintext_addr.map(|addr| addr.port())).ok());
        }
        Ok(Self {
            addr,
            plaintext_addr,
            has_configured_host,
            scope: Some(scope),
            security: Security::default().shared(),
            permits: Arc::clone(permits),
            waiting,
            accepting: AcceptLoops::default(),
        })
    }

    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub(crate) fn plaintext_addr(&self) -> Option<SocketAddr> {
        self.plaintext_addr
    }

    /// Starts accepting, unless the port already does. `sink` receives each connection and must not block. Call it on the
    /// runtime that runs handshakes, after the workers have started.
    pub fn open<G: Greeter + Clone>(
        &mut self,
        greeter: &G,
        sink: &(impl Fn(Accepted<G::State>) + Clone + Send + Sync + 'static),
    ) {
        for listener in self.waiting.drain(..) {
            self.accepting
                .add(listener, &self.security, greeter.clone(), sink.clone());
        }
    }

    /// Stops accepting, and waits for the sockets to close.
    pub(crate) async fn stop(&mut self) {
        self.waiting.clear();
        self.accepting.stop().await;
    }

    /// Moves a port without a configured host to `scope`, with the same port numbers. Its connections stay open, but the port
    /// must be [opened](Self::open) again. If the new address is in use, the port falls back to loopback.
    pub(crate) async fn move_to(&mut self, scope: Scope, name: &str) {
        if self.has_configured_host || self.scope == Some(scope) {
            return;
        }
        self.stop().await;
        self.scope = None;
        let addr = ListenAddr {
            host: String::new(),
            port: self.addr.port(),
        };
        let plaintext_port = self.plaintext_addr.map(|addr| addr.port());
        for scope in [scope, Scope::Loopback] {
            match Self::bind_sockets(&addr, plaintext_port, scope, &self.permits) {
                Ok(moved) => {
                    *self = Self {
                        security: Arc::clone(&self.security),
                        ..moved
                    };
                    tracing::info!("{name} now listens on {}", self.addr);
                    return;
                }
                Err(error) => {
                    tracing::error!("cannot move {name} to {error}; reload or restart to try again")
                }
            }
        }
    }
}

//! Binds listening sockets as Go does, so that addresses in nats-server configurations keep their meaning.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::sync::Arc;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::Semaphore;

use crate::config::ListenAddr;

/// Connections that wait in the kernel to be accepted; the kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// A bound, listening socket. Connections wait in the backlog until [`run`](Self::run) is called.
#[derive(Debug)]
pub struct Listener {
    pub(crate) socket: TcpListener,
    local_addr: SocketAddr,
    pub(crate) permits: Arc<Semaphore>,
    /// A second socket whose connections skip TLS.
    pub(crate) plaintext: Option<(TcpListener, SocketAddr)>,
}

impl Listener {
    /// Binds with `SO_REUSEADDR` and listens. As in Go, `0.0.0.0`, `::` and an empty host accept both IPv4 and IPv6, and a host
    /// name resolves to its first IPv4 address if it has one.
    ///
    /// # Errors
    /// The name does not resolve, or the address is in use or not local.
    pub fn bind(addr: &ListenAddr) -> io::Result<Self> {
        let wanted = resolve(addr)?;
        let socket = (if wanted.ip().is_unspecified() {
            listen(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), wanted.port())).or_else(|error| {
                // A machine without IPv6.
                if is_unsupported(&error) {
                    listen(wanted)
                } else {
                    Err(error)
                }
            })
        } else {
            listen(wanted)
        })?;
        let port = socket.local_addr()?.port();
        Ok(Self {
            socket,
            local_addr: SocketAddr::new(wanted.ip(), port),
            permits: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)),
            plaintext: None,
        })
    }

    /// Like [`bind`](Self::bind), with an optional second port on the same host whose connections skip TLS.
    ///
    /// # Errors
    /// The port that could not be bound, and the reason.
    pub fn bind_with_plaintext(
        addr: &ListenAddr,
        plaintext_port: Option<u16>,
    ) -> Result<Self, (u16, io::Error)> {
        let bind = |port| {
            let host = addr.host.clone();
            Self::bind(&ListenAddr { host, port }).map_err(|error| (port, error))
        };
        let mut listener = bind(addr.port)?;
        let plaintext = plaintext_port.map(bind).transpose()?;
        listener.plaintext = plaintext.map(|second| (second.socket, second.local_addr));
        Ok(listener)
    }

    pub fn plaintext_addr(&self) -> Option<SocketAddr> {
        self.plaintext.as_ref().map(|(_, addr)| *addr)
    }

    /// Limits open sockets to the number of `permits`, which other listeners may share. The default is unlimited.
    #[must_use]
    pub fn with_limit(self, permits: &Arc<Semaphore>) -> Self {
        Self {
            permits: Arc::clone(permits),
            ..self
        }
    }

    /// The requested address, with the port that was actually bound.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns the nonblocking socket, for callers with their own accept loop.
    pub fn into_socket(self) -> TcpListener {
        self.socket
    }
}

fn resolve(addr: &ListenAddr) -> io::Result<SocketAddr> {
    let host = addr.host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Ok(SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), addr.port));
    }
    let found: Vec<SocketAddr> = (host, addr.port).to_socket_addrs()?.collect();
    let first = found.iter().find(|addr| addr.is_ipv4()).or(found.first());
    first
        .copied()
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("no address for host '{host}'")))
}

fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(!addr.ip().is_unspecified())?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Unsupported | io::ErrorKind::AddrNotAvailable
    ) || error.raw_os_error() == Some(EAFNOSUPPORT)
}

/// "Address family not supported by protocol" on Linux.
const EAFNOSUPPORT: i32 = 97;

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    fn addr(host: &str) -> ListenAddr {
        ListenAddr {
            host: host.into(),
            port: 0,
        }
    }

    #[test]
    fn wildcard_address_accepts_ipv6_if_available() {
        let listener = Listener::bind(&addr("0.0.0.0")).unwrap();
        let port = listener.local_addr().port();
        assert_eq!(listener.local_addr().ip().to_string(), "0.0.0.0");
        TcpStream::connect(("127.0.0.1", port)).unwrap();
        if std::net::TcpListener::bind("[::1]:0").is_ok() {
            TcpStream::connect(("::1", port)).unwrap();
        }
    }

    #[test]
    fn a_taken_port_and_an_unknown_host_are_errors() {
        let first = Listener::bind(&addr("127.0.0.1")).unwrap();
        let again = ListenAddr {
            host: "127.0.0.1".into(),
            port: first.local_addr().port(),
        };
        assert_eq!(
            Listener::bind(&again).unwrap_err().kind(),
            io::ErrorKind::AddrInUse
        );
        assert!(Listener::bind(&addr("no such host.invalid")).is_err());
    }

    #[test]
    fn names_resolve_to_ipv4_first() {
        assert!(Listener::bind(&addr("localhost")).unwrap().local_addr().is_ipv4());
    }
}

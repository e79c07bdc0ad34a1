//! Named locks that only one test process can hold at a time.

use std::io::{ErrorKind, Result};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// A lock between test processes, held by binding an abstract Unix socket. Like a port, the socket belongs to a network
/// namespace, and the kernel releases it even if the process is killed.
#[derive(Debug)]
pub struct Reservation {
    _socket: UnixDatagram,
}

impl Reservation {
    /// Reserves `name` until the result is dropped. Returns `None` if it is already reserved.
    ///
    /// # Errors
    /// The socket cannot be created.
    pub fn try_new(name: &str) -> Result<Option<Self>> {
        let address = SocketAddr::from_abstract_name(format!("mainstem-tests/{name}"))?;
        match UnixDatagram::bind_addr(&address) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

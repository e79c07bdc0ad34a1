//! Connections of clients in this process, which act for a principal that is already authenticated.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use mainstem_core::auth::{AuthError, Connected, Principal};
use mainstem_core::telemetry::{self, HttpContext};
use mainstem_net::{Pipe, Transport};
use parking_lot::Mutex;
use send_sync::SendSync;

use crate::{Connection, ConnectionInfo, Session};

/// Out-of-band settings that an in-process client passes to its frontend.
#[derive(SendSync)]
pub struct Embedded {
    pub principal: Principal,
    /// An MQTT session keeps its stored expiry interval.
    pub keeps_expiry: bool,
    message_id: Mutex<Vec<u8>>,
    http_context: Mutex<Option<HttpContext>>,
}

impl Embedded {
    pub fn new(principal: &Principal) -> Self {
        Self {
            principal: principal.clone().without_expiry(),
            keeps_expiry: false,
            message_id: Mutex::default(),
            http_context: Mutex::default(),
        }
    }

    /// Sets the ID by which destinations deduplicate the following publishes; an empty one disables that. No publish may be in
    /// flight.
    pub fn set_message_id(&self, id: &[u8]) {
        *self.message_id.lock() = id.to_vec();
    }

    /// Names the HTTP request that the following publishes come from. No publish may be in flight.
    pub fn set_http_context(&self, context: HttpContext) {
        *self.http_context.lock() = Some(context);
    }
}

impl ConnectionInfo {
    /// Whether the client is a part of the broker, whose pipe has no port.
    pub fn is_in_process(&self) -> bool {
        self.peer.port() == 0
    }

    /// Counts this connection against its account's limit, like [`Principal::connect`]. An in-process connection is exempt,
    /// because the external connection that it serves, if any, is already counted.
    pub fn connect(&self, principal: Principal) -> Result<Connected, AuthError> {
        match self.embedded {
            Some(_) => Ok(principal.connect_exempt()),
            None => principal.connect(),
        }
    }

    /// Whether the client's messages may need a [`Receive`](telemetry::Receive).
    #[inline]
    pub fn may_be_traced(&self) -> bool {
        telemetry::is_enabled() || self.embedded.is_some()
    }

    /// Returns what [`Embedded::set_http_context`] has set.
    #[inline]
    pub fn http_context(&self) -> Option<HttpContext> {
        self.embedded.as_ref()?.http_context.lock().clone()
    }

    /// Returns the deduplication ID set by [`Embedded::set_message_id`]. It is empty for a client that is not in-process.
    #[inline]
    pub fn message_id(&self) -> Vec<u8> {
        self.embedded
            .as_ref()
            .map_or_else(Vec::new, |embedded| embedded.message_id.lock().clone())
    }
}

/// Connects to a frontend, whether or not it has a listener.
pub fn connect<S: Session>(front: &Arc<S::Front>, embedded: Arc<Embedded>) -> Pipe {
    connect_from::<S>(front, (Ipv4Addr::LOCALHOST, 0).into(), Some(embedded))
}

/// Connects with `peer` as the client's address. Without `embedded`, the frontend treats it like a client on a socket.
pub fn connect_from<S: Session>(
    front: &Arc<S::Front>,
    peer: SocketAddr,
    embedded: Option<Arc<Embedded>>,
) -> Pipe {
    let [client, server] = Pipe::pair();
    let facts = ConnectionInfo {
        peer,
        start: Instant::now(),
        started_at: SystemTime::now(),
        tls: None,
        ws: None,
        tls_first: false,
        embedded,
    };
    crate::accept::on_worker::<S>(front, move |local| {
        Connection::serve(local, Transport::from_pipe(server), facts, None, Vec::new());
    });
    client
}

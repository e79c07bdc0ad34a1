//! The accept loop: accepts connections, runs their handshakes on separate tasks and hands them to the frontend.

use std::future::Future;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinSet;

use crate::disconnects;
use crate::handshake::{CompletedHandshake, Handshake};
use crate::layers::Layers;
use crate::linger::linger;
use crate::listener::Listener;
use crate::security::{Security, SharedSecurity};
use crate::tls::TlsInfo;
use crate::upgrade::WsInfo;

pub use crate::handshake::HandshakeError;

/// Maximum concurrent handshakes per listener; further connections wait in the kernel's backlog.
pub const MAX_HANDSHAKES: usize = 1024;
/// Initial and maximum delay after a failed accept, as in nats-server.
const MIN_ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(10);
const MAX_ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// One socket's share of the [connection limit](Listener::with_limit). Its owner drops it after closing the socket.
pub type SocketPermit = OwnedSemaphorePermit;

/// A connection whose handshakes are done, ready to be registered with any runtime.
#[derive(Debug)]
pub struct Accepted<S> {
    /// Nonblocking, with `TCP_NODELAY` set.
    pub stream: TcpStream,
    pub permit: Option<SocketPermit>,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// `None` for plain TCP.
    pub layers: Option<Box<Layers>>,
    pub tls: Option<TlsInfo>,
    pub ws: Option<WsInfo>,
    /// Decoded protocol bytes that were read during the handshake.
    pub early_data: Vec<u8>,
    /// State returned by [`Greeter::greet`]. If `None`, no greeting was sent yet and the frontend must send it.
    pub state: Option<S>,
}

/// A frontend's hooks into the handshake.
pub trait Greeter: Send + Sync + 'static {
    /// Frontend state created with the greeting. Dropped if the handshake fails.
    type State: Send + 'static;

    /// Returns the greeting to send in plaintext before TLS starts.
    fn greet(&self, peer: SocketAddr, local: SocketAddr) -> (Bytes, Self::State);

    /// Returns the response for a connection rejected by the handshake rate limit.
    fn throttled_response(&self) -> Bytes {
        Bytes::new()
    }

    /// Called when a connection is closed because its handshake failed.
    fn on_handshake_failure(&self, failure: &HandshakeFailure) {
        let HandshakeFailure { peer, error, .. } = failure;
        let has_client_left = matches!(error, HandshakeError::Aborted { .. } | HandshakeError::Io(_));
        if has_client_left || !disconnects::should_log(&error.to_string()) {
            tracing::debug!(%peer, "{error}");
        } else if error.is_probe() {
            tracing::info!(%peer, "disconnected: {error}");
        } else {
            tracing::error!(%peer, "{error}");
        }
    }
}

/// For listeners that send no greeting.
impl Greeter for () {
    type State = ();

    fn greet(&self, _peer: SocketAddr, _local: SocketAddr) -> (Bytes, ()) {
        (Bytes::new(), ())
    }
}

/// A connection whose handshake failed.
#[derive(Debug)]
pub struct HandshakeFailure {
    pub peer: SocketAddr,
    pub local: SocketAddr,
    pub error: HandshakeError,
}

impl Listener {
    /// Accepts until `shutdown` completes, then closes the listening socket and aborts running handshakes.
    ///
    /// Runs on a multi-thread runtime, with one task per handshake. `sink` is called on those tasks and must not block. At the
    /// connection limit, further connections wait in the kernel's backlog. A failed accept (for example, no more file
    /// descriptors) is logged and retried after a delay.
    ///
    /// # Errors
    /// The socket cannot be registered with the runtime.
    pub async fn run<G: Greeter>(
        self,
        security: SharedSecurity,
        greeter: Arc<G>,
        sink: impl Fn(Accepted<G::State>) + Send + Sync + 'static,
        shutdown: impl Future<Output = ()> + Send,
    ) -> io::Result<()> {
        let socket = tokio::net::TcpListener::from_std(self.socket)?;
        let plaintext = self
            .plaintext
            .map(|(socket, _)| tokio::net::TcpListener::from_std(socket));
        let plaintext = plaintext.transpose()?;
        let permits = self.permits;
        let acceptor = Arc::new(Acceptor {
            greeter,
            sink,
            rate: Mutex::default(),
        });
        let mut handshakes = JoinSet::new();
        let mut retry_delay = MIN_ACCEPT_RETRY_DELAY;
        let mut shutdown = pin!(shutdown);
        loop {
            let accept = async {
                // The semaphore is never closed.
                let permit = Arc::clone(&permits).acquire_owned().await.ok();
                (permit, accept_either(&socket, plaintext.as_ref()).await)
            };
            let (permit, (accepted, is_plaintext)) = tokio::select! {
                biased;
                () = &mut shutdown => return Ok(()),
                Some(_ended) = handshakes.join_next() => continue,
                accepted = accept, if handshakes.len() < MAX_HANDSHAKES => accepted,
            };
            match accepted {
                Ok((stream, peer)) => {
                    retry_delay = MIN_ACCEPT_RETRY_DELAY;
                    let peer = canonical(peer);
                    // This fails only if the peer has disconnected, which the next read detects.
                    let _ = stream.set_nodelay(true);
                    let security = if is_plaintext {
                        Arc::new(security.load().without_tls())
                    } else {
                        security.load_full()
                    };
                    if security.is_plain() {
                        acceptor.hand_over(stream, permit, peer, None);
                    } else {
                        handshakes.spawn(acceptor.clone().handshake(stream, permit, peer, security));
                    }
                }
                Err(error) => {
                    tracing::error!(
                        "temporary accept error ({error}), sleeping {} ms",
                        retry_delay.as_millis()
                    );
                    tokio::select! {
                        () = &mut shutdown => return Ok(()),
                        () = tokio::time::sleep(retry_delay) => {}
                    }
                    retry_delay = (retry_delay * 2).min(MAX_ACCEPT_RETRY_DELAY);
                }
            }
        }
    }
}

/// Returns the next connection, and whether it arrived on the plaintext port.
async fn accept_either(
    main: &tokio::net::TcpListener,
    plaintext: Option<&tokio::net::TcpListener>,
) -> (io::Result<(tokio::net::TcpStream, SocketAddr)>, bool) {
    let Some(plaintext) = plaintext else {
        return (main.accept().await, false);
    };
    tokio::select! {
        accepted = main.accept() => (accepted, false),
        accepted = plaintext.accept() => (accepted, true),
    }
}

/// Converts an IPv4-mapped address from a dual-stack socket to plain IPv4.
fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// State shared by all handshakes of a listener.
struct Acceptor<G, F> {
    greeter: Arc<G>,
    sink: F,
    rate: Mutex<HandshakeRateLimiter>,
}

impl<G: Greeter, F: Fn(Accepted<G::State>) + Send + Sync + 'static> Acceptor<G, F> {
    async fn handshake(
        self: Arc<Self>,
        mut stream: tokio::net::TcpStream,
        permit: Option<SocketPermit>,
        peer: SocketAddr,
        security: Arc<Security>,
    ) {
        // This fails only if the socket is already closed, which the handshake detects.
        let local = stream.local_addr().map_or(peer, canonical);
        let admit = || self.admit(security.max_connections_per_second);
        let handshake = Handshake {
            stream: &mut stream,
            peer,
            local,
            security: &security,
            greeter: &*self.greeter,
            admit: &admit,
        };
        match handshake.run().await {
            Ok(secured) => self.hand_over(stream, permit, peer, Some(secured)),
            Err(error) => {
                let sent_response = !error.is_probe();
                self.greeter
                    .on_handshake_failure(&HandshakeFailure { peer, local, error });
                if sent_response {
                    linger(stream, permit).await;
                }
            }
        }
    }

    /// Passes the connection to the sink. Silently drops a socket that the peer has already closed.
    fn hand_over(
        &self,
        stream: tokio::net::TcpStream,
        permit: Option<SocketPermit>,
        peer: SocketAddr,
        secured: Option<CompletedHandshake<G::State>>,
    ) {
        let Ok(local) = stream.local_addr().map(canonical) else {
            return;
        };
        let Ok(stream) = stream.into_std() else { return };
        let accepted = match secured {
            None => Accepted {
                stream,
                permit,
                peer,
                local,
                layers: None,
                tls: None,
                ws: None,
                early_data: Vec::new(),
                state: None,
            },
            Some(CompletedHandshake {
                layers,
                tls,
                ws,
                early_data: early,
                state,
            }) => Accepted {
                stream,
                permit,
                peer,
                local,
                layers,
                tls,
                ws,
                early_data: early,
                state,
            },
        };
        (self.sink)(accepted);
    }

    fn admit(&self, limit: Option<u32>) -> bool {
        let Some(limit) = limit else { return true };
        self.rate.lock().admit(limit, Instant::now())
    }
}

/// Limits handshakes per one-second window.
#[derive(Debug, Default)]
struct HandshakeRateLimiter {
    start: Option<Instant>,
    admitted: u32,
    rejected: u64,
}

impl HandshakeRateLimiter {
    fn admit(&mut self, limit: u32, now: Instant) -> bool {
        if self
            .start
            .is_none_or(|start| now.duration_since(start) >= Duration::from_secs(1))
        {
            if self.rejected > 0 {
                tracing::warn!("Rejected {} connections due to TLS rate limiting", self.rejected);
            }
            *self = Self {
                start: Some(now),
                admitted: 0,
                rejected: 0,
            };
        }
        let fits = self.admitted < limit;
        self.admitted += u32::from(fits);
        self.rejected += u64::from(!fits);
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_resets_every_second() {
        let mut limiter = HandshakeRateLimiter::default();
        let start = Instant::now();
        let admitted = |limiter: &mut HandshakeRateLimiter, after_ms| {
            limiter.admit(2, start + Duration::from_millis(after_ms))
        };
        let results = [0, 1, 999, 1000, 1001, 1002].map(|after_ms| admitted(&mut limiter, after_ms));
        assert_eq!(results, [true, true, false, true, true, false]);
        assert_eq!(limiter.rejected, 1);
        assert!(!HandshakeRateLimiter::default().admit(0, start));
    }
}

//! Connects to peers and reconnects after failures.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use mainstem_rpc::cluster::{Frames, MeetRequest};
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Status, Streaming};

use crate::calls::Calls;
use crate::error::StreamError;
use crate::liveness::ProgressCallback;
use crate::network::Connector;
use crate::peer::Peer;
use crate::rpc::{self, Client};
use crate::sniff::FirstBytes;
use crate::transport::{Shared, WINDOW_BYTES};
use crate::{Hello, PeerConnectError, Service};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the handshake on a new connection or stream.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval and timeout of HTTP/2 pings. They only generate traffic on an idle connection: `MonitoredIo` detects a dead one.
pub const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// Initial and maximum delay between connection attempts.
const RECONNECT_BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Keeps one service's stream to a peer connected, until the task is aborted.
pub async fn maintain_stream(shared: Arc<Shared>, peer: Arc<Peer>, service: Service) {
    let mut delay = RECONNECT_BACKOFF.0;
    loop {
        match open(&shared, &peer, service).await {
            Ok((calls, frames)) => {
                delay = RECONNECT_BACKOFF.0;
                let reason = receive_responses(&shared, &peer, service, calls, frames).await;
                tracing::info!(peer = peer.id, ?service, "RPC stream to peer closed: {reason}");
            }
            // Expected from a client-only node, which has no Raft services.
            Err(StreamError::Status(status)) if status.code() == Code::Unimplemented => {
                tracing::debug!(
                    peer = peer.id,
                    ?service,
                    "cannot open RPC stream to {}: {status}",
                    peer.address
                );
            }
            Err(StreamError::Connect(error)) => shared.log_connect_error(&peer.address, &error),
            Err(error) => shared.warn_throttled(&format!(
                "cannot open RPC stream to the node at {}: {error}",
                peer.address
            )),
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(RECONNECT_BACKOFF.1);
    }
}

/// An established connection, and the first bytes received on it.
struct PeerConnection {
    client: Client,
    first_bytes: FirstBytes,
    progress: ProgressCallback,
    has_tls: bool,
}

impl PeerConnection {
    /// Diagnoses a failed call on this connection.
    fn diagnose(&self, status: &Status) -> PeerConnectError {
        match status.code() {
            Code::Unauthenticated => PeerConnectError::Login,
            _ => PeerConnectError::diagnose(status, self.first_bytes.bytes(), self.has_tls),
        }
    }
}

async fn connect(shared: &Shared, address: &str) -> Result<PeerConnection, PeerConnectError> {
    let tls = &shared.options.tls;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint =
        Endpoint::from_shared(format!("{scheme}://{address}")).map_err(|_| PeerConnectError::Address)?;
    let first_bytes = FirstBytes::default();
    let diagnose = |error: tonic::transport::Error| {
        PeerConnectError::diagnose(&error, first_bytes.bytes(), tls.is_some())
    };
    let endpoint = match tls {
        None => endpoint,
        Some(tls) => {
            let (host, _) = address.rsplit_once(':').ok_or(PeerConnectError::Address)?;
            tls.configure_endpoint(endpoint, host.trim_start_matches('[').trim_end_matches(']'))
                .map_err(diagnose)?
        }
    };
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE.0)
        .keep_alive_timeout(KEEP_ALIVE.1)
        .keep_alive_while_idle(true);
    let progress = ProgressCallback::default();
    let connector = Connector::new(
        shared.options.network.clone(),
        CONNECT_TIMEOUT,
        first_bytes.clone(),
        progress.clone(),
    );
    // The endpoint's own timeout does not cover DNS resolution.
    let channel = timeout(2 * CONNECT_TIMEOUT, endpoint.connect_with_connector(connector))
        .await
        .map_err(|_| PeerConnectError::TimedOut)?
        .map_err(diagnose)?;
    Ok(PeerConnection {
        client: rpc::client(channel),
        has_tls: tls.is_some(),
        first_bytes,
        progress,
    })
}

async fn open(
    shared: &Shared,
    peer: &Peer,
    service: Service,
) -> Result<(Arc<Calls>, Streaming<Frames>), StreamError> {
    let mut connection = connect(shared, &peer.address).await?;
    let calls = Calls::new(
        shared.options.max_waiting_bytes,
        shared.greeting(service, peer.id),
    );
    let notified = calls.clone();
    connection.progress.subscribe(move || notified.on_progress());
    let sent = calls.clone();
    let outgoing = stream::poll_fn(move |cx| sent.poll_frames(cx));
    let opened = timeout(
        HANDSHAKE_TIMEOUT,
        connection.client.exchange(rpc::request(shared, outgoing)),
    )
    .await;
    let opened = opened.map_err(|_| StreamError::TimedOut)?;
    let mut frames = opened
        .map_err(|status| match status.code() {
            // The peer is a cluster node, and its status explains the rejection.
            Code::FailedPrecondition | Code::Unimplemented => StreamError::Status(status),
            _ => connection.diagnose(&status).into(),
        })?
        .into_inner();
    let first = timeout(HANDSHAKE_TIMEOUT, frames.message()).await;
    let first = first
        .map_err(|_| StreamError::TimedOut)??
        .ok_or(StreamError::Ended)?;
    let greeting = first.greeting.ok_or(StreamError::NoGreeting)?;
    shared.check_greeting(&greeting)?;
    if greeting.node_id != peer.id {
        return Err(StreamError::WrongNode {
            found: greeting.node_id,
        });
    }
    peer.set_format_version(greeting.level);
    Ok((calls, frames))
}

/// Receives responses until the stream ends, and returns the reason that it ended.
async fn receive_responses(
    shared: &Shared,
    peer: &Peer,
    service: Service,
    calls: Arc<Calls>,
    mut frames: Streaming<Frames>,
) -> StreamError {
    let _connected = ConnectedGuard::new(shared, peer, service, calls.clone());
    loop {
        match frames.message().await {
            Ok(Some(Frames { frames, .. })) => {
                if !shared.is_blocked(peer.id) {
                    calls.on_frames(frames);
                }
            }
            Ok(None) => return StreamError::Ended,
            Err(status) => return status.into(),
        }
    }
}

/// Marks a stream as connected until dropped, and notifies the handler of both changes.
struct ConnectedGuard<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    service: Service,
}

impl<'a> ConnectedGuard<'a> {
    fn new(shared: &'a Shared, peer: &'a Peer, service: Service, calls: Arc<Calls>) -> ConnectedGuard<'a> {
        peer.stream(service).open(calls);
        if let Some(handler) = shared.handler(service) {
            handler.on_connected(peer.id);
        }
        ConnectedGuard {
            shared,
            peer,
            service,
        }
    }
}

impl Drop for ConnectedGuard<'_> {
    fn drop(&mut self) {
        self.peer.stream(self.service).close();
        if let Some(handler) = self.shared.handler(self.service) {
            handler.on_disconnected(self.peer.id);
        }
    }
}

/// Requests the identity of the node at an address.
pub async fn fetch_hello(shared: &Shared, address: &str) -> Result<Hello, PeerConnectError> {
    let mut connection = connect(shared, address).await?;
    let response = connection.client.meet(rpc::request(shared, MeetRequest {})).await;
    response
        .map(tonic::Response::into_inner)
        .map_err(|status| connection.diagnose(&status))
}

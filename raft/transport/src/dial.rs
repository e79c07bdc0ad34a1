//! Connects to peers and reconnects after failures.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use mainstem_rpc::cluster::{Frames, Greeting, MeetRequest};
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::calls::Calls;
use crate::error::StreamError;
use crate::identity::Introduction;
use crate::liveness::ProgressCallback;
use crate::login::{Nonce, Proofs};
use crate::network::Connector;
use crate::node_names::{self, Source};
use crate::peer::{Handshake, Peer};
use crate::rpc::{self, Client};
use crate::sniff::FirstBytes;
use crate::transport::{Shared, WINDOW_BYTES};
use crate::{ClusterId, Hello, PeerConnectError, Service};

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
            Ok(stream) => {
                delay = RECONNECT_BACKOFF.0;
                let reason = receive_responses(&shared, &peer, service, stream).await;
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
    /// Set if both nodes have a secret.
    proofs: Option<Proofs>,
}

/// An outgoing stream after its handshake.
struct OpenStream {
    calls: Arc<Calls>,
    frames: Streaming<Frames>,
    /// The peer's greeting.
    greeting: Greeting,
    has_secret: bool,
}

impl PeerConnection {
    /// Diagnoses a failed call on this connection.
    fn diagnose(&self, shared: &Shared, status: &Status) -> PeerConnectError {
        match status.code() {
            Code::Unauthenticated => PeerConnectError::Login,
            Code::PermissionDenied => PeerConnectError::Secret,
            Code::Aborted => {
                shared.admission.note_other_cluster();
                PeerConnectError::OtherCluster(status.message().to_owned())
            }
            _ => PeerConnectError::diagnose(status, self.first_bytes.bytes(), self.has_tls),
        }
    }

    /// Asks for the listener's nonce, if this node has a secret. A listener without one responds as to any other request.
    async fn exchange_nonces(&mut self, shared: &Shared) -> Result<(), PeerConnectError> {
        let Some(secret) = &shared.options.secret else {
            return Ok(());
        };
        let own_nonce = Nonce::random();
        let mut request = rpc::request(shared, MeetRequest::default());
        own_nonce.attach(request.metadata_mut());
        let response = timeout(HANDSHAKE_TIMEOUT, self.client.meet(request)).await;
        if let Err(status) = response.map_err(|_| PeerConnectError::TimedOut)? {
            let listener_nonce =
                Nonce::read(status.metadata()).ok_or_else(|| self.diagnose(shared, &status))?;
            self.proofs = Some(Proofs::new(secret, own_nonce, listener_nonce));
        }
        Ok(())
    }

    /// Builds a request with this node's credentials and proof.
    fn request<T>(&self, shared: &Shared, message: T) -> Request<T> {
        let mut request = rpc::request(shared, message);
        if let Some(proofs) = &self.proofs {
            proofs.attach_to_request(request.metadata_mut());
        }
        request
    }

    /// Returns the message of a response, after checking the proof of a listener that claimed to have the secret.
    fn verify<T>(&self, response: Response<T>) -> Result<T, PeerConnectError> {
        match &self.proofs {
            Some(proofs) if !proofs.match_response(response.metadata()) => Err(PeerConnectError::Secret),
            _ => Ok(response.into_inner()),
        }
    }

    /// Refuses a listener without the secret, if this node requires it.
    fn check_secret(&self, shared: &Shared) -> Result<(), PeerConnectError> {
        if self.proofs.is_none() && shared.requires_secret() {
            return Err(PeerConnectError::PeerLacksSecret);
        }
        Ok(())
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
    let mut connection = PeerConnection {
        client: rpc::client(channel),
        has_tls: tls.is_some(),
        first_bytes,
        progress,
        proofs: None,
    };
    connection.exchange_nonces(shared).await?;
    Ok(connection)
}

async fn open(shared: &Shared, peer: &Peer, service: Service) -> Result<OpenStream, StreamError> {
    let mut connection = connect(shared, &peer.address).await?;
    connection.check_secret(shared)?;
    let calls = Calls::new(
        shared.options.max_waiting_bytes,
        shared.greeting(service, peer.id),
    );
    let notified = calls.clone();
    connection.progress.subscribe(move || notified.on_progress());
    let sent = calls.clone();
    let outgoing = stream::poll_fn(move |cx| sent.poll_frames(cx));
    let request = connection.request(shared, outgoing);
    let opened = timeout(HANDSHAKE_TIMEOUT, connection.client.exchange(request)).await;
    let opened = opened.map_err(|_| StreamError::TimedOut)?;
    let response = opened.map_err(|status| match status.code() {
        // The peer is a cluster node, and its status explains the rejection.
        Code::FailedPrecondition | Code::Unimplemented => StreamError::Status(status),
        _ => connection.diagnose(shared, &status).into(),
    })?;
    let mut frames = connection.verify(response)?;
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
    let has_secret = connection.proofs.is_some();
    *peer.handshake.lock() = Some(Handshake {
        format_version: greeting.level,
        cluster_id: greeting.owner.as_ref().and_then(ClusterId::of),
        has_secret,
    });
    Ok(OpenStream {
        calls,
        frames,
        greeting,
        has_secret,
    })
}

/// Receives responses until the stream ends, and returns the reason that it ended.
async fn receive_responses(
    shared: &Shared,
    peer: &Peer,
    service: Service,
    mut stream: OpenStream,
) -> StreamError {
    let _connected = ConnectedGuard::new(shared, peer, service, stream.calls.clone());
    let mut disallowed = pin!(shared.until_disallowed(&stream.greeting, stream.has_secret));
    loop {
        let received = tokio::select! {
            biased;
            () = &mut disallowed => return StreamError::Disallowed,
            received = stream.frames.message() => received,
        };
        match received {
            Ok(Some(Frames { frames, .. })) => {
                if !shared.is_blocked(peer.id) {
                    stream.calls.on_frames(frames);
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

/// Requests the identity of the node at an address, and checks that it is an acceptable peer.
pub async fn fetch_hello(shared: &Shared, address: &str) -> Result<Hello, PeerConnectError> {
    let mut connection = connect(shared, address).await?;
    let greeting = Some(shared.greeting(Service::Ask, 0));
    let request = connection.request(shared, MeetRequest { greeting });
    let response = connection.client.meet(request).await;
    let hello = connection.verify(response.map_err(|status| connection.diagnose(shared, &status))?)?;
    if hello.cluster != shared.options.cluster {
        return Err(PeerConnectError::Cluster {
            name: hello.name,
            theirs: hello.cluster,
            ours: shared.options.cluster.clone(),
        });
    }
    let peer = Introduction {
        node_id: hello.node_id,
        name: &hello.name,
        owner: hello.owner.as_ref(),
    };
    shared
        .check_identity(peer)
        .map_err(|other| PeerConnectError::OtherCluster(other.to_string()))?;

    // An empty node may be joining a cluster whose members are only now being given the secret.
    let accepts_no_secret = connection.proofs.is_none() || hello.is_secret_optional;
    if shared.options.secret.is_some() && hello.initialised && accepts_no_secret {
        shared.update_rules(|rules| rules.is_secret_optional |= !rules.identity.has_data);
    }
    connection.check_secret(shared)?;
    node_names::record(hello.node_id, &hello.name, Source::Node);
    Ok(hello)
}

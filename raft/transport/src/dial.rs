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
use crate::network::Connector;
use crate::peer::Peer;
use crate::rpc::{self, Client};
use crate::transport::{Shared, WINDOW_BYTES};
use crate::watched::Progress;
use crate::witness::First;
use crate::{Hello, MeetError, Service};

const CONNECT: Duration = Duration::from_secs(1);
/// Timeout for the handshake on a new connection or stream.
pub const GREETING: Duration = Duration::from_secs(2);
/// Interval and timeout of HTTP/2 pings. They only generate traffic on an idle connection: `MonitoredIo` detects a dead one.
pub const KEEP_ALIVE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// Initial and maximum delay between connection attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Keeps one service's stream to a peer connected, until the task is aborted.
pub async fn keep(shared: Arc<Shared>, peer: Arc<Peer>, service: Service) {
    let mut pause = PAUSE.0;
    loop {
        match open(&shared, &peer, service).await {
            Ok((calls, frames)) => {
                pause = PAUSE.0;
                let why = carry(&shared, &peer, service, calls, frames).await;
                tracing::info!(peer = peer.id, ?service, "RPC stream to peer closed: {why}");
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
            Err(StreamError::Meet(error)) => shared.is_not_met(&peer.address, &error),
            Err(error) => shared.complain(&format!(
                "cannot open RPC stream to the node at {}: {error}",
                peer.address
            )),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
    }
}

/// An established connection, and the first bytes received on it.
struct Reached {
    client: Client,
    first: First,
    progress: Progress,
    has_tls: bool,
}

impl Reached {
    /// Diagnoses a failed call on this connection.
    fn why(&self, status: &Status) -> MeetError {
        match status.code() {
            Code::Unauthenticated => MeetError::Login,
            _ => MeetError::of(status, self.first.bytes(), self.has_tls),
        }
    }
}

async fn connect(shared: &Shared, address: &str) -> Result<Reached, MeetError> {
    let tls = &shared.options.tls;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint = Endpoint::from_shared(format!("{scheme}://{address}")).map_err(|_| MeetError::Address)?;
    let first = First::default();
    let why = |error: tonic::transport::Error| MeetError::of(&error, first.bytes(), tls.is_some());
    let endpoint = match tls {
        None => endpoint,
        Some(tls) => {
            let (host, _) = address.rsplit_once(':').ok_or(MeetError::Address)?;
            tls.dial(endpoint, host.trim_start_matches('[').trim_end_matches(']'))
                .map_err(why)?
        }
    };
    let endpoint = endpoint
        .connect_timeout(CONNECT)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .http2_keep_alive_interval(KEEP_ALIVE.0)
        .keep_alive_timeout(KEEP_ALIVE.1)
        .keep_alive_while_idle(true);
    let progress = Progress::default();
    let connector = Connector::new(
        shared.options.network.clone(),
        CONNECT,
        first.clone(),
        progress.clone(),
    );
    // The endpoint's own timeout does not cover DNS resolution.
    let channel = timeout(2 * CONNECT, endpoint.connect_with_connector(connector))
        .await
        .map_err(|_| MeetError::Silent)?
        .map_err(why)?;
    Ok(Reached {
        client: rpc::client(channel),
        has_tls: tls.is_some(),
        first,
        progress,
    })
}

async fn open(
    shared: &Shared,
    peer: &Peer,
    service: Service,
) -> Result<(Arc<Calls>, Streaming<Frames>), StreamError> {
    let mut reached = connect(shared, &peer.address).await?;
    let calls = Calls::new(
        shared.options.max_waiting_bytes,
        shared.greeting(service, peer.id),
    );
    let moving = calls.clone();
    reached.progress.subscribe(move || moving.moved());
    let sent = calls.clone();
    let outgoing = stream::poll_fn(move |cx| sent.poll_frames(cx));
    let opened = timeout(GREETING, reached.client.exchange(rpc::request(shared, outgoing))).await;
    let opened = opened.map_err(|_| StreamError::Slow)?;
    let mut frames = opened
        .map_err(|status| match status.code() {
            // The peer is a cluster node, and its status explains the rejection.
            Code::FailedPrecondition | Code::Unimplemented => StreamError::Status(status),
            _ => reached.why(&status).into(),
        })?
        .into_inner();
    let first = timeout(GREETING, frames.message()).await;
    let first = first.map_err(|_| StreamError::Slow)??.ok_or(StreamError::Ended)?;
    let greeting = first.greeting.ok_or(StreamError::NoGreeting)?;
    shared.check(&greeting)?;
    if greeting.node_id != peer.id {
        return Err(StreamError::Other {
            found: greeting.node_id,
        });
    }
    peer.set_level(greeting.level);
    Ok((calls, frames))
}

/// Receives responses until the stream ends, and returns the reason that it ended.
async fn carry(
    shared: &Shared,
    peer: &Peer,
    service: Service,
    calls: Arc<Calls>,
    mut frames: Streaming<Frames>,
) -> StreamError {
    let _up = Up::new(shared, peer, service, calls.clone());
    loop {
        match frames.message().await {
            Ok(Some(Frames { frames, .. })) => {
                if !shared.is_deaf_to(peer.id) {
                    calls.received(frames);
                }
            }
            Ok(None) => return StreamError::Ended,
            Err(status) => return status.into(),
        }
    }
}

/// Marks a stream as connected until dropped, and notifies the handler of both changes.
struct Up<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    service: Service,
}

impl<'a> Up<'a> {
    fn new(shared: &'a Shared, peer: &'a Peer, service: Service, calls: Arc<Calls>) -> Up<'a> {
        peer.lane(service).open(calls);
        if let Some(handler) = shared.handler(service) {
            handler.up(peer.id);
        }
        Up {
            shared,
            peer,
            service,
        }
    }
}

impl Drop for Up<'_> {
    fn drop(&mut self) {
        self.peer.lane(self.service).close();
        if let Some(handler) = self.shared.handler(self.service) {
            handler.down(self.peer.id);
        }
    }
}

/// Requests the identity of the node at an address.
pub async fn meet(shared: &Shared, address: &str) -> Result<Hello, MeetError> {
    let mut reached = connect(shared, address).await?;
    let met = reached.client.meet(rpc::request(shared, MeetRequest {})).await;
    met.map(tonic::Response::into_inner)
        .map_err(|status| reached.why(&status))
}

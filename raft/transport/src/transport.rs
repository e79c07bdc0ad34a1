//! The [`Transport`]: a node's streams to and from all peers.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use mainstem_rpc::Body;
use mainstem_rpc::cluster::Greeting;
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tonic::transport::Server;
use tonic::transport::server::Connected;

use crate::accept::connections;
use crate::admission::{Admission, AdmissionRules};
use crate::error::StreamError;
use crate::inbound::Inbound;
use crate::liveness::{MonitoredIo, ProgressCallback};
use crate::log_throttle::LogThrottle;
use crate::login::{Login, Secret};
use crate::network::{Network, Wire};
use crate::node_names::{self, Source};
use crate::peer::{Handshake, Peer, PeerStatus};
use crate::rpc;
use crate::tls::Tls;
use crate::{
    CallError, FIRST_FORMAT_VERSION, Handler, Hello, MIN_FORMAT_VERSION, NodeId, PROTOCOL_VERSION,
    PeerConnectError, SendError, Service, dial,
};

/// HTTP/2 flow control window.
pub const WINDOW_BYTES: u32 = 8 << 20;
/// Maximum HTTP/2 frame size.
const HTTP2_FRAME_BYTES: u32 = 256 << 10;

/// Time that an incoming stream waits for its handler to be registered. Shorter than the peer's handshake timeout.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum discovered nodes held until [`Transport::take_discovered`] collects them.
const MAX_DISCOVERED: usize = 64;

/// Settings of a node's transport.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's ID.
    pub node_id: NodeId,
    /// The cluster's name. Nodes with a different one are refused.
    pub cluster: String,
    /// This node's name, for logs.
    pub name: String,
    /// The newest format version that this node supports. The transport only announces and compares it.
    pub format_version: u32,
    /// Limit per peer and service on queued outgoing bytes, and separately on incoming requests that await a response. A single
    /// larger message is accepted if nothing else is pending.
    pub max_waiting_bytes: usize,
    /// Maximum incoming TCP connections. Each peer opens one per [`Service`].
    pub max_connections: usize,
    /// `None` disables encryption and certificate checks on the cluster port.
    pub tls: Option<Tls>,
    /// The credentials that peers must present.
    pub required_login: Option<Login>,
    /// The credentials that this node presents.
    pub own_login: Option<Login>,
    /// The secret that this node and its peers prove to each other.
    pub secret: Option<Secret>,
    /// Hosts that the operator has not declared trusted can reach the cluster port. The transport only reports it.
    pub is_on_untrusted_network: bool,
    /// A custom network for reaching peers; `None` uses TCP. With a custom network, pass incoming connections to
    /// [`accept`](Transport::accept).
    pub network: Option<Arc<dyn Network>>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            node_id: 1,
            cluster: String::new(),
            name: String::new(),
            format_version: MIN_FORMAT_VERSION,
            max_waiting_bytes: 32 << 20,
            max_connections: 256,
            tls: None,
            required_login: None,
            own_login: None,
            secret: None,
            is_on_untrusted_network: false,
            network: None,
        }
    }
}

/// Streams to and from all peers.
pub struct Transport {
    pub(crate) shared: Arc<Shared>,
    runtime: Handle,
    peers: ArcSwap<BTreeMap<NodeId, Arc<Peer>>>,
    /// Serializes changes to `peers`.
    peers_lock: Mutex<()>,
}

/// State shared by all streams.
#[derive(SendSync)]
pub struct Shared {
    pub options: Options,
    pub admission: Admission,
    handlers: [OnceLock<Arc<dyn Handler>>; Service::ALL.len()],
    /// Notified when a handler is registered.
    handler_registered: Notify,
    hello: Mutex<Hello>,
    blocked_peers: ArcSwap<BTreeSet<NodeId>>,
    /// Nodes that were removed from the cluster.
    removed: ArcSwap<BTreeSet<NodeId>>,
    /// Nodes with an older format version are refused.
    min_format_version: AtomicU32,
    /// Notified when a node opens a stream.
    pub stream_opened: Notify,
    /// Addresses of the nodes that recently opened streams.
    discovered: Mutex<BTreeMap<NodeId, String>>,
    /// Throttles log messages about failed connections.
    pub log_throttle: Mutex<LogThrottle>,
}

impl Shared {
    /// Builds the handshake for node `to`, where 0 means any node.
    pub fn greeting(&self, service: Service, to: NodeId) -> Greeting {
        let hello = self.hello();
        Greeting {
            protocol: PROTOCOL_VERSION,
            cluster: self.options.cluster.clone(),
            node_id: self.options.node_id,
            name: self.options.name.clone(),
            service: service as u32,
            address: hello.address,
            level: self.options.format_version,
            to,
            anywhere: hello.anywhere,
            // A forced recovery changes the cluster ID, and the nodes that it removed must still be able to learn of it.
            owner: if self.is_removed(to) { None } else { hello.owner },
        }
    }

    /// Records the address of a node that opened a stream, since it may not be a known peer yet.
    pub fn record_discovered(&self, greeting: &Greeting, from: Option<SocketAddr>) {
        if let Some(address) = peer_address(greeting, from) {
            let mut discovered = self.discovered.lock();
            if discovered.len() < MAX_DISCOVERED {
                discovered.insert(greeting.node_id, address);
            }
        }
        self.stream_opened.notify_one();
    }

    /// Checks that the sender of a handshake is an acceptable peer.
    pub fn check_greeting(&self, greeting: &Greeting) -> Result<(), StreamError> {
        if greeting.protocol != PROTOCOL_VERSION {
            return Err(StreamError::Protocol(greeting.protocol));
        }
        if greeting.cluster != self.options.cluster {
            return Err(StreamError::Cluster {
                theirs: greeting.cluster.clone(),
                ours: self.options.cluster.clone(),
            });
        }
        if !self.is_removed(greeting.node_id) {
            self.check_identity(greeting.into())?;
        }
        if greeting.node_id == self.options.node_id {
            return Err(StreamError::SameNodeId(greeting.node_id));
        }
        node_names::record(greeting.node_id, &greeting.name, Source::Node);
        let theirs = greeting.level.max(FIRST_FORMAT_VERSION);
        if theirs < MIN_FORMAT_VERSION {
            return Err(StreamError::UnsupportedFormat(theirs));
        }
        let used = self.min_format_version.load(Ordering::Relaxed);
        if theirs < used {
            return Err(StreamError::FormatVersion { theirs, used });
        }
        Ok(())
    }

    /// Logs a connection problem as a warning at a limited rate, and otherwise at debug level.
    pub fn warn_throttled(&self, line: &str) {
        let mut log_throttle = self.log_throttle.lock();
        if log_throttle.should_log(line, Instant::now()) {
            tracing::warn!("{line}")
        } else {
            tracing::debug!("{line}")
        }
    }

    pub fn log_connect_error(&self, address: &str, error: &PeerConnectError) {
        self.warn_throttled(&format!("cannot connect to cluster peer at {address}: {error}"));
    }

    pub fn handler(&self, service: Service) -> Option<&Arc<dyn Handler>> {
        self.handlers[service.index()].get()
    }

    /// Returns a service's handler, waiting briefly because a peer may connect before this node has registered it.
    pub async fn await_handler(&self, service: Service) -> Option<Arc<dyn Handler>> {
        let until = Instant::now() + HANDLER_TIMEOUT;
        loop {
            let handler_registered = self.handler_registered.notified();
            if let Some(handler) = self.handler(service) {
                return Some(handler.clone());
            }
            tokio::time::timeout_at(until, handler_registered).await.ok()?;
        }
    }

    pub fn hello(&self) -> Hello {
        let hello = self.hello.lock().clone();
        let rules = self.admission.rules.borrow();
        Hello {
            owner: Some(rules.identity.owner()),
            is_secret_optional: rules.is_secret_optional,
            ..hello
        }
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.load().contains(&node)
    }

    pub fn require_format_version(&self, format_version: u32) {
        self.min_format_version
            .fetch_max(format_version, Ordering::Relaxed);
    }

    /// Restricts a removed node to [`Service::Ask`], through which it can learn of its removal.
    pub fn check_service(&self, from: NodeId, service: Service) -> Result<(), StreamError> {
        if service == Service::Ask || !self.is_removed(from) {
            Ok(())
        } else {
            Err(StreamError::Removed)
        }
    }

    pub fn is_blocked(&self, peer: NodeId) -> bool {
        let blocked_peers = self.blocked_peers.load();
        !blocked_peers.is_empty() && blocked_peers.contains(&peer)
    }
}

/// Returns the address of a handshake's sender. For a node that listens on all interfaces, that is its source IP with its
/// announced port.
fn peer_address(greeting: &Greeting, from: Option<SocketAddr>) -> Option<String> {
    match from.filter(|_| greeting.anywhere) {
        Some(from) => {
            let port = greeting.address.rsplit_once(':')?.1.parse().ok()?;
            Some(SocketAddr::new(from.ip().to_canonical(), port).to_string())
        }
        None => (!greeting.address.is_empty()).then(|| greeting.address.clone()),
    }
}

impl Transport {
    /// Must be called on a tokio runtime, which then runs the transport's streams.
    pub fn new(options: Options) -> Arc<Transport> {
        node_names::record(options.node_id, &options.name, Source::Node);
        let hello = Hello {
            cluster: options.cluster.clone(),
            node_id: options.node_id,
            name: options.name.clone(),
            ..Hello::default()
        };
        Arc::new(Transport {
            shared: Arc::new(Shared {
                options,
                admission: Admission::new(AdmissionRules::default()),
                handlers: Default::default(),
                handler_registered: Notify::new(),
                hello: Mutex::new(hello),
                blocked_peers: ArcSwap::default(),
                removed: ArcSwap::default(),
                min_format_version: AtomicU32::new(MIN_FORMAT_VERSION),
                stream_opened: Notify::new(),
                discovered: Mutex::default(),
                log_throttle: Mutex::default(),
            }),
            runtime: Handle::current(),
            peers: ArcSwap::default(),
            peers_lock: Mutex::default(),
        })
    }

    pub fn node_id(&self) -> NodeId {
        self.shared.options.node_id
    }

    /// Registers a service's handler, and notifies it of peers that are already connected. A second handler for the same service
    /// is ignored.
    pub fn serve(&self, service: Service, handler: Arc<dyn Handler>) {
        if self.shared.handlers[service.index()]
            .set(handler.clone())
            .is_err()
        {
            return tracing::error!(?service, "duplicate service handler: keeping the first");
        }
        self.shared.handler_registered.notify_waiters();
        for peer in self
            .peers
            .load()
            .keys()
            .filter(|peer| self.is_connected(**peer, service))
        {
            handler.on_connected(*peer);
        }
    }

    /// Accepts TCP connections until `stop` is true, then closes them all.
    #[crate::boxed]
    pub async fn listen(
        &self,
        listener: std::net::TcpListener,
        stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        self.accept(connections(listener, self.shared.options.max_connections), stop)
            .await
    }

    /// Serves the given connections until `stop` is true, then closes them all.
    pub async fn accept<W: Wire + Connected>(
        &self,
        connections: impl Stream<Item = io::Result<W>>,
        stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let connections = connections.map_ok(|wire| MonitoredIo::new(wire, ProgressCallback::default()));
        match &self.shared.options.tls {
            Some(tls) => self.run_server(tls.accept(connections), stop).await,
            None => self.run_server(connections, stop).await,
        }
    }

    async fn run_server<W: Wire + Connected>(
        &self,
        connections: impl Stream<Item = io::Result<W>>,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let inbound = Inbound::new(self.shared.clone());
        let stopped = async {
            // If the sender is dropped, never stop.
            if stop.wait_for(|stop| *stop).await.is_err() {
                std::future::pending::<()>().await;
            }
            inbound.close();
        };
        Server::builder()
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_frame_size(HTTP2_FRAME_BYTES)
            .http2_keepalive_interval(Some(dial::KEEP_ALIVE.0))
            .http2_keepalive_timeout(Some(dial::KEEP_ALIVE.1))
            .serve_with_incoming_shutdown(rpc::server(inbound.clone()), connections, stopped)
            .await
            .map_err(io::Error::other)
    }

    /// Sets the peers and their addresses, ignoring this node. Omitted peers are disconnected. New ones are dialed in the
    /// background, and retried indefinitely with backoff.
    pub fn set_peers(self: &Arc<Self>, peers: BTreeMap<NodeId, String>) {
        let _guard = self.peers_lock.lock();
        let previous = self.peers.load_full();
        let own_id = self.node_id();
        node_names::record(own_id, &self.shared.options.name, Source::Node);
        for (id, address) in &peers {
            node_names::record(*id, address, Source::Address);
        }
        let existing = |id: &NodeId, address: &String| {
            let peer = previous.get(id)?;
            (peer.address == *address).then(|| peer.clone())
        };
        let updated: BTreeMap<NodeId, Arc<Peer>> = peers
            .into_iter()
            .filter(|(id, _)| *id != own_id)
            .map(|(id, address)| {
                (
                    id,
                    existing(&id, &address).unwrap_or_else(|| self.dial(id, address)),
                )
            })
            .collect();
        self.peers.store(Arc::new(updated.clone()));
        for (id, peer) in previous.iter() {
            if !updated.get(id).is_some_and(|updated| Arc::ptr_eq(updated, peer)) {
                peer.disconnect();
            }
        }
    }

    fn dial(&self, id: NodeId, address: String) -> Arc<Peer> {
        let peer = Peer::new(id, address);
        for service in Service::ALL {
            let task = self
                .runtime
                .spawn(dial::maintain_stream(self.shared.clone(), peer.clone(), service));
            peer.add_task(task.abort_handle());
        }
        peer
    }

    /// Waits until a node, possibly an unknown one, has opened a stream to this one since the previous call returned.
    pub async fn wait_stream_opened(&self) {
        self.shared.stream_opened.notified().await;
    }

    /// Takes the nodes that opened streams to this one since the last call, with their addresses.
    pub fn take_discovered(&self) -> BTreeMap<NodeId, String> {
        std::mem::take(&mut *self.shared.discovered.lock())
    }

    pub fn peers(&self) -> Vec<PeerStatus> {
        self.peers.load().values().map(|peer| peer.status()).collect()
    }

    /// The newest format version that a node announced. It is 1 if the node has never connected.
    pub fn format_version(&self, node: NodeId) -> u32 {
        if node == self.node_id() {
            self.shared.options.format_version
        } else {
            self.handshake_of(node)
                .map_or(FIRST_FORMAT_VERSION, |handshake| handshake.format_version)
        }
    }

    pub(crate) fn handshake_of(&self, peer: NodeId) -> Option<Handshake> {
        *self.peers.load().get(&peer)?.handshake.lock()
    }

    /// Whether a service's stream to a peer is connected.
    pub fn is_connected(&self, to: NodeId, service: Service) -> bool {
        let peers = self.peers.load();
        peers
            .get(&to)
            .is_some_and(|peer| peer.stream(service).calls().is_some())
    }

    /// Sends a request and returns a future for its response. Requests to one peer and service arrive in call order: the request
    /// is queued by the call, not by the first poll, and dropping the future does not cancel it.
    ///
    /// `timeout` limits the time without progress: it restarts while this request, or data before it, is being transferred.
    pub fn call<B: Into<Body>>(
        &self,
        to: NodeId,
        service: Service,
        body: B,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, CallError>> + Send + use<B> {
        let calls = self
            .peers
            .load()
            .get(&to)
            .and_then(|peer| peer.stream(service).calls());
        let submitted = calls
            .ok_or(CallError::Unreachable)
            .and_then(|calls| calls.call(body.into()))
            .map(|pending| pending.wait(timeout));
        async move { submitted?.await }
    }

    /// Sends a one-way message, ordered with calls.
    pub fn send(&self, to: NodeId, service: Service, body: impl Into<Body>) -> Result<(), SendError> {
        let peers = self.peers.load();
        let peer = peers.get(&to).ok_or(SendError::Unreachable)?;
        let calls = peer.stream(service).calls().ok_or(SendError::Unreachable)?;
        calls.send(body.into())
    }

    /// Requests the identity of the node at an address. Failures are also logged, at a limited rate.
    ///
    /// # Errors
    /// The address does not respond, or is not a node of this cluster.
    pub async fn request_hello(&self, address: &str, timeout: Duration) -> Result<Hello, PeerConnectError> {
        let result = tokio::time::timeout(timeout, dial::fetch_hello(&self.shared, address)).await;
        let result = result.unwrap_or(Err(PeerConnectError::TimedOut));
        result.inspect_err(|error| {
            use PeerConnectError::{Dns, Network, Refused, TimedOut};
            // The address may be that of a removed node. A member that is down is reported by its own streams.
            if matches!(error, Dns(_) | Network(_) | Refused | TimedOut)
                && !self.shared.removed.load().is_empty()
            {
                tracing::debug!("no node at {address}: {error}");
            } else {
                self.shared.log_connect_error(address, error);
            }
        })
    }

    /// Sets this node's response to identity requests. The transport adds its [`AdmissionRules`].
    pub fn set_hello(&self, hello: Hello) {
        *self.shared.hello.lock() = hello;
    }

    /// Sets the nodes that were removed from the cluster. Their streams are refused, except for [`Service::Ask`], through which
    /// they learn of their removal.
    pub fn set_removed(&self, nodes: BTreeSet<NodeId>) {
        self.shared.removed.store(Arc::new(nodes));
    }

    /// Whether the node was [removed](Self::set_removed) from the cluster.
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.shared.is_removed(node)
    }

    /// Refuses streams of nodes that do not support this format version. The requirement never decreases.
    pub fn require_format_version(&self, format_version: u32) {
        self.shared.require_format_version(format_version);
    }

    /// The format version that all nodes are [required](Self::require_format_version) to support.
    pub fn required_format_version(&self) -> u32 {
        self.shared.min_format_version.load(Ordering::Relaxed)
    }

    /// Drops all traffic from these nodes, to simulate a network partition in tests.
    pub fn set_blocked_peers(&self, peers: BTreeSet<NodeId>) {
        self.shared.blocked_peers.store(Arc::new(peers));
    }
}

impl Drop for Transport {
    fn drop(&mut self) {
        self.peers.load().values().for_each(|peer| peer.disconnect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_listener_is_reached_at_its_source_address() {
        let table = [
            (("n1:6222", false, "10.0.0.7:40000"), Some("n1:6222")),
            (("n1:6222", true, "10.0.0.7:40000"), Some("10.0.0.7:6222")),
            (("n1:6222", true, "[::ffff:10.0.0.7]:4"), Some("10.0.0.7:6222")),
            (("n1:6222", true, "[fd00::7]:40000"), Some("[fd00::7]:6222")),
            (("n1:6222", true, "nowhere"), Some("n1:6222")),
            (("n1", true, "10.0.0.7:40000"), None),
            (("", false, "10.0.0.7:40000"), None),
        ];
        for ((address, anywhere, from), expected) in table {
            let greeting = Greeting {
                address: address.to_owned(),
                anywhere,
                ..Greeting::default()
            };
            let reached = peer_address(&greeting, from.parse().ok());
            assert_eq!(reached.as_deref(), expected, "{address} {from}");
        }
    }

    #[tokio::test]
    async fn peers_below_the_minimum_or_the_active_format_are_rejected() {
        let transport = Transport::new(Options::default());
        let check = |level| {
            let greeting = Greeting {
                node_id: 2,
                level,
                ..transport.shared.greeting(Service::Ask, 1)
            };
            transport.shared.check_greeting(&greeting)
        };
        for level in 0..MIN_FORMAT_VERSION {
            let message = check(level).unwrap_err().to_string();
            assert!(
                message.contains("0.1.0") && message.contains("stop all nodes"),
                "{message}"
            );
        }
        check(7).unwrap();
        transport.require_format_version(8);
        assert!(matches!(
            check(7),
            Err(StreamError::FormatVersion { theirs: 7, used: 8 })
        ));
        check(8).unwrap();
    }
}

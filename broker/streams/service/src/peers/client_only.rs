//! A client-only node: a cluster node without stream storage. It tracks the subjects that other nodes' streams capture, and the
//! peer to forward requests to.

use std::collections::{BTreeMap, HashSet};

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mainstem_rpc::{Call, Message};
use mainstem_transport::{Handler, NodeId, Responder, Service, Transport};
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use super::codec::{PeerRequest, PeerResponse, encode_response};
use super::{LeaderReport, calls, send_request, serve};
use crate::command::StreamId;
use crate::{Error, ROUTE_LEASE};

/// Streams per page of a listing.
pub(super) const PAGE_SIZE: u64 = 1024;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between polls for changed stream subjects. `DISCOVERY_INTERVAL` applies instead while no peer with streams is known.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(50);

/// After this time, a majority of nodes without streams is enough to conclude that the cluster has none.
const ABSENT_PEER_GRACE: Duration = Duration::from_secs(5);

/// The subjects that a stream on another node captures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CapturedSubjects {
    pub stream: StreamId,
    pub account: Box<str>,
    /// Empty if the stream was deleted.
    pub subjects: Vec<Box<str>>,
}

/// One page of the captured subjects, ordered by stream ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CapturePage {
    /// The catalog's version, which increases with each change.
    pub(crate) version: u64,
    pub(crate) streams: Vec<CapturedSubjects>,
}

/// Callback for each change in a stream's captured subjects.
pub type CapturesChanged = Box<dyn Fn(&CapturedSubjects) + Send + Sync>;

/// The stream-related state of a node that stores no streams.
pub struct ClientOnlyNode {
    transport: Arc<Transport>,
    on_captures_changed: CapturesChanged,
    /// The peer that requests are forwarded to; 0 if none is known.
    host: AtomicU64,
    host_found: Notify,
    /// Notified when a peer connects or disconnects.
    peers_changed: Notify,
    /// The lock also serializes refreshes.
    known: Mutex<KnownCaptures>,
    remote_streams: ArcSwap<RemoteStreams>,
    configured_peers: usize,
    started: Instant,
    handlers: calls::Handlers,
}

/// This node's knowledge of which accounts have streams on other nodes.
enum RemoteStreams {
    Unknown,
    /// No node has streams.
    Absent,
    Listed {
        accounts: HashSet<Box<str>>,
        at: Instant,
    },
}

#[derive(Default)]
struct KnownCaptures {
    version: u64,
    streams: BTreeMap<StreamId, CapturedSubjects>,
}

impl ClientOnlyNode {
    pub fn new(
        transport: &Arc<Transport>,
        configured_peers: usize,
        on_captures_changed: CapturesChanged,
    ) -> Arc<Self> {
        Arc::new(Self {
            transport: Arc::clone(transport),
            on_captures_changed,
            host: AtomicU64::new(0),
            host_found: Notify::new(),
            peers_changed: Notify::new(),
            known: Mutex::default(),
            remote_streams: ArcSwap::from_pointee(RemoteStreams::Unknown),
            configured_peers,
            started: Instant::now(),
            handlers: ArcSwap::default(),
        })
    }

    /// Starts tracking the subjects that other nodes' streams capture, until `self` is dropped. Returns once a node with streams
    /// is found.
    pub async fn follow(self: &Arc<Self>) {
        let service = ClientOnlyService(Arc::downgrade(self));
        self.transport.serve(Service::Ask, Arc::new(service));
        tokio::spawn(follow(Arc::downgrade(self)));
        self.host_found.notified().await;
    }

    /// The connected peer with streams that requests go to. It stays the same while it is reachable.
    pub fn host(&self) -> Option<NodeId> {
        let host = self.host.load(Ordering::Relaxed);
        (host != 0 && self.transport.is_connected(host, Service::Ask)).then_some(host)
    }

    /// Like [`Cluster::serve_call`](crate::Cluster::serve_call).
    pub fn serve_call<C, T, F>(&self, owner: &Arc<T>, handler: fn(Arc<T>, C) -> F)
    where
        C: Call,
        T: Send + Sync + 'static,
        F: Future<Output = Option<C::Response>> + Send + 'static,
    {
        calls::set_handler(&self.handlers, C::NUMBER, calls::protobuf_handler(owner, handler));
    }

    /// Makes a call without effects on the host. `None`: there is no host, or it did not answer.
    pub async fn read_from_host<C: Call>(&self, request: &C) -> Option<C::Response> {
        let bytes = [vec![C::NUMBER], request.encode_to_vec()].concat();
        let request = PeerRequest::Front(bytes.into());
        match send_request::<Bytes>(&self.transport, self.host()?, &request, RESPONSE_TIMEOUT).await {
            PeerResponse::Done(response) => C::Response::decode(response).ok(),
            _ => None,
        }
    }

    /// Whether the account is known to have no durable destination, so that a message can be confirmed without being stored.
    pub fn has_no_durable_destination(&self, account: &str) -> bool {
        match &**self.remote_streams.load() {
            RemoteStreams::Unknown => false,
            RemoteStreams::Absent => true,
            RemoteStreams::Listed { accounts, at } => {
                at.elapsed() < ROUTE_LEASE && !accounts.contains(account)
            }
        }
    }

    fn set_listed(&self, known: &KnownCaptures, at: Instant) {
        let accounts = known
            .streams
            .values()
            .map(|stream| &*stream.account)
            .collect::<HashSet<_>>();
        let accounts = accounts.into_iter().map(Box::from).collect();
        self.remote_streams
            .store(Arc::new(RemoteStreams::Listed { accounts, at }));
    }

    /// Refreshes the captured subjects from the host.
    async fn refresh(&self) -> Option<()> {
        let mut known = self.known.lock().await;
        let host = match self.host() {
            Some(host) => host,
            None => self.select_host(None).await?,
        };
        let requested_at = Instant::now();
        let latest = match self.list(host, known.version).await {
            Some(latest) => latest,
            None => {
                // The host is unresponsive, or its streams are disabled.
                let other = self.select_host(Some(host)).await?;
                self.list(other, known.version).await?
            }
        };
        if latest.version != known.version {
            self.apply_listing(&mut known, latest);
        }
        self.set_listed(&known, requested_at);
        Some(())
    }

    /// Selects a host other than `host`: the first peer that reports having streams. While the metadata group has no leader,
    /// that peer cannot list them yet, and holds requests until it can.
    async fn select_host(&self, host: Option<NodeId>) -> Option<NodeId> {
        let others = self.transport.peers().into_iter().map(|peer| peer.id);
        let mut probes: FuturesUnordered<_> = others
            .filter(|node| Some(*node) != host)
            .map(async |node| {
                let response = send_request::<Vec<LeaderReport>>(
                    &self.transport,
                    node,
                    &PeerRequest::LedGroups,
                    RESPONSE_TIMEOUT,
                )
                .await;
                (node, response)
            })
            .collect();
        // The configured peers may include this node.
        let nodes = (probes.len() + 1)
            .max(self.configured_peers)
            .max(self.configured_peers.min(1) + 1);
        let mut without_streams = 1;
        while let Some((node, response)) = probes.next().await {
            match response {
                PeerResponse::Done(_) => {
                    self.remote_streams.store(Arc::new(RemoteStreams::Unknown));
                    self.host.store(node, Ordering::Relaxed);
                    self.host_found.notify_one();
                    return Some(node);
                }
                PeerResponse::Refused(Error::StreamNotFound) => without_streams += 1,
                _ => {}
            }
        }
        let is_conclusive = if self.started.elapsed() < ABSENT_PEER_GRACE {
            nodes > 1 && without_streams == nodes
        } else {
            2 * without_streams > nodes
        };
        if is_conclusive && self.host.load(Ordering::Relaxed) == 0 {
            self.remote_streams.store(Arc::new(RemoteStreams::Absent));
        }
        None
    }

    /// Lists all captured subjects from `node`; `None` if it does not respond. The list is empty if its catalog is still at
    /// `version`.
    async fn list(&self, node: NodeId, version: u64) -> Option<KnownCaptures> {
        let mut listed = KnownCaptures::default();
        let mut after = StreamId(0);
        loop {
            let page = self.request_page(node, version, after, PAGE_SIZE).await?;
            if after == StreamId(0) {
                listed.version = page.version;
            }
            let is_last = (page.streams.len() as u64) < PAGE_SIZE;
            after = page.streams.last().map_or(after, |last| last.stream);
            let streams = page.streams.into_iter();
            listed
                .streams
                .extend(streams.map(|captured| (captured.stream, captured)));
            if is_last {
                return Some(listed);
            }
        }
    }

    async fn request_page(
        &self,
        node: NodeId,
        version: u64,
        after: StreamId,
        limit: u64,
    ) -> Option<CapturePage> {
        let peer_request = PeerRequest::ListCaptures {
            version: if after == StreamId(0) { version } else { 0 },
            after,
            limit,
        };
        match send_request(&self.transport, node, &peer_request, RESPONSE_TIMEOUT).await {
            PeerResponse::Done(captures) => Some(captures),
            _ => None,
        }
    }

    fn apply_listing(&self, known: &mut KnownCaptures, latest: KnownCaptures) {
        for (id, before) in &known.streams {
            if !latest.streams.contains_key(id) {
                self.notify_deleted(before);
            }
        }
        for (id, captured) in &latest.streams {
            if known.streams.get(id) != Some(captured) {
                (self.on_captures_changed)(captured);
            }
        }
        *known = latest;
    }

    fn notify_deleted(&self, before: &CapturedSubjects) {
        (self.on_captures_changed)(&CapturedSubjects {
            subjects: Vec::new(),
            ..before.clone()
        });
    }

    /// Refreshes the subjects of streams that `node` has just created, updated or deleted. That node waits for the refresh
    /// before responding to its client, whose next request may come here.
    async fn refresh_streams(&self, node: NodeId, streams: &[StreamId]) -> Option<()> {
        let mut known = self.known.lock().await;
        for id in streams {
            let before = StreamId(id.0.checked_sub(1)?);
            let page = self.request_page(node, 0, before, 1).await?;
            match page.streams.into_iter().find(|captured| captured.stream == *id) {
                Some(captured) => {
                    (self.on_captures_changed)(&captured);
                    known.streams.insert(*id, captured);
                    match **self.remote_streams.load() {
                        RemoteStreams::Listed { at, .. } => self.set_listed(&known, at),
                        _ => self.remote_streams.store(Arc::new(RemoteStreams::Unknown)),
                    }
                }
                None => {
                    if let Some(before) = known.streams.remove(id) {
                        self.notify_deleted(&before);
                    }
                }
            }
        }
        Some(())
    }
}

async fn follow(client_only: Weak<ClientOnlyNode>) {
    while let Some(node) = client_only.upgrade() {
        node.refresh().await;
        let interval = if node.host().is_some() {
            POLL_INTERVAL
        } else {
            DISCOVERY_INTERVAL
        };
        // Wake early if a peer disconnects, since requests sent to a lost host fail with no responders.
        let _ = timeout(interval, node.peers_changed.notified()).await;
    }
}

/// Handles requests from nodes that have streams.
struct ClientOnlyService(Weak<ClientOnlyNode>);

impl ClientOnlyService {
    fn on_peers_changed(&self) {
        if let Some(client_only) = self.0.upgrade() {
            client_only.peers_changed.notify_one();
        }
    }
}

impl Handler for ClientOnlyService {
    fn message(&self, _from: NodeId, _body: Bytes) {}

    fn on_connected(&self, _peer: NodeId) {
        self.on_peers_changed();
    }

    fn on_disconnected(&self, _peer: NodeId) {
        self.on_peers_changed();
    }

    fn request(&self, from: NodeId, body: Bytes, responder: Responder) {
        let peer_request = PeerRequest::decode(&body);
        if let Ok(PeerRequest::LedGroups) = peer_request {
            // Unlike a node whose store is still opening, this one has no streams at all.
            return serve::send::<u64>(responder, &PeerResponse::Refused(Error::StreamNotFound));
        }
        if let (Some(client_only), Ok(PeerRequest::Front(request))) = (self.0.upgrade(), &peer_request)
            && let Some(handler) = request
                .first()
                .and_then(|number| client_only.handlers.load().get(number).cloned())
            && let Some(response) = handler(request.clone())
        {
            tokio::spawn(async move {
                serve::send::<Bytes>(
                    responder,
                    &response.await.map_or(PeerResponse::NotLeader, PeerResponse::Done),
                )
            });
            return;
        }
        let (Some(client_only), Ok(PeerRequest::ConfirmStreams(streams))) = (self.0.upgrade(), peer_request)
        else {
            return serve::send::<u64>(responder, &PeerResponse::NotLeader);
        };
        tokio::spawn(async move {
            let known = client_only.refresh_streams(from, &streams).await;
            let result = known.map_or(PeerResponse::NotLeader, |()| PeerResponse::Done(streams));
            responder.send(encode_response(&result));
        });
    }
}

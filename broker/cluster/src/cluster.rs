//! The [`Cluster`]: a node's links to all its peers.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use mainstem_core::Node;
use mainstem_transport::{Handler, NodeId, Responder, Service, Transport};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::runtime::Handle;

use crate::link::Link;
use crate::snapshot::PeerSnapshot;
use crate::urls::{ClientUrls, Urls};

/// Settings of a node's links.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's name, shown in its peers' monitoring.
    pub name: String,
    /// Maximum bytes sent to a peer that its workers have not yet handled. A larger message is sent alone. The default, 8 MiB,
    /// is below the transport's own limit.
    pub window_bytes: usize,
    /// Time without a response after which a peer counts as unreachable, even if the transport is connected. The default is 10
    /// s.
    pub response_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: String::new(),
            window_bytes: 8 << 20,
            response_timeout: Duration::from_secs(10),
        }
    }
}

/// The links of a node to its peers.
pub struct Cluster {
    shared: Arc<Shared>,
    runtime: Handle,
    /// Serializes changes to the set of peers.
    peers_lock: Mutex<()>,
}

pub(crate) type Links = BTreeMap<NodeId, Arc<Link>>;

/// State shared by all links.
#[derive(SendSync)]
pub(crate) struct Shared {
    pub(crate) node: Arc<Node>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) options: Options,
    pub(crate) urls: Urls,
    pub(crate) links: ArcSwap<Links>,
}

impl Shared {
    /// Whether all nodes support a format version. A node without streams knows only what its peers have announced.
    pub(crate) fn all_support_format(&self, version: u32) -> bool {
        let transport = &self.transport;
        let supports = |node: &NodeId| transport.format_version(*node) >= version;
        transport.required_format_version() >= version
            || (supports(&transport.node_id()) && self.links.load().keys().all(supports))
    }
}

impl Cluster {
    /// Registers the handler for the transport's `Live` service, so call it before the transport listens. Links run on the
    /// current tokio runtime.
    pub fn new(node: Arc<Node>, transport: Arc<Transport>, options: Options) -> Arc<Self> {
        let shared = Arc::new(Shared {
            node,
            transport,
            options,
            urls: Urls::default(),
            links: ArcSwap::default(),
        });
        let handler = LinkHandler(Arc::downgrade(&shared));
        shared.transport.serve(Service::Live, Arc::new(handler));
        Arc::new(Self {
            shared,
            runtime: Handle::current(),
            peers_lock: Mutex::default(),
        })
    }

    /// Sets the peers, ignoring this node. The addresses are only for monitoring; the transport is configured separately. Links
    /// to omitted peers are closed, and their interest is removed.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, String>) {
        let _guard = self.peers_lock.lock();
        let previous = self.shared.links.load_full();
        let own_id = self.shared.transport.node_id();
        let mut links = Links::new();
        let mut new = Vec::new();
        for (id, address) in peers.into_iter().filter(|(id, _)| *id != own_id) {
            let link = previous.get(&id).cloned().unwrap_or_else(|| {
                let link = Arc::new(Link::new(id));
                new.push(Arc::clone(&link));
                link
            });
            link.set_address(address);
            links.insert(id, link);
        }
        for link in previous.values().filter(|link| !links.contains_key(&link.id())) {
            link.stop();
        }
        self.shared.links.store(Arc::new(links));
        for link in new {
            let task = self
                .runtime
                .spawn(Arc::clone(&link).maintain(Arc::clone(&self.shared)));
            link.set_task(task.abort_handle());
        }
        self.shared.urls_changed();
    }

    /// Sets this node's client URLs, which are advertised to its peers.
    pub fn set_urls(&self, urls: ClientUrls) {
        self.shared.urls.set_own(urls);
        self.shared.urls_changed();
    }

    /// The client URLs of this node and then of its linked peers, without duplicates.
    pub fn urls(&self) -> ClientUrls {
        self.shared.all_urls()
    }

    /// Sets the callback for changes of [`Cluster::urls`], replacing any earlier one. Calls are serialized. The callback must
    /// not block, or change peers or URLs.
    pub fn on_urls_changed(&self, changed: impl Fn(ClientUrls) + Send + Sync + 'static) {
        self.shared.urls.set_callback(Box::new(changed));
    }

    /// Returns the state of each peer in ID order, for monitoring.
    pub fn snapshot(&self) -> Vec<PeerSnapshot> {
        let links = self.shared.links.load();
        links.values().map(|link| link.snapshot()).collect()
    }

    /// Whether the link is open in both directions, so that interest is exchanged and messages flow.
    pub fn is_linked(&self, id: NodeId) -> bool {
        let links = self.shared.links.load();
        links.get(&id).is_some_and(|link| link.is_linked())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.shared.links.load().values().for_each(|link| link.stop());
    }
}

impl Shared {
    fn all_urls(&self) -> ClientUrls {
        let links = self.links.load();
        self.urls.all(links.values().map(|link| link.urls()))
    }

    pub(crate) fn urls_changed(&self) {
        self.urls.notify_if_changed(|| self.all_urls());
    }

    fn with_link(&self, id: NodeId, action: impl FnOnce(&Arc<Link>)) {
        if let Some(link) = self.links.load().get(&id) {
            action(link);
        }
    }
}

/// Dispatches the transport's events to the links.
struct LinkHandler(Weak<Shared>);

impl LinkHandler {
    fn with_link(&self, id: NodeId, action: impl FnOnce(&Arc<Link>, &Shared)) {
        if let Some(shared) = self.0.upgrade() {
            shared.with_link(id, |link| action(link, &shared));
        }
    }
}

impl Handler for LinkHandler {
    fn message(&self, from: NodeId, body: Bytes) {
        self.with_link(from, |link, shared| link.on_message(&body, shared));
    }

    fn request(&self, from: NodeId, body: Bytes, responder: Responder) {
        self.with_link(from, |link, _| link.on_request(&body, responder));
    }

    fn on_connected(&self, peer: NodeId) {
        self.with_link(peer, |link, _| link.set_connected(true));
    }

    fn on_disconnected(&self, peer: NodeId) {
        self.with_link(peer, |link, _| link.set_connected(false));
    }
}

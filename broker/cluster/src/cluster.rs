//! All links of a node.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use mainstem_core::Node;
use mainstem_transport::{Answer, Handler, NodeId, Service, Transport};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::link::Link;
use crate::snapshot::PeerSnapshot;
use crate::urls::{ClientUrls, Urls};

/// How a node's links are.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's name, which peers show.
    pub name: String,
    /// Bytes on their way to one peer that its workers have not handled, at most. One message that is larger goes alone.
    /// Default 8 MiB; less than the transport's own bound.
    pub window_bytes: usize,
    /// A peer that has not answered for so long can not be reached, whatever the transport says. Default 10 s.
    pub answer_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: String::new(),
            window_bytes: 8 << 20,
            answer_timeout: Duration::from_secs(10),
        }
    }
}

/// The links of a node to its peers.
pub struct Cluster {
    shared: Arc<Shared>,
    runtime: Handle,
    /// Held while the peers change.
    changing: Mutex<()>,
}

pub(crate) type Links = BTreeMap<NodeId, Arc<Link>>;

/// What all links know.
pub(crate) struct Shared {
    pub(crate) node: Arc<Node>,
    pub(crate) transport: Arc<Transport>,
    pub(crate) options: Options,
    pub(crate) urls: Urls,
    pub(crate) links: ArcSwap<Links>,
}

impl Cluster {
    /// Takes what comes in for the service `Live` of the transport, which must not be listening yet. Links live on the
    /// runtime on which this is called.
    pub fn new(node: Arc<Node>, transport: Arc<Transport>, options: Options) -> Arc<Self> {
        let shared = Arc::new(Shared {
            node,
            transport,
            options,
            urls: Urls::default(),
            links: ArcSwap::default(),
        });
        let receiver = Receiver(Arc::downgrade(&shared));
        shared.transport.serve(Service::Live, Arc::new(receiver));
        Arc::new(Self {
            shared,
            runtime: Handle::current(),
            changing: Mutex::default(),
        })
    }

    /// Who the peers are, with their addresses for monitoring; how they are reached is told to the transport. Those that
    /// are not named any more are let go, and nothing is left of what they wanted. This node itself is left out.
    pub fn set_peers(&self, peers: BTreeMap<NodeId, String>) {
        let _changing = self.changing.lock();
        let before = self.shared.links.load_full();
        let own = self.shared.transport.node_id();
        let mut now = Links::new();
        let mut new = Vec::new();
        for (id, address) in peers.into_iter().filter(|(id, _)| *id != own) {
            let link = before.get(&id).cloned().unwrap_or_else(|| {
                let link = Arc::new(Link::new(id));
                new.push(Arc::clone(&link));
                link
            });
            link.set_address(address);
            now.insert(id, link);
        }
        for link in before.values().filter(|link| !now.contains_key(&link.id())) {
            link.stop();
        }
        self.shared.links.store(Arc::new(now));
        for link in new {
            let task = self
                .runtime
                .spawn(Arc::clone(&link).keep(Arc::clone(&self.shared)));
            link.set_task(task.abort_handle());
        }
        self.shared.urls_changed();
    }

    /// Where clients reach this node: told to peers.
    pub fn set_urls(&self, urls: ClientUrls) {
        self.shared.urls.set_own(urls);
        self.shared.urls_changed();
    }

    /// Where clients reach this node and the peers it is linked with: this node's own first, none twice.
    pub fn urls(&self) -> ClientUrls {
        self.shared.all_urls()
    }

    /// Calls `changed` with what [`Cluster::urls`] gives, each time it is different. One call at a time; it must not
    /// block, nor change peers or URLs. A later one takes its place.
    pub fn on_urls(&self, changed: impl Fn(ClientUrls) + Send + Sync + 'static) {
        self.shared.urls.set_callback(Box::new(changed));
    }

    /// Peers by id, for monitoring.
    pub fn snapshot(&self) -> Vec<PeerSnapshot> {
        let links = self.shared.links.load();
        links.values().map(|link| link.snapshot()).collect()
    }

    /// Both know each other's interest, and messages for the peer are sent.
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
        self.urls.tell(|| self.all_urls());
    }

    fn with_link(&self, id: NodeId, with: impl FnOnce(&Arc<Link>)) {
        if let Some(link) = self.links.load().get(&id) {
            with(link);
        }
    }
}

/// What the transport calls.
struct Receiver(Weak<Shared>);

impl Receiver {
    fn with_link(&self, id: NodeId, with: impl FnOnce(&Arc<Link>, &Shared)) {
        if let Some(shared) = self.0.upgrade() {
            shared.with_link(id, |link| with(link, &shared));
        }
    }
}

impl Handler for Receiver {
    fn message(&self, from: NodeId, body: Bytes) {
        self.with_link(from, |link, shared| link.take(&body, shared));
    }

    fn request(&self, from: NodeId, body: Bytes, answer: Answer) {
        self.with_link(from, |link, _| link.answer(&body, answer));
    }

    fn up(&self, peer: NodeId) {
        self.with_link(peer, |link, _| link.set_up(true));
    }

    fn down(&self, peer: NodeId) {
        self.with_link(peer, |link, _| link.set_up(false));
    }
}

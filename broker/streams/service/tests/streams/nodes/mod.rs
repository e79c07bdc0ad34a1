//! Nodes of a cluster in one process, over real sockets.
#![allow(dead_code, clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mainstem_streams::{ClusterSetup, Error, GroupInfo, Streams};
use mainstem_transport::Transport;
use tokio::sync::watch;

use crate::common::{ACCOUNT, Harness};

/// Timeout for anything that a test expects to happen.
const TIMEOUT: Duration = Duration::from_secs(180);

/// A running node, with its transport and listener task.
pub struct Node {
    pub harness: Harness,
    transport: Arc<Transport>,
    stop: watch::Sender<bool>,
    listening: tokio::task::JoinHandle<()>,
}

/// Binds a loopback address that is unique to the node, so that its port is not reassigned while it is stopped.
fn free_listener() -> TcpListener {
    static NEXT: AtomicU32 = AtomicU32::new(0x7f01_0001);
    let own = Ipv4Addr::from(NEXT.fetch_add(1, Ordering::Relaxed));
    TcpListener::bind((own, 0)).unwrap()
}

/// The addresses of a test cluster's nodes, by node ID.
pub struct ClusterLayout {
    addresses: BTreeMap<u64, String>,
    first: u64,
    /// The format version that nodes announce from their next start.
    pub format_version: u32,
}

impl ClusterLayout {
    pub fn listeners(count: u64) -> (Self, Vec<TcpListener>) {
        let listeners: Vec<_> = (0..count).map(|_| free_listener()).collect();
        let addresses = listeners.iter().enumerate().map(|(at, listener)| {
            let address = listener.local_addr().unwrap().to_string();
            (at as u64 + 1, address)
        });
        let plan = Self {
            addresses: addresses.collect(),
            first: 1,
            format_version: mainstem_streams::FORMAT_VERSION,
        };
        (plan, listeners)
    }

    pub fn transport(&self, id: u64) -> Arc<Transport> {
        Transport::new(mainstem_transport::Options {
            node_id: id,
            format_version: self.format_version,
            cluster: "test".into(),
            name: format!("n{id}"),
            ..mainstem_transport::Options::default()
        })
    }

    pub fn cluster(&self, id: u64, transport: &Arc<Transport>) -> ClusterSetup {
        ClusterSetup {
            transport: Arc::clone(transport),
            cluster: "test".into(),
            name: format!("n{id}").into(),
            address: self.addresses[&id].as_str().into(),
            is_new: false,
            is_recovering_alone: false,
            start: mainstem_streams::StartId::default(),
            existing_members: BTreeSet::new(),
            tags: Vec::new(),
            groups_per_node: 1,
            members_changed: Arc::new(|_| ()),
        }
    }

    pub async fn start(&self, id: u64, listener: TcpListener) -> Node {
        let transport = self.transport(id);
        let harness = Harness::in_cluster(self.cluster(id, &transport)).await;
        let node = self.connect(harness, transport, listener);
        if id == self.first {
            node.streams().cluster().bootstrap(BTreeMap::new()).await.unwrap();
        }
        node
    }

    pub async fn restart(&self, id: u64, directory: tempfile::TempDir) -> Node {
        let listener = TcpListener::bind(&self.addresses[&id]).unwrap();
        let transport = self.transport(id);
        let harness = Harness::restart_node(directory, self.cluster(id, &transport)).await;
        self.connect(harness, transport, listener)
    }

    pub fn connect(&self, harness: Harness, transport: Arc<Transport>, listener: TcpListener) -> Node {
        let (stop, stopped) = watch::channel(false);
        let task_transport = Arc::clone(&transport);
        let listening = tokio::spawn(async move { task_transport.listen(listener, stopped).await.unwrap() });
        transport.set_peers(self.addresses.clone());
        Node {
            harness,
            transport,
            stop,
            listening,
        }
    }
}

impl Node {
    pub async fn shut_down(self) -> tempfile::TempDir {
        let directory = self.harness.stop_node().await;
        self.transport.set_peers(BTreeMap::new());
        self.stop.send_replace(true);
        self.listening.await.unwrap();
        directory
    }

    pub fn streams(&self) -> &Arc<Streams> {
        &self.harness.streams
    }
}

/// Starts `count` nodes, without waiting for them to form a cluster.
pub async fn start_nodes(count: u64) -> (ClusterLayout, Vec<Node>) {
    let (plan, listeners) = ClusterLayout::listeners(count);
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        nodes.push(plan.start(id, listener).await);
    }
    (plan, nodes)
}

pub async fn three_nodes() -> (ClusterLayout, Vec<Node>) {
    let (plan, nodes) = start_nodes(3).await;
    for node in &nodes {
        until("all nodes are known", async || {
            node.streams().cluster().nodes().len() == 3
        })
        .await;
    }
    for node in &nodes {
        until("each group is led by the one whose turn it is", async || {
            have_preferred_leaders(&node.streams().cluster().groups())
        })
        .await;
    }
    (plan, nodes)
}

/// Whether all groups shared by three nodes exist and have their preferred leaders, so that leadership stays put while all are
/// healthy.
fn have_preferred_leaders(groups: &[GroupInfo]) -> bool {
    /// Three fsynced groups, one memory group and one async group.
    const SHARED_GROUPS: usize = 5;
    let shared = groups
        .iter()
        .filter(|group| group.id != 0 && group.members.len() == 3);
    let has_preferred_leader =
        |group: &&GroupInfo| group.leader == Some(group.members[group.id as usize % 3].node);
    shared.filter(has_preferred_leader).count() == SHARED_GROUPS
}

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    if tokio::time::timeout(TIMEOUT, waiting).await.is_err() {
        panic!("waited in vain until {what}");
    }
}

/// Creates a stream, retrying until a suitable group exists.
pub async fn create_stream(node: &Node, name: &str, replicas: i32) {
    until("the stream is there", async || {
        let created = node
            .harness
            .try_create_stream(name, |config| config.num_replicas = replicas)
            .await;
        match created {
            Ok(info) => {
                assert_eq!(info.state.msgs, 0);
                true
            }
            Err(error @ (Error::NotAvailable | Error::NoSuitablePeers | Error::OutcomeUnknown)) => {
                eprintln!("{name}: {error}");
                false
            }
            Err(error) => panic!("{error}"),
        }
    })
    .await;
}

pub async fn wait_until_known(nodes: &[Node], name: &str) {
    for node in nodes {
        until("the stream is known", async || {
            node.streams().find(ACCOUNT, name).is_ok()
        })
        .await;
    }
}

/// Waits for the stream to have a leader, and returns it.
pub async fn leader<'a>(nodes: &'a [Node], stream: &str) -> &'a Node {
    let leads = |node: &&Node| {
        node.streams().cluster().leader_location_by_name(ACCOUNT, stream)
            == Some(mainstem_streams::LeaderLocation::Local)
    };
    until("somebody leads", async || nodes.iter().any(|node| leads(&node))).await;
    nodes.iter().find(leads).unwrap_or(&nodes[0])
}

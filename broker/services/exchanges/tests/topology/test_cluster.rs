//! An in-process test cluster over real sockets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use mainstem_storage::sim::Disk;
use mainstem_streams::{ClusterSetup, LeaderLocation, StartId};
use mainstem_transport::{Options, Transport};
use tokio::sync::watch;

use crate::node::{ACCOUNT, Node};

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Member {
    pub node: Node,
    pub id: u64,
    transport: Arc<Transport>,
    stop: watch::Sender<bool>,
}

pub struct TestCluster {
    addresses: BTreeMap<u64, String>,
    pub members: Vec<Member>,
}

/// Binds a distinct loopback address, so that no other test can take the port while it is closed.
fn free_listener() -> TcpListener {
    static NEXT: AtomicU32 = AtomicU32::new(0x7f02_0001);
    let own = Ipv4Addr::from(NEXT.fetch_add(1, Ordering::Relaxed));
    TcpListener::bind((own, 0)).unwrap()
}

impl TestCluster {
    pub async fn start(count: u64) -> Self {
        let listeners: Vec<_> = (1..=count).map(|id| (id, free_listener())).collect();
        let address = |(id, listener): &(u64, TcpListener)| (*id, listener.local_addr().unwrap().to_string());
        let mut nodes = Self {
            addresses: listeners.iter().map(address).collect(),
            members: Vec::new(),
        };
        for (id, listener) in listeners {
            let member = nodes.member(id, listener, Disk::new(id)).await;
            if id == 1 {
                let begun = member.node.streams.cluster().bootstrap(BTreeMap::new());
                begun.await.unwrap();
            }
            nodes.members.push(member);
        }
        for member in &nodes.members {
            let streams = &member.node.streams;
            wait_until("all nodes are known", async || {
                streams.cluster().nodes().len() == count as usize
            })
            .await;
        }
        nodes
    }

    async fn member(&self, id: u64, listener: TcpListener, disk: Disk) -> Member {
        let transport = Transport::new(Options {
            node_id: id,
            cluster: "test".into(),
            name: format!("n{id}"),
            ..Options::default()
        });
        let cluster = ClusterSetup {
            transport: Arc::clone(&transport),
            cluster: "test".into(),
            name: format!("n{id}").into(),
            address: self.addresses[&id].as_str().into(),
            is_new: false,
            is_recovering_alone: false,
            start: StartId::default(),
            existing_members: BTreeSet::new(),
            tags: Vec::new(),
            groups_per_node: 1,
            members_changed: Arc::new(|_| ()),
        };
        let node = Node::start_on_disk(&disk, Some(cluster)).await;
        let (stop, stopped) = watch::channel(false);
        let listening = Arc::clone(&transport);
        tokio::spawn(async move { listening.listen(listener, stopped).await.unwrap() });
        transport.set_peers(self.addresses.clone());
        Member {
            node,
            id,
            transport,
            stop,
        }
    }

    /// Partitions a node from all others.
    pub fn partition(&self, id: u64) {
        for member in &self.members {
            let is_reached = |other: &u64| (*other == id) == (member.id == id);
            let mut peers = self.addresses.clone();
            peers.retain(|other, _| is_reached(other));
            member.transport.set_peers(peers);
        }
    }

    pub fn heal(&self) {
        for member in &self.members {
            member.transport.set_peers(self.addresses.clone());
        }
    }

    /// The node that reports itself as the leader of `$EXCHANGES`.
    pub async fn leader(&self) -> &Node {
        let leads = |member: &&Member| {
            member
                .node
                .streams
                .cluster()
                .leader_location_by_name(ACCOUNT, "$EXCHANGES")
                == Some(LeaderLocation::Local)
        };
        wait_until("somebody leads", async || {
            self.members.iter().any(|member| leads(&member))
        })
        .await;
        let leader = self.members.iter().find(leads);
        &leader.unwrap_or(&self.members[0]).node
    }

    pub async fn stop(self) {
        for member in self.members {
            member.node.stop().await;
            member.transport.set_peers(BTreeMap::new());
            member.stop.send_replace(true);
        }
    }
}

pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

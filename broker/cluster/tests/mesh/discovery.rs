//! Nodes that listen on a wildcard address find each other even if their host names do not resolve.

use std::net::TcpListener;
use std::sync::Arc;

use mainstem_cluster::Discovery;
use mainstem_transport::Hello;

use crate::common::{Member, wait_linked, wait_until};

/// Starts a node that advertises an unresolvable host name. Its discovery probes these addresses once it runs.
fn start(id: u64, list: &[String]) -> (Member, Discovery) {
    let member = Member::start(id, TcpListener::bind("0.0.0.0:0").unwrap());
    let own = Hello {
        cluster: "test".into(),
        node_id: id,
        name: format!("n{id}"),
        initialised: true,
        address: format!("n{id}.invalid:{}", member.address.port()),
        anywhere: true,
        ..Hello::default()
    };
    member.transport.set_hello(own.clone());
    let discovery = Discovery::new(Arc::clone(&member.transport), list.to_vec(), own);
    let mut seen = discovery.discovered();
    let cluster = Arc::clone(&member.cluster);
    let transport = Arc::clone(&member.transport);
    tokio::spawn(async move {
        while seen.changed().await.is_ok() {
            let peers = seen.borrow_and_update().clone();
            cluster.set_peers(peers.clone());
            transport.set_peers(peers);
        }
    });
    (member, discovery)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_reached_at_their_probed_or_source_address() {
    let (first, first_discovery) = start(1, &[]);
    let list = [format!("localhost:{}", first.address.port())];
    let mut members = vec![first];
    // Node 1 does not connect back yet. Otherwise its source address could arrive before the probe's response.
    for id in [2, 3] {
        let (member, discovery) = start(id, &list);
        let mut discovered = discovery.discovered();
        tokio::spawn(discovery.track_peers());
        let peers = discovered.wait_for(|peers| !peers.is_empty()).await.unwrap();
        assert_eq!(peers[&1], list[0]);
        members.push(member);
    }
    tokio::spawn(first_discovery.track_peers());
    wait_until(|| members.iter().all(|member| member.cluster.snapshot().len() == 2)).await;
    wait_linked(&members).await;
    for id in [2, 3] {
        let port = members[id as usize - 1].address.port();
        assert_eq!(members[0].peer(id).address, format!("127.0.0.1:{port}"));
    }
}

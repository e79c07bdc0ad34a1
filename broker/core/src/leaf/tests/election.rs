//! Tests the election of a leaf cluster's active link.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::leaf::feed::Scope;

pub(super) fn spoke(cluster: &Cluster, node: usize) -> Link {
    cluster.link(node, node % WORKERS, Role::Spoke { remote: "hub".into() })
}

pub(super) fn storing(links: &[Option<Link>]) -> Vec<usize> {
    let stores = |link: &Link| link.link.scope() == Scope::Everything;
    (0..links.len())
        .filter(|node| links[*node].as_ref().is_some_and(stores))
        .collect()
}

#[test]
fn two_links_never_store_at_once_in_any_order_of_events() {
    for seed in 0..150 {
        let mut random = StdRng::seed_from_u64(seed);
        let nodes = random.random_range(2..6usize);
        let cluster = Cluster::new(nodes);
        let is_client_only = seed % 2 == 0;
        if is_client_only {
            cluster.workers[0][0].node.set_client_only();
        }
        let mut links: Vec<_> = (0..nodes).map(|node| Some(spoke(&cluster, node))).collect();
        for _ in 0..600 {
            assert!(storing(&links).len() <= 1, "seed {seed}");
            let (node, other) = (random.random_range(..nodes), random.random_range(..nodes));
            match random.random_range(0..60) {
                0 => match links[node].take() {
                    Some(link) => link.client.worker.detach(&link.client.conn),
                    None => links[node] = Some(spoke(&cluster, node)),
                },
                _ if node == other => {
                    let worker = &cluster.workers[node][node % WORKERS];
                    while let Some(message) = worker.node.inbox(worker.index).try_recv() {
                        worker.receive(message, worker);
                    }
                }
                _ => {
                    let mut inbound = cluster.peers[&(other, node)].inbound_batch();
                    for _ in 0..3 {
                        cluster.peers[&(node, other)].take(&mut |message| inbound.push(message));
                    }
                    inbound.finish(());
                }
            }
        }
        cluster.settle();
        let (open, active) = (links.iter().flatten().count(), storing(&links));
        let serving = links.iter().flatten().filter(|link| link.link.stats().is_active);
        assert_eq!(
            (active.len(), serving.count()),
            (open.min(1), open.min(1)),
            "seed {seed}"
        );
        assert!(!(is_client_only && open > 1 && active == [0]), "seed {seed}");
    }
}

#[test]
fn a_client_only_nodes_link_is_the_last_resort() {
    let cluster = Cluster::new(3);
    cluster.workers[0][0].node.set_client_only();
    let mut links = [Some(spoke(&cluster, 0)), None];
    cluster.settle();
    assert_eq!(storing(&links), [0]);
    links[1] = Some(spoke(&cluster, 1));
    cluster.settle();
    assert_eq!(storing(&links), [1]);
}

#[test]
fn a_stopped_node_does_not_delay_a_takeover() {
    let mut cluster = Cluster::new(3);
    let mut links = [Some(spoke(&cluster, 0)), None, None];
    cluster.settle();
    (links[1], links[2]) = (Some(spoke(&cluster, 1)), Some(spoke(&cluster, 2)));
    cluster.settle();
    let _stopped: Vec<_> = cluster
        .peers
        .extract_if(.., |(from, to), _| *from == 2 || *to == 2)
        .collect();
    let closed = links[0].take().unwrap();
    closed.client.worker.detach(&closed.client.conn);
    cluster.settle();
    assert_eq!(storing(&links), [1]);
}

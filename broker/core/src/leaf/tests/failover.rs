//! Tests the failover between the links of a partitioned leaf cluster.

use super::election::{spoke, storing};
use super::*;

/// Opens a link on each node. That of node 0 becomes active.
fn spokes(cluster: &Cluster) -> Vec<Option<Link>> {
    let mut links = Vec::new();
    for node in 0..cluster.workers.len() {
        links.push(Some(spoke(cluster, node)));
        cluster.settle();
    }
    links
}

/// Runs `rounds` health checks of each link, and closes the links that should be replaced.
fn check(cluster: &Cluster, links: &mut [Option<Link>], silent: &[usize], rounds: usize) {
    for node in (0..links.len()).cycle().take(rounds * links.len()) {
        cluster.settle();
        if let Some(Link { link, client, .. }) = &links[node] {
            link.check_health(&client.worker, silent.contains(&node));
            if link.should_be_replaced() {
                client.worker.detach(&client.conn);
                links[node] = None;
            }
        }
        assert!(storing(links).len() <= 1);
    }
    cluster.settle();
}

#[test]
fn a_silent_link_is_replaced_only_by_one_that_hears_from_the_hub() {
    for is_client_only in [false, true] {
        let cluster = Cluster::new(3);
        if is_client_only {
            cluster.workers[2][0].node.set_client_only();
        }
        let mut links = spokes(&cluster);
        check(&cluster, &mut links, &[0, 1, 2], 10);
        check(&cluster, &mut links, &[0, 1], 3);
        assert_eq!(storing(&links), [0]);
        check(&cluster, &mut links, &[0, 1], 1);
        assert_eq!(storing(&links), [2]);
        check(&cluster, &mut links, &[], 1);
        assert_eq!(storing(&links), [if is_client_only { 1 } else { 2 }]);
    }
}

#[test]
fn the_link_whose_node_reaches_most_nodes_takes_over_and_stays() {
    for (nodes, cuts, expected) in [
        (3, &[(0, 1)][..], 2),
        (3, &[(1, 2)], 0),
        (3, &[(0, 1), (1, 2)], 0),
        (5, &[(0, 1), (2, 4)], 3),
        (4, &[(0, 1), (2, 3)], 0),
    ] {
        let cluster = Cluster::new(nodes);
        let mut links = spokes(&cluster);
        for (one, other) in cuts {
            cluster.cut(*one, *other);
        }
        check(&cluster, &mut links, &[], 2);
        assert_eq!(storing(&links), [0], "{cuts:?}");
        for _ in 0..10 {
            check(&cluster, &mut links, &[], 1);
            assert_eq!(storing(&links), [expected], "{cuts:?}");
        }
    }
}

#[test]
fn a_hub_closes_a_silent_link_once_the_same_cluster_uses_another() {
    let cluster = Cluster::new(2);
    let old = cluster.link(0, 0, hub_of("plant"));
    old.wants("jobs", Some("workers"), 1);
    let mut links = [Some(old)];
    for (origin, is_closed) in [("vehicle", false), ("plant", true)] {
        cluster
            .link(1, 0, hub_of(origin))
            .wants("jobs", Some("workers"), 1);
        check(&cluster, &mut links, &[0], 3);
        assert_eq!(links[0].is_none(), is_closed);
    }
}

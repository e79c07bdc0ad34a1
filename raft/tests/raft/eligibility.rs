//! Elections with nodes that are full or in maintenance, in simulated time.

use std::time::Duration;

use mainstem_raft::{Eligibility, Options};
use mainstem_storage::StorageError;

use crate::cluster::{Cluster, Node, Simulated};
use crate::sim::net::Net;

fn fill(node: &Node) {
    node.disk.set_full(Some(StorageError::Full {
        free_bytes: 0,
        min_free_bytes: 1,
    }));
}

fn begin_maintenance(node: &Node) {
    node.groups.set_maintenance(true);
}

/// Applies `disqualify` to the first `count` followers, and kills the leader. Returns the cluster and both followers.
async fn fail_over(seed: u64, count: usize, disqualify: fn(&Node)) -> (Cluster, Vec<u64>) {
    let simulated = Simulated {
        net: Net::new(Duration::from_millis(1)),
        fsync_latency: Duration::from_millis(1),
        seed,
    };
    let mut cluster = Cluster::simulate(3, Options::default(), simulated).await;
    cluster.propose(0..3).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for id in &followers[..count] {
        let node = &cluster.nodes[id];
        disqualify(node);
        node.groups.until_ineligible().await;
        assert_ne!(node.groups.eligibility(*id), Eligibility::Eligible);
    }
    cluster.kill(leader);
    (cluster, followers)
}

#[tokio::test(start_paused = true)]
async fn ineligible_node_lets_another_win_the_election() {
    for seed in 0..4 {
        for disqualify in [fill, begin_maintenance] {
            let (cluster, followers) = fail_over(seed, 1, disqualify).await;
            assert_eq!(cluster.leader().await, followers[1], "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn ineligible_node_is_elected_if_no_other_is() {
    let (cluster, _) = fail_over(1, 2, begin_maintenance).await;
    cluster.propose(3..6).await;
    assert_eq!(cluster.wait_converged().await, [0, 1, 2, 3, 4, 5]);
}

//! Distinguishes a rolled-back disk from one that lost only unacknowledged writes. All other cluster tests run the same check
//! whenever a node starts, which guards against false positives.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::{Cluster, TEST_TIMEOUT, encode};
use crate::sim::Disk;
use mainstem_raft::{Options, StartError};

/// Returns a follower, once the leader knows that it has caught up.
async fn follower(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().await;
    let follower = *cluster.nodes.keys().find(|id| **id != leader).unwrap();
    cluster.wait_caught_up(&[1, 2, 3], follower).await;
    follower
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolled_back_disk_is_detected_before_the_node_votes() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.propose(0..20).await;
    // Retry, because on a busy machine a newly elected leader may not know the node's position.
    for round in 1..=10 {
        let victim = follower(&cluster).await;
        let old = cluster.nodes[&victim].disk.durable_image();
        cluster.propose(round * 20..(round + 1) * 20).await;
        if cluster.leader().await == victim {
            continue;
        }
        cluster.wait_caught_up(&[1, 2, 3], victim).await;
        let disk = cluster.kill(victim);
        match cluster.try_launch(victim, Disk::from(old)).await {
            Ok(()) => {}
            Err(StartError::RolledBack { .. }) => {
                // The node's current disk passes the check.
                cluster.launch(victim, disk).await;
                let all: Vec<_> = (0..(round + 1) * 20).collect();
                assert_eq!(cluster.wait_converged().await, all);
                return;
            }
            Err(error) => panic!("{error}"),
        }
    }
    panic!("nobody ever notices");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_unacknowledged_entries_is_not_a_rollback() {
    let mut cluster = Cluster::start(3, 0).await;
    let mut acknowledged = BTreeSet::new();
    for round in 0..10 {
        let victim = follower(&cluster).await;
        let group = cluster.nodes[&cluster.leader().await].group.clone();
        let numbers = round * 200..(round + 1) * 200;
        let proposals: Vec<_> = numbers.clone().map(|n| group.propose(encode(n))).collect();
        // Crash the node during replication, keeping only durable writes.
        tokio::time::sleep(Duration::from_millis(round % 4)).await;
        let image = cluster.nodes[&victim].disk.crash((0, 0));
        cluster.kill(victim);
        cluster.launch(victim, Disk::from(image)).await;
        for (number, proposal) in numbers.zip(proposals) {
            if tokio::time::timeout(TEST_TIMEOUT, proposal)
                .await
                .unwrap()
                .is_ok()
            {
                acknowledged.insert(number);
            }
        }
    }
    let applied: BTreeSet<_> = cluster.wait_converged().await.into_iter().collect();
    assert!(applied.is_superset(&acknowledged) && !acknowledged.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_and_readded_node_is_not_a_rollback() {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(3, 1, options).await;
    let voters = [1, 2, 3];
    cluster.propose_all_at(&voters, 0..200).await;
    for round in 0..3 {
        cluster.add_learner(&voters, 4).await;
        // Crash the learner repeatedly, both while it catches up and afterwards.
        for number in 0..5 {
            let disk = cluster.kill(4);
            cluster.launch(4, disk).await;
            let next = 200 + round * 5 + number;
            cluster.propose_all_at(&voters, [next]).await;
        }
        cluster.wait_caught_up(&voters, 4).await;
        cluster.remove_learner(&voters, 4).await;
        cluster.reopen_replica(4).await;
    }
    cluster.add_learner(&voters, 4).await;
    assert_eq!(cluster.wait_converged().await, (0..215).collect::<Vec<_>>());
}

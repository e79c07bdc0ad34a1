//! Distinguishes a rolled-back disk from one that lost only unacknowledged writes. All other cluster tests run the same check
//! whenever a node starts, which guards against false positives.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::{Cluster, LONG, encode};
use crate::sim::Disk;
use mainstem_raft::{Options, StartError};

/// Returns a follower, once the leader knows that it has caught up.
async fn follower(cluster: &Cluster) -> u64 {
    let leader = cluster.leader().await;
    let follower = *cluster.nodes.keys().find(|id| **id != leader).unwrap();
    cluster.caught_up(&[1, 2, 3], follower).await;
    follower
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_is_an_older_one_is_noticed_before_it_votes() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.propose(0..20).await;
    // Retry, because on a busy machine a newly elected leader may not know the node's position.
    for round in 1..=10 {
        let away = follower(&cluster).await;
        let old = cluster.nodes[&away].disk.copy();
        cluster.propose(round * 20..(round + 1) * 20).await;
        if cluster.leader().await == away {
            continue;
        }
        cluster.caught_up(&[1, 2, 3], away).await;
        let disk = cluster.kill(away);
        match cluster.try_launch(away, Disk::from(old)).await {
            Ok(()) => {}
            Err(StartError::RolledBack { .. }) => {
                // The node's current disk passes the check.
                cluster.launch(away, disk).await;
                let all: Vec<_> = (0..(round + 1) * 20).collect();
                assert_eq!(cluster.settled().await, all);
                return;
            }
            Err(error) => panic!("{error}"),
        }
    }
    panic!("nobody ever notices");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_never_acknowledged_may_be_lost() {
    let mut cluster = Cluster::start(3, 0).await;
    let mut acknowledged = BTreeSet::new();
    for round in 0..10 {
        let away = follower(&cluster).await;
        let group = cluster.nodes[&cluster.leader().await].group.clone();
        let numbers = round * 200..(round + 1) * 200;
        let proposals: Vec<_> = numbers.clone().map(|n| group.propose(encode(n))).collect();
        // Crash the node during replication, keeping only durable writes.
        tokio::time::sleep(Duration::from_millis(round % 4)).await;
        let left = cluster.nodes[&away].disk.crash((0, 0));
        cluster.kill(away);
        cluster.launch(away, Disk::from(left)).await;
        for (number, proposal) in numbers.zip(proposals) {
            if tokio::time::timeout(LONG, proposal).await.unwrap().is_ok() {
                acknowledged.insert(number);
            }
        }
    }
    let there: BTreeSet<_> = cluster.settled().await.into_iter().collect();
    assert!(there.is_superset(&acknowledged) && !acknowledged.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_left_and_came_back_may_have_less() {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(3, 1, options).await;
    let rest = [1, 2, 3];
    cluster.propose_all_at(&rest, 0..200).await;
    for round in 0..3 {
        cluster.add_learner(&rest, 4).await;
        // Crash the learner repeatedly, both while it catches up and afterwards.
        for number in 0..5 {
            let disk = cluster.kill(4);
            cluster.launch(4, disk).await;
            let next = 200 + round * 5 + number;
            cluster.propose_all_at(&rest, [next]).await;
        }
        cluster.caught_up(&rest, 4).await;
        cluster.remove_learner(&rest, 4).await;
        cluster.begin_again(4).await;
    }
    cluster.add_learner(&rest, 4).await;
    assert_eq!(cluster.settled().await, (0..215).collect::<Vec<_>>());
}

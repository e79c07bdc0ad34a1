//! Quiescence of idle groups.

use std::time::Duration;

use mainstem_raft::Options;

use crate::cluster::{Cluster, TEST_TIMEOUT, encode};

/// Starts three nodes whose group quiesces after 100 ms.
async fn cluster() -> Cluster {
    let options = Options {
        quiesce_after: Duration::from_millis(100),
        ..Options::default()
    };
    Cluster::start_with(3, 0, options).await
}

/// Waits until all running replicas are quiescent.
async fn wait_all_quiescent(cluster: &Cluster) {
    let quiesced = async {
        while !cluster.nodes.values().all(|node| node.group.is_quiescent()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, quiesced)
        .await
        .expect("somebody does not rest");
}

/// Whether the group stays quiescent for a while and then commits a proposal on the first attempt, under the same leader.
async fn commits_after_quiescence(cluster: &Cluster, number: u64) -> bool {
    wait_all_quiescent(cluster).await;
    let group = &cluster.nodes[&cluster.leader().await].group;
    let before = *group.role().borrow();
    // Sleep for longer than the election timeout.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let stayed_quiescent = cluster.nodes.values().all(|node| node.group.is_quiescent());
    let is_committed = group.propose(encode(number)).await.is_ok();
    let after = *group.role().borrow();
    stayed_quiescent && is_committed && before == after
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_group_quiesces_until_the_next_proposal() {
    let cluster = cluster().await;
    cluster.propose(0..10).await;
    // A busy machine can miss heartbeats, so allow several attempts.
    for number in 10..20 {
        if commits_after_quiescence(&cluster, number).await {
            assert!(cluster.wait_converged().await.contains(&number));
            return;
        }
    }
    panic!("after a rest the leader never takes the first proposal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quiescent_group_elects_a_new_leader_after_a_crash() {
    let mut cluster = cluster().await;
    cluster.propose(0..10).await;
    wait_all_quiescent(&cluster).await;
    let leader = cluster.leader().await;
    let disk = cluster.kill(leader);
    cluster.propose(10..20).await;
    // The group does not quiesce while a replica is down.
    assert!(cluster.nodes.values().any(|node| !node.group.is_quiescent()));
    cluster.launch(leader, disk).await;
    wait_all_quiescent(&cluster).await;
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_quiescent_leader_loses_leadership() {
    let cluster = cluster().await;
    cluster.propose(0..10).await;
    wait_all_quiescent(&cluster).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.nodes.keys().copied().filter(|id| *id != leader).collect();
    cluster.partition(&[leader]);
    let mut role = cluster.nodes[&leader].group.role();
    let deposed = role.wait_for(|role| !role.leads);
    tokio::time::timeout(TEST_TIMEOUT, deposed)
        .await
        .expect("it leads")
        .unwrap();
    cluster.propose_all_at(&others, 10..20).await;
    cluster.heal();
    wait_all_quiescent(&cluster).await;
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quiescent_group_transfers_leadership() {
    let cluster = cluster().await;
    let all: Vec<u64> = cluster.nodes.keys().copied().collect();
    cluster.propose(0..10).await;
    for to in [1, 2, 3, 1] {
        wait_all_quiescent(&cluster).await;
        cluster.transfer_leadership(&all, to).await;
        assert_eq!(cluster.leader().await, to);
    }
    wait_all_quiescent(&cluster).await;
    assert_eq!(cluster.leader().await, 1);
    assert_eq!(cluster.wait_converged().await, (0..10).collect::<Vec<_>>());
}

//! Quiescence of idle groups.

use std::time::Duration;

use mainstem_raft::Options;

use crate::cluster::{Cluster, LONG, encode};

/// Starts three nodes whose group quiesces after 100 ms.
async fn cluster() -> Cluster {
    let options = Options {
        rest_after: Duration::from_millis(100),
        ..Options::default()
    };
    Cluster::start_with(3, 0, options).await
}

/// Waits until all running replicas are quiescent.
async fn all_rest(cluster: &Cluster) {
    let rest = async {
        while !cluster.nodes.values().all(|node| node.group.rests()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, rest)
        .await
        .expect("somebody does not rest");
}

/// Whether the group stays quiescent for a while and then commits a proposal on the first attempt, under the same leader.
async fn goes_on_after_a_rest(cluster: &Cluster, number: u64) -> bool {
    all_rest(cluster).await;
    let group = &cluster.nodes[&cluster.leader().await].group;
    let before = *group.role().borrow();
    // Sleep for longer than the election timeout.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let rested = cluster.nodes.values().all(|node| node.group.rests());
    let is_taken = group.propose(encode(number)).await.is_ok();
    let after = *group.role().borrow();
    rested && is_taken && before == after
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_group_rests_until_something_is_proposed() {
    let cluster = cluster().await;
    cluster.propose(0..10).await;
    // A busy machine can miss heartbeats, so allow several attempts.
    for number in 10..20 {
        if goes_on_after_a_rest(&cluster, number).await {
            assert!(cluster.settled().await.contains(&number));
            return;
        }
    }
    panic!("after a rest the leader never takes the first proposal");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_the_leader_of_a_group_at_rest_is_killed_another_one_leads() {
    let mut cluster = cluster().await;
    cluster.propose(0..10).await;
    all_rest(&cluster).await;
    let leader = cluster.leader().await;
    let disk = cluster.kill(leader);
    cluster.propose(10..20).await;
    // The group does not quiesce while a replica is down.
    assert!(cluster.nodes.values().any(|node| !node.group.rests()));
    cluster.launch(leader, disk).await;
    all_rest(&cluster).await;
    assert_eq!(cluster.settled().await, (0..20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_at_rest_that_is_cut_off_leads_no_more() {
    let cluster = cluster().await;
    cluster.propose(0..10).await;
    all_rest(&cluster).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = cluster.nodes.keys().copied().filter(|id| *id != leader).collect();
    cluster.cut(&[leader]);
    let mut role = cluster.nodes[&leader].group.role();
    let gone = role.wait_for(|role| !role.leads);
    tokio::time::timeout(LONG, gone).await.expect("it leads").unwrap();
    cluster.propose_all_at(&others, 10..20).await;
    cluster.heal();
    all_rest(&cluster).await;
    assert_eq!(cluster.settled().await, (0..20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lead_of_a_group_at_rest_is_transferred() {
    let cluster = cluster().await;
    let all: Vec<u64> = cluster.nodes.keys().copied().collect();
    cluster.propose(0..10).await;
    for to in [1, 2, 3, 1] {
        all_rest(&cluster).await;
        cluster.transfer(&all, to).await;
        assert_eq!(cluster.leader().await, to);
    }
    all_rest(&cluster).await;
    assert_eq!(cluster.leader().await, 1);
    assert_eq!(cluster.settled().await, (0..10).collect::<Vec<_>>());
}

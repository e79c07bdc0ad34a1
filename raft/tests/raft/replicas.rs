//! Replicated groups: elections, node failures, partitions, reads and membership changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::cluster::{Cluster, GROUP, TEST_TIMEOUT, encode};
use mainstem_raft::{MemberError, Options, ProposeError, RejoinPeers};
use mainstem_storage::{Durability, GroupId, LogStore};

fn other_nodes(cluster: &Cluster, without: u64) -> Vec<u64> {
    cluster
        .nodes
        .keys()
        .copied()
        .filter(|id| *id != without)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_elected_and_all_machines_are_equal() {
    for voters in [3, 5] {
        let (cluster, replies) = loop {
            let cluster = Cluster::start(voters, 0).await;
            let group = cluster.nodes[&cluster.leader().await].group.clone();
            let proposals: Vec<_> = (0..500).map(|n| group.propose(encode(n))).collect();
            match futures_util::future::try_join_all(proposals).await {
                Ok(replies) => break (cluster, replies),
                // On a busy machine the leader may briefly lose its quorum and reject proposals. Start over.
                Err(ProposeError::NotLeader | ProposeError::Unknown) => {}
                Err(error) => panic!("{error}"),
            }
        };
        for (n, reply) in (0..).zip(replies) {
            assert_eq!(reply.downcast::<(u64, usize)>().unwrap().0, n);
        }
        assert_eq!(cluster.wait_converged().await, (0..500).collect::<Vec<_>>());
        // Leadership may have changed in the meantime.
        let leader = cluster.leader().await;
        assert!(cluster.nodes[&leader].group.leader().is_some());
        for node in cluster.nodes.values() {
            assert_eq!(node.group.members().voters, (1..=voters).collect());
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_refuses_proposals_and_appends_nothing() {
    let cluster = Cluster::start(3, 0).await;
    let leader = cluster.leader().await;
    cluster.propose(0..3).await;
    let before = cluster.wait_converged().await;
    for id in other_nodes(&cluster, leader) {
        let refused = cluster.nodes[&id].group.propose(encode(9)).await;
        assert!(matches!(refused, Err(ProposeError::NotLeader)));
    }
    assert_eq!(cluster.wait_converged().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_failover_loses_nothing() {
    let mut cluster = Cluster::start(3, 0).await;
    let mut next = 0;
    for _ in 0..4 {
        cluster.propose(next..next + 50).await;
        next += 50;
        let leader = cluster.leader().await;
        let disk = cluster.kill(leader);
        cluster.propose(next..next + 50).await;
        next += 50;
        cluster.launch(leader, disk).await;
    }
    assert_eq!(cluster.wait_converged().await, (0..next).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_acknowledges_nothing_and_rejoins() {
    let cluster = Cluster::start(3, 0).await;
    cluster.propose(0..10).await;
    let old = cluster.leader().await;
    cluster.partition(&[old]);
    let lost = cluster.nodes[&old].group.propose(encode(1000));
    let majority = other_nodes(&cluster, old);
    cluster.propose_all_at(&majority, 10..20).await;
    // The old leader may not know that it was replaced, but it cannot confirm its leadership.
    let read = tokio::time::timeout(TEST_TIMEOUT, cluster.nodes[&old].group.read_barrier());
    assert!(read.await.unwrap().is_err());
    let mut role = cluster.nodes[&old].group.role();
    role.wait_for(|role| !role.leads).await.unwrap();
    assert!(matches!(lost.await, Err(ProposeError::Unknown)));

    cluster.heal();
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_follower_catches_up_from_the_log() {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(3, 0, options).await;
    cluster.propose(0..10).await;
    let leader = cluster.leader().await;
    let follower = other_nodes(&cluster, leader)[0];
    let disk = cluster.kill(follower);
    // Snapshots are taken, but the entries that the stopped follower lacks are not purged.
    cluster.propose(10..1000).await;
    cluster.nodes[&leader].group.snapshot().await.unwrap();
    cluster.launch(follower, disk).await;
    assert_eq!(cluster.wait_converged().await, (0..1000).collect::<Vec<_>>());

    // All replicas have the entries now, so they are purged.
    cluster.propose(1000..1001).await;
    cluster.wait_converged().await;
    let is_purged = async {
        loop {
            let leader = &cluster.nodes[&cluster.leader().await];
            if leader.disk.bounds(GROUP).first >= 900 {
                return;
            }
            leader.group.snapshot().await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, is_purged)
        .await
        .expect("it is still there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_retained_for_a_stopped_node_is_limited_by_max_lag() {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        max_lag_bytes: 8 << 10,
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(3, 0, options).await;
    cluster.propose(0..10).await;
    let follower = other_nodes(&cluster, cluster.leader().await)[0];
    let disk = cluster.kill(follower);
    let mut next = 10;
    // The two remaining nodes keep committing, and both purge entries that the stopped node lacks.
    let is_purged = async {
        while cluster
            .nodes
            .values()
            .any(|node| node.disk.bounds(GROUP).first < 200)
        {
            cluster.propose(next..next + 20).await;
            next += 20;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, is_purged)
        .await
        .expect("all is kept");
    assert!(disk.bounds(GROUP).next < 100);
    cluster.launch(follower, disk).await;
    assert_eq!(cluster.wait_converged().await, (0..next).collect::<Vec<_>>());
    assert!(cluster.nodes[&follower].disk.bounds(GROUP).first >= 200);

    // The restored replica counts toward a quorum again.
    let stopped = other_nodes(&cluster, follower)[0];
    cluster.kill(stopped);
    cluster.propose(next..next + 20).await;
    assert_eq!(cluster.wait_converged().await, (0..next + 20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_read_barrier_sees_acknowledged_entries() {
    let cluster = Cluster::start(3, 0).await;
    let leader = cluster.leader().await;
    let mut read = 0;
    for n in 0..100 {
        cluster.propose([n]).await;
        for id in other_nodes(&cluster, leader) {
            let node = &cluster.nodes[&id];
            let barriers = (0..10).map(|_| node.group.read_barrier());
            let read_all = futures_util::future::join_all(barriers).await;
            // On a busy machine an election may make the barriers fail.
            if read_all.iter().any(Result::is_ok) {
                assert!(node.machine.numbers().contains(&n));
                read += 1;
            }
        }
    }
    assert!(read > 100, "{read}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred() {
    let cluster = Cluster::start(3, 0).await;
    cluster.propose(0..10).await;
    let leader = cluster.leader().await;
    let to = other_nodes(&cluster, leader)[0];
    cluster.transfer_leadership(&[1, 2, 3], to).await;
    if !cluster.nodes[&leader].group.is_leader() {
        assert_eq!(
            cluster.nodes[&leader].group.transfer_leader(to).await,
            Err(MemberError::NotLeader)
        );
    }
    cluster.propose(10..20).await;
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_is_added_and_becomes_a_voter() {
    let mut cluster = Cluster::start(3, 1).await;
    cluster.propose(0..100).await;
    cluster.add_learner(&[1, 2, 3], 4).await;
    let leader = cluster.wait_leader_among(&[1, 2, 3]).await;
    assert_eq!(
        cluster.nodes[&leader].group.members().learners,
        BTreeSet::from([4])
    );
    cluster.wait_caught_up(&[1, 2, 3], 4).await;
    let stopped = other_nodes(&cluster, leader)[0];
    let voters: BTreeSet<u64> = (1..=4).filter(|id| *id != stopped).collect();
    cluster.set_members(&[1, 2, 3], voters.clone()).await;
    cluster.kill(stopped);
    let left: Vec<u64> = voters.iter().copied().collect();
    let group = cluster.nodes[&cluster.wait_leader_among(&left).await]
        .group
        .clone();
    assert_eq!(group.members().voters, voters);
    assert_eq!(group.members().addresses[&4], "there");
    cluster.propose(100..110).await;
    assert_eq!(cluster.wait_converged().await, (0..110).collect::<Vec<_>>());
    let refused = group.set_members(BTreeSet::from([1, 2, 99])).await;
    assert!(matches!(
        refused,
        Err(MemberError::Refused(_) | MemberError::NotLeader)
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_cluster_restart_loses_nothing() {
    let mut cluster = Cluster::start(3, 0).await;
    let mut next = 0;
    for round in 0..3 {
        cluster.propose(next..next + 30).await;
        next += 30;
        let mut disks = Vec::new();
        for id in 1..=3 {
            // In one round, all nodes crash instead of shutting down.
            let disk = if round == 1 {
                cluster.kill(id)
            } else {
                cluster.stop(id).await
            };
            disks.push((id, disk));
        }
        for (id, disk) in disks {
            cluster.launch(id, disk).await;
        }
    }
    assert_eq!(cluster.wait_converged().await, (0..next).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_replica_continues_as_a_forced_single_voter() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.propose(0..50).await;
    cluster.wait_converged().await;
    cluster.kill(1);
    cluster.kill(2);
    let disk = cluster.stop(3).await;
    let log: Arc<dyn LogStore> = Arc::new(disk.clone());
    let next_index = mainstem_raft::force_single_voter(&log, GROUP, Durability::Synced, 3)
        .await
        .unwrap();
    assert!(next_index.is_some_and(|next| next > 50), "{next_index:?}");
    let unknown = GroupId(GROUP.0 + 1);
    let none = mainstem_raft::force_single_voter(&log, unknown, Durability::Synced, 3)
        .await
        .unwrap();
    assert_eq!(none, None);
    cluster.launch(3, disk).await;
    cluster.propose(50..60).await;
    assert_eq!(cluster.wait_converged().await, (0..60).collect::<Vec<_>>());
    assert_eq!(cluster.nodes[&3].group.members().voters, BTreeSet::from([3]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_in_memory_replica_catches_up_without_new_proposals() {
    let mut cluster = Cluster::start_in_memory(3, 0).await;
    cluster.propose(0..20).await;
    cluster.wait_converged().await;
    let follower = other_nodes(&cluster, cluster.leader().await)[0];
    for _ in 0..3 {
        let disk = cluster.kill(follower);
        cluster.launch(follower, disk).await;
        assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
    }
}

/// The restarted followers cannot campaign before they have the leader's log, and a leader sends nothing during a transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_recovers_from_a_failed_leadership_transfer() {
    let mut cluster = Cluster::start_in_memory(3, 0).await;
    cluster.propose(0..20).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    let restarted = other_nodes(&cluster, leader);
    let disks: Vec<_> = restarted.iter().map(|id| (*id, cluster.kill(*id))).collect();
    let transfer = cluster.nodes[&leader].group.transfer_leader(restarted[0]).await;
    assert!(transfer.is_err());
    for (id, disk) in disks {
        cluster.launch(id, disk).await;
    }
    cluster.propose(20..40).await;
    assert_eq!(cluster.wait_converged().await, (0..40).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_to_self_is_a_no_op() {
    let cluster = Cluster::start(1, 0).await;
    cluster.propose(0..5).await;
    let group = &cluster.nodes[&1].group;
    assert_eq!(group.transfer_leader(1).await, Ok(()));
    assert!(group.propose(encode(5)).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_memory_replica_rejoins_through_the_current_members() {
    let mut cluster = Cluster::start_in_memory(3, 1).await;
    cluster.kill(4);
    cluster.propose(0..20).await;
    cluster.wait_converged().await;
    let current = cluster.members();
    let follower = other_nodes(&cluster, cluster.leader().await)[0];
    // The restarted node's member list includes a permanently removed node and lacks its replacement.
    let stays = other_nodes(&cluster, follower)[0];
    cluster.set_voters([follower, stays, 4].into());
    let disk = cluster.kill(follower);
    cluster.launch(follower, disk).await;
    cluster.nodes[&follower].group.set_rejoin_peers(RejoinPeers {
        voter_sets: vec![current.keys().copied().collect()],
        initial_voters: current,
    });
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

/// The last intact replica crashes after reporting its log position to the others, but before replicating the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_memory_group_restarts_empty_when_its_log_is_lost() {
    let mut cluster = Cluster::start_in_memory(3, 0).await;
    cluster.propose(0..20).await;
    cluster.wait_converged().await;
    // Pick a follower, which cannot replicate its log until it is elected.
    let intact = other_nodes(&cluster, cluster.leader().await)[0];
    let restarted = other_nodes(&cluster, intact);
    let disks: Vec<_> = restarted.iter().map(|id| (*id, cluster.kill(*id))).collect();
    for (id, disk) in disks {
        cluster.launch(id, disk).await;
    }
    for id in &restarted {
        let mut role = cluster.nodes[id].group.role();
        let vote_adopted = role.wait_for(|role| role.term > 0);
        tokio::time::timeout(TEST_TIMEOUT, vote_adopted)
            .await
            .unwrap()
            .unwrap();
    }
    let disk = cluster.kill(intact);
    cluster.launch(intact, disk).await;
    let has_leader = async {
        while !cluster
            .nodes
            .values()
            .any(|node| node.group.role().borrow().leads)
        {
            for id in 1..=3 {
                if cluster.nodes[&id].group.is_lost() {
                    cluster.reopen_replica(id).await;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, has_leader)
        .await
        .expect("it waits for ever");
    cluster.propose(20..40).await;
    let numbers = cluster.wait_converged().await;
    // On a busy machine the intact replica may have been elected before it crashed. Entries that it replicated then survive.
    let (old, new) = numbers.split_at(numbers.len().saturating_sub(20));
    assert_eq!(new, (20..40).collect::<Vec<_>>());
    assert!(old.iter().copied().eq(0..old.len() as u64), "{old:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_acknowledged_or_read() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.propose(0..5).await;
    let leader = cluster.leader().await;
    let stopped = other_nodes(&cluster, leader);
    let mut disks = Vec::new();
    // A killed node could still answer a heartbeat while its tasks end.
    for id in stopped {
        disks.push((id, cluster.stop(id).await));
    }
    let outcome = cluster.nodes[&leader].group.propose(encode(5));
    let read = cluster.nodes[&leader].group.read_barrier();
    assert!(tokio::time::timeout(TEST_TIMEOUT, read).await.unwrap().is_err());
    for (id, disk) in disks {
        cluster.launch(id, disk).await;
    }
    // The proposal reached a leader that later regained its quorum, so it may or may not be committed. If it was acknowledged,
    // it must be.
    let was_acknowledged = outcome.await.is_ok();
    let numbers = cluster.wait_converged().await;
    assert_eq!(numbers[..5], [0, 1, 2, 3, 4]);
    assert!(!was_acknowledged || numbers.contains(&5));
}

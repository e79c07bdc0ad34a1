//! Clusters in simulated time, without real sockets, disks or sleeps.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use mainstem_raft::{MemberError, Options};
use mainstem_storage::LogStore;
use tokio::time::Instant;

use crate::cluster::{Cluster, GROUP, Simulated, TEST_TIMEOUT};
use crate::sim::net::Net;

const MS: Duration = Duration::from_millis(1);

async fn three_nodes(seed: u64, delay: Duration) -> Cluster {
    let simulated = Simulated {
        net: Net::new(delay),
        fsync_latency: MS,
        seed,
    };
    Cluster::simulate(3, Options::default(), simulated).await
}

/// Kills the leader ten times. Returns each leader and the time at which it was killed.
async fn kill_leaders(seed: u64) -> Vec<(u64, Duration)> {
    let began = Instant::now();
    let mut cluster = three_nodes(seed, MS).await;
    let mut killed = Vec::new();
    let mut next = 0;
    for _ in 0..10 {
        cluster.propose(next..next + 10).await;
        let leader = cluster.leader().await;
        killed.push((leader, began.elapsed()));
        let disk = cluster.kill(leader);
        cluster.propose(next + 10..next + 20).await;
        cluster.launch(leader, disk).await;
        next += 20;
    }
    assert_eq!(cluster.wait_converged().await, (0..next).collect::<Vec<_>>());
    for id in [1, 2, 3] {
        cluster.stop(id).await;
    }
    killed
}

#[tokio::test(start_paused = true)]
async fn the_same_seed_gives_the_same_history() {
    let began = Instant::now();
    let mut histories = Vec::new();
    for seed in [1, 1, 2, 3] {
        histories.push(kill_leaders(seed).await);
        // Timers are aligned to 60 ms across the process, so start each run at the same phase.
        let next = (began.elapsed().as_secs() + 1).next_multiple_of(3);
        tokio::time::sleep_until(began + Duration::from_secs(next)).await;
    }
    assert_eq!(histories[0], histories[1]);
    assert!(histories[2..].iter().any(|history| *history != histories[0]));
}

/// Every initial voter campaigns when it starts. Depending on the latencies, a late one deposes the first leader and cannot win
/// itself, so the group has to wait for the followers' leases to end.
#[tokio::test(start_paused = true)]
async fn new_group_commits_within_two_seconds() {
    for voters in [3, 5] {
        for (delay, fsync_latency) in [(1, 1), (1, 4), (3, 1), (3, 4)] {
            let simulated = Simulated {
                net: Net::new(delay * MS),
                fsync_latency: fsync_latency * MS,
                seed: 1,
            };
            let mut cluster = Cluster::simulate(voters, Options::default(), simulated).await;
            let started = Instant::now();
            cluster.propose(0..10).await;
            let elapsed = started.elapsed();
            assert!(
                elapsed < 2000 * MS,
                "{voters} voters, delay {delay} ms, fsync {fsync_latency} ms: {elapsed:?}"
            );
            for id in 1..=voters {
                cluster.stop(id).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_commits_over_high_latency_links() {
    let cluster = three_nodes(1, 200 * MS).await;
    cluster.propose(0..20).await;
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

/// Models an operator's transfer to one node racing with an automatic transfer to another.
#[tokio::test(start_paused = true)]
async fn transfer_returns_when_a_third_node_becomes_leader() {
    let cluster = three_nodes(1, MS).await;
    cluster.propose(0..10).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    let group = &cluster.nodes[&leader].group;
    let started = Instant::now();
    let (first, second) = tokio::join!(group.transfer_leader(leader % 3 + 1), async {
        tokio::time::sleep(MS).await;
        group.transfer_leader((leader + 1) % 3 + 1).await
    });
    assert!(first.is_ok() || second.is_ok(), "{first:?}, {second:?}");
    assert!(started.elapsed() < 100 * MS, "{:?}", started.elapsed());
}

/// The voters still hold the lease of the outgoing leader, which the target's vote request must override.
#[tokio::test(start_paused = true)]
async fn transfer_takes_one_term_and_no_timeout() {
    let cluster = three_nodes(1, MS).await;
    cluster.propose(0..10).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    let to = leader % 3 + 1;
    // Only the outgoing leader's own vote completes the quorum.
    cluster.partition(&[to % 3 + 1]);
    let group = &cluster.nodes[&leader].group;
    let term = group.role().borrow().term;
    let started = Instant::now();
    assert_eq!(group.transfer_leader(to).await, Ok(()));
    assert!(started.elapsed() < 100 * MS, "{:?}", started.elapsed());
    assert_eq!(group.role().borrow().term, term + 1);
}

/// The outgoing leader or the third node wins the election that follows, depending on the seed.
#[tokio::test(start_paused = true)]
async fn transfer_to_a_dead_node_ends_with_the_next_election() {
    for seed in 1..=8 {
        let mut cluster = three_nodes(seed, MS).await;
        cluster.propose(0..10).await;
        cluster.wait_converged().await;
        let leader = cluster.leader().await;
        let dead = leader % 3 + 1;
        cluster.kill(dead);
        let group = &cluster.nodes[&leader].group;
        let started = Instant::now();
        let error = group.transfer_leader(dead).await.unwrap_err();
        assert!(
            started.elapsed() < 2000 * MS,
            "seed {seed}: {:?}",
            started.elapsed()
        );
        let still_leads = group.role().borrow().leader == Some(leader);
        assert_eq!(
            matches!(error, MemberError::Refused(_)),
            still_leads,
            "seed {seed}: {error}"
        );
        cluster.propose(10..20).await;
        assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
    }
}

/// The entries commit together, and exceed what may wait in memory to be applied.
#[tokio::test(start_paused = true)]
async fn large_backlog_is_applied_with_its_data() {
    let simulated = Simulated {
        net: Net::new(MS),
        fsync_latency: MS,
        seed: 1,
    };
    let cluster = Cluster::simulate(1, Options::default(), simulated).await;
    let group = &cluster.nodes[&cluster.leader().await].group;
    let proposals = (0..40_u64).map(|number| {
        let mut data = number.to_le_bytes().to_vec();
        data.resize(1 << 20, 0);
        group.propose(Bytes::from(data))
    });
    try_join_all(proposals.collect::<Vec<_>>()).await.unwrap();
    assert_eq!(cluster.wait_converged().await, (0..40).collect::<Vec<_>>());
}

/// The followers keep receiving heartbeats, but their responses arrive too late to count.
#[tokio::test(start_paused = true)]
async fn a_leader_that_becomes_slow_to_reach_does_not_stop_the_others() {
    for delay in [300 * MS, 600 * MS, 900 * MS, 2000 * MS] {
        let cluster = three_nodes(1, MS).await;
        cluster.propose(0..10).await;
        cluster.wait_converged().await;
        let slow = cluster.leader().await;
        cluster.slow_down(slow, delay);
        cluster.propose(10..20).await;
        let leader = cluster.leader().await;
        // The slow node must not appear responsive, or leadership would be transferred back to it.
        assert!(
            leader == slow || !cluster.nodes[&leader].group.is_responsive(slow),
            "{delay:?}"
        );
    }
}

/// The followers receive heartbeats, and any other leader would have to wait for their disks too.
#[tokio::test(start_paused = true)]
async fn leader_keeps_its_term_while_follower_disks_stall() {
    let cluster = three_nodes(1, MS).await;
    cluster.propose(0..10).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[&leader].group.role().borrow().term;
    let set_sync = |sync| {
        let others = cluster.nodes.values().filter(|node| node.id != leader);
        others.for_each(|node| node.disk.set_fsync_latency(sync));
    };
    set_sync(Duration::from_secs(8));
    let began = Instant::now();
    cluster.propose([10]).await;
    assert!(began.elapsed() > Duration::from_secs(7));
    set_sync(MS);
    cluster.propose(11..20).await;
    let role = *cluster.nodes[&leader].group.role().borrow();
    assert_eq!((role.leads, role.term), (true, term));
    assert_eq!(cluster.wait_converged().await, (0..20).collect::<Vec<_>>());
}

/// A leader postpones a purge until its next attempt to reach an absent follower. Some of these handovers fall in between.
#[tokio::test(start_paused = true)]
async fn former_leader_completes_a_postponed_purge() {
    for delay_ms in (0..2500).step_by(100) {
        let options = Options {
            snapshot_bytes: 128,
            max_lag_bytes: 256,
            ..Options::default()
        };
        let simulated = Simulated {
            net: Net::new(MS),
            fsync_latency: MS,
            seed: 1,
        };
        let mut cluster = Cluster::simulate(3, options, simulated).await;
        cluster.transfer_leadership(&[1, 2, 3], 1).await;
        cluster.kill(3);
        cluster.propose_all_at(&[1, 2], 0..50).await;
        tokio::time::sleep(delay_ms * MS).await;
        cluster.transfer_leadership(&[1, 2], 2).await;
        let purged = async {
            while cluster.nodes[&1].disk.bounds(GROUP).first < 50 {
                tokio::time::sleep(100 * MS).await;
            }
        };
        let outcome = tokio::time::timeout(TEST_TIMEOUT, purged).await;
        assert!(outcome.is_ok(), "no purge after a handover at {delay_ms} ms");
        for id in [1, 2] {
            cluster.stop(id).await;
        }
    }
}

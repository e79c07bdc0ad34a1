//! Nodes whose disks hang or are slow, in simulated time.

use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::{Eligibility, Options};
use mainstem_storage::LogStore;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Simulated, encode};
use crate::sim::net::Net;

/// Longer than it takes to detect a stall or a recovery, and to tell the peers.
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// Returns a cluster that uses this format, its leader and the followers.
async fn start(format_version: u32) -> (Cluster, u64, Vec<u64>) {
    let simulated = Simulated {
        net: Net::new(Duration::from_millis(1)),
        fsync_latency: Duration::from_millis(1),
        seed: 1,
    };
    let cluster = Cluster::simulate(3, Options::default(), simulated).await;
    for node in cluster.nodes.values() {
        node.transport.require_format_version(format_version);
    }
    cluster.propose(0..3).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    (cluster, leader, (1..=3).filter(|id| *id != leader).collect())
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_hung_disk_transfers_its_group_and_recovers() {
    let (cluster, leader, followers) = start(8).await;
    let hung = &cluster.nodes[&leader];
    hung.disk.set_hung(true);
    cluster.propose(3..4).await;
    sleep(SETTLE_TIME).await;
    assert!(hung.groups.is_disk_stalled());
    for node in cluster.nodes.values() {
        assert_eq!(node.groups.eligibility(leader), Eligibility::Stalled);
        assert_eq!(hung.groups.has_working_disk(node.id), node.id != leader);
    }

    let group = hung.group.clone();
    let to = followers[0];
    tokio::spawn(async move { group.transfer_leader(to).await });
    assert_eq!(cluster.wait_leader_among(&followers).await, to);
    assert!(!hung.group.has_lease());
    cluster.propose_all_at(&followers, 4..6).await;
    assert!(hung.group.read_barrier().await.is_err());

    hung.disk.set_hung(false);
    sleep(SETTLE_TIME).await;
    for node in cluster.nodes.values() {
        assert_eq!(node.groups.eligibility(leader), Eligibility::Eligible);
    }
    assert_eq!(cluster.wait_converged().await, [0, 1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn slow_peers_are_no_successors_and_the_leader_stays() {
    for peer_latency in [1, 8].map(Duration::from_secs) {
        let (cluster, leader, followers) = start(8).await;
        let slow = &cluster.nodes[&leader];
        let term = slow.group.role().borrow().term;
        slow.disk.set_fsync_latency(Duration::from_secs(8));
        for id in &followers {
            cluster.nodes[id].disk.set_fsync_latency(peer_latency);
        }
        drop(slow.group.propose(encode(3)));
        sleep(SETTLE_TIME).await;
        for _ in 0..30 {
            assert_eq!(slow.groups.eligibility(leader), Eligibility::Stalled);
            assert!(!followers.iter().any(|id| slow.groups.has_working_disk(*id)));
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(slow.group.role().borrow().term, term);
        assert_eq!(slow.machine.numbers(), [0, 1, 2, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn format_7_peers_get_no_notice() {
    let (cluster, leader, followers) = start(7).await;
    let hung = &cluster.nodes[&leader];
    hung.disk.set_hung(true);
    cluster.propose(3..4).await;
    sleep(SETTLE_TIME).await;
    assert!(hung.groups.is_disk_stalled());
    let peer = &cluster.nodes[&followers[0]];
    assert_eq!(peer.groups.eligibility(leader), Eligibility::Eligible);
}

#[tokio::test(start_paused = true)]
async fn a_leader_does_not_outrun_its_hung_disk() {
    const MIB: usize = 1 << 20;
    let (cluster, leader, _) = start(8).await;
    let hung = &cluster.nodes[&leader];
    hung.disk.set_hung(true);
    for number in 3..60 {
        let mut entry = encode(number).to_vec();
        entry.resize(MIB, 0);
        if timeout(SETTLE_TIME, hung.group.propose(Bytes::from(entry)))
            .await
            .is_err()
        {
            break;
        }
    }
    assert_eq!(hung.disk.unwritten_bytes() / MIB as u64, 33);
}

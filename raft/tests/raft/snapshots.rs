//! Snapshot transfer to replicas whose next entry has been purged.

use std::collections::BTreeSet;

use crate::cluster::{Cluster, GROUP, TEST_TIMEOUT};
use crate::sim::Disk;
use mainstem_raft::{Options, StartError};
use mainstem_storage::{LogStore, Note};

/// Starts three voters with almost fully purged logs, and a fourth node that waits to be added.
async fn cluster_with_purged_logs() -> Cluster {
    cluster_with_purged_logs_and_options(Options::default()).await
}

async fn cluster_with_purged_logs_and_options(options: Options) -> Cluster {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        ..options
    };
    let cluster = Cluster::start_with(3, 1, options).await;
    cluster.propose_all_at(&[1, 2, 3], 0..300).await;
    for id in 1..=3 {
        let node = &cluster.nodes[&id];
        while node.disk.bounds(GROUP).first < 250 {
            node.group.snapshot().await.unwrap();
            // Followers learn the retention floor from the next heartbeat.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_gets_the_state_and_its_entries() {
    let mut cluster = cluster_with_purged_logs().await;
    cluster.add_learner(&[1, 2, 3], 4).await;
    cluster.wait_caught_up(&[1, 2, 3], 4).await;
    cluster.propose_all_at(&[1, 2, 3], 300..320).await;
    assert_eq!(cluster.wait_converged().await, (0..320).collect::<Vec<_>>());
    let leader = cluster.wait_leader_among(&[1, 2, 3]).await;
    let old = &cluster.nodes[&leader].disk;
    let new = &cluster.nodes[&4].disk;
    assert!(new.bounds(GROUP).first > 200);
    for index in 1..new.bounds(GROUP).first {
        assert_eq!(old.get(GROUP, index).unwrap(), new.get(GROUP, index).unwrap());
    }

    // The new replica works as a voter and as the leader.
    let removed = (1..=3).find(|id| *id != leader).unwrap();
    cluster
        .set_members(&[1, 2, 3], (1..=4).filter(|id| *id != removed).collect())
        .await;
    cluster.kill(removed);
    let left: Vec<u64> = (1..=4).filter(|id| *id != removed).collect();
    cluster.transfer_leadership(&left, 4).await;
    let disk = cluster.stop(4).await;
    cluster.launch(4, disk).await;
    cluster.propose(320..330).await;
    assert_eq!(cluster.wait_converged().await, (0..330).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_installation_survives_a_crash() {
    let mut cluster = cluster_with_purged_logs().await;
    let others = [1, 2, 3];
    for steps in [1, 5, 9, 14, 20, 27, 35, 44, 60] {
        // Reset the membership before wiping the node, or the leader would assume that it still has its log.
        cluster.set_members(&others, BTreeSet::from(others)).await;
        cluster.kill(4);
        let disk = Disk::new();
        cluster.launch(4, disk.clone()).await;
        disk.crash_after(steps);
        cluster.add_learner(&others, 4).await;
        tokio::select! {
            () = wait_crashed(&disk) => {}
            () = cluster.wait_caught_up(&others, 4) => {}
        }
        let image = cluster.kill(4);
        cluster.launch(4, image).await;
        cluster.wait_caught_up(&others, 4).await;
        assert_eq!(cluster.wait_converged().await, (0..300).collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_transfer_needs_only_one_snapshot_despite_writes() {
    let options = Options {
        snapshot_send_bytes_per_s: 2000,
        max_lag_bytes: 4 << 10,
        ..Options::default()
    };
    let cluster = cluster_with_purged_logs_and_options(options).await;
    let others = [1, 2, 3];
    cluster.add_learner(&others, 4).await;
    let disk = cluster.nodes[&4].disk.clone();
    let started = async {
        while disk.row_count() == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, started)
        .await
        .expect("no snapshot comes");
    // Write far more than `max_lag_bytes` during the transfer.
    let leader = &cluster.nodes[&cluster.wait_leader_among(&others).await];
    let end = leader.disk.bounds(GROUP).next;
    let term = leader.group.role().borrow().term;
    let mut next = 300;
    while disk.bounds(GROUP).first == 0 {
        cluster.propose_all_at(&others, next..next + 20).await;
        next += 20;
    }
    cluster.wait_caught_up(&others, 4).await;
    assert_eq!(cluster.wait_converged().await, (0..next).collect::<Vec<_>>());
    // Count restored entries. The log's first index proves nothing, because the replica also purges after its own snapshots.
    let restored = disk.restored().len() as u64;
    // On a busy machine a newly elected leader may send a second snapshot.
    let is_elected = leader.group.role().borrow().term > term;
    assert!(
        restored <= end || is_elected,
        "it got another snapshot: {restored}, {end}"
    );
}

/// The last snapshot covers all applied entries, and no further writes trigger another one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_group_purges_retained_log_after_a_follower_catches_up() {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(3, 0, options).await;
    cluster.propose(0..10).await;
    cluster.wait_converged().await;
    let leader = cluster.leader().await;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    let stay: Vec<u64> = (1..=3).filter(|id| *id != follower).collect();
    let disk = cluster.kill(follower);
    cluster.propose_all_at(&stay, 10..300).await;
    cluster.wait_idle().await;
    for id in &stay {
        cluster.nodes[id].group.snapshot().await.unwrap();
    }
    cluster.launch(follower, disk).await;
    cluster.wait_caught_up(&stay, follower).await;
    let purged = async {
        while stay
            .iter()
            .any(|id| cluster.nodes[id].disk.bounds(GROUP).first < 200)
        {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, purged)
        .await
        .expect("the log is kept for nobody");
}

const VOTERS: [u64; 3] = [1, 2, 3];

/// Returns a three-voter cluster, and the disk and next index of a stopped learner whose next entry has been purged.
async fn cluster_with_stale_learner() -> (Cluster, Disk, u64) {
    let options = Options {
        dirty_bytes: 512,
        snapshot_bytes: 1024,
        max_lag_bytes: 1 << 10,
        ..Options::default()
    };
    let mut cluster = Cluster::start_with(3, 1, options).await;
    cluster.propose_all_at(&VOTERS, 0..100).await;
    cluster.add_learner(&VOTERS, 4).await;
    cluster.wait_caught_up(&VOTERS, 4).await;
    cluster.wait_converged().await;
    let disk = cluster.stop(4).await;
    let next = disk.bounds(GROUP).next;
    cluster.propose_all_at(&VOTERS, 100..300).await;
    for id in VOTERS {
        let node = &cluster.nodes[&id];
        while node.disk.bounds(GROUP).first <= next + 50 {
            node.group.snapshot().await.unwrap();
            // The lag check that abandons the replica runs once per second.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    }
    (cluster, disk, next)
}

async fn wait_crashed(disk: &Disk) {
    let crashed = async {
        while !disk.has_crashed() {
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, crashed)
        .await
        .expect("nothing crashes");
}

/// Waits for a node to catch up, and asserts that its state and log equal the leader's.
async fn assert_caught_up(cluster: &Cluster, id: u64) {
    cluster.wait_caught_up(&VOTERS, id).await;
    assert_eq!(cluster.wait_converged().await, (0..300).collect::<Vec<_>>());
    let leader = cluster.wait_leader_among(&VOTERS).await;
    let old = &cluster.nodes[&leader].disk;
    let new = &cluster.nodes[&id].disk;
    for index in 0..new.bounds(GROUP).next {
        assert_eq!(old.get(GROUP, index).unwrap(), new.get(GROUP, index).unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incremental_snapshot_sends_only_missing_entries() {
    let (mut cluster, disk, next) = cluster_with_stale_learner().await;
    cluster.launch(4, disk).await;
    assert_caught_up(&cluster, 4).await;
    let disk = &cluster.nodes[&4].disk;
    let restored = disk.restored();
    assert_eq!(restored, (next..disk.bounds(GROUP).first).collect::<Vec<_>>());
    let disk = cluster.stop(4).await;
    cluster.launch(4, disk).await;
    assert_caught_up(&cluster, 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lossy_replica_gets_a_full_snapshot() {
    let (mut cluster, disk, _) = cluster_with_stale_learner().await;
    let (done, marked) = tokio::sync::oneshot::channel();
    let callback = Box::new(|result| done.send(result).unwrap());
    disk.set_note(GROUP, Note::Lossy, "lost".into(), callback);
    marked.await.unwrap().unwrap();
    cluster.launch(4, disk).await;
    assert_caught_up(&cluster, 4).await;
    let disk = &cluster.nodes[&4].disk;
    let restored = disk.restored();
    assert_eq!(restored, (0..disk.bounds(GROUP).first).collect::<Vec<_>>());
    assert_eq!(disk.note(GROUP, Note::Lossy).unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incremental_snapshot_survives_a_crash() {
    let (mut cluster, behind, next) = cluster_with_stale_learner().await;
    for steps in (1..60).step_by(2) {
        // Remove the learner first. A leader that remembers its position would treat the older disk as a rollback.
        cluster.remove_learner(&VOTERS, 4).await;
        let disk = Disk::from(behind.crash((100, 100)));
        cluster.launch(4, disk.clone()).await;
        disk.crash_after(steps);
        cluster.add_learner(&VOTERS, 4).await;
        tokio::select! {
            () = wait_crashed(&disk) => {}
            () = cluster.wait_caught_up(&VOTERS, 4) => {}
        }
        let image = cluster.kill(4);
        cluster.launch(4, image).await;
        assert_caught_up(&cluster, 4).await;
        let restored = cluster.nodes[&4].disk.restored();
        assert!(
            restored.iter().all(|index| *index >= next),
            "{steps}: {restored:?}"
        );
        cluster.kill(4);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_to_the_middle_of_an_installation_is_detected() {
    let (mut cluster, disk, _) = cluster_with_stale_learner().await;
    disk.crash_after_note(Note::Installing);
    cluster.launch(4, disk.clone()).await;
    wait_crashed(&disk).await;
    let disk = cluster.kill(4);
    let old = disk.durable_image();
    cluster.launch(4, disk).await;
    assert_caught_up(&cluster, 4).await;
    for number in 300..310 {
        cluster.propose_all_at(&VOTERS, [number]).await;
        cluster.wait_caught_up(&VOTERS, 4).await;
        cluster.kill(4);
        match cluster.try_launch(4, Disk::from(old.clone())).await {
            Err(StartError::RolledBack { .. }) => return,
            Err(error) => panic!("{error}"),
            // On a busy machine a newly elected leader may not know the node's position. Retry.
            Ok(()) => {}
        }
    }
    panic!("nobody ever notices");
}

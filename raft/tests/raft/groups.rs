//! Standalone groups: proposal order, replies, errors and restarts.

use std::sync::Arc;
use std::time::Duration;

use crate::sim::Disk;
use crate::sim::list_machine::ListMachine;
use bytes::Bytes;
use mainstem_raft::{Group, Groups, Options, ProposeError, StartError};
use mainstem_storage::{Durability, GroupId, LogStore, Note, StateStore, StorageError};

const GROUP: GroupId = GroupId(7);

fn groups(disk: &Disk) -> Arc<Groups> {
    let options = Options {
        node_id: 1,
        dirty_bytes: 64,
        snapshot_bytes: 256,
        ..Options::default()
    };
    Groups::new(Arc::new(disk.clone()), Arc::new(disk.clone()), options, None).unwrap()
}

async fn start(disk: &Disk, durability: Durability) -> Result<(Arc<Group>, Arc<ListMachine>), StartError> {
    let pending = groups(disk).open(GROUP, durability)?;
    let machine = ListMachine::open(GROUP, disk);
    Ok((pending.start(machine.clone()).await?, machine))
}

fn encode_number(n: u64) -> Bytes {
    Bytes::copy_from_slice(&n.to_le_bytes())
}

#[tokio::test]
async fn proposals_take_effect_in_the_order_of_the_calls() {
    let (group, machine) = start(&Disk::new(), Durability::Synced).await.unwrap();
    let waiting: Vec<_> = (0..500).map(|n| group.propose(encode_number(n))).collect();
    for (n, proposal) in waiting.into_iter().enumerate() {
        let reply = proposal.await.unwrap().downcast::<(u64, usize)>().unwrap();
        assert_eq!(*reply, (n as u64, n + 1));
    }
    assert_eq!(machine.numbers(), (0..500).collect::<Vec<_>>());
    assert!(group.is_leader());
}

#[tokio::test]
async fn dropped_proposal_still_takes_effect() {
    let (group, machine) = start(&Disk::new(), Durability::Synced).await.unwrap();
    drop(group.propose(encode_number(1)));
    group.propose(encode_number(2)).await.unwrap();
    assert_eq!(machine.numbers(), [1, 2]);
}

#[tokio::test]
async fn acknowledged_entries_survive_a_restart() {
    for durability in [Durability::Synced, Durability::Async] {
        let disk = Disk::new();
        for round in 0..4 {
            let (group, machine) = start(&disk, durability).await.unwrap();
            assert_eq!(machine.numbers(), (0..round * 50).collect::<Vec<_>>());
            for n in 0..50 {
                group.propose(encode_number(round * 50 + n)).await.unwrap();
            }
            group.shutdown().await;
            assert!(matches!(
                group.propose(encode_number(0)).await,
                Err(ProposeError::Stopped)
            ));
        }
    }
}

#[tokio::test]
async fn a_memory_group_starts_empty() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Memory).await.unwrap();
    for n in 0..100 {
        group.propose(encode_number(n)).await.unwrap();
    }
    group.snapshot().await.unwrap();
    group.shutdown().await;
    // The in-memory log is lost with the process, but its rows may survive.
    let disk = Disk::from(disk.crash((0, 100)));
    assert!(disk.row_count() > 0);
    let (group, machine) = start(&disk, Durability::Memory).await.unwrap();
    assert!(machine.numbers().is_empty());
    group.propose(encode_number(1)).await.unwrap();
    assert_eq!(machine.numbers(), [1]);
}

#[tokio::test]
async fn group_restarts_from_a_fully_purged_log() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Synced).await.unwrap();
    for n in 0..10 {
        group.propose(encode_number(n)).await.unwrap();
    }
    group.snapshot().await.unwrap();
    group.snapshot().await.unwrap();
    let bounds = disk.bounds(GROUP);
    assert_eq!(bounds.first, bounds.next);
    group.shutdown().await;
    let (group, machine) = start(&disk, Durability::Synced).await.unwrap();
    group.propose(encode_number(10)).await.unwrap();
    assert_eq!(machine.numbers(), (0..=10).collect::<Vec<_>>());
}

#[tokio::test]
async fn snapshots_are_taken_automatically() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Synced).await.unwrap();
    for n in 0..200 {
        group.propose(encode_number(n)).await.unwrap();
    }
    // Keep proposing until the snapshot finishes, which can take a while on a busy machine.
    let purged = async {
        while disk.bounds(GROUP).first == 0 {
            group.propose(encode_number(200)).await.unwrap();
        }
    };
    let purged = tokio::time::timeout(Duration::from_secs(60), purged).await;
    assert!(purged.is_ok(), "{:?}", disk.bounds(GROUP));
}

#[tokio::test]
async fn concurrent_snapshot_requests_all_complete() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Synced).await.unwrap();
    for n in 0..20 {
        drop(group.propose(encode_number(n)));
        let (first, second) = tokio::join!(group.snapshot(), group.snapshot());
        first.and(second).unwrap();
    }
}

#[tokio::test]
async fn corrupt_log_entry_fails_the_start() {
    for round in 1..20 {
        let disk = Disk::new();
        let (group, _) = start(&disk, Durability::Synced).await.unwrap();
        for n in 0..20 {
            group.propose(encode_number(n)).await.unwrap();
        }
        let disk = Disk::from(disk.crash((100, 0)));
        let bounds = disk.bounds(GROUP);
        disk.damage(bounds.first + round % (bounds.next - bounds.first));
        assert!(start(&disk, Durability::Synced).await.is_err());
    }
}

#[tokio::test]
async fn full_disk_is_reported_but_proposals_are_accepted() {
    let disk = Disk::new();
    let (group, machine) = start(&disk, Durability::Synced).await.unwrap();
    disk.set_full(Some(StorageError::Full {
        free_bytes: 1,
        min_free_bytes: 2,
    }));
    assert!(matches!(group.is_full(), Some(StorageError::Full { .. })));
    group.propose(encode_number(1)).await.unwrap();
    disk.set_full(None);
    assert!(group.is_full().is_none());
    group.propose(encode_number(2)).await.unwrap();
    assert_eq!(machine.numbers(), [1, 2]);
}

#[tokio::test]
async fn failed_checkpoint_does_not_advance_the_applied_index() {
    let disk = Disk::new();
    let (group, machine) = start(&disk, Durability::Synced).await.unwrap();
    group.propose(encode_number(1)).await.unwrap();
    machine.fail_checkpoints(true);
    assert!(group.checkpoint().await.is_err());
    drop((group, machine));
    // The failed checkpoint wrote nothing, so the entry is replayed.
    let disk = Disk::from(disk.crash((100, 100)));
    let (_, machine) = start(&disk, Durability::Synced).await.unwrap();
    assert_eq!(machine.numbers(), [1]);
}

#[tokio::test]
async fn damage_stops_the_group_and_is_reported() {
    let disk = Disk::new();
    let (group, machine) = start(&disk, Durability::Synced).await.unwrap();
    group.propose(encode_number(1)).await.unwrap();
    disk.damage(disk.bounds(GROUP).next);
    assert!(matches!(
        group.propose(encode_number(2)).await,
        Err(ProposeError::Unknown)
    ));
    assert!(matches!(
        group.propose(encode_number(3)).await,
        Err(ProposeError::Stopped)
    ));
    assert!(matches!(
        group.failure(),
        Some(StorageError::Damaged { offset: 42, .. })
    ));
    assert!(!group.is_leader());
    assert_eq!(machine.numbers(), [1]);
    assert!(group.checkpoint().await.is_err());
}

#[tokio::test]
async fn read_only_store_replays_its_log_and_refuses_proposals() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Synced).await.unwrap();
    for n in 0..5 {
        group.propose(encode_number(n)).await.unwrap();
    }
    let disk = Disk::from(disk.crash((100, 0)));
    disk.set_full(Some(StorageError::ReadOnly("damaged".into())));
    let (group, machine) = start(&disk, Durability::Synced).await.unwrap();
    assert_eq!(machine.numbers(), [0, 1, 2, 3, 4]);
    assert!(matches!(
        group.propose(encode_number(9)).await,
        Err(ProposeError::Refused(StorageError::ReadOnly(_)))
    ));
    assert!(!group.is_leader());
}

#[tokio::test]
async fn truncated_log_blocks_the_start_until_the_loss_is_accepted() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Synced).await.unwrap();
    for n in 0..12 {
        group.propose(encode_number(n)).await.unwrap();
    }
    group.shutdown().await;
    let mut image = disk.crash((100, 100));
    Disk::drop_last_ops(&mut image, 12);
    let disk = Disk::from(image);
    assert!(matches!(
        start(&disk, Durability::Synced).await,
        Err(StartError::LogTruncated { group: 7, .. })
    ));

    let log: Arc<dyn LogStore> = Arc::new(disk.clone());
    let state: Arc<dyn StateStore> = Arc::new(disk.clone());
    mainstem_raft::accept_loss(&log, &state, GROUP).await.unwrap();
    let (group, machine) = start(&disk, Durability::Synced).await.unwrap();
    let before = machine.numbers().len();
    group.propose(encode_number(99)).await.unwrap();
    assert_eq!(machine.numbers().len(), before + 1);
}

#[tokio::test]
async fn changed_node_id_is_refused() {
    let disk = Disk::new();
    start(&disk, Durability::Synced).await.unwrap().0.shutdown().await;
    let options = Options {
        node_id: 2,
        ..Options::default()
    };
    let groups = Groups::new(Arc::new(disk.clone()), Arc::new(disk.clone()), options, None).unwrap();
    let started = groups
        .start(GROUP, Durability::Synced, ListMachine::open(GROUP, &disk))
        .await;
    assert!(matches!(started, Err(StartError::Raft { .. })));
}

#[tokio::test]
async fn memory_group_purges_its_log_long_before_the_snapshot_interval() {
    let disk = Disk::new();
    let options = Options::default();
    let groups = Groups::new(Arc::new(disk.clone()), Arc::new(disk.clone()), options, None).unwrap();
    let machine = ListMachine::open(GROUP, &disk);
    let group = groups.start(GROUP, Durability::Memory, machine).await.unwrap();
    let entry = Bytes::from(vec![0; 1 << 20]);
    for _ in 0..options.snapshot_bytes / 4 / entry.len() as u64 {
        group.propose(entry.clone()).await.unwrap();
    }
    let purged = async {
        while disk.bounds(GROUP).first == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), purged)
        .await
        .unwrap();
}

#[tokio::test]
async fn removed_replica_leaves_no_data() {
    for durability in [Durability::Synced, Durability::Async, Durability::Memory] {
        let disk = Disk::new();
        let (group, _) = start(&disk, durability).await.unwrap();
        for n in 0..20 {
            group.propose(encode_number(n)).await.unwrap();
        }
        group.snapshot().await.unwrap();
        group.propose(encode_number(20)).await.unwrap();
        group.shutdown().await;
        let groups = groups(&disk);
        groups.remove(GROUP, durability).await.unwrap();
        assert!(!groups.has_replica(GROUP, durability).unwrap());
        assert_eq!(disk.row_count(), 0);
        for note in [
            Note::Vote,
            Note::Committed,
            Note::Purged,
            Note::Installing,
            Note::Lossy,
            Note::Removing,
        ] {
            assert_eq!(disk.note(GROUP, note).unwrap(), None, "{note:?}");
        }
        let (group, machine) = start(&disk, durability).await.unwrap();
        assert!(machine.numbers().is_empty());
        group.propose(encode_number(7)).await.unwrap();
        assert_eq!(machine.numbers(), [7]);
    }
}

#[tokio::test]
async fn removal_interrupted_by_a_crash_is_completed_on_restart() {
    let disk = Disk::new();
    let (group, _) = start(&disk, Durability::Synced).await.unwrap();
    for n in 0..20 {
        group.propose(encode_number(n)).await.unwrap();
    }
    group.shutdown().await;
    let (done, marked) = tokio::sync::oneshot::channel();
    let mark = Bytes::from_static(&[1]);
    disk.set_note(
        GROUP,
        Note::Removing,
        mark,
        Box::new(|result| done.send(result).unwrap()),
    );
    marked.await.unwrap().unwrap();
    let disk = Disk::from(disk.crash((0, 100)));
    assert!(!groups(&disk).has_replica(GROUP, Durability::Synced).unwrap());
    let (_, machine) = start(&disk, Durability::Synced).await.unwrap();
    assert!(machine.numbers().is_empty());
}

#[tokio::test]
async fn log_is_purged_although_each_run_is_short() {
    let disk = Disk::new();
    for n in 0..40 {
        let (group, _) = start(&disk, Durability::Synced).await.unwrap();
        group.propose(encode_number(n)).await.unwrap();
        group.shutdown().await;
    }
    let _running = start(&disk, Durability::Synced).await.unwrap();
    let purged = async {
        while disk.bounds(GROUP).first == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), purged)
        .await
        .unwrap();
}

//! Crashes the disk at every step. Acknowledged entries must survive exactly once and in order.

use std::sync::Arc;
use std::time::Duration;

use crate::sim::Disk;
use crate::sim::list_machine::ListMachine;
use bytes::Bytes;
use mainstem_raft::{Group, Groups, Options};
use mainstem_storage::{Durability, GroupId};
use proptest::prelude::*;

const GROUP: GroupId = GroupId(3);

/// One run of the node, from the disk that the previous run left until the next crash.
#[derive(Clone, Debug)]
struct CrashPlan {
    /// Disk steps before the crash.
    steps: u64,
    /// Percentage of unsynced log operations and of unflushed row batches that survive the crash.
    surviving_percent: (usize, usize),
}

fn plans() -> impl Strategy<Value = Vec<CrashPlan>> {
    let plan = (1u64..120, 0usize..=100, 0usize..=100);
    prop::collection::vec(
        plan.prop_map(|(steps, log, rows)| CrashPlan {
            steps,
            surviving_percent: (log, rows),
        }),
        1..6,
    )
}

async fn start(disk: &Disk) -> (Arc<Group>, Arc<ListMachine>) {
    let options = Options {
        node_id: 1,
        dirty_bytes: 80,
        snapshot_bytes: 200,
        ..Options::default()
    };
    let groups = Groups::new(Arc::new(disk.clone()), Arc::new(disk.clone()), options, None).unwrap();
    let pending = groups.open(GROUP, Durability::Synced).unwrap();
    let machine = ListMachine::open(GROUP, disk);
    let group = pending.start(machine.clone()).await.unwrap();
    (group, machine)
}

/// Completes when the disk has crashed. Operations pending on it never complete.
async fn wait_crashed(disk: &Disk) {
    while !disk.has_crashed() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Proposes numbers in bursts until the disk crashes, and records those that are acknowledged.
async fn propose_until_crash(disk: &Disk, acknowledged: &mut Vec<u64>, next: &mut u64) {
    let (group, _machine) = start(disk).await;
    loop {
        let burst: Vec<_> = (0..3)
            .map(|_| {
                *next += 1;
                (*next, group.propose(Bytes::copy_from_slice(&next.to_le_bytes())))
            })
            .collect();
        for (number, proposal) in burst {
            if proposal.await.is_err() {
                return;
            }
            acknowledged.push(number);
        }
    }
}

fn assert_none_lost_or_reordered(numbers: &[u64], acknowledged: &[u64]) {
    assert!(
        numbers.windows(2).all(|pair| pair[0] < pair[1]),
        "out of order or twice: {numbers:?}"
    );
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|n| numbers.binary_search(n).is_err())
        .collect();
    assert!(lost.is_empty(), "lost {lost:?} of {acknowledged:?}");
}

async fn run_plans(plans: Vec<CrashPlan>) {
    let mut disk = Disk::new();
    let mut acknowledged = Vec::new();
    let mut next = 0;
    for CrashPlan {
        steps,
        surviving_percent: keep,
    } in plans
    {
        disk.crash_after(steps);
        tokio::select! {
            () = propose_until_crash(&disk, &mut acknowledged, &mut next) => {}
            () = wait_crashed(&disk) => {}
        }
        disk = Disk::from(disk.crash(keep));
        // Restart without a crash to check what the next run will find.
        let (group, machine) = start(&disk).await;
        assert_none_lost_or_reordered(&machine.numbers(), &acknowledged);
        group.shutdown().await;
    }
}

fn run(plans: Vec<CrashPlan>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(run_plans(plans));
}

#[test]
fn a_crash_at_each_step_loses_nothing() {
    for steps in 1..100 {
        for keep in [(0, 0), (100, 0), (0, 100), (50, 50)] {
            run(vec![
                CrashPlan {
                    steps,
                    surviving_percent: keep,
                },
                CrashPlan {
                    steps: 30,
                    surviving_percent: keep,
                },
            ]);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn crashes_in_a_row_lose_nothing(plans in plans()) {
        run(plans);
    }
}

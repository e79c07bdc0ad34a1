//! Detects stalls: a Raft group that applies none of its committed entries, and a disk that completes none of a group's writes.
//!
//! A stuck apply may hold the runtime's only thread and its state machine's lock, so the watchdog has its own thread and reads
//! only positions. A commit or a write wakes it, and it sleeps again once nothing is pending.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_storage::{GroupId, LogStore};
use parking_lot::Mutex;

use crate::network::Network;
use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks without progress that make a stall. Counting checks instead of time ignores a pause of the whole process.
const STALL_CHECKS: u32 = 5;
/// Consecutive checks that must find nothing waiting before a stalled node has recovered. One completed write proves little.
const RECOVERY_CHECKS: u32 = 3;

/// Handle to the watchdog thread, which ends when this and all watched groups are dropped.
pub struct Watchdog {
    monitor: Arc<Mutex<Monitor>>,
    wake: SyncSender<()>,
    _stop: SyncSender<()>,
}

/// A Raft group's registration with the watchdog. Dropping it ends the monitoring.
pub struct Watch {
    shared: Arc<Shared>,
    is_installing: AtomicBool,
}

impl Watch {
    /// Suspends the watch during a snapshot's installation, which applies no entries for as long as it takes.
    pub fn set_installing(&self, is_installing: bool) {
        self.is_installing.store(is_installing, Ordering::Relaxed);
        self.shared.wake_watchdog();
    }
}

impl Watchdog {
    /// A simulated node is checked by a task instead of a thread, so that the checks follow tokio's clock.
    pub fn start(
        log: &Arc<dyn LogStore>,
        network: Option<&Arc<Network>>,
        is_simulated: bool,
    ) -> std::io::Result<Watchdog> {
        let monitor = Arc::new(Mutex::new(Monitor {
            log: Some(Arc::downgrade(log)),
            network: network.map_or_else(Weak::new, Arc::downgrade),
            ..Monitor::default()
        }));
        let (wake, woken) = sync_channel(1);
        let (stop, stopped) = sync_channel(0);
        if is_simulated {
            tokio::spawn(check_periodically(Arc::downgrade(&monitor)));
        } else {
            let monitor = Arc::clone(&monitor);
            let run = move || {
                while woken.recv().is_ok() {
                    while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
                        && monitor.lock().check()
                    {}
                }
            };
            std::thread::Builder::new().name("watchdog".into()).spawn(run)?;
        }
        Ok(Watchdog {
            monitor,
            wake,
            _stop: stop,
        })
    }

    pub fn watch(&self, group: GroupId, shared: &Arc<Shared>) -> Arc<Watch> {
        shared.set_watchdog(self.wake.clone());
        let (progress, watch) = GroupProgress::new(group, shared);
        self.monitor.lock().groups.push(progress);
        watch
    }

    pub fn stalled_groups(&self) -> Vec<GroupId> {
        let monitor = self.monitor.lock();
        let stalled = monitor
            .groups
            .iter()
            .filter(|progress| progress.apply.is_stalled());
        stalled.map(|progress| progress.group).collect()
    }

    pub fn is_disk_stalled(&self) -> bool {
        self.monitor.lock().disk.is_stalled()
    }
}

async fn check_periodically(monitor: Weak<Mutex<Monitor>>) {
    while monitor.upgrade().map(|monitor| monitor.lock().check()).is_some() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

#[derive(Default)]
struct Monitor {
    log: Option<Weak<dyn LogStore>>,
    network: Weak<Network>,
    groups: Vec<GroupProgress>,
    disk: Verdict,
    apply: Verdict,
}

impl Monitor {
    /// Checks each group, and returns whether another check is needed.
    fn check(&mut self) -> bool {
        let log = self.log.as_ref().and_then(Weak::upgrade);
        self.groups.retain_mut(|progress| {
            let watch = progress.watch.upgrade();
            watch
                .map(|watch| progress.check(&watch, log.as_deref()))
                .is_some()
        });
        let was_disk_stalled = self.disk.is_stalled();
        self.disk.update(self.groups.iter().map(|group| &group.write));
        self.apply.update(self.groups.iter().map(|group| &group.apply));
        if self.disk.is_stalled() && !was_disk_stalled {
            tracing::error!("the disk has stalled: a write to the log has been pending for {STALL_CHECKS} s");
        } else if was_disk_stalled && !self.disk.is_stalled() {
            tracing::info!("the disk completes writes again");
        }
        let is_stalled = self.disk.is_stalled() || self.apply.is_stalled();
        if let Some(network) = self.network.upgrade() {
            network.report_stalled(is_stalled);
        }
        let is_pending =
            |group: &GroupProgress| group.apply.position.is_some() || group.write.position.is_some();
        is_stalled || self.groups.iter().any(is_pending)
    }
}

/// Whether one kind of work is stalled on this node, from the first stall of a group until all have recovered.
#[derive(Default)]
struct Verdict {
    checks_to_recover: u32,
}

impl Verdict {
    fn is_stalled(&self) -> bool {
        self.checks_to_recover > 0
    }

    fn update<'a>(&mut self, groups: impl Iterator<Item = &'a Progress>) {
        let idle_checks = groups.map(|progress| progress.idle_checks).max().unwrap_or(0);
        if idle_checks >= STALL_CHECKS || (idle_checks > 0 && self.is_stalled()) {
            self.checks_to_recover = RECOVERY_CHECKS;
        } else {
            self.checks_to_recover = self.checks_to_recover.saturating_sub(1);
        }
    }
}

/// The progress of one kind of work in one group.
#[derive(Default)]
struct Progress {
    /// The amount of work that was done at the last check, if more was pending.
    position: Option<u64>,
    /// The number of consecutive checks that found the same position.
    idle_checks: u32,
}

impl Progress {
    fn is_stalled(&self) -> bool {
        self.idle_checks >= STALL_CHECKS
    }

    fn observe(&mut self, position: Option<u64>) {
        let is_idle = position.is_some() && position == self.position;
        self.idle_checks = if is_idle {
            self.idle_checks.saturating_add(1)
        } else {
            0
        };
        self.position = position;
    }
}

struct GroupProgress {
    group: GroupId,
    watch: Weak<Watch>,
    apply: Progress,
    write: Progress,
}

impl GroupProgress {
    fn new(group: GroupId, shared: &Arc<Shared>) -> (GroupProgress, Arc<Watch>) {
        let watch = Arc::new(Watch {
            shared: Arc::clone(shared),
            is_installing: AtomicBool::new(false),
        });
        let progress = GroupProgress {
            group,
            watch: Arc::downgrade(&watch),
            apply: Progress::default(),
            write: Progress::default(),
        };
        (progress, watch)
    }

    fn check(&mut self, watch: &Watch, log: Option<&dyn LogStore>) {
        let is_watched = !watch.is_installing.load(Ordering::Relaxed);
        let log = log.filter(|_| is_watched);
        self.write
            .observe(log.and_then(|log| self.write_position(&watch.shared, log)));

        let group = self.group.0;
        let applied = watch.shared.applied();
        let waiting = watch.shared.committed().saturating_sub(applied);
        let idle_before = self.apply.idle_checks;
        self.apply.observe((is_watched && waiting > 0).then_some(applied));
        if self.apply.idle_checks == STALL_CHECKS {
            tracing::warn!(
                group,
                entry = applied,
                waiting,
                "Raft group has applied nothing for {STALL_CHECKS} s: its streams and queues are waiting"
            );
        } else if idle_before >= STALL_CHECKS && !self.apply.is_stalled() {
            tracing::info!(
                group,
                "Raft group applies entries again after {} s",
                idle_before + 1
            );
        }
    }

    /// Returns a number that changes with each completed write of the group, or `None` if no write is pending.
    fn write_position(&self, shared: &Shared, log: &dyn LogStore) -> Option<u64> {
        let durable = log.durable(self.group);
        let completed = shared.completed_writes.load(Ordering::Relaxed);
        let is_pending = durable < log.bounds(self.group).next
            || completed < shared.started_writes.load(Ordering::Relaxed);
        is_pending.then_some(durable + completed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a group with 100 committed entries, none of them applied.
    fn backlog() -> (Monitor, Arc<Watch>) {
        let shared = Arc::new(Shared::new(GroupId(1)));
        shared.set_committed(100);
        let (progress, watch) = GroupProgress::new(GroupId(1), &shared);
        let monitor = Monitor {
            groups: vec![progress],
            ..Monitor::default()
        };
        (monitor, watch)
    }

    fn stalls_within(monitor: &mut Monitor, checks: u32) -> bool {
        (0..checks).any(|_| monitor.check() && monitor.groups[0].apply.is_stalled())
    }

    #[test]
    fn a_group_is_stalled_until_it_applies_an_entry() {
        let (mut monitor, watch) = backlog();
        assert!(stalls_within(&mut monitor, STALL_CHECKS + 1));
        watch.shared.set_applied(1);
        assert!(monitor.check() && !monitor.groups[0].apply.is_stalled());
    }

    #[test]
    fn a_slow_group_with_a_backlog_is_not_stalled() {
        let (mut monitor, watch) = backlog();
        for applied in 1..10 {
            watch.shared.set_applied(applied);
            assert!(!stalls_within(&mut monitor, STALL_CHECKS));
        }
    }

    #[test]
    fn a_stalled_node_does_not_recover_by_rare_progress() {
        let (mut monitor, watch) = backlog();
        assert!(stalls_within(&mut monitor, STALL_CHECKS + 1));
        for applied in 1..10 {
            watch.shared.set_applied(applied);
            assert!(!stalls_within(&mut monitor, 2) && monitor.apply.is_stalled());
        }
        watch.shared.set_applied(100);
        assert!(!stalls_within(&mut monitor, RECOVERY_CHECKS) && !monitor.apply.is_stalled());
    }

    #[test]
    fn installing_a_snapshot_is_no_stall() {
        let (mut monitor, watch) = backlog();
        watch.set_installing(true);
        assert!(!stalls_within(&mut monitor, 3 * STALL_CHECKS));
        watch.set_installing(false);
        assert!(stalls_within(&mut monitor, STALL_CHECKS + 1));
    }

    #[test]
    fn idle_and_stopped_groups_need_no_further_check() {
        let (mut monitor, watch) = backlog();
        watch.shared.set_applied(100);
        assert!(!monitor.check());
        watch.shared.set_committed(101);
        assert!(stalls_within(&mut monitor, STALL_CHECKS + 1));
        drop(watch);
        for _ in 1..RECOVERY_CHECKS {
            assert!(monitor.check());
        }
        assert!(!monitor.check() && monitor.groups.is_empty());
    }
}

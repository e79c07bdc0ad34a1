//! Detects stalled Raft groups, which have committed entries waiting but apply none of them.
//!
//! A stuck apply may hold the runtime's only thread and its state machine's lock, so the watchdog has its own thread and reads
//! only atomics. A commit wakes it, and it sleeps again once everything is applied.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_storage::GroupId;
use parking_lot::Mutex;

use crate::shared::Shared;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive checks without progress that make a stall. Counting checks instead of time ignores a pause of the whole process.
const STALL_CHECKS: u32 = 5;

/// Handle to the watchdog thread, which ends when this and all watched groups are dropped.
pub struct Watchdog {
    groups: Arc<Mutex<Vec<GroupProgress>>>,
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
    }
}

impl Watchdog {
    pub fn start() -> std::io::Result<Watchdog> {
        let groups = Arc::<Mutex<Vec<GroupProgress>>>::default();
        let (wake, woken) = sync_channel(1);
        let (stop, stopped) = sync_channel(0);
        let watched = Arc::clone(&groups);
        let run = move || {
            while woken.recv().is_ok() {
                while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout)
                    && check(&mut watched.lock())
                {}
            }
        };
        std::thread::Builder::new().name("watchdog".into()).spawn(run)?;
        Ok(Watchdog {
            groups,
            wake,
            _stop: stop,
        })
    }

    pub fn watch(&self, group: GroupId, shared: &Arc<Shared>) -> Arc<Watch> {
        shared.signal_commits(self.wake.clone());
        let (progress, watch) = GroupProgress::new(group, shared);
        self.groups.lock().push(progress);
        watch
    }

    pub fn stalled_groups(&self) -> Vec<GroupId> {
        let groups = self.groups.lock();
        let stalled = groups.iter().filter(|progress| progress.is_stalled());
        stalled.map(|progress| progress.group).collect()
    }
}

/// Checks each group, and returns whether any has entries to apply.
fn check(groups: &mut Vec<GroupProgress>) -> bool {
    groups.retain_mut(|progress| {
        progress
            .watch
            .upgrade()
            .map(|watch| progress.check(&watch))
            .is_some()
    });
    groups.iter().any(|progress| progress.next_entry.is_some())
}

struct GroupProgress {
    group: GroupId,
    watch: Weak<Watch>,
    /// The index of the next committed entry to apply at the last check, if any was waiting.
    next_entry: Option<u64>,
    /// The number of consecutive checks that found the same entry still unapplied.
    idle_checks: u32,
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
            next_entry: None,
            idle_checks: 0,
        };
        (progress, watch)
    }

    fn is_stalled(&self) -> bool {
        self.idle_checks >= STALL_CHECKS
    }

    fn check(&mut self, watch: &Watch) {
        let group = self.group.0;
        let applied = watch.shared.applied();
        let waiting = watch.shared.committed().saturating_sub(applied);
        let next_entry = (waiting > 0).then_some(applied);
        let is_idle = next_entry.is_some()
            && next_entry == self.next_entry
            && !watch.is_installing.load(Ordering::Relaxed);
        self.next_entry = next_entry;
        if is_idle {
            self.idle_checks = self.idle_checks.saturating_add(1);
            if self.idle_checks == STALL_CHECKS {
                tracing::warn!(
                    group,
                    entry = applied,
                    waiting,
                    "Raft group has applied nothing for {STALL_CHECKS} s: its streams and queues are waiting"
                );
            }
        } else {
            if self.is_stalled() {
                tracing::info!(
                    group,
                    "Raft group applies entries again after {} s",
                    self.idle_checks + 1
                );
            }
            self.idle_checks = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a group with 100 committed entries, none of them applied.
    fn backlog() -> (Vec<GroupProgress>, Arc<Watch>) {
        let shared = Arc::new(Shared::new(GroupId(1)));
        shared.set_committed(100);
        let (progress, watch) = GroupProgress::new(GroupId(1), &shared);
        (vec![progress], watch)
    }

    fn stalls_within(groups: &mut Vec<GroupProgress>, checks: u32) -> bool {
        (0..checks).any(|_| check(groups) && groups[0].is_stalled())
    }

    #[test]
    fn a_group_is_stalled_until_it_applies_an_entry() {
        let (mut groups, watch) = backlog();
        assert!(stalls_within(&mut groups, STALL_CHECKS + 1));
        watch.shared.set_applied(1);
        assert!(check(&mut groups) && !groups[0].is_stalled());
    }

    #[test]
    fn a_slow_group_with_a_backlog_is_not_stalled() {
        let (mut groups, watch) = backlog();
        for applied in 1..10 {
            watch.shared.set_applied(applied);
            assert!(!stalls_within(&mut groups, STALL_CHECKS));
        }
    }

    #[test]
    fn installing_a_snapshot_is_no_stall() {
        let (mut groups, watch) = backlog();
        watch.set_installing(true);
        assert!(!stalls_within(&mut groups, 3 * STALL_CHECKS));
        watch.set_installing(false);
        assert!(stalls_within(&mut groups, STALL_CHECKS));
    }

    #[test]
    fn idle_and_stopped_groups_need_no_further_check() {
        let (mut groups, watch) = backlog();
        watch.shared.set_applied(100);
        assert!(!check(&mut groups));
        watch.shared.set_committed(101);
        assert!(stalls_within(&mut groups, STALL_CHECKS + 1));
        drop(watch);
        assert!(!check(&mut groups) && groups.is_empty());
    }
}

//! Quiescence: an idle group stops its heartbeat timer, and its leader sends fewer heartbeats.
//!
//! An active group's leader sends nine heartbeats per second. For quiescent groups, one task per node runs four times per second
//! instead. It triggers the leaders' heartbeats, and wakes followers that receive none, so that the next leader's timer is
//! running. The election timer keeps running and counts from the last heartbeat, so quiescence does not affect elections or
//! leadership.
//!
//! A group quiesces when its leader and all other replicas agree that their logs are equal. It wakes on new entries, or when a
//! replica no longer agrees.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_storage::GroupId;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, MissedTickBehavior};

use crate::inbound::Member;
use crate::network::Network;
use crate::retention;
use crate::types::{LogId, NodeId, Raft, Vote};
use crate::wire::{ControlRequest, Heartbeat};

/// Interval between checks, and between a quiescent group's heartbeats. Short enough that a proposal finds a leader with a
/// recently confirmed quorum.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Checks between requests for the followers' agreement to quiesce.
const CHECKS_PER_REQUEST: u32 = 4;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(200);
/// Time without a heartbeat after which a follower wakes. Shorter than the election timeout.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(450);

/// A replica's quiescence state.
#[derive(Debug, Default)]
pub struct Quiescence {
    is_quiescent: AtomicBool,
    /// The start of quiescence, or the last heartbeat since then. `None` while the replica is awake.
    last_heartbeat: Mutex<Option<Instant>>,
}

impl Quiescence {
    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.last_heartbeat.lock()
    }

    pub fn is_quiescent(&self) -> bool {
        self.is_quiescent.load(Ordering::Relaxed)
    }

    fn quiesce(&self, raft: &Raft) {
        let mut last_heartbeat = self.lock();
        if last_heartbeat.is_none() {
            *last_heartbeat = Some(Instant::now());
            self.is_quiescent.store(true, Ordering::Relaxed);
            raft.runtime_config().tick(false);
        }
    }

    /// Enables the replica's heartbeat timer if it is quiescent.
    pub fn wake(&self, raft: &Raft) {
        if !self.is_quiescent() {
            return;
        }
        let mut last_heartbeat = self.lock();
        if last_heartbeat.take().is_some() {
            self.is_quiescent.store(false, Ordering::Relaxed);
            raft.runtime_config().tick(true);
        }
    }

    /// Records a heartbeat from the leader.
    pub fn on_heartbeat(&self) {
        if self.is_quiescent()
            && let Some(last_heartbeat) = &mut *self.lock()
        {
            *last_heartbeat = Instant::now();
        }
    }

    fn missed_heartbeat(&self) -> bool {
        self.is_quiescent()
            && self
                .lock()
                .is_some_and(|last_heartbeat| last_heartbeat.elapsed() > HEARTBEAT_TIMEOUT)
    }
}

/// The leader's vote and last log ID.
type LeaderState = (Vote, LogId);

impl Member {
    /// Returns the common state and the followers, if this node is the leader and all replicas have its whole log.
    fn converged_state(&self) -> Option<(LeaderState, Vec<NodeId>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let last = metrics.last_applied.filter(|_| metrics.state.is_leader())?;
        let replication = metrics.replication.as_ref()?;
        let others = replication.iter().filter(|(id, _)| **id != metrics.id);
        let is_equal = metrics.last_log_index == Some(last.index)
            && others.clone().all(|(_, matched)| *matched == Some(last));
        let others: Vec<NodeId> = others.map(|(id, _)| *id).collect();
        (is_equal && !others.is_empty()).then_some(((metrics.vote, last), others))
    }

    /// Quiesces this follower if its vote and log match the leader's request. Returns whether they do.
    pub fn try_quiesce(&self, heartbeat: &Heartbeat) -> bool {
        let is_equal = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.running_state.is_ok()
                && !metrics.state.is_leader()
                && !metrics.state.is_candidate()
                && metrics.vote == heartbeat.vote
                && metrics.last_applied == heartbeat.prev
                && metrics.last_log_index == heartbeat.prev.map(|last| last.index)
        };
        if is_equal {
            self.shared.quiescence.quiesce(&self.raft);
        }
        is_equal
    }
}

/// Spawns the task that quiesces groups after `idle_time` without writes. It runs until the network is dropped.
pub fn spawn_monitor(network: &Arc<Network>, idle_time: Duration) {
    let network = Arc::downgrade(network);
    tokio::spawn(async move {
        let mut led = LedGroups::default();
        // Use a fixed interval, so that waiting for an unresponsive peer does not delay heartbeats.
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0_u32.. {
            ticks.tick().await;
            let Some(network) = network.upgrade() else { return };
            let idle_groups = check_groups(&network, idle_time, &mut led).await;
            if number % CHECKS_PER_REQUEST == 0 {
                negotiate_quiescence(&network, idle_groups).await;
            }
        }
    });
}

/// The state of each group that this node leads, and the time it last changed.
type LedGroups = BTreeMap<GroupId, (LeaderState, Instant)>;
/// An idle group led by this node, its quiesce request, and its followers.
type IdleGroup = (Member, Heartbeat, Vec<NodeId>);

/// Sends the heartbeats of quiescent groups, wakes groups as needed, and returns those eligible to quiesce.
async fn check_groups(network: &Network, idle_time: Duration, led: &mut LedGroups) -> Vec<IdleGroup> {
    let now = Instant::now();
    let members = network.members();
    led.retain(|group, _| members.contains_key(group));
    let mut idle_groups = Vec::new();
    for (group, member) in members.iter() {
        let quiescence = &member.shared.quiescence;
        let raft = &member.raft;
        let Some((state, others)) = member.converged_state() else {
            led.remove(group);
            if raft.is_leader() || quiescence.missed_heartbeat() {
                quiescence.wake(raft);
            }
            continue;
        };
        let (before, since) = led.entry(*group).or_insert((state, now));
        if *before != state {
            (*before, *since) = (state, now);
        }
        if now - *since < idle_time {
            quiescence.wake(raft);
            continue;
        }
        if quiescence.is_quiescent() {
            // An error means that the group has stopped and needs no heartbeat.
            let _ = raft.trigger().heartbeat().await;
        }
        let heartbeat = Heartbeat {
            group: *group,
            vote: state.0,
            prev: Some(state.1),
            commit: Some(state.1),
            retention_floor: retention::retention_floor(raft, &member.shared),
        };
        idle_groups.push((member.clone(), heartbeat, others));
    }
    idle_groups
}

/// Asks the followers of idle groups to quiesce. Quiesces each group whose followers all agree, and wakes the others.
async fn negotiate_quiescence(network: &Network, idle_groups: Vec<IdleGroup>) {
    let mut requests: BTreeMap<NodeId, Vec<Heartbeat>> = BTreeMap::new();
    for (_, heartbeat, others) in &idle_groups {
        for other in others {
            requests.entry(*other).or_default().push(heartbeat.clone());
        }
    }
    let responses = requests.into_iter().map(|(peer, heartbeats)| async move {
        let groups: Vec<GroupId> = heartbeats.iter().map(|heartbeat| heartbeat.group).collect();
        let response = network
            .call::<Vec<bool>>(peer, &ControlRequest::Quiesce(heartbeats), RESPONSE_TIMEOUT)
            .await;
        let agreed = response.ok().and_then(Result::ok).unwrap_or_default();
        groups.into_iter().zip(agreed).filter(|(_, agreed)| *agreed)
    });
    let mut agreed: BTreeMap<GroupId, usize> = BTreeMap::new();
    for (group, _) in join_all(responses).await.into_iter().flatten() {
        *agreed.entry(group).or_default() += 1;
    }
    for (member, heartbeat, others) in idle_groups {
        let quiescence = &member.shared.quiescence;
        let raft = &member.raft;
        let is_unchanged = || {
            member
                .converged_state()
                .is_some_and(|((_, last), _)| Some(last) == heartbeat.prev)
        };
        if agreed.get(&heartbeat.group) == Some(&others.len()) && is_unchanged() {
            quiescence.quiesce(raft)
        } else {
            quiescence.wake(raft)
        }
    }
}

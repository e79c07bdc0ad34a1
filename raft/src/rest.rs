//! Quiescence: an idle group stops its timers, and only the leader's heartbeats continue.
//!
//! An active group ticks sixteen times per second on every node, and its leader sends nine heartbeats per second. For quiescent
//! groups, one task per node runs four times per second instead. It triggers the leaders' heartbeats and restarts the timers of
//! followers that receive none. Raft's timeouts count from the last heartbeat, so quiescence does not affect elections or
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

use crate::floor;
use crate::inbound::Member;
use crate::network::Network;
use crate::types::{LogId, NodeId, Raft, Vote};
use crate::wire::{Ask, Beat};

/// Interval between checks, and between a quiescent group's heartbeats. Short enough that a proposal finds a leader with a
/// recently confirmed quorum.
const LOOK: Duration = Duration::from_millis(250);
/// Checks between requests for the followers' agreement to quiesce.
const ASK_EACH: u32 = 4;
const ANSWER: Duration = Duration::from_millis(200);
/// Time without a heartbeat after which a follower restarts its timers. Shorter than the election timeout.
const SILENCE: Duration = Duration::from_millis(450);

/// A replica's quiescence state.
#[derive(Debug, Default)]
pub struct Rest {
    is_on: AtomicBool,
    /// The start of quiescence, or the last heartbeat since then. `None` while timers are running.
    heard: Mutex<Option<Instant>>,
}

impl Rest {
    fn lock(&self) -> MutexGuard<'_, Option<Instant>> {
        self.heard.lock()
    }

    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    fn begin(&self, raft: &Raft) {
        let mut heard = self.lock();
        if heard.is_none() {
            *heard = Some(Instant::now());
            self.is_on.store(true, Ordering::Relaxed);
            raft.runtime_config().tick(false);
        }
    }

    /// Restarts the replica's timers if it is quiescent.
    pub fn end(&self, raft: &Raft) {
        if !self.is_on() {
            return;
        }
        let mut heard = self.lock();
        if heard.take().is_some() {
            self.is_on.store(false, Ordering::Relaxed);
            raft.runtime_config().tick(true);
        }
    }

    /// Records a heartbeat from the leader.
    pub fn hear(&self) {
        if self.is_on()
            && let Some(heard) = &mut *self.lock()
        {
            *heard = Instant::now();
        }
    }

    fn is_silent(&self) -> bool {
        self.is_on() && self.lock().is_some_and(|heard| heard.elapsed() > SILENCE)
    }
}

/// The leader's vote and last log ID.
type State = (Vote, LogId);

impl Member {
    /// Returns the common state and the followers, if this node is the leader and all replicas have its whole log.
    fn all_equal(&self) -> Option<(State, Vec<NodeId>)> {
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
    pub fn agree(&self, beat: &Beat) -> bool {
        let is_equal = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.running_state.is_ok()
                && !metrics.state.is_leader()
                && !metrics.state.is_candidate()
                && metrics.vote == beat.vote
                && metrics.last_applied == beat.prev
                && metrics.last_log_index == beat.prev.map(|last| last.index)
        };
        if is_equal {
            self.shared.rest.begin(&self.raft);
        }
        is_equal
    }
}

/// Spawns the task that quiesces groups after `idle_time` without writes. It runs until the network is dropped.
pub fn watch(network: &Arc<Network>, quiet: Duration) {
    let network = Arc::downgrade(network);
    tokio::spawn(async move {
        let mut led = Led::default();
        // Use a fixed interval, so that waiting for an unresponsive peer does not delay heartbeats.
        let mut looks = tokio::time::interval(LOOK);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for number in 0_u32.. {
            looks.tick().await;
            let Some(network) = network.upgrade() else { return };
            let quiet_ones = look(&network, quiet, &mut led).await;
            if number % ASK_EACH == 0 {
                agree(&network, quiet_ones).await;
            }
        }
    });
}

/// The state of each group that this node leads, and the time it last changed.
type Led = BTreeMap<GroupId, (State, Instant)>;
/// An idle group led by this node, its quiesce request, and its followers.
type Quiet = (Member, Beat, Vec<NodeId>);

/// Sends the heartbeats of quiescent groups, wakes groups as needed, and returns those eligible to quiesce.
async fn look(network: &Network, quiet: Duration, led: &mut Led) -> Vec<Quiet> {
    let now = Instant::now();
    let members = network.members();
    led.retain(|group, _| members.contains_key(group));
    let mut quiet_ones = Vec::new();
    for (group, member) in members.iter() {
        let (rest, raft) = (&member.shared.rest, &member.raft);
        let Some((state, others)) = member.all_equal() else {
            led.remove(group);
            if raft.is_leader() || rest.is_silent() {
                rest.end(raft);
            }
            continue;
        };
        let (before, since) = led.entry(*group).or_insert((state, now));
        if *before != state {
            (*before, *since) = (state, now);
        }
        if now - *since < quiet {
            rest.end(raft);
            continue;
        }
        if rest.is_on() {
            // An error means that the group has stopped and needs no heartbeat.
            let _ = raft.trigger().heartbeat().await;
        }
        let beat = Beat {
            group: *group,
            vote: state.0,
            prev: Some(state.1),
            commit: Some(state.1),
            floor: floor::floor(raft, &member.shared),
        };
        quiet_ones.push((member.clone(), beat, others));
    }
    quiet_ones
}

/// Asks the followers of idle groups to quiesce. Quiesces each group whose followers all agree, and wakes the others.
async fn agree(network: &Network, quiet_ones: Vec<Quiet>) {
    let mut asks: BTreeMap<NodeId, Vec<Beat>> = BTreeMap::new();
    for (_, beat, others) in &quiet_ones {
        for other in others {
            asks.entry(*other).or_default().push(beat.clone());
        }
    }
    let answers = asks.into_iter().map(|(peer, beats)| async move {
        let groups: Vec<GroupId> = beats.iter().map(|beat| beat.group).collect();
        let answer = network.ask::<Vec<bool>>(peer, &Ask::Rest(beats), ANSWER).await;
        let agreed = answer.ok().and_then(Result::ok).unwrap_or_default();
        groups.into_iter().zip(agreed).filter(|(_, agreed)| *agreed)
    });
    let mut agreed: BTreeMap<GroupId, usize> = BTreeMap::new();
    for (group, _) in join_all(answers).await.into_iter().flatten() {
        *agreed.entry(group).or_default() += 1;
    }
    for (member, beat, others) in quiet_ones {
        let (rest, raft) = (&member.shared.rest, &member.raft);
        let is_as_before = || {
            member
                .all_equal()
                .is_some_and(|((_, last), _)| Some(last) == beat.prev)
        };
        match agreed.get(&beat.group) == Some(&others.len()) && is_as_before() {
            true => rest.begin(raft),
            false => rest.end(raft),
        }
    }
}

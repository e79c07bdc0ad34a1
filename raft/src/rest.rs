//! Groups at rest: where nothing is written for a while, only the leader's signs of life remain.
//!
//! A group that keeps time looks at its clock sixteen times a second on every node, and its leader beats nine times. One in which
//! nothing was written lately does not: no node's clock for it runs. Four times a second one task looks at all groups of a node.
//! It has the leaders beat, and lets a follower that hears nothing keep time again. By then Raft's own timers count from the
//! last beat, so who is elected, when, and who counts as the leader are what they would be without a rest.
//!
//! A group rests when its leader and all other replicas agree that they are equal. Entries, and a replica that does not agree any
//! more, end it.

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

/// Time between two looks, and between two beats of a group at rest: so short that proposals find a leader whom a majority has
/// just confirmed.
const LOOK: Duration = Duration::from_millis(250);
/// At each so many looks, replicas are asked whether they agree to rest.
const ASK_EACH: u32 = 4;
/// How long their answer is waited for.
const ANSWER: Duration = Duration::from_millis(200);
/// After this a beat is missing. Shorter than what Raft waits before an election.
const SILENCE: Duration = Duration::from_millis(450);

/// Whether one replica rests.
#[derive(Debug, Default)]
pub struct Rest {
    is_on: AtomicBool,
    /// When it began, or the leader's last sign of life since; `None`: it keeps time.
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

    /// The replica keeps time, if it did not.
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

    /// The leader has given a sign of life.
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

/// Who leads, and where the log ends.
type State = (Vote, LogId);

impl Member {
    /// If this node leads and all replicas have all there is: what all agree on, and the others.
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

    /// Rests from now on, if this replica follows the leader that says so, and has what he has.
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

/// Lets groups rest in which nothing was written for `quiet`, until the network is gone.
pub fn watch(network: &Arc<Network>, quiet: Duration) {
    let network = Arc::downgrade(network);
    tokio::spawn(async move {
        let mut led = Led::default();
        // Who does not answer delays no beat.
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

/// Groups that this node leads, and since when they are as they are.
type Led = BTreeMap<GroupId, (State, Instant)>;
/// A group that this node leads, and its other replicas.
type Quiet = (Member, Beat, Vec<NodeId>);

/// Looks at all groups; gives those that may rest.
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
            // A group that has stopped beats no more.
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

/// Those rest of which all replicas agree.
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

//! Whose the messages of a queue are: what was delivered belongs to the inbox that it went to. When nobody listens there any more,
//! it comes back at once and in its old place, whatever time there was to acknowledge it.
//!
//! Nothing of this is stored. Behind a change of the leader those that are still at work say so, and the rest comes back.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::Engine;
use super::input::Key;
use super::pending::Pending;
use crate::command::ConsumerId;
use crate::config::{ConsumerConfig, OWNED_KEY, Retention};
use crate::machine::StreamState;
use crate::types::{Ack, AckKind, Window};

/// Time between two looks at who listens, and what a look may cost a consumer on average.
const LOOK_NS: u64 = 100_000_000;
const LOOK_SHARE_NS: u64 = 20_000;

/// How long the owners of what an earlier leader delivered may take to say that they have it.
const CLAIMS_NS: u64 = 2_000_000_000;

/// How long whoever got a message and is not done with it may take to say so: between nodes deliveries may be lost.
const HEARD_NS: u64 = 5_000_000_000;

/// Messages that are remembered although they are settled, before these are forgotten.
const STALE: usize = 1024;

fn is_owned(config: &ConsumerConfig) -> bool {
    let value = config.metadata.get(OWNED_KEY);
    value.is_some_and(|value| &**value == "true")
}

/// The consumer of a queue. `None`: the stream is none.
pub(super) fn queue_of(stream: &StreamState) -> Option<ConsumerId> {
    let mut consumers = stream.consumers();
    let consumer = consumers
        .next()
        .filter(|_| stream.config.retention == Retention::WorkQueue)?;
    let is_queue = stream.is_here() && consumers.next().is_none() && is_owned(&consumer.config);
    is_queue.then_some(consumer.id)
}

/// The owners of one consumer's deliveries.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// What each has, in the order in which it was sent: the consumer's sequence and the stream's.
    held: HashMap<Bytes, BTreeSet<(u64, u64)>, FixedState>,
    of: HashMap<u64, Owner, FixedState>,
    /// Those in `held` that are no longer consumers.
    withdrawn: HashSet<Bytes, FixedState>,
    /// Deliveries that nobody may have got, with their times.
    unheard: VecDeque<(u64, u64)>,
    /// When it is looked next whether they listen.
    look_ns: u64,
    /// Until then, what has no owner waits for one.
    claims_end_ns: Option<u64>,
    /// The highest stream sequence that was sent, and its inbox.
    highest: (u64, Bytes),
    /// The highest that was sent to any other inbox.
    highest_elsewhere: u64,
}

#[derive(Debug)]
struct Owner {
    inbox: Bytes,
    consumer_seq: u64,
    took_ns: u64,
    /// It has said that it got the message.
    is_heard: bool,
}

impl Owners {
    /// `None`: its deliveries have none.
    pub(super) fn of_config(config: &ConsumerConfig) -> Option<Box<Self>> {
        is_owned(config).then(Box::default)
    }

    /// An earlier leader has delivered something.
    pub(super) fn await_claims(&mut self, now_ns: u64) {
        self.claims_end_ns = Some(now_ns + CLAIMS_NS);
    }

    /// Who listens at `inbox` has the message now.
    pub(super) fn took(&mut self, (seq, consumer_seq): (u64, u64), inbox: &Bytes, now_ns: u64) {
        self.let_go(seq);
        if self.highest.1 != *inbox {
            self.highest_elsewhere = self.highest_elsewhere.max(seq.min(self.highest.0));
            if seq > self.highest.0 {
                self.highest.1 = inbox.clone();
            }
        }
        self.highest.0 = self.highest.0.max(seq);
        let owner = Owner {
            inbox: inbox.clone(),
            consumer_seq,
            took_ns: now_ns,
            is_heard: false,
        };
        self.of.insert(seq, owner);
        self.unheard.push_back((now_ns, seq));
        let sent = (consumer_seq, seq);
        match self.held.get_mut(inbox) {
            Some(held) => drop(held.insert(sent)),
            None => drop(self.held.insert(inbox.clone(), BTreeSet::from([sent]))),
        }
    }

    /// Messages that a reader takes beyond those that are on their way to it.
    pub(super) fn room_of(&self, inbox: &Bytes, window: Window) -> u64 {
        let held = self.held.get(inbox).into_iter().flatten();
        let coming = held
            .rev()
            .take_while(|(consumer_seq, _)| *consumer_seq > window.seen);
        window.room.saturating_sub(coming.count() as u64)
    }

    /// The message is acknowledged, or to be somebody else's.
    pub(super) fn let_go(&mut self, seq: u64) {
        let Some(owner) = self.of.remove(&seq) else {
            return;
        };
        if let Some(held) = self.held.get_mut(&owner.inbox) {
            held.remove(&(owner.consumer_seq, seq));
            if held.is_empty() {
                self.held.remove(&owner.inbox);
                self.withdrawn.remove(&owner.inbox);
            }
        }
    }

    /// What owners would say to another leader.
    pub(super) fn claims(&self, pending: &Pending) -> impl Iterator<Item = Ack> {
        self.of.iter().filter_map(|(&seq, owner)| {
            let unacked = pending.get(seq)?;
            Some(Ack {
                kind: AckKind::Progress,
                stream_seq: seq,
                consumer_seq: owner.consumer_seq,
                delivered: unacked.count,
                reply: Some(owner.inbox.clone()),
                asker: Bytes::new(),
            })
        })
    }

    /// The consumers that have messages.
    pub(super) fn inboxes(&self) -> impl Iterator<Item = &Bytes> {
        self.held.keys().filter(|inbox| !self.withdrawn.contains(*inbox))
    }

    /// Returns the messages that were sent after the delivery `seen`, and so reach no client.
    fn withdraw(&mut self, inbox: &Bytes, seen: u64) -> Vec<u64> {
        let Some(held) = self.held.get(inbox) else {
            return Vec::new();
        };
        self.withdrawn.insert(inbox.clone());
        let later = held
            .iter()
            .rev()
            .take_while(|(consumer_seq, _)| *consumer_seq > seen);
        later
            .map(|&(_, seq)| seq)
            .filter(|seq| self.of.get(seq).is_some_and(|owner| !owner.is_heard))
            .collect()
    }

    pub(super) fn look_now(&mut self) {
        self.look_ns = 0;
    }

    /// Who listens there has messages.
    pub(super) fn has(&self, inbox: &Bytes) -> bool {
        self.held.contains_key(inbox)
    }

    /// Messages that somebody has.
    pub(super) fn count(&self) -> usize {
        self.of.len()
    }

    /// Who has something of an earlier leader may still say so.
    pub(super) fn awaits_claims(&self) -> bool {
        self.claims_end_ns.is_some()
    }

    /// Whether a later message went to another consumer than this message's owner.
    fn is_overtaken(&self, seq: u64) -> bool {
        match self.of.get(&seq) {
            Some(owner) if owner.inbox == self.highest.1 => self.highest_elsewhere > seq,
            _ => self.highest.0 > seq,
        }
    }

    fn has_owner(&self, seq: u64) -> bool {
        self.of.contains_key(&seq)
    }

    /// Whoever listens at the inbox got the message.
    fn heard(&mut self, seq: u64, inbox: &Bytes) {
        if let Some(owner) = self.of.get_mut(&seq).filter(|owner| owner.inbox == *inbox) {
            owner.is_heard = true;
        }
    }

    /// Deliveries that were lost on their way.
    fn unheard(&mut self, now_ns: u64) -> Vec<u64> {
        let mut lost = Vec::new();
        while let Some(&(took_ns, seq)) = self.unheard.front()
            && took_ns + HEARD_NS <= now_ns
        {
            self.unheard.pop_front();
            let is_lost = |owner: &Owner| owner.took_ns == took_ns && !owner.is_heard;
            if self.of.get(&seq).is_some_and(is_lost) {
                self.let_go(seq);
                lost.push(seq);
            }
        }
        lost
    }

    pub(super) fn next_look(&self) -> Option<u64> {
        let look_ns = (!self.held.is_empty()).then_some(self.look_ns);
        look_ns.into_iter().chain(self.claims_end_ns).min()
    }

    /// Messages that are nobody's any more, ascending.
    fn abandoned(&mut self, now_ns: u64, pending: &Pending, listens: impl Fn(&Bytes) -> bool) -> Vec<u64> {
        let gone: Vec<Bytes> = self
            .held
            .keys()
            .filter(|inbox| !listens(inbox))
            .cloned()
            .collect();
        let mut abandoned = Vec::new();
        for (_, seq) in gone.iter().filter_map(|inbox| self.held.remove(inbox)).flatten() {
            self.of.remove(&seq);
            abandoned.push(seq);
        }
        self.withdrawn.retain(|inbox| self.held.contains_key(inbox));
        abandoned.extend(self.unheard(now_ns));
        if self.claims_end_ns.take_if(|end_ns| *end_ns <= now_ns).is_some() {
            abandoned.extend(pending.sequences().filter(|&seq| !self.has_owner(seq)));
        }
        if self.of.len() > 2 * pending.len() + STALE {
            let settled: Vec<u64> = self
                .of
                .keys()
                .copied()
                .filter(|&seq| pending.get(seq).is_none())
                .collect();
            settled.into_iter().for_each(|seq| self.let_go(seq));
        }
        abandoned.sort_unstable();
        abandoned.dedup();
        abandoned
    }
}

/// A subject has one more token than an inbox.
fn is_below(subject: &[u8], inbox: &[u8]) -> bool {
    subject
        .strip_prefix(inbox)
        .is_some_and(|rest| rest.first() == Some(&b'.'))
}

impl Engine {
    /// A reader has stopped consuming. It keeps what it had received up to the delivery `seen`.
    pub(super) fn withdraw(&mut self, key: Key, inbox: &Bytes, seen: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(owners) = &mut consumer.owners else {
            return;
        };
        consumer
            .waiting
            .requests
            .retain(|request| request.to.subject != *inbox);
        if let Some(single) = &mut consumer.single {
            single.withdraw(inbox);
        }
        for seq in owners.withdraw(inbox, seen) {
            self.requeue_unseen(key, seq);
        }
        self.look_for_active(key);
        self.make_ready(key);
    }

    /// Takes back what belongs to those who are gone.
    pub(super) fn look_for_owners(&mut self, key: Key) {
        let (now_ns, consumers) = (self.now_ns, self.consumers.len() as u64);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(owners) = consumer
            .owners
            .as_mut()
            .filter(|owners| owners.next_look().is_some_and(|at| at <= now_ns))
        else {
            return;
        };
        owners.look_ns = now_ns + LOOK_NS.max(consumers * LOOK_SHARE_NS);
        let (outlet, account) = (&self.parts.outlet, consumer.handle.stream().account());
        let abandoned = owners.abandoned(now_ns, &consumer.pending, |inbox| {
            outlet.has_interest(account, inbox)
        });
        for seq in abandoned {
            self.again(key, seq);
        }
    }

    /// Who gives a message back has it. That of another delivery counts no more.
    pub(super) fn is_of_owner(&self, key: Key, ack: &Ack) -> bool {
        let Some(consumer) = self
            .consumers
            .get(&key)
            .filter(|consumer| consumer.owners.is_some())
        else {
            return true;
        };
        let unacked = consumer.pending.get(ack.stream_seq);
        unacked.is_some_and(|unacked| unacked.count == ack.delivered && !unacked.is_queued())
            && !self.is_anothers(key, ack)
    }

    /// Requeues a message whose last delivery reached no client. That never exhausts its delivery limit.
    pub(super) fn requeue_unseen(&mut self, key: Key, seq: u64) {
        let mut is_overtaken = false;
        if let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(owners) = &consumer.owners
        {
            is_overtaken = owners.is_overtaken(seq);
            consumer.pending.uncount(seq);
        }
        self.put_off(key, seq, 0);
        self.again(key, seq);
        // Only a redelivery may reach a consumer after a later message.
        if is_overtaken && let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.pending.count_at_least_once(seq);
        }
    }

    /// The message is under way to somebody else: it is done when that one says so. Whoever wants to know asks again.
    pub(super) fn is_anothers(&self, key: Key, ack: &Ack) -> bool {
        let is_anothers = || {
            let consumer = self.consumers.get(&key)?;
            let Owner {
                inbox,
                is_heard,
                took_ns,
                ..
            } = consumer.owners.as_ref()?.of.get(&ack.stream_seq)?;
            let unacked = consumer.pending.get(ack.stream_seq)?;
            Some(match &ack.reply {
                // The other client has long had it, so no delivery can follow the confirmation.
                Some(_) if ack.kind == AckKind::Ack && *is_heard && took_ns + CLAIMS_NS <= self.now_ns => {
                    false
                }
                Some(reply) => !is_below(reply, inbox),
                None => unacked.count != ack.delivered,
            })
        };
        is_anothers().unwrap_or(false)
    }

    /// Somebody says that a message has come to its inbox, perhaps from an earlier leader. False: this consumer's have no owners.
    pub(super) fn claim(&mut self, key: Key, ack: &Ack) -> bool {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return false;
        };
        let (Some(owners), Some(inbox)) = (&mut consumer.owners, &ack.reply) else {
            return false;
        };
        let unacked = consumer.pending.get(ack.stream_seq);
        let is_current =
            unacked.is_some_and(|unacked| unacked.count == ack.delivered && !unacked.is_queued());
        if is_current && !owners.has_owner(ack.stream_seq) {
            owners.took((ack.stream_seq, ack.consumer_seq), inbox, self.now_ns);
            if let Some(single) = &mut consumer.single {
                single.has_some(inbox, self.parts.outlet.urgency(inbox));
            }
        }
        let is_renewal = owners
            .of
            .get(&ack.stream_seq)
            .is_some_and(|owner| owner.is_heard && owner.inbox == *inbox);
        owners.heard(ack.stream_seq, inbox);
        if is_renewal {
            self.extend(key, ack.stream_seq);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_lost_owner_had_is_nobodys() {
        let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        let (mut owners, mut pending) = (Owners::default(), Pending::default());
        for (seq, inbox) in [(1, &a), (2, &b), (3, &a), (4, &a)] {
            pending.delivered(seq, seq, 1, u64::MAX);
            owners.took((seq, seq), inbox, 0);
        }
        owners.let_go(3);
        assert_eq!(owners.abandoned(0, &pending, |inbox| *inbox == b), [1, 4]);
        assert!(owners.abandoned(0, &pending, |inbox| *inbox == b).is_empty());
        assert_eq!(owners.of.len(), 1);
    }

    #[test]
    fn what_nobody_claims_in_time_is_nobodys() {
        let inbox = Bytes::from_static(b"a");
        let (mut owners, mut pending) = (Owners::default(), Pending::default());
        for seq in 1..=3 {
            pending.delivered(seq, seq, 1, u64::MAX);
        }
        owners.await_claims(0);
        owners.took((2, 2), &inbox, 0);
        owners.heard(2, &inbox);
        assert!(owners.abandoned(CLAIMS_NS - 1, &pending, |_| true).is_empty());
        assert_eq!(owners.abandoned(CLAIMS_NS, &pending, |_| true), [1, 3]);
        assert!(owners.abandoned(u64::MAX, &pending, |_| true).is_empty());
    }

    #[test]
    fn what_was_lost_on_its_way_is_nobodys() {
        let inbox = Bytes::from_static(b"a");
        let (mut owners, mut pending) = (Owners::default(), Pending::default());
        for seq in 1..=2 {
            pending.delivered(seq, seq, 1, u64::MAX);
            owners.took((seq, seq), &inbox, 7);
        }
        owners.heard(1, &inbox);
        assert!(owners.abandoned(6 + HEARD_NS, &pending, |_| true).is_empty());
        assert_eq!(owners.abandoned(7 + HEARD_NS, &pending, |_| true), [2]);
        assert!(owners.has_owner(1) && owners.unheard.is_empty());
    }

    #[test]
    fn what_was_settled_otherwise_is_not_remembered_for_ever() {
        let inbox = Bytes::from_static(b"a");
        let (mut owners, pending) = (Owners::default(), Pending::default());
        (0..=STALE as u64).for_each(|seq| owners.took((seq, seq), &inbox, 0));
        owners.abandoned(0, &pending, |_| true);
        assert!(owners.of.is_empty() && owners.held.is_empty());
    }
}

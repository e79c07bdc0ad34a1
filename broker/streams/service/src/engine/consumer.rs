//! A consumer that is in use: where it is, and what is under way.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::dead::Dead;
use super::input::Key;
use super::owners::Owners;
use super::pending::Pending;
use super::picks::Counted;
use super::priority::Pin;
use super::push::Push;
use super::ranks::Ranks;
use super::reset::Reset;
use super::single::Single;
use super::waiting;
use crate::command::{self, SeqPair};
use crate::config::{AckPolicy, ConsumerConfig, PriorityPolicy, Retention};
use crate::handle::ConsumerRef;
use crate::machine::{Activity, Misses};
use crate::matching::Filters;
use crate::types::{Ack, AckKind, ConsumerInfo};

/// Messages that were delivered as often as allowed, of which a consumer knows.
const MAX_EXHAUSTED: usize = 65_536;

/// The runtime state of one consumer. The machine's state follows it by progress commands.
pub(super) struct Consumer {
    pub(super) key: Key,
    pub(super) handle: ConsumerRef,
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) retention: Retention,
    pub(super) created_ns: u64,
    pub(super) filters: Filters,
    /// The next stream sequence to look at.
    pub(super) next_seq: u64,
    pub(super) delivered: SeqPair,
    pub(super) floor: SeqPair,
    /// Stream sequences up to here may be delivered: that is committed.
    pub(super) reserved: u64,
    /// Reserved, or asked to be.
    pub(super) reserving: u64,
    /// Up to here an earlier leader may have delivered: what was, is a redelivery.
    pub(super) uncertain: u64,
    /// How many messages wait, where that is costly to count.
    pub(super) counted: Option<Counted>,
    /// The last message of each subject, to be delivered before all others.
    pub(super) last_per_subject: VecDeque<u64>,
    pub(super) pending: Pending,
    /// Whose the deliveries are, where the consumer wants that.
    pub(super) owners: Option<Box<Owners>>,
    /// Messages that nobody gets any more, where deliveries have owners.
    pub(super) dead: Option<Box<Dead>>,
    /// Which messages go first, where that is not the order in which they came.
    pub(super) ranks: Option<Box<Ranks>>,
    /// Who reads, where that is one at a time.
    pub(super) single: Option<Box<Single>>,
    pub(super) waiting: waiting::Queue,
    pub(super) push: Option<Push>,
    pub(super) pin: Option<Box<Pin>>,
    pub(super) reset: Option<Box<Reset>>,
    pub(super) is_paused: bool,
    pub(super) pace: Pace,
    pub(super) news: News,
    /// When it was last used, on the steady clock.
    pub(super) used_ns: u64,
    pub(super) activity: Activity,
    /// Messages that were delivered as often as allowed, and neither acknowledged nor removed since: the newest
    /// [`MAX_EXHAUSTED`].
    pub(super) exhausted: BTreeSet<u64>,
    /// What who creates it is told, where it delivers before that is asked for.
    pub(super) first: Option<Box<ConsumerInfo>>,
    /// It stands in the queue of those that may have something to deliver.
    pub(super) is_ready: bool,
    /// Its next messages are being read.
    pub(super) is_reading: bool,
    /// Messages that a reader thread has just decompressed for it, by entry index and ordinal.
    pub(super) unpacked: Option<Box<((u64, u32), crate::unpack::Unpacked)>>,
    /// The entry of the log that the last slice ended in.
    pub(super) last_index: u64,
    /// What was missed in the state when its next messages were looked for.
    pub(super) misses: Option<Box<Misses>>,
}

/// When it may deliver next.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Nothing before this, on the steady clock.
    pub(super) not_before_ns: u64,
    /// Replaying as published, up to this sequence.
    pub(super) original_up_to: Option<u64>,
    /// Timestamp of the last message that was replayed, and when that was on the steady clock.
    pub(super) last: Option<(u64, u64)>,
}

/// What the machine does not know yet.
#[derive(Debug, Default)]
pub(super) struct News {
    /// Deliveries that are not acknowledged, by stream sequence.
    pub(super) pending: BTreeMap<u64, command::Pending>,
    /// Acknowledged, or terminated by the client.
    pub(super) done: Vec<(u64, u64)>,
    /// Removed from the stream before that.
    pub(super) gone: Vec<(u64, u64)>,
    /// Delivered as often as allowed, or not to be found where it should be.
    pub(super) given_up: Vec<u64>,
    /// Those who want to know when what they said is committed: of which message, and where they wait.
    pub(super) confirm: Vec<(u64, Bytes)>,
    /// Those who asked where the consumer is, and what they are told when that is committed.
    pub(super) asked: Vec<Asked>,
    /// Sequences up to here are to be reserved.
    pub(super) reserve: u64,
    /// The last delivery moved.
    pub(super) moved: bool,
}

/// Somebody who asked where a consumer is.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) tell: oneshot::Sender<Option<ConsumerInfo>>,
    pub(super) info: ConsumerInfo,
}

impl Asked {
    pub(super) fn answer(self) {
        // Who asked may be gone.
        let _ = self.tell.send(Some(self.info));
    }

    /// The consumer was removed meanwhile.
    pub(super) fn answer_gone(self) {
        let _ = self.tell.send(None);
    }
}

impl News {
    /// Something that is to be committed at once.
    pub(super) fn is_urgent(&self) -> bool {
        !self.done.is_empty()
            || !self.gone.is_empty()
            || !self.given_up.is_empty()
            || !self.confirm.is_empty()
            || !self.asked.is_empty()
            || self.reserve > 0
    }

    /// Where the acknowledgement floor is, and what is pending, follows from this too.
    pub(super) fn moves_floor(&self, takes_acks: bool) -> bool {
        !self.done.is_empty()
            || !self.gone.is_empty()
            || !self.given_up.is_empty()
            || (self.moved && !takes_acks)
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_urgent() && !self.moved && self.pending.is_empty()
    }

    /// Notes that a message needs nothing any more.
    pub(super) fn done(&mut self, seq: u64) {
        self.pending.remove(&seq);
        self.given_up.retain(|given_up| *given_up != seq);
        add(&mut self.done, seq);
    }

    /// Notes that a message is not there any more. That acknowledges none below it, whatever the consumer's policy.
    pub(super) fn gone(&mut self, seq: u64) {
        self.pending.remove(&seq);
        self.given_up.retain(|given_up| *given_up != seq);
        add(&mut self.gone, seq);
    }

    /// Notes that a message is not delivered any more, although nobody acknowledged it.
    pub(super) fn given_up(&mut self, seq: u64) {
        self.pending.remove(&seq);
        self.given_up.push(seq);
    }

    /// Takes in what was said before and is not committed: what was said since comes on top. What was to be reserved is
    /// asked for anew.
    pub(super) fn put_before(&mut self, mut older: News) {
        // Of a message that is done since, the machine hears in one command that it was pending and that it is done.
        std::mem::swap(&mut self.pending, &mut older.pending);
        self.pending.append(&mut older.pending);
        older.done.append(&mut self.done);
        self.done = older.done;
        older.gone.append(&mut self.gone);
        self.gone = older.gone;
        older.given_up.append(&mut self.given_up);
        self.given_up = older.given_up;
        // What was acknowledged or removed after it was given up is done.
        let settled = [&self.done[..], &self.gone].concat();
        self.given_up
            .retain(|seq| !settled.iter().any(|(first, last)| (*first..=*last).contains(seq)));
        self.moved |= older.moved;
        older.confirm.append(&mut self.confirm);
        self.confirm = older.confirm;
    }

    /// The acknowledgements in it, as clients said them.
    pub(super) fn acks(self, policy: AckPolicy) -> impl Iterator<Item = Ack> {
        let done = self.done.into_iter().flat_map(move |(first, last)| match policy {
            AckPolicy::All => last..=last,
            _ => first..=last,
        });
        let done = done.map(|seq| (seq, None));
        let confirm = self.confirm.into_iter().map(|(seq, reply)| (seq, Some(reply)));
        done.chain(confirm).map(|(stream_seq, reply)| Ack {
            kind: AckKind::Ack,
            stream_seq,
            consumer_seq: 0,
            delivered: 0,
            reply,
            asker: Bytes::new(),
        })
    }

    /// Notes that a range needs nothing any more.
    pub(super) fn range_done(&mut self, first: u64, last: u64) {
        self.forget_range(first, last);
        self.done.push((first, last));
    }

    /// Notes that a range is not there any more.
    pub(super) fn range_gone(&mut self, first: u64, last: u64) {
        self.forget_range(first, last);
        self.gone.push((first, last));
    }

    fn forget_range(&mut self, first: u64, last: u64) {
        let mut inside = self.pending.split_off(&first);
        let mut above = match last.checked_add(1) {
            Some(next) => inside.split_off(&next),
            None => BTreeMap::new(),
        };
        self.pending.append(&mut above);
    }
}

/// Adds a sequence to ranges. Neighbours are joined.
fn add(ranges: &mut Vec<(u64, u64)>, seq: u64) {
    match ranges.last_mut() {
        Some((_, last)) if *last + 1 == seq => *last = seq,
        _ => ranges.push((seq, seq)),
    }
}

impl Consumer {
    pub(super) fn is_push(&self) -> bool {
        self.push.is_some()
    }

    pub(super) fn takes_acks(&self) -> bool {
        self.config.ack_policy != AckPolicy::None
    }

    /// How many more messages may wait for acknowledgement.
    pub(super) fn room(&self) -> usize {
        if !self.takes_acks() || self.config.max_ack_pending <= 0 {
            return usize::MAX;
        }
        (self.config.max_ack_pending as usize).saturating_sub(self.pending.len())
    }

    /// Deliveries of one message; `None`: no limit.
    pub(super) fn max_deliver(&self) -> Option<u64> {
        u64::try_from(self.config.max_deliver).ok().filter(|&max| max > 0)
    }

    /// A message was delivered as often as allowed.
    pub(super) fn note_exhausted(&mut self, seq: u64) {
        // As with nats-server, a single delivery is none too many.
        if self.max_deliver() != Some(1) {
            self.exhausted.insert(seq);
        }
        if self.exhausted.len() > MAX_EXHAUSTED {
            self.exhausted.pop_first();
        }
    }

    /// How long the `count`th delivery of a message may take to be acknowledged.
    pub(super) fn ack_wait_ns(&self, count: u64) -> u64 {
        ack_wait_ns(&self.config, count)
    }

    /// Takes another configuration. What waits for its acknowledgement may take as long as that says.
    pub(super) fn configure(&mut self, config: Arc<ConsumerConfig>) {
        let before = std::mem::replace(&mut self.config, config);
        self.waiting.authorized = None;
        if self.config.priority_policy != PriorityPolicy::PinnedClient {
            self.pin = None;
        }
        if (before.ack_wait_ns, &before.backoff_ns) != (self.config.ack_wait_ns, &self.config.backoff_ns) {
            let config = &self.config;
            self.pending.move_deadlines(|count, deadline_ns| {
                let delivered_ns = deadline_ns.saturating_sub(ack_wait_ns(&before, count));
                delivered_ns.saturating_add(ack_wait_ns(config, count))
            });
        }
    }

    /// The machine is to know that a message comes again at `again_ns` on the wall clock. It counts from a delivery, so it is told
    /// of one whose time is over then.
    pub(super) fn note_put_off(&mut self, seq: u64, again_ns: u64) {
        if let Some(unacked) = self.pending.get(seq) {
            let pending = command::Pending {
                stream_seq: seq,
                consumer_seq: unacked.consumer_seq,
                delivered_ns: again_ns.saturating_sub(self.ack_wait_ns(unacked.count)),
                count: u32::try_from(unacked.count).unwrap_or(u32::MAX),
            };
            self.news.pending.insert(seq, pending);
        }
    }

    pub(super) fn inactive_threshold_ns(&self) -> Option<u64> {
        u64::try_from(self.config.inactive_threshold_ns)
            .ok()
            .filter(|&threshold| threshold > 0)
    }

    /// A message needs nothing any more.
    pub(super) fn done(&mut self, seq: u64) {
        self.news.done(seq);
        if let Some(ranks) = &mut self.ranks {
            ranks.done(seq);
        }
    }

    /// What is acknowledged leaves the stream.
    pub(super) fn removes(&self) -> bool {
        self.retention != Retention::Limits
    }

    /// Moves the acknowledgement floor after `seq` was acknowledged.
    pub(super) fn move_floor(&mut self) {
        match self.pending.first() {
            None => {
                // What is left of the list of last messages is not delivered yet.
                let next_seq = self.last_per_subject.front().copied().unwrap_or(self.next_seq);
                self.floor = SeqPair {
                    consumer: self.delivered.consumer,
                    stream: next_seq.saturating_sub(1),
                }
            }
            Some((seq, first)) => {
                self.floor.stream = self.floor.stream.max(seq - 1);
                self.floor.consumer = self.floor.consumer.max(first.consumer_seq.saturating_sub(1));
            }
        }
    }
}

fn ack_wait_ns(config: &ConsumerConfig, count: u64) -> u64 {
    let wait_ns = match config.backoff_ns.as_slice() {
        [] if config.ack_policy == AckPolicy::FlowControl => i64::MAX,
        [] => config.ack_wait_ns,
        steps => steps[(count.max(1) as usize - 1).min(steps.len() - 1)],
    };
    wait_ns.max(0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(stream_seq: u64, count: u32) -> command::Pending {
        command::Pending {
            stream_seq,
            consumer_seq: stream_seq,
            delivered_ns: 1,
            count,
        }
    }

    #[test]
    fn what_was_not_committed_is_said_again_below_what_came_since() {
        let mut older = News::default();
        older.pending.insert(1, pending(1, 1));
        older.pending.insert(2, pending(2, 1));
        older.done(3);
        older.confirm.push((3, Bytes::from_static(b"r")));
        older.reserve = 50;
        older.gone(4);
        let mut news = News::default();
        news.done(1);
        news.pending.insert(2, pending(2, 2));
        news.put_before(older);
        assert_eq!(news.done, [(3, 3), (1, 1)]);
        assert_eq!(news.pending[&1], pending(1, 1));
        assert_eq!(news.pending[&2], pending(2, 2));
        assert_eq!((news.reserve, &news.gone), (0, &vec![(4, 4)]));
        let acks = news.acks(AckPolicy::Explicit);
        let acks: Vec<_> = acks.map(|ack| (ack.stream_seq, ack.reply.is_some())).collect();
        assert_eq!(acks, [(3, false), (1, false), (3, true)]);
    }

    #[test]
    fn what_was_removed_acknowledges_nothing_below_it() {
        let mut news = News::default();
        news.range_done(1, 2);
        news.gone(5);
        news.range_gone(6, 7);
        let acks: Vec<_> = news.acks(AckPolicy::All).map(|ack| ack.stream_seq).collect();
        assert_eq!(acks, [2]);
    }
}

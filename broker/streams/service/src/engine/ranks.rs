//! Queues whose messages have ranks: those of a higher one go first, whatever came before them, and within one they keep their order.
//!
//! Each rank has subjects of its own, so the index of subjects finds its next message among any number of others. Messages that came
//! back are found in the same way, in their old places. Nothing of this is stored.
//!
//! A queue that is read by [selectors](super::selecting) does not keep its order either. Without priorities it has one rank.

use std::collections::BTreeSet;

use mainstem_storage::StorageError;

use super::consumer::Consumer;
use super::pending::Pending;
use super::picks::{Pick, Picks, Stop, pick};
use super::selecting::Lines;
use crate::command::StreamId;
use crate::config::StreamConfig;
use crate::machine::{Position, View};
use crate::matching::Filters;
use crate::outlet::{Outlet, Selector};

/// The ranks of one queue, and what is known of its line.
#[derive(Debug, Default)]
pub(super) struct Ranks {
    /// The subjects of each but the lowest, which has all that is left; the highest first.
    urgent: Vec<Filters>,
    /// That of whoever is served.
    pub(super) line: Line,
    /// Those of readers with selectors, once there was one.
    pub(super) selected: Option<Lines>,
    /// Messages that are done, and may still be in the stream.
    leaving: BTreeSet<u64>,
}

/// The messages that wait, as some readers see them.
#[derive(Debug, Default)]
pub(super) struct Line {
    /// `None`: they take all.
    pub(super) selector: Option<Selector>,
    /// For each rank: none of its messages waits for them before this. Empty: nothing is known.
    next_seqs: Vec<u64>,
    /// Messages of the last slice that are not for them.
    declined: BTreeSet<u64>,
}

impl Line {
    pub(super) fn of(selector: Option<Selector>) -> Self {
        Self {
            selector,
            ..Self::default()
        }
    }

    /// Something may wait, in a stream that goes so far.
    pub(super) fn is_behind(&self, last_seq: u64) -> bool {
        self.next_seqs.iter().min().is_none_or(|&next| next <= last_seq)
    }
}

impl Ranks {
    /// `None`: the messages of the stream have none.
    pub(super) fn of_stream(outlet: &dyn Outlet, config: &StreamConfig) -> Option<Box<Self>> {
        let urgent = outlet.urgent_subjects(config);
        (!urgent.is_empty()).then(|| {
            Box::new(Self {
                urgent: urgent.iter().map(|subject| Filters::new([&**subject])).collect(),
                ..Self::default()
            })
        })
    }

    /// The same ranks of a stream that was configured anew.
    pub(super) fn replace(&mut self, new: Self) {
        self.urgent = new.urgent;
        self.lines().for_each(|line| line.next_seqs.clear());
    }

    fn lines(&mut self) -> impl Iterator<Item = &mut Line> {
        let selected = self.selected.iter_mut().flat_map(Lines::values_mut);
        selected.chain([&mut self.line])
    }

    /// The next `most` messages that wait for somebody, in the order in which they go.
    pub(super) fn next(
        &mut self,
        view: &mut View,
        (stream, pending): (StreamId, &Pending),
        most: usize,
    ) -> Result<Vec<Position>, StorageError> {
        let last_seq = view.stream(stream).map_or(0, |stream| stream.last_seq);
        let (line, all) = (&mut self.line, Filters::all());
        line.next_seqs.resize(self.urgent.len() + 1, 0);
        let waits = |seq| {
            !self.leaving.contains(&seq)
                && !line.declined.contains(&seq)
                && pending.get(seq).is_none_or(|unacked| unacked.is_queued())
        };
        let (mut next, mut found): (Vec<Position>, Vec<Position>) = (Vec::new(), Vec::new());
        for (filters, next_seq) in self.urgent.iter().chain([&all]).zip(&mut line.next_seqs) {
            let (mut from, before) = (*next_seq, next.len());
            while from <= last_seq && next.len() < most {
                let wanted = most - next.len();
                view.next_matches(stream, filters, from, wanted, &mut found)?;
                let is_end = found.len() < wanted;
                from = found.last().map_or(from, |last| last.seq + 1);
                for position in found.drain(..) {
                    let is_known = || next[..before].iter().any(|known| known.seq == position.seq);
                    if waits(position.seq) && !is_known() {
                        next.push(position);
                    }
                }
                if is_end {
                    from = last_seq + 1;
                }
                *next_seq = next.get(before).map_or(from, |first| first.seq);
            }
        }
        line.declined.clear();
        Ok(next)
    }

    /// Messages that nobody has, and that have not come back.
    pub(super) fn count(
        &self,
        view: &mut View,
        (stream, pending): (StreamId, &Pending),
    ) -> Result<u64, StorageError> {
        let gone = view.not_there(stream, self.leaving.iter().copied())?.len();
        let known = pending.len() + self.leaving.len() - gone;
        let msgs = view.stream(stream).map_or(0, |stream| stream.msgs);
        Ok(msgs.saturating_sub(known as u64))
    }

    /// A message waits again.
    pub(super) fn came_back(&mut self, seq: u64) {
        for next_seq in self.lines().flat_map(|line| &mut line.next_seqs) {
            *next_seq = seq.min(*next_seq);
        }
    }

    /// A message is done.
    pub(super) fn done(&mut self, seq: u64) {
        self.leaving.insert(seq);
    }

    pub(super) fn is_done(&self, seq: u64) -> bool {
        self.leaving.contains(&seq)
    }

    /// These are not in the stream any more.
    pub(super) fn are_gone(&mut self, ranges: &[(u64, u64)]) {
        for &(first, last) in ranges {
            match first == last {
                true => drop(self.leaving.remove(&first)),
                false => self.leaving.retain(|seq| !(first..=last).contains(seq)),
            }
        }
    }
}

/// At most `limit` messages for those who wait, in the order of their ranks.
pub(super) fn fill(
    view: &mut View,
    consumer: &mut Consumer,
    picks: &mut Picks,
    limit: usize,
    mut bytes: u64,
) -> Result<(), StorageError> {
    let (stream, mut room) = (consumer.key.0, consumer.room());
    let Some(ranks) = &mut consumer.ranks else {
        return Ok(());
    };
    let next = ranks.next(view, (stream, &consumer.pending), limit)?;
    let mut left = ranks.count(view, (stream, &consumer.pending))? + consumer.pending.queued() as u64;
    if next.len() < limit {
        picks.stop = Stop::End;
    }
    if next.is_empty() && ranks.line.selector.is_none() {
        // All that an earlier leader may have delivered has been delivered since.
        consumer.uncertain = 0;
    }
    for position in next {
        if picks.is_full(limit, bytes) {
            picks.stop = Stop::Slice;
            break;
        }
        let again = consumer.pick(position);
        if again.is_new {
            if !pick(consumer, picks, &position, &mut room, &mut bytes) {
                break;
            }
        } else {
            bytes += u64::from(position.size);
            picks.list.push(again);
        }
    }
    for pick in &mut picks.list {
        left = left.saturating_sub(1);
        pick.pending = left;
    }
    Ok(())
}

impl Consumer {
    /// How many messages are looked at beyond those that are wanted: the more, the more the last slice had for nobody.
    pub(super) fn besides(&self) -> u64 {
        self.ranks
            .as_ref()
            .map_or(0, |ranks| 2 * ranks.line.declined.len() as u64)
    }

    /// Whoever is served passes over a message.
    pub(super) fn decline(&mut self, pick: &Pick) {
        if let Some(ranks) = &mut self.ranks {
            ranks.line.declined.insert(pick.position.seq);
        }
    }

    /// A message that waits, as it will be delivered.
    pub(super) fn pick(&self, position: Position) -> Pick {
        let unacked = self.pending.get(position.seq);
        let delivered = unacked.map_or(u64::from(position.seq <= self.uncertain), |unacked| unacked.count);
        Pick {
            position,
            count: delivered + 1,
            is_new: unacked.is_none(),
            pending: 0,
        }
    }
}

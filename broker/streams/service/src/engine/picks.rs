//! Which messages a consumer gets next.

use super::consumer::Consumer;
use super::input::Key;
use super::{Engine, ranks};
use crate::machine::{Missed, Position, StreamState, View};
use mainstem_storage::StorageError;

/// Messages of one slice at most.
pub(super) const SLICE: usize = 256;

/// Bytes of one slice, about.
const SLICE_BYTES: u64 = 256 << 10;

/// Stream sequences that are reserved ahead.
const AHEAD: u64 = 2048;

/// A message to deliver.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pick {
    pub(super) position: Position,
    /// How often it will have been delivered.
    pub(super) count: u64,
    /// It was not delivered before by this leader.
    pub(super) is_new: bool,
    /// Messages that wait for the consumer after this one.
    pub(super) pending: u64,
}

/// Why there are not more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// There are no more.
    End,
    /// There may be more.
    Slice,
    /// Too many wait for acknowledgement, or no waiting request may get the next one.
    Unacked,
    /// Sequences up to this one have to be reserved first.
    Reserve(u64),
    /// The next ones have to be read from the disk first.
    Unread,
}

/// The next messages of a consumer.
#[derive(Debug)]
pub(super) struct Picks {
    pub(super) list: Vec<Pick>,
    pub(super) stop: Stop,
    /// New messages that were in the list, and stay for the next one.
    pub(super) cut: u64,
    /// Entries that hold what was cut off, and have to be read from the disk.
    pub(super) unread: Vec<u64>,
    /// The next message and its entry, if a reader thread has to decompress it.
    pub(super) compressed: Option<(Position, bytes::Bytes)>,
    /// Messages that were delivered as often as allowed, with that number.
    pub(super) give_up: Vec<(u64, u64)>,
    /// Messages that are not there any more.
    pub(super) gone: Vec<u64>,
}

impl Picks {
    pub(super) fn is_full(&self, limit: usize, bytes: u64) -> bool {
        self.list.len() >= limit || bytes >= SLICE_BYTES
    }
}

impl Engine {
    /// What has to be read before it is known how many messages wait for the consumer, if there is such a thing.
    pub(super) fn miss_count(&mut self, key: Key) -> Option<(Missed, usize)> {
        let consumer = self.consumers.get_mut(&key)?;
        let (_, missed) = self.parts.machine.glance(|view| count_all(view, consumer));
        let missed = missed?;
        let ahead_bytes = consumer.misses.get_or_insert_default().note(&missed)?;
        Some((missed, ahead_bytes))
    }

    /// Messages that wait for the consumer now.
    pub(super) fn waiting_messages(&mut self, key: Key) -> u64 {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return 0;
        };
        let queued = consumer.pending.queued() as u64;
        let pending = self.parts.machine.with(|view| count_all(view, consumer));
        pending.unwrap_or(0) + queued
    }
}

/// At most `wanted` messages, and `bytes` of them where that is a limit.
pub(super) fn collect(
    view: &mut View,
    consumer: &mut Consumer,
    wanted: u64,
    max_bytes: u64,
) -> Result<Picks, StorageError> {
    let limit = SLICE.min(usize::try_from(wanted).unwrap_or(SLICE));
    let mut picks = Picks {
        list: Vec::new(),
        stop: Stop::Slice,
        cut: 0,
        unread: Vec::new(),
        compressed: None,
        give_up: Vec::new(),
        gone: Vec::new(),
    };
    match fill(view, consumer, &mut picks, limit, max_bytes) {
        Ok(()) => Ok(picks),
        Err(error) => {
            consumer.put_back(&picks.list);
            let given_up = picks.give_up.iter().map(|&(seq, _)| seq);
            given_up
                .chain(picks.gone)
                .for_each(|seq| consumer.pending.put_back(seq));
            Err(error)
        }
    }
}

fn fill(
    view: &mut View,
    consumer: &mut Consumer,
    picks: &mut Picks,
    limit: usize,
    max_bytes: u64,
) -> Result<(), StorageError> {
    let mut bytes = SLICE_BYTES.saturating_sub(max_bytes);
    if consumer.ranks.is_some() {
        return ranks::fill(view, consumer, picks, limit, bytes);
    }
    redeliveries(view, consumer, picks, limit, &mut bytes)?;
    let passed = fresh(view, consumer, picks, limit, &mut bytes)?;
    let mut pending = count_pending(view, consumer, &passed)?;
    // In a queue, requeued messages count too.
    let is_queue = consumer.owners.is_some();
    if is_queue {
        let picked = picks.list.iter().filter(|pick| !pick.is_new).count();
        pending += consumer.pending.queued().saturating_sub(picked) as u64;
    }
    for pick in picks.list.iter_mut().rev() {
        pick.pending = pending;
        pending += u64::from(pick.is_new || is_queue);
    }
    Ok(())
}

fn redeliveries(
    view: &mut View,
    consumer: &mut Consumer,
    picks: &mut Picks,
    limit: usize,
    bytes: &mut u64,
) -> Result<(), StorageError> {
    while !picks.is_full(limit, *bytes) {
        let Some((seq, unacked)) = consumer.pending.next_queued() else {
            break;
        };
        if consumer.max_deliver().is_some_and(|max| unacked.count >= max) {
            picks.give_up.push((seq, unacked.count));
            continue;
        }
        let position = view
            .position(consumer.key.0, seq)
            .inspect_err(|_| consumer.pending.put_back(seq))?;
        match position {
            Some(position) => {
                *bytes += u64::from(position.size);
                picks.list.push(Pick {
                    position,
                    count: unacked.count + 1,
                    is_new: false,
                    pending: 0,
                });
            }
            None => picks.gone.push(seq),
        }
    }
    Ok(())
}

/// Messages that were not delivered yet: first those of the list of last messages, then what follows in the stream.
fn fresh(
    view: &mut View,
    consumer: &Consumer,
    picks: &mut Picks,
    limit: usize,
    bytes: &mut u64,
) -> Result<Passed, StorageError> {
    let mut passed = Passed {
        next_seq: consumer.next_seq,
        listed: 0,
        matched: 0,
    };
    let mut room = consumer.room();
    let stable_seq = view.stable_seq(consumer.key.0);
    while let Some(&seq) = consumer.last_per_subject.get(passed.listed) {
        if picks.is_full(limit, *bytes) {
            return Ok(passed);
        }
        if seq > stable_seq {
            picks.stop = Stop::End;
            return Ok(passed);
        }
        // One that is not there any more was removed meanwhile.
        if let Some(position) = view.position(consumer.key.0, seq)?
            && !pick(consumer, picks, &position, &mut room, bytes)
        {
            return Ok(passed);
        }
        passed.listed += 1;
    }
    let wanted = limit.saturating_sub(picks.list.len()).min(room.max(1));
    let mut positions = Vec::with_capacity(wanted);
    view.next_matches(
        consumer.key.0,
        &consumer.filters,
        passed.next_seq,
        wanted,
        &mut positions,
    )?;
    positions.truncate(positions.partition_point(|position| position.seq <= stable_seq));
    let all = positions.len();
    for position in positions {
        if picks.is_full(limit, *bytes) || !pick(consumer, picks, &position, &mut room, bytes) {
            return Ok(passed);
        }
        passed.next_seq = position.seq + 1;
        passed.matched += 1;
    }
    if all < wanted {
        picks.stop = Stop::End;
    }
    Ok(passed)
}

/// How far picking came.
struct Passed {
    /// Where the next slice begins.
    next_seq: u64,
    /// Messages of the list.
    listed: usize,
    /// Messages behind the list.
    matched: u64,
}

/// Takes a message that was not delivered yet; false: it has to wait, and [`Picks::stop`] says why.
pub(super) fn pick(
    consumer: &Consumer,
    picks: &mut Picks,
    position: &Position,
    room: &mut usize,
    bytes: &mut u64,
) -> bool {
    if *room == 0 {
        picks.stop = Stop::Unacked;
        return false;
    }
    if consumer.takes_acks() && position.seq > consumer.reserved {
        picks.stop = Stop::Reserve(position.seq);
        return false;
    }
    let count = if position.seq <= consumer.uncertain { 2 } else { 1 };
    if consumer.max_deliver().is_some_and(|max| count > max) {
        picks.give_up.push((position.seq, count - 1));
        return true;
    }
    *bytes += u64::from(position.size);
    *room = room.saturating_sub(1);
    picks.list.push(Pick {
        position: *position,
        count,
        is_new: true,
        pending: 0,
    });
    true
}

/// What is known of how many messages wait behind a sequence, as long as nothing is removed there.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counted {
    next_seq: u64,
    /// The stream's last sequence when it was counted.
    last_seq: u64,
    /// Removals inside the stream until then.
    removals: u64,
    count: u64,
}

impl Counted {
    /// Nothing of what was counted was removed.
    fn holds(&self, stream: &StreamState) -> bool {
        if stream.first_seq > self.next_seq {
            return false;
        }
        let counted = self.next_seq..=self.last_seq;
        let since = stream.removals_inside().checked_sub(self.removals);
        let removed = since.and_then(|count| stream.removed_inside(count));
        self.count == 0 || removed.is_some_and(|mut removed| !removed.any(|seq| counted.contains(&seq)))
    }
}

/// Messages behind what was passed that match, and those that are left of the list of last messages.
fn count_pending(view: &mut View, consumer: &mut Consumer, passed: &Passed) -> Result<u64, StorageError> {
    let listed = consumer.last_per_subject.len().saturating_sub(passed.listed) as u64;
    let (id, next_seq) = (consumer.key.0, passed.next_seq);
    let Some(stream) = view.stream(id) else {
        return Ok(listed);
    };
    let (last_seq, removals) = (stream.last_seq, stream.removals_inside());
    let holds = |counted: &Counted| counted.next_seq == consumer.next_seq && counted.holds(stream);
    let known = match consumer.counted.filter(holds) {
        Some(counted) => {
            with_new(view, consumer, &counted, last_seq)?.map(|count| count.saturating_sub(passed.matched))
        }
        None => None,
    };
    let count = match known {
        Some(count) => count,
        None => view.count_from(id, &consumer.filters, next_seq)?,
    };
    consumer.counted = Some(Counted {
        next_seq,
        last_seq,
        removals,
        count,
    });
    Ok(listed + count)
}

/// The count with what was stored since; `None`: that is too much to go through.
fn with_new(
    view: &mut View,
    consumer: &Consumer,
    counted: &Counted,
    last_seq: u64,
) -> Result<Option<u64>, StorageError> {
    if last_seq == counted.last_seq {
        return Ok(Some(counted.count));
    }
    let from = counted.next_seq.max(counted.last_seq + 1);
    let new = match view.count_near(consumer.key.0, &consumer.filters, from)? {
        Some(new) => new,
        None => {
            let mut new = Vec::new();
            view.next_matches(consumer.key.0, &consumer.filters, from, SLICE, &mut new)?;
            if new.len() >= SLICE {
                return Ok(None);
            }
            new.len() as u64
        }
    };
    Ok(Some(counted.count + new))
}

/// All that waits, when nothing is passed.
pub(super) fn count_all(view: &mut View, consumer: &mut Consumer) -> Result<u64, StorageError> {
    if let Some(ranks) = &consumer.ranks {
        return ranks.count(view, (consumer.key.0, &consumer.pending));
    }
    let nothing = Passed {
        next_seq: consumer.next_seq,
        listed: 0,
        matched: 0,
    };
    count_pending(view, consumer, &nothing)
}

impl Consumer {
    /// The sequence up to which to reserve, where that is due. `needed`: a delivery waits for it.
    pub(super) fn reservation(&self, needed: Option<u64>) -> Option<u64> {
        let up_to = match needed {
            // What can be delivered once only is lost when it is reserved and not delivered: no more than is asked for then.
            _ if self.max_deliver() == Some(1) => needed? + self.appetite().0.clamp(1, AHEAD / 32) - 1,
            Some(seq) => seq + AHEAD,
            None if self.takes_acks() && self.next_seq + AHEAD / 2 > self.reserving => self.next_seq + AHEAD,
            None => return None,
        };
        Some(up_to).filter(|&up_to| up_to > self.reserving)
    }

    /// New messages behind these picks, which were counted as delivered, were not.
    pub(super) fn count_again(&mut self, picks: &Picks) {
        let last = picks.list.iter().rev().find(|pick| pick.is_new);
        let is_next = last.is_none_or(|last| last.position.seq + 1 == self.next_seq);
        match &mut self.counted {
            Some(counted) if is_next && self.last_per_subject.is_empty() => {
                counted.next_seq = self.next_seq;
                counted.count += picks.cut;
            }
            counted => *counted = None,
        }
    }

    /// Nothing beyond the last delivery was delivered, but for what an earlier leader may have: who takes up the consumer
    /// next need not think so. False: nothing else is reserved.
    pub(super) fn takes_back_reserved(&mut self) -> bool {
        if self.ranks.is_some() && self.uncertain > 0 {
            // Some of what an earlier leader may have delivered still waits behind more urgent messages.
            return false;
        }
        let delivered = self.delivered.stream.max(self.uncertain);
        // What waits to be committed, or is about to be, counts as well.
        let reserved = self.reserved.max(self.reserving).max(self.news.reserve);
        let takes_back = self.takes_acks() && reserved > delivered;
        if takes_back {
            self.reserved = delivered;
            self.reserving = self.reserved;
            self.news.reserve = 0;
            self.news.moved = true;
        }
        takes_back
    }
}

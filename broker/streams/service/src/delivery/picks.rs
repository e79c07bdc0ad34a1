//! Selects the messages for a consumer's next delivery batch (slice), and counts its backlog.

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;
use super::queue::priorities;
use super::stream::initial_messages::list_initial_messages;
use crate::machine::{CacheMiss, Position, StreamState, View};
use mainstem_storage::StorageError;

/// Maximum messages in one delivery batch (slice).
pub(super) const MAX_SLICE_MESSAGES: usize = 256;

/// Approximate maximum size of one delivery batch (slice).
pub(super) const MAX_SLICE_BYTES: u64 = 256 << 10;

/// Number of stream sequences that are reserved ahead of delivery.
const RESERVE_AHEAD: u64 = 2048;

/// A message selected for delivery.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pick {
    pub(super) position: Position,
    /// The message's delivery count, including this delivery.
    pub(super) count: u64,
    /// Whether this is the message's first delivery, as opposed to the redelivery of a pending message.
    pub(super) is_new: bool,
    /// Number of messages that remain for the consumer after this one.
    pub(super) pending: u64,
}

/// The reason that a delivery batch (slice) contains no more messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopReason {
    /// No more messages are available.
    End,
    /// The delivery batch reached its message or byte limit; more messages may be available.
    SliceFull,
    /// Delivery is blocked by `max_ack_pending`, by the replay pace, or because no waiting request may get the next message.
    Blocked,
    /// The next message, whose stream sequence is given, must be reserved through Raft before it is delivered.
    NeedsReservation(u64),
    /// The next messages must be read from disk or decompressed first.
    NeedsRead,
    /// A recipient must grant credit before more messages are delivered.
    NeedsCredit,
}

/// The messages selected for a consumer's next delivery batch (slice).
#[derive(Debug)]
pub(super) struct Picks {
    pub(super) list: Vec<Pick>,
    pub(super) stop: StopReason,
    /// Number of undelivered messages that were selected, but then deferred to the next delivery batch.
    pub(super) deferred_count: u64,
    /// Indexes of the log entries that must be read from disk before the deferred messages can be delivered.
    pub(super) unread: Vec<u64>,
    /// Position and log entry of the next message to deliver, if that message is in a compressed Kafka batch that a reader thread
    /// must decompress first.
    pub(super) compressed: Option<(Position, bytes::Bytes)>,
    /// Sequence and delivery count of messages that reached the delivery limit.
    pub(super) exhausted: Vec<(u64, u64)>,
    /// Sequences of the messages that were due for redelivery, but have been removed from the stream.
    pub(super) deleted: Vec<u64>,
}

impl Picks {
    pub(super) fn is_full(&self, limit: usize, bytes: u64) -> bool {
        // End the batch at a block boundary: scattered redeliveries could need more tiered storage blocks than fit in memory.
        let has_left_block = matches!(&self.list[..], [first, .., last]
            if last.position.is_remote() && last.position.index != first.position.index);
        self.list.len() >= limit || bytes >= MAX_SLICE_BYTES || has_left_block
    }
}

impl ConsumerEngine {
    /// Returns the cache miss that prevents counting the consumer's backlog, if any, with the number of bytes to read ahead.
    pub(super) fn backlog_cache_miss(&mut self, key: ConsumerKey) -> Option<(CacheMiss, usize)> {
        let consumer = self.consumers.get_mut(&key)?;
        let (_, missed) = self
            .parts
            .machine
            .read_with_misses(!consumer.needs_disk(), |view| count_undelivered(view, consumer));
        if missed.is_none() && !consumer.read.is_running {
            consumer.read.misses = None;
        }
        let missed = missed?;
        let ahead_bytes = consumer.read.misses.get_or_insert_default().record(&missed)?;
        Some((missed, ahead_bytes))
    }

    /// Number of messages ready for the consumer, including redeliveries. `None` if counting them takes a long scan.
    pub(super) fn ready_count(&mut self, key: ConsumerKey) -> Option<u64> {
        let consumer = self.consumers.get_mut(&key)?;
        let queued = consumer.pending.queued() as u64;
        let machine = &self.parts.machine;
        let (pending, missed) = machine.read_without_long_scans(|view| count_undelivered(view, consumer));
        missed.is_none().then(|| pending.unwrap_or(0) + queued)
    }
}

/// Selects up to `wanted` messages, redeliveries first. Stops once the messages total `max_bytes` or fill a delivery batch.
pub(super) fn pick_messages(
    view: &mut View,
    consumer: &mut Consumer,
    wanted: u64,
    max_bytes: u64,
) -> Result<Picks, StorageError> {
    let limit = MAX_SLICE_MESSAGES.min(usize::try_from(wanted).unwrap_or(MAX_SLICE_MESSAGES));
    let mut picks = Picks {
        list: Vec::new(),
        stop: StopReason::SliceFull,
        deferred_count: 0,
        unread: Vec::new(),
        compressed: None,
        exhausted: Vec::new(),
        deleted: Vec::new(),
    };
    match fill_picks(view, consumer, &mut picks, limit, max_bytes) {
        Ok(()) => Ok(picks),
        Err(error) => {
            consumer.put_back(&picks.list);
            let exhausted = picks.exhausted.iter().map(|&(seq, _)| seq);
            exhausted
                .chain(picks.deleted)
                .for_each(|seq| consumer.pending.put_back(seq));
            Err(error)
        }
    }
}

fn fill_picks(
    view: &mut View,
    consumer: &mut Consumer,
    picks: &mut Picks,
    limit: usize,
    max_bytes: u64,
) -> Result<(), StorageError> {
    let mut bytes = MAX_SLICE_BYTES.saturating_sub(max_bytes);
    if consumer.kind.priorities().is_some() {
        return priorities::pick_by_priority(view, consumer, picks, limit, bytes);
    }
    list_initial_messages(view, consumer)?;
    pick_redeliveries(view, consumer, picks, limit, &mut bytes)?;
    let cursor = pick_new_messages(view, consumer, picks, limit, &mut bytes)?;
    let mut pending = count_pending(view, consumer, &cursor)?;
    // In a queue, requeued messages also count towards the remaining messages.
    let is_queue = consumer.is_queue();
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

fn pick_redeliveries(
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
            picks.exhausted.push((seq, unacked.count));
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
            None => picks.deleted.push(seq),
        }
    }
    Ok(())
}

/// Selects undelivered messages: first the last-per-subject list, then the rest of the stream.
fn pick_new_messages(
    view: &mut View,
    consumer: &Consumer,
    picks: &mut Picks,
    limit: usize,
    bytes: &mut u64,
) -> Result<PickCursor, StorageError> {
    let mut cursor = PickCursor {
        next_seq: consumer.next_seq,
        last_per_subject_taken: 0,
        matched: 0,
    };
    let mut capacity = consumer.ack_capacity();
    let stable_seq = view.stable_seq(consumer.key.0);
    for seq in consumer
        .kind
        .last_per_subject()
        .into_iter()
        .flat_map(|seqs| seqs.iter_from(0))
    {
        if picks.is_full(limit, *bytes) {
            return Ok(cursor);
        }
        if seq > stable_seq {
            picks.stop = StopReason::End;
            return Ok(cursor);
        }
        // A message without a position has been removed since the last-per-subject list was built.
        if let Some(position) = view.position(consumer.key.0, seq)?
            && !try_pick(consumer, picks, &position, &mut capacity, bytes)
        {
            return Ok(cursor);
        }
        cursor.last_per_subject_taken += 1;
    }
    let wanted = limit.saturating_sub(picks.list.len()).min(capacity.max(1));
    let mut positions = Vec::with_capacity(wanted);
    let searched = view.next_matches(
        consumer.key.0,
        &consumer.filters,
        cursor.next_seq,
        wanted,
        &mut positions,
    );
    // A filtered search reads each message, and the cache might hold only one delivery batch of messages. A cache miss after a
    // full batch is therefore not an error, and only ends the search early.
    let is_cut_short = matches!(searched, Err(StorageError::NotCached))
        && positions.last().is_some_and(|last| last.seq <= stable_seq)
        && positions
            .iter()
            .map(|position| u64::from(position.size))
            .sum::<u64>()
            >= MAX_SLICE_BYTES;
    if !is_cut_short {
        searched?;
    }
    let is_remote = positions.first().is_some_and(Position::is_remote);
    positions.truncate(positions.partition_point(|position| position.seq <= stable_seq));
    let all = positions.len();
    for position in positions {
        if picks.is_full(limit, *bytes) || !try_pick(consumer, picks, &position, &mut capacity, bytes) {
            return Ok(cursor);
        }
        cursor.next_seq = position.seq + 1;
        cursor.matched += 1;
    }
    if all < wanted && !is_cut_short && !is_remote {
        picks.stop = StopReason::End;
    }
    Ok(cursor)
}

/// The consumer's stream position after the messages selected for a delivery batch.
struct PickCursor {
    /// Stream sequence at which the next delivery batch begins.
    next_seq: u64,
    /// Number of entries that this delivery batch took from the consumer's list of last-per-subject messages.
    last_per_subject_taken: usize,
    /// Number of undelivered messages that this delivery batch took from the stream, excluding the last-per-subject list.
    matched: u64,
}

/// Adds an undelivered message to `picks`. Returns `false` if the message must wait, with the reason in [`Picks::stop`].
pub(super) fn try_pick(
    consumer: &Consumer,
    picks: &mut Picks,
    position: &Position,
    capacity: &mut usize,
    bytes: &mut u64,
) -> bool {
    if *capacity == 0 {
        picks.stop = StopReason::Blocked;
        return false;
    }
    if consumer.takes_acks() && position.seq > consumer.reservation.committed {
        picks.stop = StopReason::NeedsReservation(position.seq);
        return false;
    }
    *bytes += u64::from(position.size);
    *capacity = capacity.saturating_sub(1);
    picks.list.push(Pick {
        position: *position,
        count: 1,
        is_new: true,
        pending: 0,
    });
    true
}

/// Cached count of the messages from `next_seq` on that match a consumer's filters. Valid until a counted message is removed.
#[derive(Clone, Copy, Debug)]
pub(super) struct CachedCount {
    next_seq: u64,
    /// The stream's last sequence at the time of the count.
    last_seq: u64,
    /// Number of deletions from the middle of the stream at the time of the count.
    removals: u64,
    count: u64,
}

impl CachedCount {
    /// Whether none of the counted messages has been removed.
    fn is_valid(&self, stream: &StreamState) -> bool {
        if stream.first_local_seq() > self.next_seq {
            return false;
        }
        let cached = self.next_seq..=self.last_seq;
        let since = stream.interior_deletion_count().checked_sub(self.removals);
        let removed = since.and_then(|count| stream.recent_interior_deletions(count));
        self.count == 0 || removed.is_some_and(|mut removed| !removed.any(|seq| cached.contains(&seq)))
    }
}

/// Counts the messages that remain after `cursor`: later matches, and the rest of the last-per-subject list.
fn count_pending(view: &mut View, consumer: &mut Consumer, cursor: &PickCursor) -> Result<u64, StorageError> {
    let listed = consumer
        .kind
        .last_per_subject()
        .map_or(0, |seqs| seqs.len())
        .saturating_sub(cursor.last_per_subject_taken as u64);
    let id = consumer.key.0;
    let next_seq = cursor.next_seq;
    let Some(stream) = view.stream(id) else {
        return Ok(listed);
    };
    let last_seq = stream.last_seq;
    let removals = stream.interior_deletion_count();
    let is_valid = |cached: &CachedCount| cached.next_seq == consumer.next_seq && cached.is_valid(stream);
    let known = match consumer.cached_count.filter(is_valid) {
        Some(cached) => {
            extend_count(view, consumer, &cached, last_seq)?.map(|count| count.saturating_sub(cursor.matched))
        }
        None => None,
    };
    let count = match known {
        Some(count) => count,
        None => view.count_from(id, &consumer.filters, next_seq)?,
    };
    consumer.cached_count = Some(CachedCount {
        next_seq,
        last_seq,
        removals,
        count,
    });
    Ok(listed + count)
}

/// Returns the `cached` message count plus the matching messages stored since. `None` if there are too many new messages to scan.
fn extend_count(
    view: &mut View,
    consumer: &Consumer,
    cached: &CachedCount,
    last_seq: u64,
) -> Result<Option<u64>, StorageError> {
    if last_seq == cached.last_seq {
        return Ok(Some(cached.count));
    }
    let from = cached.next_seq.max(cached.last_seq + 1);
    let new = match view.count_if_cheap(consumer.key.0, &consumer.filters, from)? {
        Some(new) => new,
        None => {
            let mut new = Vec::new();
            view.next_matches(
                consumer.key.0,
                &consumer.filters,
                from,
                MAX_SLICE_MESSAGES,
                &mut new,
            )?;
            if new.len() >= MAX_SLICE_MESSAGES {
                return Ok(None);
            }
            new.len() as u64
        }
    };
    Ok(Some(cached.count + new))
}

/// Counts all messages that the consumer has not delivered yet.
pub(super) fn count_undelivered(view: &mut View, consumer: &mut Consumer) -> Result<u64, StorageError> {
    if let Some(priorities) = consumer.kind.priorities() {
        return priorities.ready_count(view, (consumer.key.0, &consumer.pending));
    }
    list_initial_messages(view, consumer)?;
    let cursor = PickCursor {
        next_seq: consumer.next_seq,
        last_per_subject_taken: 0,
        matched: 0,
    };
    count_pending(view, consumer, &cursor)
}

impl Consumer {
    /// Whether the consumer's lookups have missed the cache so often that they must read the disk directly.
    pub(super) fn needs_disk(&self) -> bool {
        self.read
            .misses
            .as_ref()
            .is_some_and(|misses| misses.needs_disk())
    }

    /// Returns the highest stream sequence to reserve for delivery, if a new reservation is due. `needed` is the unreserved
    /// sequence that blocks the next delivery, if any.
    pub(super) fn next_reservation(&self, needed: Option<u64>) -> Option<u64> {
        let up_to = match needed {
            // A share consumer needs no reservation, because it does not count the deliveries that a failover interrupts.
            _ if self.is_share() => return None,
            // With a limit of one delivery, clients expect no redeliveries. A failover marks all reserved messages as
            // redelivered, so reserve only as many messages as clients have requested.
            _ if self.max_deliver() == Some(1) => needed? + self.demand().0.clamp(1, RESERVE_AHEAD / 32) - 1,
            Some(seq) => seq + RESERVE_AHEAD,
            None if self.takes_acks() && self.next_seq + RESERVE_AHEAD / 2 > self.reservation.requested => {
                self.next_seq + RESERVE_AHEAD
            }
            None => return None,
        };
        Some(up_to).filter(|&up_to| up_to > self.reservation.requested)
    }

    /// Corrects the cached backlog count for undelivered messages that were selected, but then deferred to the next delivery
    /// batch.
    pub(super) fn adjust_cached_count(&mut self, picks: &Picks) {
        let last = picks.list.iter().rev().find(|pick| pick.is_new);
        let is_next = last.is_none_or(|last| last.position.seq + 1 == self.next_seq);
        match &mut self.cached_count {
            Some(cached) if is_next && self.kind.last_per_subject().is_none() => {
                cached.next_seq = self.next_seq;
                cached.count += picks.deferred_count;
            }
            cached => *cached = None,
        }
    }

    /// Releases the reserved sequences that were not delivered, so that the next leader does not treat them as delivered.
    /// Sequences that a previous leader may have delivered stay reserved. Returns whether any sequence was released.
    pub(super) fn release_reservation(&mut self) -> bool {
        if self.kind.priorities().is_some() && self.reservation.maybe_delivered > 0 {
            // Messages that a previous leader may have delivered still wait behind others of higher priority.
            return false;
        }
        let delivered = self.delivered.stream.max(self.reservation.maybe_delivered);
        // Include reservations that are not committed or proposed yet.
        let reserved = self
            .reservation
            .committed
            .max(self.reservation.requested)
            .max(self.delta.reserve);
        let releases = self.takes_acks() && reserved > delivered;
        if releases {
            self.reservation.committed = delivered;
            self.reservation.requested = self.reservation.committed;
            self.delta.reserve = 0;
            self.delta.position_changed = true;
        }
        releases
    }
}

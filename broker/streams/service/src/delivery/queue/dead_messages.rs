//! Finds a queue's dead messages (expired, rejected, or over a length or delivery limit), and tracks those that await
//! dead-lettering.
//!
//! The set of dead messages is not persisted. The state machine sees messages that await dead-lettering as delivered and
//! unacknowledged, and a new leader determines again which are dead.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstem_storage::StorageError;

use crate::dead_letters::{DeadLetterCause, QueuePolicy};
use crate::delivery::EngineParts;
use crate::delivery::consumer::Consumer;
use crate::delivery::picks::{Pick, count_undelivered};
use crate::instants::{Now, SteadyTime, WallTime};
use crate::machine::{Loss, Padding, View};
use crate::trusted_time::TrustedClock;
use crate::types::{Ack, AckKind};

/// Maximum number of a queue's messages that await dead-lettering. At this limit, further dead messages stay in the queue, which
/// may then need a [bypass](super::bypass).
const MAX_AWAITING_DEAD_LETTER: usize = 1024;

/// Maximum messages checked in one scan of the queue's head.
const MAX_CHECKS_PER_SCAN: usize = 256;

/// Slack for commit latency, so that a message with a very short TTL still reaches a reader that was waiting for it.
const EXPIRY_SLACK_NS: u64 = 50_000_000;
/// Age below which a message does not expire while it is being committed and delivered. Applies only if a reader had capacity
/// when the message was published.
const COMMIT_GRACE_NS: u64 = 5_000_000_000;
/// Minimum credit, in messages, at which a client is assumed to pull again as soon as its request is filled. Such a client counts
/// as waiting for messages until `REFILL_NS` after the last delivery.
const WIDE_WINDOW: u64 = 128;
const REFILL_NS: u64 = 500_000_000;

/// Expiry, length limit and dead-letter state of one queue consumer.
#[derive(Debug, Default)]
pub(in crate::delivery) struct DeadLetterState {
    pub(in crate::delivery) policy: QueuePolicy,
    /// Dead messages that stay in the stream until they are dead-lettered, by sequence.
    pub(in crate::delivery) awaiting_dead_letter: BTreeMap<u64, DeadMessage>,
    /// Whether a batch of dead letters is in flight.
    pub(super) is_sending: bool,
    /// Earliest time for sending the next batch of dead letters.
    pub(in crate::delivery) not_before: SteadyTime,
    /// Sequence and per-message TTL of the first ready message, once it has been read.
    pub(in crate::delivery) head_ttl: Option<(u64, Option<u64>)>,
    /// Time at which the first ready message expires.
    head_expiry: Option<SteadyTime>,
    sizes: UnreadySizes,
    pub(super) padding: Padding,
    /// Wall-clock time since which the queue's readers have continuously had capacity for messages.
    demand_since: WallTime,
    /// Whether another pull request is expected as soon as the last one is filled. True if the last request had a credit of at
    /// least `WIDE_WINDOW`.
    expects_refill: bool,
    /// Time until which the queue counts as used. The unused-queue timeout runs from then.
    pub(super) used_until: SteadyTime,
    /// Whether the queue had readers at the last unused-queue check.
    pub(super) has_readers: bool,
    /// Number of the queue's messages that became dead since the counts were last reported, by cause.
    pub(super) death_counts: Vec<(DeadLetterCause, u64)>,
    /// The ready messages that were dropped in this turn of the event loop. Collected only while tracing is on.
    pub(in crate::delivery) losses: Vec<Loss>,
}

/// A dead message that awaits dead-lettering.
#[derive(Debug)]
pub(in crate::delivery) struct DeadMessage {
    pub(super) cause: DeadLetterCause,
    /// Reply subject of the client that rejected the message. The client gets a confirmation once the message is removed.
    pub(in crate::delivery) reply: Option<Bytes>,
}

/// Sizes of the messages that may still be in the stream but are not ready for delivery, because they are delivered, settled or
/// dead. Tracked only for queues with a byte limit.
#[derive(Debug, Default)]
struct UnreadySizes {
    /// For each tracked sequence, the message's size and whether the message is currently unready (delivered, settled or dead).
    by_seq: BTreeMap<u64, (u32, bool)>,
    unready_bytes: u64,
}

impl UnreadySizes {
    fn set(&mut self, seq: u64, size: u32, is_unready: bool) {
        let before = self.by_seq.insert(seq, (size, is_unready));
        let bytes = |(size, is_unready): (u32, bool)| if is_unready { u64::from(size) } else { 0 };
        self.unready_bytes = self.unready_bytes + bytes((size, is_unready)) - before.map_or(0, bytes);
    }

    fn remove_range(&mut self, first: u64, last: u64) {
        let removed: Vec<u64> = self.by_seq.range(first..=last).map(|(&seq, _)| seq).collect();
        for seq in removed {
            self.set(seq, 0, false);
            self.by_seq.remove(&seq);
        }
    }
}

/// Result of scanning the head of a queue.
pub(super) enum HeadScan {
    /// The first ready message is deliverable, or the queue is empty.
    Alive,
    /// The first ready message must be read to learn its TTL.
    UnknownTtl(Pick),
    /// The first ready message has expired, but cannot be dead-lettered yet.
    Blocked,
    /// The scan checked `MAX_CHECKS_PER_SCAN` messages without finding a deliverable one.
    Incomplete,
}

impl DeadLetterState {
    /// Whether the queue's policy limits the age, count or size of ready messages.
    pub(super) fn limits_backlog(&self) -> bool {
        let QueuePolicy {
            max_age_ns,
            max_msgs,
            max_bytes,
            ..
        } = self.policy;
        max_age_ns.or(max_msgs).or(max_bytes).is_some()
    }

    /// Whether new messages require a scan of the queue's head even if no reader is waiting.
    pub(in crate::delivery) fn needs_check(&self) -> bool {
        self.head_ttl.is_none() || self.policy.max_msgs.or(self.policy.max_bytes).is_some()
    }

    /// Schedules the expiry check of the first ready message for `at`, if that message has a TTL.
    pub(in crate::delivery) fn check_head_at(&mut self, at: SteadyTime) {
        self.head_expiry = self.head_expiry.and(Some(at));
    }

    /// Time of the next expiry, dead-letter attempt or unused-queue check.
    pub(in crate::delivery) fn next_timer(&self) -> Option<SteadyTime> {
        let has_unsent = !self.is_sending && !self.awaiting_dead_letter.is_empty();
        let retry = has_unsent.then_some(self.not_before);
        let usage_check = self.policy.unused_ns.map(|unused_ns| {
            if self.has_readers {
                self.used_until
            } else {
                self.used_until + unused_ns
            }
        });
        [self.head_expiry, retry, usage_check].into_iter().flatten().min()
    }

    /// Whether the limit on messages awaiting dead-lettering is reached, so that further dead messages must stay in the queue.
    pub(in crate::delivery) fn is_full(&self) -> bool {
        self.awaiting_dead_letter.len() >= MAX_AWAITING_DEAD_LETTER
    }

    /// Whether dead-lettering is stalled: the destination refused the last batch, or the number of messages that await
    /// dead-lettering has reached twice `MAX_AWAITING_DEAD_LETTER`.
    pub(in crate::delivery) fn is_stalled(&self, now: SteadyTime) -> bool {
        self.not_before > now || self.awaiting_dead_letter.len() >= 2 * MAX_AWAITING_DEAD_LETTER
    }

    pub(super) fn cancel_head_check(&mut self) {
        self.head_expiry = None;
    }

    /// Whether a batch of dead letters can be sent now.
    pub(super) fn can_send_batch(&self, now: SteadyTime) -> bool {
        !self.is_sending && !self.awaiting_dead_letter.is_empty() && self.not_before <= now
    }

    /// Stops counting a message toward the queue's byte limit. If `size` is `None`, uses the size recorded earlier for `seq`.
    pub(in crate::delivery) fn mark_unready(&mut self, seq: u64, size: Option<u32>) {
        let size = size
            .map(|size| self.padding.weight(seq, size))
            .or_else(|| self.sizes.by_seq.get(&seq).map(|(size, _)| *size));
        if let Some(size) = size.filter(|_| self.policy.max_bytes.is_some()) {
            self.sizes.set(seq, size, true);
        }
    }

    /// Counts a requeued message toward the queue's byte limit again.
    pub(in crate::delivery) fn requeue(&mut self, seq: u64) {
        if let Some(&(size, _)) = self.sizes.by_seq.get(&seq) {
            self.sizes.set(seq, size, false);
        }
    }

    /// Forgets the sizes of the messages in `ranges`, which were removed from the stream. Returns whether the queue's byte limit
    /// must be rechecked.
    pub(in crate::delivery) fn on_removed(&mut self, ranges: &[(u64, u64)]) -> bool {
        ranges
            .iter()
            .for_each(|&(first, last)| self.sizes.remove_range(first, last));
        self.policy.max_bytes.is_some()
    }

    fn count_death(&mut self, cause: DeadLetterCause) {
        match self
            .death_counts
            .iter_mut()
            .find(|(counted_cause, _)| *counted_cause == cause)
        {
            Some((_, count)) => *count += 1,
            None => self.death_counts.push((cause, 1)),
        }
    }

    /// Rebuilds the clients' rejections of messages that await dead-lettering, for forwarding to the next leader.
    pub(in crate::delivery) fn rejection_acks(&self) -> impl Iterator<Item = Ack> {
        let rejected = self
            .awaiting_dead_letter
            .iter()
            .filter(|(_, message)| message.cause == DeadLetterCause::Rejected);
        rejected.map(|(&stream_seq, message)| Ack {
            kind: AckKind::Term {
                reason: String::new(),
            },
            stream_seq,
            consumer_seq: 0,
            delivered: 0,
            reply: message.reply.clone(),
            requester: Bytes::new(),
        })
    }
}

/// The amount by which a queue exceeds its length limits.
struct Excess {
    msgs: u64,
    bytes: u64,
}

impl Excess {
    /// Computes how far a queue exceeds its length limits, given that waiting requests immediately take `wanted` of its `ready`
    /// messages.
    fn new(dead: &DeadLetterState, (ready, wanted): (u64, u64), stream_bytes: u64) -> Self {
        let remaining = ready.saturating_sub(wanted);
        let beyond = |amount: u64, max: Option<u64>| amount.saturating_sub(max.unwrap_or(u64::MAX));
        let ready_bytes = u128::from(stream_bytes.saturating_sub(dead.sizes.unready_bytes));
        // The remaining bytes are an estimate: the messages that waiting requests take are assumed to be of average size.
        let bytes = ready_bytes * u128::from(remaining) / u128::from(ready.max(1));
        Self {
            msgs: beyond(remaining, dead.policy.max_msgs),
            bytes: beyond(u64::try_from(bytes).unwrap_or(u64::MAX), dead.policy.max_bytes),
        }
    }

    fn is_nonzero(&self) -> bool {
        self.msgs > 0 || self.bytes > 0
    }
}

fn has_outlived(clock: &TrustedClock, stored_ns: u64, life_ns: u64, wall: WallTime) -> bool {
    let trusted_ns = clock.for_deadline(wall.as_ns(), stored_ns.saturating_add(life_ns));
    trusted_ns.saturating_sub(stored_ns) >= life_ns
}

/// Discards expired and excess messages from the head of the queue.
pub(super) fn scan_head(
    clock: &TrustedClock,
    view: &mut View,
    consumer: &mut Consumer,
    now: Now,
    may_expire: bool,
) -> Result<HeadScan, StorageError> {
    let ready = count_undelivered(view, consumer)? + consumer.pending.queued() as u64;
    let wanted = consumer.waiting.wanted(ready);
    let limits_bytes = consumer
        .kind
        .dead_letters()
        .is_some_and(|dead| dead.policy.max_bytes.is_some());
    let bytes = if limits_bytes {
        view.queue_body_bytes(consumer.key.0)?
    } else {
        0
    };
    let awaits_claims = consumer.awaits_claims();
    // Read the message's own TTL only if no delivery will check it: no reader is waiting, or readers skip expired messages in a
    // bypass.
    let needs_ttl = wanted == 0 || consumer.is_bypassing();
    let Some(dead) = consumer.kind.dead_letters_mut() else {
        return Ok(HeadScan::Alive);
    };
    let policy = dead.policy;
    let mut excess = Excess::new(dead, (ready, wanted), bytes);
    dead.head_expiry = None;
    for _ in 0..MAX_CHECKS_PER_SCAN {
        let first = first_ready(view, consumer)?;
        let grace_ns = first.map_or(0, |pick| consumer.grace_ns(&pick, now.wall));
        let Some(dead) = consumer.kind.dead_letters_mut() else {
            break;
        };
        let Some(pick) = first else {
            dead.head_ttl = None;
            return Ok(HeadScan::Alive);
        };
        let position = &pick.position;
        let message_ttl_ns = match dead.head_ttl {
            Some((seq, ttl_ns)) if seq == position.seq => ttl_ns,
            _ if !needs_ttl => None,
            _ => return Ok(HeadScan::UnknownTtl(pick)),
        };
        let ttl_ns = message_ttl_ns.into_iter().chain(policy.max_age_ns).min();
        let ttl_ns = ttl_ns.filter(|_| may_expire);
        let is_expired = ttl_ns
            .is_some_and(|ttl_ns| has_outlived(clock, position.timestamp_ns, ttl_ns.max(grace_ns), now.wall));
        if !is_expired && !excess.is_nonzero() {
            dead.head_expiry = ttl_ns.map(|ttl_ns| {
                let expiry_ns = position.timestamp_ns.saturating_add(ttl_ns);
                let trusted_ns = clock.for_deadline(now.wall.as_ns(), expiry_ns);
                now.steady
                    + expiry_ns
                        .checked_sub(trusted_ns)
                        .unwrap_or(EXPIRY_SLACK_NS)
                        .max(1)
            });
            return Ok(HeadScan::Alive);
        }
        // Defer dead-lettering while too many messages await it. After a leader change, also defer it until owners have claimed
        // their deliveries, so that the previous leader's dead letters keep their order.
        if policy.has_dead_letter_target && (awaits_claims || dead.is_full()) {
            // An unexpired message that only exceeds a length limit stays deliverable while it cannot be dead-lettered.
            return Ok(if is_expired {
                HeadScan::Blocked
            } else {
                HeadScan::Alive
            });
        }
        excess.msgs = excess.msgs.saturating_sub(1);
        excess.bytes = excess
            .bytes
            .saturating_sub(dead.padding.weight(position.seq, position.size).into());
        let cause = if is_expired {
            DeadLetterCause::Expired
        } else {
            DeadLetterCause::MaxLength
        };
        consumer.discard_ready(&pick, cause, now);
    }
    Ok(HeadScan::Incomplete)
}

/// Returns the queue's next message in delivery order.
pub(super) fn first_ready(view: &mut View, consumer: &mut Consumer) -> Result<Option<Pick>, StorageError> {
    if let Some(priorities) = consumer.kind.priorities_mut() {
        let first = priorities.first_ready(view, (consumer.key.0, &consumer.pending))?;
        return Ok(first.map(|position| consumer.pick(position)));
    }
    while let Some((seq, unacked)) = consumer.pending.first_queued() {
        let Some(position) = view.position(consumer.key.0, seq)? else {
            consumer.pending.remove(seq);
            consumer.delta.mark_deleted(seq);
            continue;
        };
        return Ok(Some(Pick {
            position,
            count: unacked.count + 1,
            is_new: false,
            pending: 0,
        }));
    }
    let mut next = Vec::new();
    view.next_matches(consumer.key.0, &consumer.filters, consumer.next_seq, 1, &mut next)?;
    Ok(next.first().map(|&position| consumer.pick(position)))
}

impl Consumer {
    /// Whether deliveries of a previous leader are still waiting to be claimed by their owners.
    pub(in crate::delivery) fn awaits_claims(&self) -> bool {
        let Some(queue) = self.kind.queue() else {
            return false;
        };
        let known = self.pending.queued()
            + self.pending.delayed().len()
            + queue.dead_letters.awaiting_dead_letter.len()
            + queue.owners.count();
        queue.owners.awaits_claims() && self.pending.len() > known
    }

    /// Checks a message that is about to be delivered. Returns `true` if the message must be withheld, because it has expired or
    /// the reader's selector rejects it.
    pub(in crate::delivery) fn withhold(
        &mut self,
        parts: &EngineParts,
        pick: &Pick,
        headers: &[u8],
        now: Now,
    ) -> bool {
        // With priorities, an expired message can follow an unexpired one, so check `max_age` here too.
        let out_of_order = self.kind.queue().filter(|queue| queue.priorities.is_some());
        let max_age_ns = out_of_order.and_then(|queue| queue.dead_letters.policy.max_age_ns);
        let ttl_ns = parts
            .events
            .queues()
            .message_ttl_ns(headers)
            .into_iter()
            .chain(max_age_ns)
            .min();
        let is_expired = ttl_ns.is_some_and(|ttl_ns| {
            let life_ns = ttl_ns.max(self.grace_ns(pick, now.wall));
            has_outlived(&parts.clock, pick.position.timestamp_ns, life_ns, now.wall)
                && parts.expiry.is_open(&parts.clock)
        });
        if is_expired && !self.is_bypassing() {
            self.discard_ready(pick, DeadLetterCause::Expired, now);
            return true;
        }
        let is_declined = is_expired || self.selector().is_some_and(|selector| !selector.selects(headers));
        if is_declined {
            self.decline(pick);
        }
        is_declined
    }

    fn has_demand(&self, wall: WallTime) -> bool {
        !self.waiting.is_empty()
            || self.kind.dead_letters().is_some_and(|dead| {
                dead.expects_refill
                    && wall.ns_since(WallTime::from_ns(self.activity.delivered_ns)) < REFILL_NS
            })
    }

    /// Records the start of the period in which the queue's readers continuously have capacity. Must be called before a pull
    /// request with the given `credit` is admitted.
    pub(super) fn record_demand(&mut self, credit: u64, wall: WallTime) {
        let is_new = !self.has_demand(wall);
        if let Some(dead) = self.kind.dead_letters_mut() {
            dead.expects_refill = credit >= WIDE_WINDOW;
            if is_new {
                dead.demand_since = wall;
            }
        }
    }

    /// Returns the age below which a message does not expire. Nonzero only if a reader has been waiting since the message was
    /// published, so that only the broker has delayed its first delivery.
    fn grace_ns(&self, pick: &Pick, wall: WallTime) -> u64 {
        let was_awaited = self.kind.dead_letters().is_some_and(|dead| {
            dead.demand_since <= WallTime::from_ns(pick.position.timestamp_ns) + EXPIRY_SLACK_NS
        });
        if !(was_awaited && pick.count == 1 && self.has_demand(wall)) {
            0
        } else if self.has_selectors() {
            // The waiting readers may have selectors that reject this message, so it gets only the short grace period.
            EXPIRY_SLACK_NS
        } else {
            COMMIT_GRACE_NS
        }
    }

    /// Discards a ready message that has expired or exceeds a length limit: schedules it for dead-lettering, or drops it.
    pub(super) fn discard_ready(&mut self, pick: &Pick, cause: DeadLetterCause, now: Now) {
        let seq = pick.position.seq;
        let keeps = self
            .kind
            .dead_letters()
            .is_some_and(|dead| dead.policy.has_dead_letter_target);
        if !keeps && let Some(dead) = self.kind.dead_letters_mut() {
            let loss = Loss {
                stream: self.key.0,
                position: pick.position,
                reason: cause.reason(),
                consumer: None,
            };
            loss.add_to(&mut dead.losses);
        }
        if !pick.is_new {
            return self.discard_pending(seq, cause, None);
        }
        if keeps {
            // Record the message as delivered, so that a new leader knows that it is still in the stream.
            self.record_delivery(pick, now);
            return self.discard_pending(seq, cause, None);
        }
        if let Some(dead) = self.kind.dead_letters_mut() {
            dead.count_death(cause);
        }
        self.drop_ready(pick);
    }

    /// Removes a ready message from the queue without delivering it.
    pub(super) fn drop_ready(&mut self, pick: &Pick) {
        let seq = pick.position.seq;
        if pick.is_new {
            self.advance_past(seq);
            self.delta.position_changed = true;
        } else {
            self.pending.remove(seq);
        }
        self.mark_acked(seq);
        if let Some(dead) = self.kind.dead_letters_mut() {
            dead.mark_unready(seq, Some(pick.position.size));
        }
        self.update_ack_floor();
    }

    /// Discards a delivered message: schedules it for dead-lettering with `cause`, or drops it if the queue has no dead-letter
    /// target.
    pub(in crate::delivery) fn discard_pending(
        &mut self,
        seq: u64,
        cause: DeadLetterCause,
        reply: Option<Bytes>,
    ) {
        let Some(queue) = self.kind.queue_mut() else {
            return;
        };
        queue.owners.release(seq);
        let dead = &mut queue.dead_letters;
        dead.mark_unready(seq, None);
        if let Some(message) = dead.awaiting_dead_letter.get_mut(&seq) {
            message.reply = reply.or(message.reply.take());
            return;
        }
        dead.count_death(cause);
        if dead.policy.has_dead_letter_target {
            dead.awaiting_dead_letter
                .insert(seq, DeadMessage { cause, reply });
            self.pending.set_deadline(seq, SteadyTime::NEVER);
        } else {
            self.pending.remove(seq);
            self.mark_acked(seq);
            self.update_ack_floor();
        }
    }

    /// Whether the message awaits dead-lettering.
    pub(in crate::delivery) fn is_dead(&self, seq: u64) -> bool {
        self.kind
            .dead_letters()
            .is_some_and(|dead| dead.awaiting_dead_letter.contains_key(&seq))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unready_messages_do_not_count_toward_max_bytes() {
        let mut dead = DeadLetterState::default();
        dead.policy.max_bytes = Some(100);
        let excess = |dead: &DeadLetterState, ready| Excess::new(dead, (ready, 0), 150).bytes;
        assert_eq!(excess(&dead, 3), 50);
        dead.mark_unready(1, Some(60));
        assert_eq!(excess(&dead, 2), 0);
        dead.requeue(1);
        assert_eq!(excess(&dead, 3), 50);
        dead.mark_unready(1, None);
        dead.mark_unready(2, Some(30));
        assert_eq!(dead.sizes.unready_bytes, 90);
        assert!(dead.on_removed(&[(1, 2)]));
        assert_eq!((dead.sizes.unready_bytes, dead.sizes.by_seq.len()), (0, 0));
    }
}

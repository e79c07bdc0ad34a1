//! The consumer engine's support for [share consumers](crate::share), which implement Kafka's share groups.
//!
//! A message that was acquired but is not finished is pending, in one of four states: locked until its deadline, delayed until
//! its deadline, queued for redelivery, or dead. Its replicated entry holds the number of deliveries that have *ended*, and the
//! time at which the message is available again. A new leader therefore offers locked messages again at once, and does not count
//! the interrupted delivery.

mod acquire;
mod settle;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::ConsumerEngine;
use super::attempts::{DeliveryEnd, DeliveryState};
use super::consumer::{Consumer, ConsumerKind};
use super::input::ConsumerKey;
use crate::command;
use crate::dead_letters::DeadLetterCause;
use crate::instants::{Now, SteadyTime, WallTime};
use crate::machine::ConsumerState;
use crate::share::{DeadRecord, DeadRecords, MAX_DEAD_RECORDS, Share, ShareStatus, Waiter};

/// Bit that is set in a pending message's replicated delivery count if the message was rejected.
const REJECTED_FLAG: u32 = 1 << 31;

/// Consumer state that is specific to share consumers.
#[derive(Default)]
pub(super) struct ShareConsumer {
    waiters: VecDeque<Waiter>,
    /// Pending messages that await archiving because they were rejected or reached the delivery limit, by sequence. May include
    /// messages that were already removed from the stream.
    dead: BTreeMap<u64, DeadLetterCause>,
    /// Whether the dead messages have been reported for archiving. Cleared when the archiving task finds none left.
    is_dead_reported: bool,
}

impl ShareConsumer {
    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    pub(super) fn drop_closed_waiters(&mut self) {
        self.waiters.retain(|waiter| !waiter.demand().is_closed);
    }
}

impl ConsumerKind {
    fn share(&self) -> Option<&ShareConsumer> {
        match self {
            Self::Share(share) => Some(share),
            Self::Stream(_) | Self::Queue(_) => None,
        }
    }

    pub(super) fn share_mut(&mut self) -> Option<&mut ShareConsumer> {
        match self {
            Self::Share(share) => Some(share),
            Self::Stream(_) | Self::Queue(_) => None,
        }
    }
}

impl Consumer {
    /// Restores a share consumer's pending messages. A message without a redelivery delay is due at once: it is then queued for
    /// redelivery, or marked dead if it has reached the delivery limit.
    pub(super) fn restore_share(&mut self, state: &ConsumerState, now: Now) {
        self.pending.keep_order();
        let max_delay_ns = self.config.redelivery_delay_ns();
        for stored in state.pending.values() {
            let seq = stored.stream_seq;
            let count = u64::from(stored.delivery_count & !REJECTED_FLAG);
            let delay_ns = WallTime::from_ns(stored.delivered_ns)
                .ns_since(now.wall)
                .min(max_delay_ns);
            self.pending
                .record_delivery(seq, stored.consumer_seq, count, now.steady + delay_ns);
            self.pending.set_state(seq, DeliveryState::Ended);
            if stored.delivery_count & REJECTED_FLAG != 0 {
                self.mark_dead(seq, DeadLetterCause::Rejected);
            }
        }
    }

    /// Ends a message's lock or redelivery delay when its reader has not settled it.
    pub(super) fn expire_lock(&mut self, seq: u64) {
        if let Some(unacked) = self.pending.get(seq) {
            self.requeue_share(seq, unacked.state.end_without_response());
        }
    }

    /// Ends a message's lock or delay. The message is queued for redelivery, or is dead if it has reached the delivery limit.
    fn requeue_share(&mut self, seq: u64, end: DeliveryEnd) {
        if self.pending.unlock(seq) {
            self.end_attempt(seq, end);
            if end.is_charged() {
                self.store_pending(seq, None, 0);
            }
        }
        if self.is_exhausted(seq) {
            self.mark_dead(seq, DeadLetterCause::DeliveryLimit);
        } else {
            self.pending.queue(seq);
        }
    }

    fn is_exhausted(&self, seq: u64) -> bool {
        let count = self.pending.get(seq).map_or(0, |unacked| unacked.count);
        self.max_deliver().is_some_and(|max| count >= max)
    }

    fn mark_dead(&mut self, seq: u64, cause: DeadLetterCause) {
        if let Some(share) = self.kind.share_mut() {
            share.dead.insert(seq, cause);
            self.pending.set_deadline(seq, SteadyTime::NEVER);
        }
    }

    /// Replicates a pending message's count of ended deliveries and the time at which the message becomes available again. An
    /// `available` of `None` means immediately.
    fn store_pending(&mut self, seq: u64, available: Option<WallTime>, flags: u32) {
        if let Some(unacked) = self.pending.get(seq) {
            let pending = command::Pending {
                stream_seq: seq,
                consumer_seq: unacked.consumer_seq,
                delivered_ns: available.map_or(0, WallTime::as_ns),
                delivery_count: unacked.count as u32 | flags,
                annotations: None,
            };
            self.delta.pending.insert(seq, pending);
        }
    }

    fn finish_share(&mut self, seq: u64) {
        if self.pending.remove(seq).is_some() {
            self.mark_acked(seq);
        }
    }
}

impl ConsumerEngine {
    /// The key of a share consumer, if it is active. Only an active consumer has locks or dead messages.
    fn active_share(&self, share: &Share) -> Option<ConsumerKey> {
        let name = (share.stream().id(), Box::from(&**share.consumer.name()));
        self.keys_by_name.get(&name).copied()
    }

    /// Schedules the replication, deliveries and timers that are needed after a share consumer's messages have changed state.
    pub(super) fn on_share_changed(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.update_ack_floor();
        if !consumer.delta.is_empty() {
            self.dirty.insert(key);
        }
        if let Some(share) = consumer.kind.share_mut()
            && !share.dead.is_empty()
            && !std::mem::replace(&mut share.is_dead_reported, true)
        {
            let reports = self.parts.registry.dead_record_reports();
            reports.add(Share {
                consumer: consumer.handle.clone(),
                engine: Some(self.parts.inbox.clone()),
            });
        }
        self.make_ready(key);
    }

    pub(crate) fn dead_records(&mut self, share: &Share, after_seq: u64) -> Option<DeadRecords> {
        let key = self.active_share(share)?;
        let consumer = self.consumers.get_mut(&key)?;
        let state = consumer.kind.share_mut()?;
        let before = state.dead.len();
        state.dead.retain(|seq, _| consumer.pending.get(*seq).is_some());
        if let count @ 1.. = before - state.dead.len() {
            tracing::warn!(
                account = &**share.stream().account(),
                stream = &**share.stream().name(),
                group = share.group(),
                count,
                "rejected or exhausted records were deleted from the topic before they were dead-lettered"
            );
        }
        let Some((&last_seq, _)) = state.dead.last_key_value() else {
            state.is_dead_reported = false;
            return None;
        };
        let after_seq = if after_seq < last_seq { after_seq } else { 0 };
        let dead = state.dead.range((Bound::Excluded(after_seq), Bound::Unbounded));
        let records = dead.take(MAX_DEAD_RECORDS).map(|(&seq, &cause)| DeadRecord {
            seq,
            cause,
            deliveries: consumer.pending.get(seq).map_or(0, |unacked| unacked.count),
        });
        Some(DeadRecords {
            config: Arc::clone(&consumer.config),
            records: records.collect(),
        })
    }

    pub(crate) fn archive(&mut self, share: &Share, seqs: &[u64]) {
        let Some(key) = self.active_share(share) else {
            return;
        };
        if let Some(consumer) = self.consumers.get_mut(&key) {
            for &seq in seqs {
                // After a reset or a change of leader, the message may no longer be dead, and must then not be archived.
                if consumer
                    .kind
                    .share_mut()
                    .and_then(|share| share.dead.remove(&seq))
                    .is_some()
                {
                    consumer.finish_share(seq);
                }
            }
        }
        self.on_share_changed(key);
    }

    /// Returns the numbers of a share consumer's locked, redelivered and dead messages.
    pub(crate) fn share_counts(&self, key: ConsumerKey) -> ShareStatus {
        let Some(consumer) = self.consumers.get(&key) else {
            return ShareStatus::default();
        };
        ShareStatus {
            locked: consumer.pending.locked_count() as u64,
            redelivered: consumer.pending.redelivered_count() as u64,
            dead: consumer.kind.share().map_or(0, |share| share.dead.len()) as u64,
            ..ShareStatus::default()
        }
    }
}

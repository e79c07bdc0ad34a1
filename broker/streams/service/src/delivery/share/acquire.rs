//! Locks messages for the waiting readers of a share consumer: redeliveries first, in stream order, and then new messages.

use mainstem_storage::StorageError;

use crate::command;
use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::error::Error;
use crate::instants::SteadyTime;
use crate::machine::View;
use crate::share::{AcquiredRange, Demand, LockHolder, Share, Waiter};

/// The never-delivered messages that were selected for a share consumer's reader.
#[derive(Default)]
struct NewMessages {
    seqs: Vec<u64>,
    /// Total size in bytes of the record batches that contain the selected messages.
    bytes: u64,
}

/// The message locks that one share consumer grants to a reader.
struct Grant {
    holder: LockHolder,
    deadline: SteadyTime,
    ranges: Vec<AcquiredRange>,
}

impl ConsumerEngine {
    pub(crate) fn acquire(&mut self, share: &Share, waiter: Waiter) {
        let stream = share.stream().id();
        let Some(key) = self.activate_any_by_name(stream, share.consumer.name()) else {
            let error = if self.is_moving(stream) {
                Error::Moving
            } else {
                Error::ConsumerNotFound
            };
            return waiter.refuse(error);
        };
        if let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(state) = consumer.kind.share_mut()
        {
            consumer.last_used = self.now;
            // Remove closed waiters only when the waiter queue is full, which keeps the amortized cost per request constant.
            if state.waiters.len() == state.waiters.capacity() {
                state.drop_closed_waiters();
                state.waiters.reserve(state.waiters.len());
            }
            state.waiters.push_back(waiter);
            self.make_ready(key);
        }
    }

    /// Locks messages for the share consumer's longest-waiting reader.
    pub(in crate::delivery) fn serve_share(&mut self, key: ConsumerKey) {
        while let Some(waiter) = self.next_waiter(key) {
            let mut demand = waiter.demand();
            if demand.is_closed {
                continue;
            }
            let ranges = self.lock_messages(key, &mut demand);
            if !ranges.is_empty() {
                waiter.grant(&mut demand, ranges);
            }
            let is_served = demand.messages > 0;
            drop(demand);
            if is_served {
                waiter.dismiss();
                self.on_share_changed(key);
            } else if let Some(state) = self
                .consumers
                .get_mut(&key)
                .and_then(|active| active.kind.share_mut())
            {
                state.waiters.push_front(waiter);
            }
            break;
        }
        self.arm_timer(key);
    }

    fn next_waiter(&mut self, key: ConsumerKey) -> Option<Waiter> {
        if self.is_leaving(key.0) {
            return None;
        }
        let consumer = self.consumers.get_mut(&key)?;
        if consumer.reset.is_some() || consumer.pace.not_before > self.now {
            return None;
        }
        consumer.kind.share_mut()?.waiters.pop_front()
    }

    fn lock_messages(&mut self, key: ConsumerKey, demand: &mut Demand) -> Vec<AcquiredRange> {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return Vec::new();
        };
        let mut grant = Grant {
            holder: demand.holder,
            deadline: self.now + consumer.ack_wait_ns(1),
            ranges: Vec::new(),
        };
        consumer.lock_redeliveries(demand, &mut grant);
        if !demand.is_closed
            && let Some(new) = self.cached_lookup(key, |view, consumer, _| select_new(view, consumer, demand))
            && let Some(consumer) = self.consumers.get_mut(&key)
        {
            consumer.read.misses = None;
            demand.messages += new.seqs.len() as u64;
            demand.bytes += new.bytes;
            for seq in new.seqs {
                consumer.lock_new(seq, &mut grant);
            }
        }
        grant.ranges
    }
}

impl Consumer {
    fn lock_redeliveries(&mut self, demand: &mut Demand, grant: &mut Grant) {
        let requested = demand.limits.max_messages;
        let mut limit = requested;
        while demand.messages < limit
            && let Some((seq, unacked)) = self.pending.next_queued()
        {
            if let Some(portion) =
                suspect_portion(unacked.count, self.max_deliver().unwrap_or(u64::MAX), requested)
            {
                limit = limit.min(portion);
                demand.is_closed = true;
            }
            if demand.messages >= limit {
                self.pending.put_back(seq);
                break;
            }
            self.lock(seq, unacked.count + 1, grant);
            demand.messages += 1;
        }
    }

    fn lock_new(&mut self, seq: u64, grant: &mut Grant) {
        self.lock(seq, 1, grant);
        self.advance_past(seq);
        let pending = command::Pending {
            stream_seq: seq,
            consumer_seq: self.delivered.consumer,
            delivered_ns: 0,
            delivery_count: 0,
            annotations: None,
        };
        self.delta.pending.insert(seq, pending);
    }

    fn lock(&mut self, seq: u64, deliveries: u64, grant: &mut Grant) {
        self.delivered.consumer += 1;
        self.pending
            .record_delivery(seq, self.delivered.consumer, deliveries, grant.deadline);
        self.pending.lock(seq, grant.holder);
        match grant.ranges.last_mut() {
            Some(last) if last.last_seq + 1 == seq && last.deliveries == deliveries => last.last_seq = seq,
            _ => grant.ranges.push(AcquiredRange {
                first_seq: seq,
                last_seq: seq,
                deliveries,
            }),
        }
    }
}

/// Returns the maximum number of messages in a response that includes a message with `failures` failed deliveries. `None` if that
/// message is not a suspected poison message. The maximum shrinks geometrically over the second half of the message's allowed
/// deliveries, and the last delivery is sent alone, so that few neighbouring messages fail repeatedly with it.
fn suspect_portion(failures: u64, max_deliveries: u64, requested: u64) -> Option<u64> {
    let later_deliveries = max_deliveries.saturating_sub(failures + 1);
    if failures > 0 && later_deliveries == 0 {
        return Some(1);
    }
    let first_suspect = (max_deliveries / 2).max(2);
    if failures < first_suspect {
        return None;
    }
    let exponent = later_deliveries as f64 / (max_deliveries - first_suspect) as f64;
    Some((requested as f64).powf(exponent).round() as u64)
}

/// Selects committed messages that were never delivered. If the selection is rounded up to a whole record batch, the number of
/// locked messages can reach at most twice the consumer's lock limit.
fn select_new(view: &mut View, consumer: &Consumer, demand: &Demand) -> Result<NewMessages, StorageError> {
    let limits = demand.limits;
    let wanted = limits.max_messages.saturating_sub(demand.messages) as usize;
    let wanted = wanted.min(consumer.ack_capacity());
    let mut new = NewMessages::default();
    if wanted == 0 {
        return Ok(new);
    }
    let max_messages = if limits.takes_whole_batches {
        consumer
            .ack_capacity()
            .saturating_add(consumer.config.max_ack_pending as usize)
    } else {
        wanted
    };
    let stream = consumer.key.0;
    let seqs = consumer.next_seq..=view.stable_seq(stream);
    view.visit_records(stream, seqs, |record| {
        let is_first = demand.messages == 0 && new.seqs.is_empty();
        if !is_first && demand.bytes + new.bytes + record.bytes() > limits.max_bytes {
            return false;
        }
        new.bytes += record.bytes();
        let live =
            (record.position.seq..=record.last_seq).filter(|seq| record.deleted.binary_search(seq).is_err());
        new.seqs.extend(live.take(max_messages - new.seqs.len()));
        new.seqs.len() < wanted
    })?;
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::suspect_portion;

    #[test]
    fn a_failing_message_comes_in_smaller_portions_and_finally_alone() {
        let portions = |max| Vec::from_iter((0..max).map(|failures| suspect_portion(failures, max, 100)));
        assert_eq!(portions(2), [None, Some(1)]);
        assert_eq!(portions(3), [None, None, Some(1)]);
        assert_eq!(portions(5), [None, None, Some(22), Some(5), Some(1)]);
        assert_eq!(portions(8)[3..], [None, Some(32), Some(10), Some(3), Some(1)]);
        assert_eq!(suspect_portion(9, 5, 100), Some(1), "after the limit was lowered");
    }
}

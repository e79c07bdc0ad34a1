//! Delayed retry: holds a queue's requeued messages back, while other messages are delivered.
//!
//! A delayed message is pending without an owner, and its ack deadline is the end of the delay. Only that deadline is replicated.

use mainstem_core::limits::Limit;

use crate::delivery::ConsumerEngine;
use crate::delivery::attempts::DeliveryEnd;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::instants::SteadyTime;

/// Number of delayed messages at which a queue stops making first deliveries.
const MAX_DELAYED: usize = 65_536;

impl ConsumerEngine {
    /// Delays the redelivery of a message whose delivery has ended.
    pub(in crate::delivery) fn delay_retry(&mut self, key: ConsumerKey, seq: u64, delay_ns: u64) {
        self.defer_redelivery(key, seq, delay_ns);
        if let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(queue) = consumer.kind.queue_mut()
        {
            queue.owners.release(seq);
            consumer.pending.mark_delayed(seq);
        }
        self.make_ready(key);
    }

    /// Removes up to `max` delayed messages from the queue, and returns their number.
    pub(super) fn purge_delayed(&mut self, key: ConsumerKey, max: u64) -> u64 {
        let mut purged = 0;
        while purged < max
            && let Some(consumer) = self.consumers.get(&key)
            && let Some(&seq) = consumer.pending.delayed().first()
        {
            self.acknowledge(key, seq, None);
            purged += 1;
        }
        purged
    }
}

impl Consumer {
    pub(in crate::delivery) fn has_too_many_delayed(&self) -> bool {
        self.pending.delayed().len() >= MAX_DELAYED
    }

    pub(in crate::delivery) fn report_too_many_delayed(&self) {
        let stream = self.handle.stream();
        Limit::DelayedRetries.report_in(
            stream.account(),
            format_args!(
                "paused first deliveries from {:?}, because {MAX_DELAYED} messages wait for a retry",
                stream.name()
            ),
        );
    }

    /// Returns the retry delay that the queue's policy sets for message `seq`, whose delivery ended as `end` describes. `None`
    /// means immediate redelivery.
    pub(in crate::delivery) fn retry_delay_ns(
        &self,
        seq: u64,
        end: DeliveryEnd,
        now: SteadyTime,
    ) -> Option<u64> {
        let policy = &self.kind.dead_letters()?.policy;
        let retry = policy.delayed_retry?;
        let unacked = self.pending.get(seq)?;
        let is_exhausted = policy.max_deliver.is_some_and(|max| unacked.count >= max);
        if (is_exhausted && end.is_charged()) || unacked.is_queued() {
            return None;
        }
        let delay_ns = retry.min_ns.saturating_mul(unacked.count).min(retry.max_ns);
        match end {
            DeliveryEnd::Failed => retry.delays_failed.then_some(delay_ns),
            DeliveryEnd::Returned | DeliveryEnd::Released => retry.delays_returned.then_some(delay_ns),
            // Before format version 8, the only sign that a previous leader was delaying the message is an ack deadline that
            // falls within the retry delay.
            DeliveryEnd::Interrupted => {
                Some(unacked.remaining_ns(now)).filter(|left_ns| (1..=delay_ns).contains(left_ns))
            }
            DeliveryEnd::Unsent => None,
        }
    }
}

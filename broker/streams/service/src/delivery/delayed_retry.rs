//! Delayed retry: holds a queue's requeued messages back, while other messages are delivered.
//!
//! A delayed message is pending without an owner, and its ack deadline is the end of the delay. Only that deadline is replicated.

use mainstem_core::limits::Limit;

use super::ConsumerEngine;
use super::consumer::Consumer;
use super::input::ConsumerKey;

/// Number of delayed messages at which a queue stops making first deliveries.
const MAX_DELAYED: usize = 65_536;

/// The reason that a delivered message goes back to its queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequeueCause {
    /// The reader reported a failure, or is gone.
    Failed,
    /// The reader gave the message back.
    Returned,
    /// No reader claimed the message after a leader change, so the previous leader may have been delaying it.
    Unclaimed,
}

impl ConsumerEngine {
    /// Delays a message's redelivery if the queue's policy asks for that. Returns `false` if the caller must requeue it now.
    pub(super) fn delay_retry(&mut self, key: ConsumerKey, seq: u64, cause: RequeueCause) -> bool {
        let consumer = self.consumers.get(&key);
        let Some(delay_ns) = consumer.and_then(|consumer| consumer.retry_delay_ns(seq, cause, self.now_ns))
        else {
            return false;
        };
        self.defer_redelivery(key, seq, delay_ns);
        if let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(owners) = &mut consumer.owners
        {
            owners.release(seq);
            consumer.pending.mark_delayed(seq);
        }
        self.make_ready(key);
        true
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
    pub(super) fn has_too_many_delayed(&self) -> bool {
        self.pending.delayed().len() >= MAX_DELAYED
    }

    pub(super) fn report_too_many_delayed(&self) {
        let stream = self.handle.stream();
        Limit::DelayedRetries.report_in(
            stream.account(),
            format_args!(
                "paused first deliveries from {:?}, because {MAX_DELAYED} messages wait for a retry",
                stream.name()
            ),
        );
    }

    fn retry_delay_ns(&self, seq: u64, cause: RequeueCause, now_ns: u64) -> Option<u64> {
        let policy = &self.dead_letters.as_ref()?.policy;
        let retry = policy.delayed_retry?;
        let unacked = self.pending.get(seq)?;
        let is_exhausted = policy.max_deliver.is_some_and(|max| unacked.count >= max);
        if is_exhausted || unacked.is_queued() || self.is_dead(seq) {
            return None;
        }
        let delay_ns = retry.min_ns.saturating_mul(unacked.count).min(retry.max_ns);
        match cause {
            RequeueCause::Failed => retry.delays_failed.then_some(delay_ns),
            RequeueCause::Returned => retry.delays_returned.then_some(delay_ns),
            RequeueCause::Unclaimed => Some(delay_ns.min(unacked.remaining_ns(now_ns))),
        }
    }
}

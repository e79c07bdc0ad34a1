//! Applies the verdicts (such as accept, release and reject) of a share consumer's readers on their locked messages.

use std::ops::RangeInclusive;

use tokio::sync::oneshot;

use super::REJECTED_FLAG;
use crate::dead_letters::DeadLetterCause;
use crate::delivery::ConsumerEngine;
use crate::delivery::attempts::DeliveryEnd;
use crate::delivery::consumer::Consumer;
use crate::instants::Now;
use crate::machine::View;
use crate::share::{Departure, LockHolder, SettleError, Settlement, Share, Verdict};

/// Maximum number of sequences in one settle request. It exceeds the number of messages that a share consumer can have locked.
const MAX_SETTLED: u64 = 1 << 16;

/// If loading a locked message takes longer than this duration, the lock's timeout restarts when the message is sent.
const MAX_LOAD_TIME_NS: u64 = 50_000_000;

impl ConsumerEngine {
    /// Applies a reader's `settlements` atomically (all or none), and replies once they are committed.
    pub(crate) fn settle(
        &mut self,
        share: &Share,
        holder: LockHolder,
        settlements: &[Settlement],
        reply: oneshot::Sender<Result<(), SettleError>>,
    ) {
        let now = self.times();
        let key = self.activate_any_by_name(share.stream().id(), share.consumer.name());
        let locked = key.and_then(|key| self.find_locked(self.consumers.get(&key)?, holder, settlements));
        let (Some(consumer), Some(locked)) = (key.and_then(|key| self.consumers.get_mut(&key)), locked)
        else {
            // The requester may have stopped waiting.
            let _ = reply.send(Err(SettleError::NotLocked));
            return;
        };
        let delay_ns = consumer.config.redelivery_delay_ns();
        for (seq, verdict) in locked {
            consumer.apply_verdict(seq, verdict, now, delay_ns);
        }
        consumer.last_used = self.now;
        let is_durable =
            |settlement: &Settlement| !matches!(settlement.verdict, Verdict::Renew | Verdict::Unsent);
        if settlements.iter().any(is_durable) {
            consumer.delta.settlements.push(reply);
        } else {
            let _ = reply.send(Ok(()));
        }
        let key = consumer.key;
        self.on_share_changed(key);
    }

    /// Returns the verdict on each message that `holder` has locked; `None` if `holder` lacks a required lock. As in Kafka, no
    /// lock is required for messages that precede the first unfinished message, or that have been removed from the stream.
    fn find_locked(
        &self,
        consumer: &Consumer,
        holder: LockHolder,
        settlements: &[Settlement],
    ) -> Option<Vec<(u64, Verdict)>> {
        let mut verdicts = Vec::new();
        let mut count = 0;
        for Settlement { seqs, verdict } in settlements {
            let mut unfinished = (consumer.ack_floor.stream + 1).max(*seqs.start())..=*seqs.end();
            if unfinished.is_empty() {
                continue;
            }
            let length = unfinished.end() - unfinished.start() + 1;
            count += length;
            if count > MAX_SETTLED || *seqs.end() >= consumer.next_seq {
                return None;
            }
            let locked = consumer.pending.locked_by(holder, unfinished.clone());
            let needs_locks = !matches!(verdict, Verdict::Gap | Verdict::Unsent);
            if needs_locks && (locked.len() as u64) < length {
                let are_removed = |view: &mut View| {
                    unfinished.all(|seq| {
                        locked.binary_search(&seq).is_ok()
                            || matches!(view.position(consumer.key.0, seq), Ok(None))
                    })
                };
                if !self.parts.machine.with(are_removed) {
                    return None;
                }
            }
            verdicts.extend(locked.into_iter().map(|seq| (seq, *verdict)));
        }
        Some(verdicts)
    }

    pub(crate) fn confirm_sent(&mut self, share: &Share, holder: LockHolder, seqs: RangeInclusive<u64>) {
        let Some(consumer) = self
            .active_share(share)
            .and_then(|key| self.consumers.get_mut(&key))
        else {
            return;
        };
        let deadline = self.now + consumer.ack_wait_ns(1);
        let before = deadline - MAX_LOAD_TIME_NS;
        for seq in consumer.pending.confirm_locks(holder, seqs, before) {
            consumer.pending.set_deadline(seq, deadline);
        }
    }

    pub(crate) fn release_all(&mut self, share: &Share, holder: LockHolder, departure: Departure) {
        let Some(key) = self.active_share(share) else {
            return;
        };
        if let Some(consumer) = self.consumers.get_mut(&key) {
            for seq in consumer.pending.locked_by(holder, 0..=u64::MAX) {
                match departure {
                    Departure::Left => consumer.expire_lock(seq),
                    Departure::Interrupted => consumer.requeue_share(seq, DeliveryEnd::Interrupted),
                }
            }
        }
        self.on_share_changed(key);
    }
}

impl Consumer {
    fn apply_verdict(&mut self, seq: u64, verdict: Verdict, now: Now, delay_ns: u64) {
        match verdict {
            Verdict::Accept | Verdict::Gap => self.finish_share(seq),
            Verdict::Renew => self.pending.set_deadline(seq, now.steady + self.ack_wait_ns(1)),
            Verdict::Release if delay_ns == 0 || self.is_exhausted(seq) => {
                self.requeue_share(seq, DeliveryEnd::Failed)
            }
            Verdict::Release => {
                self.pending.unlock(seq);
                self.end_attempt(seq, DeliveryEnd::Failed);
                self.pending.set_deadline(seq, now.steady + delay_ns);
                self.store_pending(seq, Some(now.wall + delay_ns), 0);
            }
            Verdict::Reject => {
                self.pending.unlock(seq);
                self.end_attempt(seq, DeliveryEnd::Failed);
                self.mark_dead(seq, DeadLetterCause::Rejected);
                self.store_pending(seq, None, REJECTED_FLAG);
            }
            Verdict::Unsent => self.requeue_share(seq, DeliveryEnd::Unsent),
        }
    }
}

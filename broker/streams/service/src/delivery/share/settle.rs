//! Applies the verdicts of a share consumer's readers.

use tokio::sync::oneshot;

use super::REJECTED_FLAG;
use crate::dead_letters::DeadLetterCause;
use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::machine::View;
use crate::share::{LockHolder, SettleError, Settlement, Share, Verdict};

/// Maximum sequences in one call, which is more than a consumer can have locked.
const MAX_SETTLED: u64 = 1 << 16;

/// The monotonic and the wall time at which verdicts arrive.
#[derive(Clone, Copy)]
struct Now {
    steady_ns: u64,
    wall_ns: u64,
}

impl ConsumerEngine {
    /// Applies all of the verdicts or none, and replies once they are committed.
    pub(crate) fn settle(
        &mut self,
        share: &Share,
        holder: LockHolder,
        settlements: &[Settlement],
        reply: oneshot::Sender<Result<(), SettleError>>,
    ) {
        let key = self.activate_any_by_name(share.stream().id(), share.0.name());
        let holds_all = |consumer: &Consumer| self.holds_all(consumer, holder, settlements);
        let key = key.filter(|key| self.consumers.get(key).is_some_and(|active| holds_all(active)));
        let Some(consumer) = key.and_then(|key| self.consumers.get_mut(&key)) else {
            // The requester may have stopped waiting.
            let _ = reply.send(Err(SettleError::NotLocked));
            return;
        };
        let now = Now {
            steady_ns: self.now_ns,
            wall_ns: self.parts.clock.wall_ns(),
        };
        let delay_ns = consumer.config.redelivery_delay_ns();
        for Settlement { seqs, verdict } in settlements {
            for seq in seqs.clone() {
                if consumer.is_locked_by(seq, holder) {
                    consumer.apply_verdict(seq, *verdict, now, delay_ns);
                }
            }
        }
        consumer.last_used_ns = self.now_ns;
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

    /// Whether `holder` has locked every message that it gives a verdict on. As in Kafka, that is not required of messages
    /// that precede the first unfinished one, or that have been removed from the stream.
    fn holds_all(&self, consumer: &Consumer, holder: LockHolder, settlements: &[Settlement]) -> bool {
        let mut count: u64 = 0;
        for Settlement { seqs, verdict } in settlements {
            count = count.saturating_add(seqs.end().saturating_sub(*seqs.start()).saturating_add(1));
            if count > MAX_SETTLED || *seqs.end() >= consumer.next_seq {
                return false;
            }
            if matches!(verdict, Verdict::Gap | Verdict::Unsent) {
                continue;
            }
            let unfinished = (consumer.ack_floor.stream + 1).max(*seqs.start())..=*seqs.end();
            let mut unlocked = unfinished
                .filter(|seq| !consumer.is_locked_by(*seq, holder))
                .peekable();
            let is_removed = |view: &mut View, seq| matches!(view.position(consumer.key.0, seq), Ok(None));
            if unlocked.peek().is_some()
                && !self
                    .parts
                    .machine
                    .with(|view| unlocked.all(|seq| is_removed(view, seq)))
            {
                return false;
            }
        }
        true
    }

    pub(crate) fn release_all(&mut self, share: &Share, holder: LockHolder) {
        let Some(key) = self.active_share(share) else {
            return;
        };
        if let Some(consumer) = self.consumers.get_mut(&key) {
            let locks = consumer.pending.locks().filter(|(_, other)| *other == holder);
            for (seq, _) in Vec::from_iter(locks) {
                consumer.requeue_share(seq);
            }
        }
        self.on_share_changed(key);
    }
}

impl Consumer {
    fn is_locked_by(&self, seq: u64, holder: LockHolder) -> bool {
        self.pending
            .get(seq)
            .is_some_and(|unacked| unacked.holder == Some(holder))
    }

    fn apply_verdict(&mut self, seq: u64, verdict: Verdict, now: Now, delay_ns: u64) {
        match verdict {
            Verdict::Accept | Verdict::Gap => self.finish_share(seq),
            Verdict::Renew => self
                .pending
                .set_deadline(seq, now.steady_ns + self.ack_wait_ns(1)),
            Verdict::Release if delay_ns == 0 || self.is_exhausted(seq) => self.requeue_share(seq),
            Verdict::Release => {
                self.pending.set_holder(seq, None);
                self.pending.set_deadline(seq, now.steady_ns + delay_ns);
                self.store_pending(seq, now.wall_ns + delay_ns, 0);
            }
            Verdict::Reject => {
                self.pending.set_holder(seq, None);
                self.mark_dead(seq, DeadLetterCause::Rejected);
                self.store_pending(seq, 0, REJECTED_FLAG);
            }
            Verdict::Unsent => {
                self.pending.set_holder(seq, None);
                self.pending.decrement_delivery_count(seq);
                self.pending.queue(seq);
            }
        }
    }
}

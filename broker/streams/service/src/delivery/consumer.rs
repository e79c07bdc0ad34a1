//! The runtime state of an active consumer, and its uncommitted progress.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::credit::ConsumerCredit;
use super::input::ConsumerKey;
use super::pending::PendingAcks;
use super::picks::CachedCount;
use super::queue::QueueConsumer;
use super::reading::ReadState;
use super::reset::Reset;
use super::share::ShareConsumer;
use super::spans::TracedDeliveries;
use super::stream::StreamConsumer;
use super::waiting;
use crate::command::{self, SeqPair};
use crate::config::{AckPolicy, ConsumerConfig, PriorityPolicy, Retention};
use crate::handle::ConsumerRef;
use crate::instants::{SteadyTime, WallTime};
use crate::machine::Activity;
use crate::matching::Filters;
use crate::share::SettleError;
use crate::types::{Ack, AckKind, ConsumerInfo};

/// Maximum number of messages that a consumer keeps tracking after they have reached the delivery limit.
const MAX_EXHAUSTED: usize = 65_536;

/// The runtime state of one consumer. `Progress` commands replicate its deliveries and acks to the state machine.
pub(super) struct Consumer {
    pub(super) key: ConsumerKey,
    pub(super) kind: ConsumerKind,
    pub(super) handle: ConsumerRef,
    pub(super) config: Arc<ConsumerConfig>,
    pub(super) retention: Retention,
    pub(super) created_ns: u64,
    pub(super) filters: Filters,
    /// Stream sequence at which the search for new messages continues.
    pub(super) next_seq: u64,
    pub(super) delivered: SeqPair,
    pub(super) ack_floor: SeqPair,
    pub(super) reservation: Reservation,
    /// Cached number of undelivered messages, which can be expensive to count.
    pub(super) cached_count: Option<CachedCount>,
    pub(super) pending: PendingAcks,
    pub(super) traced: TracedDeliveries,
    pub(super) waiting: waiting::PullQueue,
    pub(super) reset: Option<Box<Reset>>,
    pub(super) is_paused: bool,
    pub(super) pace: Pace,
    pub(super) delta: ProgressDelta,
    /// Time of the consumer's last use, from which its idle time is measured.
    pub(super) last_used: SteadyTime,
    pub(super) activity: Activity,
    /// The newest [`MAX_EXHAUSTED`] messages that reached the delivery limit and have not been acknowledged or removed since.
    pub(super) exhausted: BTreeSet<u64>,
    /// Whether the consumer is in the engine's `ready` queue.
    pub(super) is_ready: bool,
    pub(super) read: ReadState,
}

/// The kind of a consumer, with its kind-specific state. The kind is fixed while the consumer is active.
#[expect(clippy::large_enum_variant, reason = "most consumers are of the largest kind")]
pub(super) enum ConsumerKind {
    Stream(StreamConsumer),
    Queue(Box<QueueConsumer>),
    Share(Box<ShareConsumer>),
}

/// The stream sequences that a leader may deliver before its deliveries are replicated. Each field is an inclusive upper bound.
pub(super) struct Reservation {
    /// The highest sequence whose reservation is committed. Messages up to this sequence may be delivered.
    pub(super) committed: u64,
    /// The highest sequence for which a reservation was requested, whether committed or not.
    pub(super) requested: u64,
    /// The highest sequence that a previous leader may have delivered. Messages up to this sequence are marked as redelivered.
    pub(super) maybe_delivered: u64,
}

/// A consumer's delivery pacing state: credit, rate limits, retry delays and replay at the original pace.
#[derive(Debug, Default)]
pub(super) struct Pace {
    pub(super) credit: ConsumerCredit,
    /// Earliest time of the next delivery.
    pub(super) not_before: SteadyTime,
    /// The last stream sequence to replay at the pace at which the messages were originally stored.
    pub(super) original_up_to: Option<u64>,
    /// Timestamp of the last replayed message, and the monotonic time of its delivery.
    pub(super) last_replayed: Option<(WallTime, SteadyTime)>,
}

/// A consumer's progress that is not committed yet, and the responses that wait for its commit.
#[derive(Debug, Default)]
pub(super) struct ProgressDelta {
    /// Unacknowledged deliveries, by stream sequence.
    pub(super) pending: BTreeMap<u64, command::Pending>,
    /// Inclusive ranges of the stream sequences that were acknowledged or terminated.
    pub(super) acked: Vec<(u64, u64)>,
    /// Inclusive ranges of the stream sequences that were removed from the stream while unacknowledged.
    pub(super) deleted: Vec<(u64, u64)>,
    /// Stream sequences of the messages that reached the delivery limit, or were missing from the log.
    pub(super) abandoned: Vec<u64>,
    /// Stream sequence and reply subject of each ack to confirm once this progress is committed.
    pub(super) confirmations: Vec<(u64, Bytes)>,
    /// Reply subjects of the acks that release or annotate a message, to confirm once this progress is committed. These acks are
    /// not forwarded to the next leader.
    pub(super) requeue_confirmations: Vec<Bytes>,
    /// Consumer info requests to answer once this progress is committed.
    pub(super) info_requests: Vec<InfoRequest>,
    /// Reply channels for confirming a share consumer's settlements (accept, release or reject) to its readers once this progress
    /// is committed.
    pub(super) settlements: Vec<oneshot::Sender<Result<(), SettleError>>>,
    /// The highest stream sequence to reserve for delivery; 0 if no reservation is requested.
    pub(super) reserve: u64,
    /// Whether the consumer's last delivered sequence or its reservation of sequences has changed.
    pub(super) position_changed: bool,
}

/// A consumer info request with its prepared response.
#[derive(Debug)]
pub(super) struct InfoRequest {
    pub(super) reply: oneshot::Sender<Option<ConsumerInfo>>,
    pub(super) info: ConsumerInfo,
}

impl InfoRequest {
    pub(super) fn respond(self) {
        // The requester may have stopped waiting.
        let _ = self.reply.send(Some(self.info));
    }

    /// Responds that the consumer was deleted while the info request was waiting.
    pub(super) fn respond_deleted(self) {
        let _ = self.reply.send(None);
    }
}

impl ProgressDelta {
    /// Whether the progress must be proposed immediately, instead of with the next periodic proposal.
    pub(super) fn is_urgent(&self) -> bool {
        !self.acked.is_empty()
            || !self.deleted.is_empty()
            || !self.abandoned.is_empty()
            || !self.confirmations.is_empty()
            || !self.requeue_confirmations.is_empty()
            || !self.info_requests.is_empty()
            || !self.settlements.is_empty()
            || self.reserve > 0
    }

    /// Whether committing this progress affects the ack floor or settles pending messages.
    pub(super) fn moves_floor(&self, takes_acks: bool) -> bool {
        !self.acked.is_empty()
            || !self.deleted.is_empty()
            || !self.abandoned.is_empty()
            || (self.position_changed && !takes_acks)
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_urgent() && !self.position_changed && self.pending.is_empty()
    }

    /// Records an acknowledged or terminated message.
    pub(super) fn mark_acked(&mut self, seq: u64) {
        self.pending.remove(&seq);
        self.abandoned.retain(|abandoned| *abandoned != seq);
        push_seq(&mut self.acked, seq);
    }

    /// Records that a message was removed from the stream. The removal acknowledges no earlier messages, whatever the ack policy.
    pub(super) fn mark_deleted(&mut self, seq: u64) {
        self.pending.remove(&seq);
        self.abandoned.retain(|abandoned| *abandoned != seq);
        push_seq(&mut self.deleted, seq);
    }

    /// Records that an unacknowledged message will not be delivered again.
    pub(super) fn mark_abandoned(&mut self, seq: u64) {
        self.pending.remove(&seq);
        self.abandoned.push(seq);
    }

    /// Merges in the `older` progress of a failed proposal; newer progress takes precedence. The sequence reservation in `older`
    /// is dropped, and must be requested again.
    pub(super) fn merge_older(&mut self, mut older: ProgressDelta) {
        // A message that was acknowledged since the failed proposal appears as both pending and acknowledged in the same command.
        std::mem::swap(&mut self.pending, &mut older.pending);
        self.pending.append(&mut older.pending);
        older.acked.append(&mut self.acked);
        self.acked = older.acked;
        older.deleted.append(&mut self.deleted);
        self.deleted = older.deleted;
        older.abandoned.append(&mut self.abandoned);
        self.abandoned = older.abandoned;
        // Remove from `abandoned` the messages that were acknowledged or deleted after the older delta was proposed.
        let settled = [&self.acked[..], &self.deleted].concat();
        self.abandoned
            .retain(|seq| !settled.iter().any(|(first, last)| (*first..=*last).contains(seq)));
        self.position_changed |= older.position_changed;
        older.confirmations.append(&mut self.confirmations);
        self.confirmations = older.confirmations;
        self.requeue_confirmations
            .append(&mut older.requeue_confirmations);
        self.settlements.append(&mut older.settlements);
    }

    /// Converts the recorded acknowledgements back into client acks, for forwarding to the next leader.
    pub(super) fn into_acks(self, policy: AckPolicy) -> impl Iterator<Item = Ack> {
        let acked = self
            .acked
            .into_iter()
            .flat_map(move |(first, last)| match policy {
                AckPolicy::All => last..=last,
                _ => first..=last,
            });
        let acked = acked.map(|seq| (seq, None));
        let confirm = self
            .confirmations
            .into_iter()
            .map(|(seq, reply)| (seq, Some(reply)));
        acked.chain(confirm).map(|(stream_seq, reply)| Ack {
            kind: AckKind::Ack,
            stream_seq,
            consumer_seq: 0,
            delivered: 0,
            reply,
            requester: Bytes::new(),
        })
    }

    /// Records the stream sequences `first..=last` as acknowledged.
    pub(super) fn mark_range_acked(&mut self, first: u64, last: u64) {
        self.remove_pending_range(first, last);
        self.acked.push((first, last));
    }

    /// Records the stream sequences `first..=last` as removed from the stream.
    pub(super) fn mark_range_deleted(&mut self, first: u64, last: u64) {
        self.remove_pending_range(first, last);
        self.deleted.push((first, last));
    }

    fn remove_pending_range(&mut self, first: u64, last: u64) {
        let mut inside = self.pending.split_off(&first);
        let mut above = match last.checked_add(1) {
            Some(next) => inside.split_off(&next),
            None => BTreeMap::new(),
        };
        self.pending.append(&mut above);
    }
}

/// Appends a sequence to `ranges`, extending the last range if it is adjacent.
fn push_seq(ranges: &mut Vec<(u64, u64)>, seq: u64) {
    match ranges.last_mut() {
        Some((_, last)) if *last + 1 == seq => *last = seq,
        _ => ranges.push((seq, seq)),
    }
}

impl Consumer {
    pub(super) fn is_push(&self) -> bool {
        self.kind.push().is_some()
    }

    pub(super) fn is_queue(&self) -> bool {
        matches!(self.kind, ConsumerKind::Queue(_))
    }

    pub(super) fn is_share(&self) -> bool {
        matches!(self.kind, ConsumerKind::Share(_))
    }

    /// Whether a client is waiting for messages.
    pub(super) fn has_recipient(&self) -> bool {
        match &self.kind {
            ConsumerKind::Stream(StreamConsumer { push: Some(push), .. }) => push.active,
            ConsumerKind::Stream(_) | ConsumerKind::Queue(_) => !self.waiting.is_empty(),
            ConsumerKind::Share(share) => share.has_waiters(),
        }
    }

    pub(super) fn takes_acks(&self) -> bool {
        self.config.ack_policy != AckPolicy::None
    }

    /// Number of further deliveries that `max_ack_pending` and the limit on delayed retries allow.
    pub(super) fn ack_capacity(&self) -> usize {
        if self.has_too_many_delayed() {
            return 0;
        }
        if !self.takes_acks() || self.config.max_ack_pending <= 0 {
            return usize::MAX;
        }
        (self.config.max_ack_pending as usize).saturating_sub(self.pending.len())
    }

    /// Maximum deliveries per message; `None`: no limit.
    pub(super) fn max_deliver(&self) -> Option<u64> {
        u64::try_from(self.config.max_deliver).ok().filter(|&max| max > 0)
    }

    /// Records that a message reached the delivery limit.
    pub(super) fn mark_exhausted(&mut self, seq: u64) {
        // As in nats-server, a message that was delivered only once does not count as redelivered.
        if self.max_deliver() != Some(1) {
            self.exhausted.insert(seq);
        }
        if self.exhausted.len() > MAX_EXHAUSTED {
            self.exhausted.pop_first();
        }
    }

    /// Ack wait for the `count`th delivery of a message.
    pub(super) fn ack_wait_ns(&self, count: u64) -> u64 {
        ack_wait_ns(&self.config, count)
    }

    /// Applies a new configuration, and adjusts the deadlines of pending messages to its ack wait.
    pub(super) fn configure(&mut self, config: Arc<ConsumerConfig>) {
        let before = std::mem::replace(&mut self.config, config);
        self.waiting.authorized_generation = None;
        if self.config.priority_policy != PriorityPolicy::PinnedClient {
            self.take_pin();
        }
        let is_wait_changed =
            (before.ack_wait_ns, &before.backoff_ns) != (self.config.ack_wait_ns, &self.config.backoff_ns);
        // A share consumer's locks keep the duration that was announced to their holders.
        if is_wait_changed && !self.is_share() {
            let config = &self.config;
            self.pending.move_deadlines(|count, deadline| {
                deadline - ack_wait_ns(&before, count) + ack_wait_ns(config, count)
            });
        }
    }

    /// Records that a message is to be redelivered at `due`. The state machine stores only delivery times, so the recorded
    /// delivery time is `due` minus the ack wait.
    pub(super) fn record_deferral(&mut self, seq: u64, due: WallTime) {
        if let Some(unacked) = self.pending.get(seq) {
            let pending = command::Pending {
                stream_seq: seq,
                consumer_seq: unacked.consumer_seq,
                delivered_ns: (due - self.ack_wait_ns(unacked.count)).as_ns(),
                delivery_count: unacked.stored_count(),
                annotations: self.pending.annotations(seq),
            };
            self.delta.pending.insert(seq, pending);
        }
    }

    pub(super) fn inactive_threshold_ns(&self) -> Option<u64> {
        u64::try_from(self.config.inactive_threshold_ns)
            .ok()
            .filter(|&threshold| threshold > 0)
    }

    /// Records that a message is settled and needs no further delivery.
    pub(super) fn mark_acked(&mut self, seq: u64) {
        self.delta.mark_acked(seq);
        if let Some(priorities) = self.kind.priorities_mut() {
            priorities.mark_settled(seq);
        }
    }

    /// Whether the retention policy removes acknowledged messages from the stream.
    pub(super) fn ack_removes_message(&self) -> bool {
        self.retention != Retention::Limits
    }

    /// Recomputes the ack floor from the first pending message.
    pub(super) fn update_ack_floor(&mut self) {
        match self.pending.first() {
            None => {
                // The remaining last-per-subject messages are undelivered, so the ack floor stays below them.
                let initial = self.kind.stream().map(|stream| &stream.last_per_subject);
                let next_seq = if initial.is_some_and(|initial| initial.unlisted_up_to.is_some()) {
                    self.delivered.stream.max(self.ack_floor.stream) + 1
                } else {
                    initial
                        .and_then(|initial| initial.seqs.first())
                        .unwrap_or(self.next_seq)
                };
                self.ack_floor = SeqPair {
                    consumer: self.delivered.consumer,
                    stream: next_seq.saturating_sub(1),
                }
            }
            Some((seq, first)) => {
                self.ack_floor.stream = self.ack_floor.stream.max(seq - 1);
                self.ack_floor.consumer = self.ack_floor.consumer.max(first.consumer_seq.saturating_sub(1));
            }
        }
    }
}

fn ack_wait_ns(config: &ConsumerConfig, count: u64) -> u64 {
    let wait_ns = match config.backoff_ns.as_slice() {
        [] if config.ack_policy == AckPolicy::FlowControl => i64::MAX,
        [] => config.ack_wait_ns,
        steps => steps[(count.max(1) as usize - 1).min(steps.len() - 1)],
    };
    wait_ns.max(0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pending(stream_seq: u64, count: u32) -> command::Pending {
        command::Pending {
            stream_seq,
            consumer_seq: stream_seq,
            delivered_ns: 1,
            delivery_count: count,
            annotations: None,
        }
    }

    #[test]
    fn failed_progress_merges_under_newer_progress() {
        let mut older = ProgressDelta::default();
        older.pending.insert(1, pending(1, 1));
        older.pending.insert(2, pending(2, 1));
        older.mark_acked(3);
        older.confirmations.push((3, Bytes::from_static(b"r")));
        older.reserve = 50;
        older.mark_deleted(4);
        let mut delta = ProgressDelta::default();
        delta.mark_acked(1);
        delta.pending.insert(2, pending(2, 2));
        delta.merge_older(older);
        assert_eq!(delta.acked, [(3, 3), (1, 1)]);
        assert_eq!(delta.pending[&1], pending(1, 1));
        assert_eq!(delta.pending[&2], pending(2, 2));
        assert_eq!((delta.reserve, &delta.deleted), (0, &vec![(4, 4)]));
        let acks = delta.into_acks(AckPolicy::Explicit);
        let acks: Vec<_> = acks.map(|ack| (ack.stream_seq, ack.reply.is_some())).collect();
        assert_eq!(acks, [(3, false), (1, false), (3, true)]);
    }

    #[test]
    fn deleted_messages_do_not_acknowledge_earlier_ones() {
        let mut delta = ProgressDelta::default();
        delta.mark_range_acked(1, 2);
        delta.mark_deleted(5);
        delta.mark_range_deleted(6, 7);
        let acks: Vec<_> = delta
            .into_acks(AckPolicy::All)
            .map(|ack| ack.stream_seq)
            .collect();
        assert_eq!(acks, [2]);
    }
}

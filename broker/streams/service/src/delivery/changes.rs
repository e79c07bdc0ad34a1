//! Updates active consumers after applied log entries have changed their streams.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::consumer::{Consumer, InfoRequest};
use super::input::ConsumerKey;
use super::queue::owners::queue_consumer;
use super::{ConsumerEngine, Timer};
use crate::command::{Command, ConsumerId, StreamId};
use crate::events::{Advisory, Status};
use crate::machine::{Change, StreamState, View};

/// Minimum interval between two `max_age` checks of a stream.
const MIN_EXPIRE_INTERVAL_NS: u64 = 50_000_000;

/// Delay before retrying an `Expire` command that did not take effect.
const EXPIRE_RETRY_NS: u64 = 1_000_000_000;

/// The reason that messages were removed from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RemovalReason {
    Removed,
    Purged,
}

impl RemovalReason {
    fn new(purged: bool) -> Self {
        if purged { Self::Purged } else { Self::Removed }
    }
}

/// A copy of the stream state that consumers need after a change.
#[derive(Debug)]
struct StreamStatus {
    /// Whether this Raft group serves the stream: the stream is neither being moved in nor frozen for a move out.
    is_resident: bool,
    first_seq: u64,
    last_seq: u64,
    last_ns: u64,
    /// Whether the stream holds messages that the `max_age` timer must expire.
    has_aging_messages: bool,
    /// Whether the stream still holds expired messages after the last `Expire` command.
    has_more_expired: bool,
    deadline_ns: Option<u64>,
    /// The sequences deleted from the middle of the stream since the last change; `None` if there were too many to list.
    removed: Option<Vec<u64>>,
    /// The ID of the queue's consumer, if the stream is a queue that received new messages or was reconfigured.
    queue_consumer: Option<ConsumerId>,
    /// The consumers that the stream change affects, from [`StreamState::concerned_consumers`]; `None` means all consumers.
    concerned: Option<BTreeSet<ConsumerId>>,
}

impl StreamStatus {
    fn new(stream: &StreamState, change: &Change) -> Self {
        Self {
            is_resident: stream.is_resident(),
            first_seq: stream.oldest_seq(),
            last_seq: stream.last_seq,
            last_ns: stream.last_ns,
            has_aging_messages: stream.config.max_age_ns > 0
                && stream.msgs > 0
                && !stream.config.has_message_deadlines(),
            deadline_ns: stream.next_deadline_ns(),
            has_more_expired: stream.has_more_expired,
            removed: stream
                .recent_interior_deletions(change.interior_deletions)
                .map(Iterator::collect),
            queue_consumer: queue_consumer(stream).filter(|_| change.stored || change.configured),
            concerned: stream.concerned_consumers(change),
        }
    }
}

impl Consumer {
    /// Whether the consumer tracks delivered messages, which it must drop when the stream removes them.
    pub(super) fn has_unacked(&self) -> bool {
        !self.pending.is_empty() || !self.exhausted.is_empty()
    }
}

impl ConsumerEngine {
    /// Processes the state machine's changes since the last call.
    pub(crate) fn process_changes(&mut self) {
        let machine = Arc::clone(&self.parts.machine);
        let mut losses = Vec::new();
        let changed = machine.with(|view| {
            self.parts.registry.record_usage(view);
            losses = view.take_losses(true);
            view.take_changes(|id, stream| {
                let current = stream.map(|(stream, change)| (StreamStatus::new(stream, &change), change));
                (id, current)
            })
        });
        self.trace_losses(losses);
        for (stream, current) in changed {
            match current {
                Some((status, change)) => self.on_stream_changed(stream, change, &status),
                None => self.on_stream_deleted(stream),
            }
        }
    }

    fn on_stream_deleted(&mut self, stream: StreamId) {
        self.timers.set(Timer::Deadline(stream), None);
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            self.on_consumer_deleted(key);
        }
    }

    fn on_stream_changed(&mut self, id: StreamId, change: Change, status: &StreamStatus) {
        if !status.is_resident {
            return self.on_stream_unavailable(id);
        }
        self.time.record_stream(status.last_ns);
        if change.configured {
            self.on_stream_available(id);
        }
        if !change.consumers_configured.is_empty() {
            self.on_consumers_configured(id, &change.consumers_configured);
        }
        if let Some(due_ns) = status.deadline_ns {
            self.arm_deadline(id, due_ns);
        }
        if status.has_aging_messages {
            let wait_ns = if status.has_more_expired {
                0
            } else {
                MIN_EXPIRE_INTERVAL_NS
            };
            self.timers.set_no_later(Timer::Expire(id), self.now + wait_ns);
        }
        let Some(keys) = self.concerned_keys(id, status) else {
            // Activate the queue even without readers, because its messages may expire or exceed a limit.
            if let Some(consumer) = status.queue_consumer {
                self.ensure_active((id, consumer), false);
                self.serve((id, consumer));
            }
            return;
        };
        for key in keys {
            if change.consumers && !self.exists(key) {
                self.on_consumer_deleted(key);
                continue;
            }
            if change.removed {
                let reason = RemovalReason::new(change.purged);
                self.drop_messages_below(key, status.first_seq, reason);
                match &status.removed {
                    Some(removed) => self.drop_deleted(key, removed, reason),
                    None => self.recheck_consumer(key, reason),
                }
            }
            let may_get = self.consumers.get(&key).is_some_and(|consumer| {
                let is_behind = consumer.next_seq <= status.last_seq || consumer.pending.queued() > 0;
                consumer.has_recipient() && is_behind
            });
            if may_get {
                self.make_ready(key);
            }
            let head_changed = change.removed && !change.consumers;
            let needs_check = |consumer: &Consumer| {
                let dead = consumer
                    .kind
                    .dead_letters()
                    .filter(|_| consumer.waiting.is_empty());
                dead.is_some_and(|dead| {
                    head_changed || consumer.kind.priorities().is_some() || dead.needs_check()
                })
            };
            if self.consumers.get(&key).is_some_and(|active| needs_check(active)) {
                self.serve(key);
            }
        }
        // Apply the new stream configuration here: if a previous leader handled the update request, the stream service may not
        // notify this engine.
        if change.configured {
            self.on_stream_reconfigured(id);
        }
    }

    /// Returns the active consumers that a stream change affects, or `None` if the stream has no active consumer.
    fn concerned_keys(&mut self, id: StreamId, status: &StreamStatus) -> Option<Vec<ConsumerKey>> {
        let active = self.by_stream.get(&id)?;
        let Some(concerned) = &status.concerned else {
            return Some(active.iter().copied().collect());
        };
        let mut keys: Vec<ConsumerKey> = concerned.iter().map(|consumer| (id, *consumer)).collect();
        keys.retain(|key| active.contains(key));
        let of_stream = (id, ConsumerId(0))..=(id, ConsumerId(u64::MAX));
        let is_settled = |key: &ConsumerKey| {
            !self
                .consumers
                .get(key)
                .is_some_and(|consumer| consumer.has_unacked())
        };
        self.refiltered
            .extract_if(of_stream.clone(), is_settled)
            .for_each(drop);
        keys.extend(self.refiltered.range(of_stream));
        Some(keys)
    }

    fn exists(&self, (stream, consumer): ConsumerKey) -> bool {
        self.parts.machine.with(|view| {
            view.stream(stream)
                .is_some_and(|stream| stream.consumer(consumer).is_some())
        })
    }

    /// Stops tracking the messages below `first_seq`, which were removed from the start of the stream.
    fn drop_messages_below(&mut self, key: ConsumerKey, first_seq: u64, reason: RemovalReason) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.kind.unlist_below(first_seq);
        if consumer.exhausted.first().is_some_and(|&seq| seq < first_seq) {
            consumer.exhausted = consumer.exhausted.split_off(&first_seq);
        }
        let oldest = consumer.pending.first().map(|(seq, _)| seq);
        if first_seq == 0 || oldest.is_none_or(|oldest| oldest >= first_seq) {
            return;
        }
        let deleted: Vec<u64> = consumer
            .pending
            .sequences()
            .take_while(|&seq| seq < first_seq)
            .collect();
        self.announce_deleted(key, &deleted, reason);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.pending.remove_range(0..=first_seq - 1);
        consumer
            .delta
            .mark_range_deleted(consumer.ack_floor.stream + 1, first_seq - 1);
        consumer.update_ack_floor();
        self.dirty.insert(key);
        self.make_ready(key);
    }

    /// Advances the stream's consumers past the purged messages.
    pub(crate) fn on_purged(&mut self, stream: StreamId) {
        let first_seq = |view: &mut View| view.stream(stream).map_or(0, StreamState::oldest_seq);
        let first_seq = self.parts.machine.with(first_seq);
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            if let Some(consumer) = self.consumers.get_mut(&key) {
                consumer.advance_past(first_seq.saturating_sub(1));
            }
            self.recheck_consumer(key, RemovalReason::Purged);
        }
    }

    /// Drops a deleted message from all consumers of the stream.
    pub(crate) fn on_message_deleted(&mut self, stream: StreamId, seq: u64) {
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            self.drop_deleted(key, &[seq], RemovalReason::Removed);
        }
    }

    /// Rechecks which pending messages of the stream's consumers still exist, after removals at unknown positions.
    pub(super) fn recheck_stream(&mut self, stream: StreamId) {
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            self.recheck_consumer(key, RemovalReason::Removed);
        }
    }

    pub(super) fn recheck_consumer(&mut self, key: ConsumerKey, reason: RemovalReason) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let known = consumer
            .pending
            .sequences()
            .chain(consumer.exhausted.iter().copied());
        let deleted = self.parts.machine.with(|view| view.missing_seqs(key.0, known));
        let deleted = deleted.unwrap_or_else(|error| {
            tracing::error!(consumer = ?consumer.handle, %error, "cannot determine which of the consumer's pending messages still exist");
            Vec::new()
        });
        self.drop_deleted(key, &deleted, reason);
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.update_ack_floor();
        }
        self.make_ready(key);
    }

    /// Stops tracking messages that were removed from the stream.
    fn drop_deleted(&mut self, key: ConsumerKey, deleted: &[u64], reason: RemovalReason) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        for seq in deleted {
            consumer.exhausted.remove(seq);
            consumer.kind.unlist(*seq);
        }
        let is_pending = |seq: &&u64| consumer.pending.get(**seq).is_some();
        let deleted: Vec<u64> = deleted.iter().filter(is_pending).copied().collect();
        if deleted.is_empty() {
            return;
        }
        self.announce_deleted(key, &deleted, reason);
        for seq in deleted {
            self.drop_deleted_pending(key, seq);
        }
        self.make_ready(key);
    }

    /// Emits a terminated advisory for each removed message that was unacknowledged. As in nats-server, purges emit none.
    fn announce_deleted(&self, key: ConsumerKey, deleted: &[u64], reason: RemovalReason) {
        let Some(consumer) = self
            .consumers
            .get(&key)
            .filter(|consumer| reason == RemovalReason::Removed && !consumer.is_share())
        else {
            return;
        };
        let handle = &consumer.handle;
        let unacked = deleted
            .iter()
            .filter_map(|&seq| Some((seq, consumer.pending.get(seq)?)));
        for (stream_seq, unacked) in unacked {
            self.parts.events.publish_advisory(
                handle.stream().account(),
                Advisory::Terminated {
                    stream: Arc::clone(handle.stream().name()),
                    consumer: Arc::clone(handle.name()),
                    stream_seq,
                    consumer_seq: unacked.consumer_seq,
                    deliveries: unacked.count,
                    reason: "Unacknowledged message was deleted".to_owned(),
                },
            );
        }
    }

    fn on_consumer_deleted(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            for request in consumer.waiting.requests.drain(..) {
                self.parts
                    .events
                    .send_status(&request.to, &consumer.handle, &Status::ConsumerDeleted);
            }
            consumer
                .delta
                .info_requests
                .drain(..)
                .for_each(InfoRequest::respond_deleted);
        }
        self.deactivate(key);
    }

    /// Proposes the removal of messages older than `max_age`, and schedules the next check.
    pub(super) fn expire(&mut self, stream: StreamId) {
        let wall_ns = self.parts.clock.wall_ns();
        if !self.parts.expiry.is_open(&self.parts.clock) {
            return;
        }
        let oldest = self.parts.machine.with(|view| {
            let state = view.stream(stream).filter(|state| {
                state.is_resident()
                    && state.config.max_age_ns > 0
                    && state.msgs > 0
                    && !state.config.has_message_deadlines()
            })?;
            let first_seq = state.first_local_seq();
            let remote_ns = state.remote_expiry_ns().unwrap_or(u64::MAX);
            let max_age_ns = state.config.max_age_ns as u64;
            let first = view.position(stream, first_seq).ok().flatten()?;
            Some((first.timestamp_ns.min(remote_ns), max_age_ns))
        });
        let Some((first_ns, max_age_ns)) = oldest else {
            return;
        };
        let due_ns = first_ns.saturating_add(max_age_ns);
        let wall_ns = self.parts.clock.for_deadline(wall_ns, due_ns);
        let delay_ns = if due_ns <= wall_ns {
            let before_ns = wall_ns - max_age_ns + 1;
            // The proposal's outcome is not awaited: a successful expiry shows up as a stream change.
            drop(
                self.parts
                    .proposals
                    .submit_in_term(&Command::Expire { stream, before_ns }, self.parts.term),
            );
            EXPIRE_RETRY_NS
        } else {
            (due_ns - wall_ns).max(MIN_EXPIRE_INTERVAL_NS)
        };
        self.timers.set(Timer::Expire(stream), Some(self.now + delay_ns));
    }
}

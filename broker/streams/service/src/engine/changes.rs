//! Updates active consumers after applied entries have changed their streams.

use std::sync::Arc;

use super::consumer::{Asked, Consumer};
use super::input::Key;
use super::owners::queue_of;
use super::{Engine, Timer};
use crate::command::{Command, ConsumerId, StreamId};
use crate::machine::{Change, StreamState, View};
use crate::outlet::{Advisory, Status};

/// Minimum interval between two `max_age` checks of a stream.
const EXPIRE_NS: u64 = 50_000_000;

/// Delay before retrying an `Expire` command that did not take effect.
const EXPIRE_AGAIN_NS: u64 = 1_000_000_000;

/// The reason that messages were removed from a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gone {
    Removed,
    Purged,
}

impl Gone {
    fn new(purged: bool) -> Self {
        match purged {
            true => Self::Purged,
            false => Self::Removed,
        }
    }
}

/// A copy of the stream state that consumers need after a change.
#[derive(Debug)]
struct Extent {
    /// Whether this group serves the stream: it is neither arriving nor frozen.
    is_here: bool,
    first_seq: u64,
    last_seq: u64,
    /// Whether it holds messages that the `max_age` timer must expire.
    ages: bool,
    /// Whether expired messages remain that the last `Expire` did not remove.
    expires_more: bool,
    deadline_ns: Option<u64>,
    /// Interior deletions since the last change; `None` if there were too many to list.
    removed: Option<Vec<u64>>,
    /// The queue's consumer, if the stream is a queue that got new messages or was reconfigured.
    queue: Option<ConsumerId>,
}

impl Extent {
    fn of(stream: &StreamState, change: &Change) -> Self {
        Self {
            is_here: stream.is_here(),
            first_seq: stream.first_seq,
            last_seq: stream.last_seq,
            ages: stream.config.max_age_ns > 0 && stream.msgs > 0 && !stream.config.is_timed(),
            deadline_ns: stream.next_deadline_ns(),
            expires_more: stream.expires_more,
            removed: stream
                .removed_inside(change.removed_inside)
                .map(Iterator::collect),
            queue: queue_of(stream).filter(|_| change.stored || change.configured),
        }
    }
}

impl Engine {
    /// Processes the state machine's changes since the last call.
    pub(crate) fn take_changes(&mut self) {
        let machine = Arc::clone(&self.parts.machine);
        let changed = machine.with(|view| {
            self.parts.registry.count(view);
            view.take_changes(|id, stream| {
                let now = stream.map(|(stream, change)| (Extent::of(stream, &change), change));
                (id, now)
            })
        });
        for (stream, now) in changed {
            match now {
                Some((extent, change)) => self.stream_changed(stream, change, &extent),
                None => self.stream_gone(stream),
            }
        }
    }

    fn stream_gone(&mut self, stream: StreamId) {
        self.timers.set(Timer::Deadline(stream), None);
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            self.consumer_gone(key);
        }
    }

    fn stream_changed(&mut self, id: StreamId, change: Change, extent: &Extent) {
        if !extent.is_here {
            return self.stream_left(id);
        }
        if change.configured {
            self.stream_came(id);
        }
        if !change.consumers_configured.is_empty() {
            self.consumers_configured(id, &change.consumers_configured);
        }
        if let Some(due_ns) = extent.deadline_ns {
            self.arm_deadline(id, due_ns);
        }
        if extent.ages {
            let wait_ns = if extent.expires_more { 0 } else { EXPIRE_NS };
            self.timers.no_later(Timer::Expire(id), self.now_ns + wait_ns);
        }
        let Some(keys) = self.by_stream.get(&id) else {
            // Activate the queue even without readers, because its messages may expire or exceed a limit.
            if let Some(consumer) = extent.queue {
                self.put_in_use((id, consumer), false);
                self.serve((id, consumer));
            }
            return;
        };
        for key in keys.clone() {
            if change.consumers && !self.exists(key) {
                self.consumer_gone(key);
                continue;
            }
            if change.removed {
                let reason = Gone::new(change.purged);
                self.drop_removed(key, extent.first_seq, reason);
                match &extent.removed {
                    Some(removed) => self.forget_all(key, removed, reason),
                    None => self.recheck_consumer(key, reason),
                }
            }
            let may_get = self.consumers.get(&key).is_some_and(|consumer| {
                let is_behind = consumer.next_seq <= extent.last_seq || consumer.pending.queued() > 0;
                let is_asked = match &consumer.push {
                    Some(push) => push.active,
                    None => !consumer.waiting.is_empty(),
                };
                is_asked && is_behind
            });
            if may_get {
                self.make_ready(key);
            }
            let is_other_head = change.removed && !change.consumers;
            let wants_look = |consumer: &Consumer| {
                let dead = consumer.dead.as_ref().filter(|_| consumer.waiting.is_empty());
                dead.is_some_and(|dead| is_other_head || consumer.ranks.is_some() || dead.wants_look())
            };
            if self.consumers.get(&key).is_some_and(|of| wants_look(of)) {
                self.serve(key);
            }
        }
        // The update may have been handled by a previous leader, so the service may not notify this engine.
        if change.configured {
            self.stream_reconfigured(id);
        }
    }

    fn exists(&self, (stream, consumer): Key) -> bool {
        self.parts.machine.with(|view| {
            view.stream(stream)
                .is_some_and(|stream| stream.consumer(consumer).is_some())
        })
    }

    /// Stops tracking the messages below `first_seq`, which were removed from the start of the stream.
    fn drop_removed(&mut self, key: Key, first_seq: u64, reason: Gone) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        while consumer
            .last_per_subject
            .front()
            .is_some_and(|&seq| seq < first_seq)
        {
            consumer.last_per_subject.pop_front();
        }
        if consumer.exhausted.first().is_some_and(|&seq| seq < first_seq) {
            consumer.exhausted = consumer.exhausted.split_off(&first_seq);
        }
        let oldest = consumer.pending.first().map(|(seq, _)| seq);
        if first_seq == 0 || oldest.is_none_or(|oldest| oldest >= first_seq) {
            return;
        }
        let gone: Vec<u64> = consumer
            .pending
            .sequences()
            .take_while(|&seq| seq < first_seq)
            .collect();
        self.announce_gone(key, &gone, reason);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.pending.remove_range(0..=first_seq - 1);
        consumer.news.range_gone(consumer.floor.stream + 1, first_seq - 1);
        consumer.move_floor();
        self.dirty.insert(key);
        self.make_ready(key);
    }

    /// Advances the stream's consumers past the purged messages.
    pub(crate) fn purged(&mut self, stream: StreamId) {
        let first_seq = |view: &mut View| view.stream(stream).map_or(0, |stream| stream.first_seq);
        let first_seq = self.parts.machine.with(first_seq);
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            if let Some(consumer) = self.consumers.get_mut(&key) {
                consumer.pass(first_seq.saturating_sub(1));
            }
            self.recheck_consumer(key, Gone::Purged);
        }
    }

    /// Drops a deleted message from all consumers of the stream.
    pub(crate) fn deleted(&mut self, stream: StreamId, seq: u64) {
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            self.forget_all(key, &[seq], Gone::Removed);
        }
    }

    /// Rechecks which pending messages of the stream's consumers still exist, after removals at unknown positions.
    pub(super) fn recheck(&mut self, stream: StreamId) {
        for key in self.by_stream.get(&stream).cloned().unwrap_or_default() {
            self.recheck_consumer(key, Gone::Removed);
        }
    }

    pub(super) fn recheck_consumer(&mut self, key: Key, reason: Gone) {
        let Some(consumer) = self.consumers.get(&key) else {
            return;
        };
        let known = consumer
            .pending
            .sequences()
            .chain(consumer.exhausted.iter().copied());
        let gone = self.parts.machine.with(|view| view.not_there(key.0, known));
        let gone = gone.unwrap_or_else(|error| {
            tracing::error!(consumer = ?consumer.handle, %error, "cannot determine which of the consumer's pending messages still exist");
            Vec::new()
        });
        self.forget_all(key, &gone, reason);
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.move_floor();
        }
        self.make_ready(key);
    }

    /// Stops tracking messages that were removed from the stream.
    fn forget_all(&mut self, key: Key, gone: &[u64], reason: Gone) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        for seq in gone {
            consumer.exhausted.remove(seq);
            if let Ok(at) = consumer.last_per_subject.binary_search(seq) {
                consumer.last_per_subject.remove(at);
            }
        }
        let waits = |seq: &&u64| consumer.pending.get(**seq).is_some();
        let gone: Vec<u64> = gone.iter().filter(waits).copied().collect();
        if gone.is_empty() {
            return;
        }
        self.announce_gone(key, &gone, reason);
        for seq in gone {
            self.forget(key, seq);
        }
        self.make_ready(key);
    }

    /// Emits a terminated advisory for each removed message that was unacknowledged. As in nats-server, purges emit none.
    fn announce_gone(&self, key: Key, gone: &[u64], reason: Gone) {
        let Some(consumer) = self.consumers.get(&key).filter(|_| reason == Gone::Removed) else {
            return;
        };
        let handle = &consumer.handle;
        let unacked = gone
            .iter()
            .filter_map(|&seq| Some((seq, consumer.pending.get(seq)?)));
        for (stream_seq, unacked) in unacked {
            self.parts.outlet.advisory(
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

    fn consumer_gone(&mut self, key: Key) {
        if let Some(consumer) = self.consumers.get_mut(&key) {
            for request in consumer.waiting.requests.drain(..) {
                self.parts
                    .outlet
                    .status(&request.to, &consumer.handle, &Status::ConsumerDeleted);
            }
            consumer.news.asked.drain(..).for_each(Asked::answer_gone);
        }
        self.drop_consumer(key);
    }

    /// Proposes the removal of messages older than `max_age`, and schedules the next check.
    pub(super) fn expire(&mut self, stream: StreamId) {
        let wall_ns = self.parts.clock.wall_ns();
        let oldest = self.parts.machine.with(|view| {
            let state = view.stream(stream).filter(|state| {
                state.is_here() && state.config.max_age_ns > 0 && state.msgs > 0 && !state.config.is_timed()
            })?;
            let (first_seq, max_age_ns) = (state.first_seq, state.config.max_age_ns as u64);
            let first = view.position(stream, first_seq).ok().flatten()?;
            Some((first.timestamp_ns, max_age_ns))
        });
        let Some((first_ns, max_age_ns)) = oldest else {
            return;
        };
        let due_ns = first_ns.saturating_add(max_age_ns);
        let again_ns = match due_ns <= wall_ns {
            true => {
                let before_ns = wall_ns - max_age_ns + 1;
                // The outcome is not awaited: success shows up as a stream change.
                drop(
                    self.parts
                        .door
                        .submit_in_term(&Command::Expire { stream, before_ns }, self.parts.term),
                );
                EXPIRE_AGAIN_NS
            }
            false => (due_ns - wall_ns).max(EXPIRE_NS),
        };
        self.timers
            .set(Timer::Expire(stream), Some(self.now_ns + again_ns));
    }
}

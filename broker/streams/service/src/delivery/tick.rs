//! Consumer timers: ack timeouts, request expiry, heartbeats and inactivity.

use super::consumer::Consumer;
use super::input::ConsumerKey;
use super::{ConsumerEngine, Timer};
use crate::command::Command;
use crate::config::AckPolicy;
use crate::dead_letters::DeadLetterCause;
use crate::events::{Advisory, ConsumerEvent, Status};
use crate::instants::SteadyTime;

/// Idle time after which a consumer without an inactivity threshold is deactivated.
const IDLE_TIMEOUT_NS: u64 = 30_000_000_000;
/// Number of active consumers above which the short idle timeout applies to consumers that have never delivered. With very many
/// queues, most are idle.
const SHORT_IDLE_CONSUMER_THRESHOLD: usize = 1024;
const SHORT_IDLE_TIMEOUT_NS: u64 = 2_000_000_000;
/// A consumer with waiting pull requests checks for disconnected clients at an interval of at least this value times the number
/// of active consumers. Scaling the interval bounds the total rate of the checks.
const WAITING_CHECK_PER_CONSUMER_NS: u64 = 2_000_000;

/// Minimum delay of a consumer's timer. Messages that are overdue for dead-lettering are handled only when the consumer is
/// served, so the timer repeats at this interval until the consumer is served.
const MIN_TIMER_DELAY_NS: u64 = 1_000_000;

fn idle_timeout_ns(consumer: &Consumer, active_count: usize) -> u64 {
    let is_untouched = consumer.delivered.consumer == 0 && !consumer.is_push() && consumer.waiting.is_empty();
    if active_count > SHORT_IDLE_CONSUMER_THRESHOLD && is_untouched {
        SHORT_IDLE_TIMEOUT_NS
    } else if !consumer.waiting.is_empty() {
        IDLE_TIMEOUT_NS.max(active_count as u64 * WAITING_CHECK_PER_CONSUMER_NS)
    } else {
        IDLE_TIMEOUT_NS
    }
}

impl ConsumerEngine {
    pub(super) fn run_timers(&mut self) {
        while let Some(timer) = self.timers.pop(self.now) {
            match timer {
                Timer::Consumer(key) if self.consumers.contains_key(&key) => self.tick(key),
                // The timer of an inactive consumer means that its deferred activation is due, such as a queue's staggered
                // activation.
                Timer::Consumer(key) => {
                    self.ensure_active(key, false);
                }
                Timer::Expire(stream) => self.expire(stream),
                Timer::Deadline(stream) => self.check_deadlines(stream),
                Timer::Progress => self.flush_progress(),
            }
        }
    }

    pub(super) fn tick(&mut self, key: ConsumerKey) {
        self.expire_pause(key);
        self.expire_pin(key);
        self.redeliver_expired(key);
        self.requeue_abandoned(key);
        self.check_single_active(key);
        self.check_unused(key);
        self.check_interest(key);
        self.expire_requests(key);
        self.send_heartbeats(key);
        if self.retire_if_idle(key) {
            return;
        }
        self.make_ready(key);
        self.arm_timer(key);
    }

    /// Sets the consumer's timer to its earliest deadline.
    pub(super) fn arm_timer(&mut self, key: ConsumerKey) {
        let active_count = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        if let Some(push) = consumer.kind.push_mut() {
            if push.active {
                push.wait_guard = None;
            } else if push.wait_guard.is_none() {
                let waiters = self.parts.registry.subscription_waiters();
                push.wait_guard = Some(waiters.wait(&push.to, key, &self.parts.inbox));
                // Check for a subscriber again, in case a subscription arrived just before the consumer was registered as
                // waiting.
                push.next_check = self.now;
            }
        }
        let push = consumer.kind.push();
        let not_before = consumer.pace.not_before;
        let idle_ns = consumer
            .inactive_threshold_ns()
            .unwrap_or_else(|| idle_timeout_ns(consumer, active_count));
        let dead_at = consumer.kind.dead_letters().and_then(|dead| dead.next_timer());
        let resume_at = consumer.is_paused.then(|| {
            let left_ns = consumer
                .config
                .pause_until_ns
                .saturating_sub(self.parts.clock.wall_ns());
            self.now + left_ns.max(MIN_TIMER_DELAY_NS)
        });
        let may_retire = !consumer.is_paused || consumer.inactive_threshold_ns().is_some();
        let times = [
            resume_at,
            consumer.pin_deadline(),
            consumer.pending.next_deadline(),
            consumer.kind.queue().and_then(|queue| queue.next_reader_check()),
            dead_at.map(|at| at.max(self.now + MIN_TIMER_DELAY_NS)),
            consumer.waiting.next_time(),
            push.map(|push| push.next_check),
            push.filter(|push| push.active)
                .and_then(|push| push.next_heartbeat),
            (not_before > self.now).then_some(not_before),
            may_retire.then_some((consumer.last_used + idle_ns).max(self.now + 1)),
        ];
        let at = times.into_iter().flatten().min();
        self.timers.set(Timer::Consumer(key), at);
    }

    fn expire_pause(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && consumer.is_paused
            && consumer.config.pause_until_ns <= self.parts.clock.wall_ns()
        {
            consumer.is_paused = false;
            let event = ConsumerEvent::Pause {
                is_paused: false,
                until_ns: consumer.config.pause_until_ns,
            };
            event.announce(&*self.parts.events, &consumer.handle);
        }
    }

    /// Requeues or abandons the messages whose ack wait has ended.
    fn redeliver_expired(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let expired = consumer.pending.take_expired(self.now);
        if consumer.is_share() {
            expired.into_iter().for_each(|seq| consumer.expire_lock(seq));
            return self.on_share_changed(key);
        }
        for seq in expired {
            self.on_ack_deadline(key, seq);
        }
    }

    /// Queues a message for redelivery, or abandons or dead-letters it at the delivery limit.
    pub(super) fn requeue(&mut self, key: ConsumerKey, seq: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(count) = consumer.pending.get(seq).map(|unacked| unacked.count) else {
            return;
        };
        if consumer.is_dead(seq) {
            return;
        }
        let policy = consumer.kind.dead_letters().map(|dead| dead.policy);
        let max_deliver = policy.and_then(|policy| policy.max_deliver);
        if max_deliver.is_some_and(|max| count >= max) {
            consumer.discard_pending(seq, DeadLetterCause::DeliveryLimit, None);
            if !consumer.is_dead(seq) {
                consumer.trace_exhausted(seq);
            }
            self.dirty.insert(key);
            self.make_ready(key);
        } else if consumer.max_deliver().is_some_and(|max| count >= max) {
            self.abandon(key, seq, count);
        } else {
            if let Some(queue) = consumer.kind.queue_mut() {
                queue.requeue(seq);
            }
            consumer.pending.queue(seq);
            self.make_ready(key);
        }
    }

    /// Stops delivering a message that reached the delivery limit, and emits an advisory.
    pub(super) fn abandon(&mut self, key: ConsumerKey, seq: u64, deliveries: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.pending.remove(seq);
        consumer.mark_exhausted(seq);
        consumer.trace_exhausted(seq);
        consumer.delta.mark_abandoned(seq);
        self.dirty.insert(key);
        consumer.update_ack_floor();
        let handle = consumer.handle.clone();
        self.parts.events.publish_advisory(
            handle.stream().account(),
            Advisory::MaxDeliver {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: seq,
                deliveries,
            },
        );
        // Abandoning the message frees capacity under `max_ack_pending`.
        self.make_ready(key);
    }

    /// Checks a push consumer for a subscriber immediately, after a subscription that may match its deliver subject.
    pub(super) fn on_subscribed(&mut self, key: ConsumerKey) {
        if let Some(push) = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.kind.push_mut())
        {
            push.next_check = self.now;
            self.tick(key);
        }
    }

    pub(super) fn check_interest(&mut self, key: ConsumerKey) {
        let consumers = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(push) = consumer
            .kind
            .push_mut()
            .filter(|push| push.next_check <= self.now)
        else {
            return;
        };
        let active = push.has_subscriber(&*self.parts.events);
        if active || push.active {
            consumer.last_used = self.now;
        }
        if active && !push.active && consumer.config.idle_heartbeat_ns > 0 {
            push.next_heartbeat = Some(self.now + consumer.config.idle_heartbeat_ns as u64);
        }
        push.record_interest(active, self.now, consumers);
    }

    /// Ends pull requests that have expired, or are no longer permitted.
    pub(super) fn expire_requests(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let now = self.now;
        let events = &self.parts.events;
        let handle = &consumer.handle;
        if !handle.stream().is_enabled() {
            for request in consumer.waiting.requests.drain(..) {
                let requester = request.requester;
                events.send_status(&request.to, handle, &Status::NoConsumer { requester });
            }
        }
        let generation = events.access_generation();
        if consumer.waiting.authorized_generation.replace(generation) != Some(generation) {
            let requests = &mut consumer.waiting.requests;
            requests.retain_mut(|request| {
                let reader = events.authorize_pull(&request.to, handle, &consumer.config, &request.requester);
                reader.map(|reader| request.reader = reader).is_some()
            });
        }
        if !consumer.waiting.is_due(now) {
            return;
        }
        consumer.waiting.requests.retain(|request| {
            if !request.is_expired(now) {
                return true;
            }
            events.send_status(&request.to, handle, &request.timeout_status());
            false
        });
    }

    fn send_heartbeats(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let now = self.now;
        let events = &self.parts.events;
        let handle = &consumer.handle;
        let mut heartbeat = Status::Heartbeat {
            last_consumer_seq: consumer.delivered.consumer,
            last_stream_seq: consumer.next_seq.saturating_sub(1),
            stalled: None,
        };
        if consumer.waiting.is_due(now) {
            consumer.waiting.requests.retain_mut(|request| {
                if request.next_heartbeat.is_none_or(|due| due > now) {
                    return true;
                }
                // End a `no_wait` request instead of sending a heartbeat: the request would only be waiting for acks to free
                // capacity.
                if request.is_satisfied() {
                    events.send_status(&request.to, handle, &Status::NoMessages);
                    return false;
                }
                events.send_status(&request.to, handle, &heartbeat);
                request.reset_heartbeat(now);
                true
            });
            consumer.waiting.refresh();
        }
        let Some(push) = consumer.kind.push_mut().filter(|push| push.active) else {
            return;
        };
        if push.next_heartbeat.is_some_and(|due| due <= now) {
            if let Status::Heartbeat { stalled, .. } = &mut heartbeat {
                *stalled = push.outstanding_flow_id();
            }
            if push.authorize(&**events, handle, &consumer.config) {
                events.send_status(&push.to, handle, &heartbeat);
                if consumer.config.ack_policy == AckPolicy::FlowControl && !consumer.pending.is_empty() {
                    push.request_flow_control(&**events, handle);
                }
            }
            push.next_heartbeat = Some(now + consumer.config.idle_heartbeat_ns as u64);
        }
    }

    /// Deactivates an idle consumer, or deletes it if it has an inactivity threshold. Returns `true` if the consumer was
    /// deactivated or deleted, or was already inactive.
    fn retire_if_idle(&mut self, key: ConsumerKey) -> bool {
        let active_count = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return true;
        };
        consumer.waiting.drop_unsubscribed(&*self.parts.events);
        if let Some(share) = consumer.kind.share_mut() {
            share.drop_closed_waiters();
        }
        let is_used = consumer.has_recipient();
        // A consumer is not idle while its stream is being imported: its clients cannot connect until the migration is complete.
        let is_importing = |view: &mut crate::machine::View| {
            view.stream(key.0)
                .is_some_and(|stream| stream.config.is_importing())
        };
        if is_used || (consumer.inactive_threshold_ns().is_some() && self.parts.machine.with(is_importing)) {
            consumer.last_used = self.now;
            return false;
        }
        let idle_ns = self.now.ns_since(consumer.last_used);
        match consumer.inactive_threshold_ns() {
            Some(threshold_ns) => {
                // Clients may still be processing deliveries, so the inactivity threshold is measured from the last ack deadline.
                let last_deadline = consumer.pending.last_deadline().unwrap_or(SteadyTime::ORIGIN);
                let busy = !consumer.is_push() && last_deadline + threshold_ns > self.now;
                if idle_ns < threshold_ns || busy {
                    if busy {
                        consumer.last_used = consumer.last_used.max(last_deadline);
                    }
                    return false;
                }
                self.delete_unused(key);
                true
            }
            None => {
                if idle_ns < idle_timeout_ns(consumer, active_count) {
                    return false;
                }
                // Deactivating would lose uncommitted progress.
                let is_committed = consumer.delta.is_empty() && self.proposal.is_none();
                let is_due = consumer
                    .kind
                    .dead_letters()
                    .is_some_and(|dead| dead.next_timer().is_some());
                let is_idle = !is_due
                    && !consumer.is_paused
                    && consumer.kind.pinned_client().is_none()
                    && consumer.pending.is_empty()
                    && consumer.kind.last_per_subject().is_none()
                    && !consumer.is_push()
                    && !consumer.release_reservation()
                    && consumer.exhausted.is_empty();
                if is_committed && is_idle {
                    self.deactivate(key);
                    return true;
                }
                consumer.last_used = self.now;
                if !consumer.delta.is_empty() {
                    self.dirty.insert(key);
                }
                false
            }
        }
    }

    fn delete_unused(&mut self, key: ConsumerKey) {
        let (stream, consumer) = key;
        // The proposal's outcome is not awaited: a successful deletion shows up as a state machine change.
        drop(
            self.parts
                .proposals
                .submit_in_term(&Command::DeleteConsumer { stream, consumer }, self.parts.term),
        );
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.last_used = self.now;
            let handle = consumer.handle.clone();
            let stream = handle.stream().name().clone();
            let name = handle.name().clone();
            let deleted = Advisory::ConsumerDeleted {
                stream,
                consumer: name,
            };
            self.parts
                .events
                .publish_advisory(handle.stream().account(), deleted);
        }
        self.arm_timer(key);
    }

    /// Drops a consumer's runtime state.
    pub(crate) fn deactivate(&mut self, key: ConsumerKey) {
        let Some(consumer) = self.consumers.remove(&key) else {
            return;
        };
        self.parts.machine.with(|view| {
            view.set_activity(key.0, key.1, consumer.activity);
            view.release_initial_seqs(key);
        });
        let name = (key.0, Box::from(&**consumer.handle.name()));
        // A newer consumer may have taken this consumer's name, and must keep its entry in `keys_by_name`.
        if self.keys_by_name.get(&name) == Some(&key) {
            self.keys_by_name.remove(&name);
        }
        if let Some(keys) = self.by_stream.get_mut(&key.0) {
            keys.remove(&key);
            if keys.is_empty() {
                self.by_stream.remove(&key.0);
            }
        }
        self.timers.set(Timer::Consumer(key), None);
        self.dirty.remove(&key);
        self.refiltered.remove(&key);
    }
}

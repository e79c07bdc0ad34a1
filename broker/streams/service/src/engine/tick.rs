//! Consumer timers: ack timeouts, request expiry, heartbeats and inactivity.

use super::consumer::Consumer;
use super::input::Key;
use super::{Engine, Timer};
use crate::command::Command;
use crate::config::AckPolicy;
use crate::letters::Cause;
use crate::outlet::{Advisory, ConsumerEvent, Status};

/// Idle time after which a consumer without an inactivity threshold is deactivated.
const IDLE_NS: u64 = 30_000_000_000;
/// Above this many active consumers, those that never delivered are deactivated sooner: with very many queues, most are idle.
const CROWD: usize = 1024;
const IDLE_IN_CROWD_NS: u64 = 2_000_000_000;

/// Minimum timer delay. Overdue dead messages are handled only when the consumer is served, so the timer repeats at this
/// interval until then.
const SOON_NS: u64 = 1_000_000;

fn rests_after_ns(consumer: &Consumer, in_use: usize) -> u64 {
    let is_untouched = consumer.delivered.consumer == 0 && !consumer.is_push() && consumer.waiting.is_empty();
    match in_use > CROWD && is_untouched {
        true => IDLE_IN_CROWD_NS,
        false => IDLE_NS,
    }
}

impl Engine {
    pub(super) fn take_due(&mut self) {
        while let Some(timer) = self.timers.pop(self.now_ns) {
            match timer {
                Timer::Consumer(key) if self.consumers.contains_key(&key) => self.tick(key),
                // A queue whose staggered activation is due.
                Timer::Consumer(key) => {
                    self.put_in_use(key, false);
                }
                Timer::Expire(stream) => self.expire(stream),
                Timer::Deadline(stream) => self.check_deadlines(stream),
                Timer::Progress => self.flush_progress(),
            }
        }
    }

    pub(super) fn tick(&mut self, key: Key) {
        self.expire_pause(key);
        self.expire_pin(key);
        self.redeliver_expired(key);
        self.look_for_owners(key);
        self.look_for_active(key);
        self.look_for_use(key);
        self.look_for_interest(key);
        self.end_requests(key);
        self.beat(key);
        if self.retire(key) {
            return;
        }
        self.make_ready(key);
        self.arm(key);
    }

    /// Sets the consumer's timer to its earliest deadline.
    pub(super) fn arm(&mut self, key: Key) {
        let in_use = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        if let Some(push) = &mut consumer.push {
            if push.active {
                push.wait = None;
            } else if push.wait.is_none() {
                let awaited = self.parts.registry.awaited();
                push.wait = Some(awaited.wait(&push.to, key, &self.parts.desk));
                // Check again, in case a subscription arrived just before the registration.
                push.look_ns = self.now_ns;
            }
        }
        let push = consumer.push.as_ref();
        let not_before_ns = consumer.pace.not_before_ns;
        let idle_ns = consumer
            .inactive_threshold_ns()
            .unwrap_or_else(|| rests_after_ns(consumer, in_use));
        let dead_ns = consumer.dead.as_ref().and_then(|dead| dead.next_time());
        let resume_ns = consumer.is_paused.then(|| {
            let left_ns = consumer
                .config
                .pause_until_ns
                .saturating_sub(self.parts.clock.wall_ns());
            self.now_ns.saturating_add(left_ns.max(SOON_NS))
        });
        let may_retire = !consumer.is_paused || consumer.inactive_threshold_ns().is_some();
        let times = [
            resume_ns,
            consumer.pin_deadline(),
            consumer.pending.next_deadline(),
            consumer.owners.as_ref().and_then(|owners| owners.next_look()),
            consumer.single.as_ref().and_then(|single| single.next_look()),
            dead_ns.map(|at_ns| at_ns.max(self.now_ns + SOON_NS)),
            consumer.waiting.next_time(),
            push.map(|push| push.look_ns),
            push.filter(|push| push.active)
                .and_then(|push| push.next_heartbeat_ns),
            (not_before_ns > self.now_ns).then_some(not_before_ns),
            may_retire.then_some(consumer.used_ns.saturating_add(idle_ns).max(self.now_ns + 1)),
        ];
        let at_ns = times.into_iter().flatten().min();
        self.timers.set(Timer::Consumer(key), at_ns);
    }

    fn expire_pause(&mut self, key: Key) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && consumer.is_paused
            && consumer.config.pause_until_ns <= self.parts.clock.wall_ns()
        {
            consumer.is_paused = false;
            let event = ConsumerEvent::Pause {
                is_paused: false,
                until_ns: consumer.config.pause_until_ns,
            };
            event.announce(&*self.parts.outlet, &consumer.handle);
        }
    }

    /// Requeues or abandons the messages whose ack wait has ended.
    fn redeliver_expired(&mut self, key: Key) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        for seq in consumer.pending.expired(self.now_ns) {
            self.again(key, seq);
        }
    }

    /// Queues a message for redelivery, or abandons or dead-letters it at the delivery limit.
    pub(super) fn again(&mut self, key: Key, seq: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(count) = consumer.pending.get(seq).map(|unacked| unacked.count) else {
            return;
        };
        if consumer.is_dead(seq) {
            return;
        }
        let policy = consumer.dead.as_ref().map(|dead| dead.policy);
        let max_deliver = policy.and_then(|policy| policy.max_deliver);
        if max_deliver.is_some_and(|max| count >= max) {
            consumer.let_pending_die(seq, Cause::TooOften, None);
            self.dirty.insert(key);
            self.make_ready(key);
        } else if consumer.max_deliver().is_some_and(|max| count >= max) {
            self.give_up(key, seq, count);
        } else {
            if let Some(dead) = &mut consumer.dead {
                dead.came_back(seq);
            }
            if let Some(ranks) = &mut consumer.ranks {
                ranks.came_back(seq);
            }
            consumer.pending.queue(seq);
            if let Some(owners) = &mut consumer.owners {
                owners.let_go(seq);
            }
            self.make_ready(key);
        }
    }

    /// Stops delivering a message that reached the delivery limit, and emits an advisory.
    pub(super) fn give_up(&mut self, key: Key, seq: u64, deliveries: u64) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.pending.remove(seq);
        consumer.note_exhausted(seq);
        consumer.news.given_up(seq);
        self.dirty.insert(key);
        consumer.move_floor();
        let handle = consumer.handle.clone();
        self.parts.outlet.advisory(
            handle.stream().account(),
            Advisory::MaxDeliver {
                stream: handle.stream().name().clone(),
                consumer: handle.name().clone(),
                stream_seq: seq,
                deliveries,
            },
        );
        // This frees capacity under `max_ack_pending`.
        self.make_ready(key);
    }

    /// Checks interest immediately, after a subscription that may match the deliver subject.
    pub(super) fn listened(&mut self, key: Key) {
        if let Some(push) = self
            .consumers
            .get_mut(&key)
            .and_then(|consumer| consumer.push.as_mut())
        {
            push.look_ns = self.now_ns;
            self.tick(key);
        }
    }

    pub(super) fn look_for_interest(&mut self, key: Key) {
        let consumers = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let Some(push) = consumer.push.as_mut().filter(|push| push.look_ns <= self.now_ns) else {
            return;
        };
        let active = self.parts.outlet.has_interest(&push.to.account, &push.to.subject);
        if active || push.active {
            consumer.used_ns = self.now_ns;
        }
        if active && !push.active && consumer.config.idle_heartbeat_ns > 0 {
            push.next_heartbeat_ns = Some(self.now_ns + consumer.config.idle_heartbeat_ns as u64);
        }
        push.looked(active, self.now_ns, consumers);
    }

    /// Ends pull requests that have expired, or are no longer permitted.
    pub(super) fn end_requests(&mut self, key: Key) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let (now_ns, outlet, handle) = (self.now_ns, &self.parts.outlet, &consumer.handle);
        let generation = outlet.access_generation();
        if consumer.waiting.authorized.replace(generation) != Some(generation) {
            let requests = &mut consumer.waiting.requests;
            requests.retain_mut(|request| {
                let reader = outlet.authorize_pull(&request.to, handle, &consumer.config, &request.asker);
                reader.map(|reader| request.reader = reader).is_some()
            });
        }
        if !consumer.waiting.is_due(now_ns) {
            return;
        }
        consumer.waiting.requests.retain(|request| {
            if !request.is_expired(now_ns) {
                return true;
            }
            outlet.status(&request.to, handle, &request.timeout());
            false
        });
    }

    fn beat(&mut self, key: Key) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let (now_ns, outlet, handle) = (self.now_ns, &self.parts.outlet, &consumer.handle);
        let mut heartbeat = Status::Heartbeat {
            last_consumer_seq: consumer.delivered.consumer,
            last_stream_seq: consumer.next_seq.saturating_sub(1),
            stalled: None,
        };
        if consumer.waiting.is_due(now_ns) {
            consumer.waiting.requests.retain_mut(|request| {
                if request.next_heartbeat_ns.is_none_or(|due| due > now_ns) {
                    return true;
                }
                // End a `no_wait` request instead: it would only be waiting for acks to free capacity.
                if request.is_satisfied() {
                    outlet.status(&request.to, handle, &Status::NoMessages);
                    return false;
                }
                outlet.status(&request.to, handle, &heartbeat);
                request.beat(now_ns);
                true
            });
            consumer.waiting.look_through();
        }
        let Some(push) = consumer.push.as_mut().filter(|push| push.active) else {
            return;
        };
        if push.next_heartbeat_ns.is_some_and(|due| due <= now_ns) {
            if let Status::Heartbeat { stalled, .. } = &mut heartbeat {
                *stalled = push.stalled();
            }
            if push.authorize(&**outlet, handle, &consumer.config) {
                outlet.status(&push.to, handle, &heartbeat);
                if consumer.config.ack_policy == AckPolicy::FlowControl && !consumer.pending.is_empty() {
                    push.request_flow_control(&**outlet, handle);
                }
            }
            push.next_heartbeat_ns = Some(now_ns + consumer.config.idle_heartbeat_ns as u64);
        }
    }

    /// Deactivates an idle consumer, or deletes it if it has an inactivity threshold. Returns whether it did either, or the
    /// consumer was already inactive.
    fn retire(&mut self, key: Key) -> bool {
        let in_use = self.consumers.len();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return true;
        };
        let is_used = match &consumer.push {
            Some(push) => push.active,
            None => {
                consumer.waiting.drop_deaf(&*self.parts.outlet);
                !consumer.waiting.is_empty()
            }
        };
        // The clients of a migrated consumer cannot connect before its stream is complete.
        let is_importing = |view: &mut crate::machine::View| {
            view.stream(key.0)
                .is_some_and(|stream| stream.config.is_importing())
        };
        if is_used || (consumer.inactive_threshold_ns().is_some() && self.parts.machine.with(is_importing)) {
            consumer.used_ns = self.now_ns;
            return false;
        }
        let idle_ns = self.now_ns.saturating_sub(consumer.used_ns);
        match consumer.inactive_threshold_ns() {
            Some(threshold_ns) => {
                // Clients may still be processing deliveries, so the threshold starts at the last ack deadline.
                let last_ns = consumer.pending.last_deadline().unwrap_or(0);
                let busy = !consumer.is_push() && last_ns.saturating_add(threshold_ns) > self.now_ns;
                if idle_ns < threshold_ns || busy {
                    if busy {
                        consumer.used_ns = consumer.used_ns.max(last_ns);
                    }
                    return false;
                }
                self.delete_unused(key);
                true
            }
            None => {
                if idle_ns < rests_after_ns(consumer, in_use) {
                    return false;
                }
                // Deactivating would lose uncommitted progress.
                let is_known = consumer.news.is_empty() && self.proposal.is_none();
                let is_due = consumer
                    .dead
                    .as_ref()
                    .is_some_and(|dead| dead.next_time().is_some());
                let at_rest = !is_due
                    && !consumer.is_paused
                    && consumer.pin.is_none()
                    && consumer.pending.is_empty()
                    && consumer.last_per_subject.is_empty()
                    && !consumer.is_push()
                    && !consumer.takes_back_reserved()
                    && consumer.exhausted.is_empty();
                if is_known && at_rest {
                    self.drop_consumer(key);
                    return true;
                }
                consumer.used_ns = self.now_ns;
                if !consumer.news.is_empty() {
                    self.dirty.insert(key);
                }
                false
            }
        }
    }

    fn delete_unused(&mut self, key: Key) {
        let (stream, consumer) = key;
        // The outcome is not awaited: success shows up as a state machine change.
        drop(
            self.parts
                .door
                .submit_in_term(&Command::DeleteConsumer { stream, consumer }, self.parts.term),
        );
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.used_ns = self.now_ns;
            let handle = consumer.handle.clone();
            let (stream, name) = (handle.stream().name().clone(), handle.name().clone());
            let deleted = Advisory::ConsumerDeleted {
                stream,
                consumer: name,
            };
            self.parts.outlet.advisory(handle.stream().account(), deleted);
        }
        self.arm(key);
    }

    /// Drops a consumer's runtime state.
    pub(crate) fn drop_consumer(&mut self, key: Key) {
        let Some(consumer) = self.consumers.remove(&key) else {
            return;
        };
        self.parts
            .machine
            .with(|view| view.note_activity(key.0, key.1, consumer.activity));
        let name = (key.0, Box::from(&**consumer.handle.name()));
        // Another consumer may have the name by now.
        if self.names.get(&name) == Some(&key) {
            self.names.remove(&name);
        }
        if let Some(keys) = self.by_stream.get_mut(&key.0) {
            keys.retain(|of| *of != key);
            if keys.is_empty() {
                self.by_stream.remove(&key.0);
            }
        }
        self.timers.set(Timer::Consumer(key), None);
        self.dirty.remove(&key);
    }
}

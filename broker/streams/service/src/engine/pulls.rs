//! Validates and admits incoming pull requests.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;

use super::Engine;
use super::consumer::Consumer;
use super::input::Key;
use super::waiting::Waiting;
use crate::config::ConsumerConfig;
use crate::handle::StreamRef;
use crate::outlet::{Status, Target};
use crate::types::PullRequest;

/// Hard limit on waiting pull requests per consumer, regardless of `max_waiting`.
const MAX_WAITING: usize = 65_536;

impl Engine {
    pub(super) fn pull(&mut self, stream: &StreamRef, name: &str, request: PullRequest) {
        match self.in_use(stream.id(), name) {
            Some(key) if !self.is_leaving(stream.id()) => self.pull_of(key, request),
            _ if self.is_on_its_way(stream.id()) => self.turn_away(stream, name, request),
            _ => self.nobody(stream, name, request.reply, request.asker),
        }
    }

    pub(super) fn pull_of(&mut self, key: Key, request: PullRequest) {
        if request.reply.is_empty() {
            return;
        }
        if request.no_wait
            && let Some(missed) = self.miss_count(key)
        {
            return self.read_then(missed, move |engine| engine.pull_of(key, request));
        }
        if let Some(status) = self.refuse_pull(key, &request) {
            return self.say(key, request, &status);
        }
        let (now_ns, selector) = (self.now_ns, self.selector_of(key, &request.reply));
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.used_ns = now_ns;
        let urgency = match consumer.owners {
            Some(_) => self.parts.outlet.urgency(&request.reply),
            None => consumer.urgency_of(&request),
        };
        let to = Target {
            account: consumer.handle.stream().account().clone(),
            subject: request.reply,
        };
        let outlet = &self.parts.outlet;
        let Some(reader) = outlet.authorize_pull(&to, &consumer.handle, &consumer.config, &request.asker)
        else {
            return;
        };
        let hashed = |window| (window, FixedState::default().hash_one(&to.subject));
        let mut waiting = Waiting {
            window: request.window.map(hashed),
            urgency,
            selector,
            priority: request.priority,
            is_bare: request.is_bare,
            to,
            asker: request.asker,
            reader,
            left: request.batch.max(1),
            bytes_left: (request.max_bytes > 0).then_some(request.max_bytes),
            delivered: 0,
            burst_bytes: 0,
            no_wait: request.no_wait,
            expires_ns: (request.expires_ns > 0).then(|| now_ns.saturating_add(request.expires_ns)),
            heartbeat_ns: request.idle_heartbeat_ns,
            next_heartbeat_ns: None,
        };
        if consumer.owners.is_some() {
            consumer.note_demand(
                request.window.map_or(0, |window| window.room),
                self.parts.clock.wall_ns(),
            );
            if let Some(window) = request.window.filter(|window| window.room == 0) {
                return self.withdraw(key, &waiting.to.subject, window.seen);
            }
        }
        waiting.beat(now_ns);
        consumer.admit(waiting);
        self.make_ready(key);
        self.arm(key);
    }

    /// Returns the status with which a pull request is refused immediately, if any.
    fn refuse_pull(&mut self, key: Key, request: &PullRequest) -> Option<Status> {
        let consumer = self.consumers.get_mut(&key)?;
        if consumer.is_push() {
            return Some(Status::PushBased);
        }
        if let Some(status) =
            beyond_limits(&consumer.config, request).or_else(|| consumer.check_priority(request, self.now_ns))
        {
            return Some(status);
        }
        let max_waiting = usize::try_from(consumer.config.max_waiting).map_or(0, |max| max.min(MAX_WAITING));
        if consumer.waiting.len() >= max_waiting {
            self.drop_deaf_requests(key);
        }
        if request.no_wait && !self.consumers.get(&key)?.awaits_claims() {
            let there_are = self.waiting_messages(key);
            let consumer = self.consumers.get(&key)?;
            if there_are == 0 && request.expires_ns == 0 {
                return Some(Status::NoMessages);
            }
            if there_are > 0 && there_are < consumer.waiting.wanted(there_are + 1) && !consumer.is_selected()
            {
                return Some(Status::RequestsPending);
            }
        }
        let consumer = self.consumers.get(&key)?;
        (consumer.waiting.len() >= max_waiting).then_some(Status::MaxWaiting)
    }

    /// Drops requests that have expired or whose inbox has no subscriber.
    fn drop_deaf_requests(&mut self, key: Key) {
        self.end_requests(key);
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.waiting.drop_deaf(&*self.parts.outlet);
        }
    }

    fn say(&mut self, key: Key, request: PullRequest, status: &Status) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.used_ns = self.now_ns;
        // Stay silent: a client that expects heartbeats would only retry immediately.
        if *status == Status::MaxWaiting && request.idle_heartbeat_ns > 0 {
            return;
        }
        let to = Target {
            account: consumer.handle.stream().account().clone(),
            subject: request.reply,
        };
        self.parts.outlet.status(&to, &consumer.handle, status);
    }
}

impl Consumer {
    /// Queues a pull request. A reader with a window has only one, into which further requests are merged.
    fn admit(&mut self, mut request: Waiting) {
        if let (Some(owners), Some((window, _))) = (&self.owners, request.window) {
            let room = owners.room_of(&request.to.subject, window);
            let standby = self.single.iter_mut().flat_map(|single| &mut single.standby);
            let mut standing = self.waiting.requests.iter_mut().chain(standby);
            if let Some(standing) = standing.find(|of| of.is_of_same(&request)) {
                return standing.add(&request, room);
            }
            request.left = request.left.min(room);
            if request.left == 0 {
                return;
            }
        }
        if self.owners.is_some() && request.no_wait {
            // A get may be repeated while it waits, and never becomes the single active consumer.
            self.waiting
                .requests
                .retain(|of| of.to.subject != request.to.subject);
            return self.waiting.push(request);
        }
        let awaits_claims = self.awaits_claims();
        let admitted = match &mut self.single {
            Some(single) => single.admit(request, awaits_claims),
            None => Some(request),
        };
        if let Some(request) = admitted {
            self.waiting.push(request);
        }
    }
}

fn beyond_limits(config: &ConsumerConfig, request: &PullRequest) -> Option<Status> {
    let beyond = |asked: u64, limit: i64| limit > 0 && asked > limit as u64;
    if beyond(request.batch, config.max_batch) {
        return Some(Status::MaxBatch {
            limit: config.max_batch as u64,
        });
    }
    if beyond(request.expires_ns, config.max_expires_ns) {
        return Some(Status::MaxExpires {
            limit_ns: config.max_expires_ns as u64,
        });
    }
    if beyond(request.max_bytes, config.max_bytes) {
        return Some(Status::MaxBytes {
            limit: config.max_bytes as u64,
        });
    }
    None
}

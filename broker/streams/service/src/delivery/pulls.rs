//! Validates and admits incoming pull requests.

use std::hash::BuildHasher;

use foldhash::fast::FixedState;

use super::ConsumerEngine;
use super::input::ConsumerKey;
use super::waiting::WaitingPull;
use crate::config::ConsumerConfig;
use crate::events::{Status, Target};
use crate::handle::StreamRef;
use crate::types::PullRequest;

/// Hard limit on waiting pull requests per consumer, regardless of `max_waiting`.
const MAX_WAITING: usize = 65_536;

impl ConsumerEngine {
    pub(super) fn pull(&mut self, stream: &StreamRef, name: &str, request: PullRequest) {
        match self.activate_by_name(stream.id(), name) {
            Some(key) if !self.is_leaving(stream.id()) => self.handle_pull(key, request),
            _ if self.is_moving(stream.id()) => self.defer_pull(stream, name, request),
            _ => self.reply_no_consumer(stream, name, request.reply, request.requester),
        }
    }

    pub(super) fn handle_pull(&mut self, key: ConsumerKey, request: PullRequest) {
        if request.reply.is_empty() {
            return;
        }
        if request.no_wait
            && let Some(missed) = self.backlog_cache_miss(key)
        {
            return self.read_then(missed, move |engine| engine.handle_pull(key, request));
        }
        if let Some(status) = self.refuse_pull(key, &request) {
            return self.respond_with_status(key, request, &status);
        }
        let now = self.now;
        let selector = self.selector_of(key, &request.reply);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.last_used = now;
        let effective_priority = if consumer.is_queue() {
            self.parts.events.queues().reader_priority(&request.reply)
        } else {
            consumer.effective_priority_of(&request)
        };
        let to = Target {
            account: consumer.handle.stream().account().clone(),
            subject: request.reply,
        };
        let events = &self.parts.events;
        let Some(reader) = events.authorize_pull(&to, &consumer.handle, &consumer.config, &request.requester)
        else {
            return;
        };
        let hashed = |window| (window, FixedState::default().hash_one(&to.subject));
        let mut waiting = WaitingPull {
            window: request.window.map(hashed),
            effective_priority,
            selector,
            priority: request.priority,
            is_bare: request.is_bare,
            to,
            requester: request.requester,
            reader,
            messages_left: request.batch.max(1),
            bytes_left: (request.max_bytes > 0).then_some(request.max_bytes),
            delivered: 0,
            credit: None,
            no_wait: request.no_wait,
            expires_at: (request.expires_ns > 0).then(|| now + request.expires_ns),
            heartbeat_ns: request.idle_heartbeat_ns,
            next_heartbeat: None,
        };
        if consumer.is_queue() {
            return self.pull_from_queue(key, waiting);
        }
        waiting.reset_heartbeat(now);
        consumer.waiting.push(waiting);
        self.make_ready(key);
        self.arm_timer(key);
    }

    /// Returns the status with which a pull request is refused immediately, if any.
    fn refuse_pull(&mut self, key: ConsumerKey, request: &PullRequest) -> Option<Status> {
        let consumer = self.consumers.get_mut(&key)?;
        if consumer.is_push() {
            return Some(Status::PushBased);
        }
        if let Some(status) = check_request_limits(&consumer.config, request)
            .or_else(|| consumer.check_priority(request, self.now))
        {
            return Some(status);
        }
        let max_waiting = usize::try_from(consumer.config.max_waiting).map_or(0, |max| max.min(MAX_WAITING));
        if consumer.waiting.len() >= max_waiting {
            self.drop_stale_requests(key);
        }
        if request.no_wait
            && !self.consumers.get(&key)?.awaits_claims()
            && let Some(ready) = self.ready_count(key)
        {
            let consumer = self.consumers.get(&key)?;
            if ready == 0 && request.expires_ns == 0 {
                return Some(Status::NoMessages);
            }
            if ready > 0 && ready < consumer.waiting.wanted(ready + 1) && !consumer.has_selectors() {
                return Some(Status::RequestsPending);
            }
        }
        let consumer = self.consumers.get(&key)?;
        (consumer.waiting.len() >= max_waiting).then_some(Status::MaxWaiting)
    }

    /// Drops pull requests that have expired or whose reply inbox has no subscriber.
    fn drop_stale_requests(&mut self, key: ConsumerKey) {
        self.expire_requests(key);
        if let Some(consumer) = self.consumers.get_mut(&key) {
            consumer.waiting.drop_unsubscribed(&*self.parts.events);
        }
    }

    fn respond_with_status(&mut self, key: ConsumerKey, request: PullRequest, status: &Status) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        consumer.last_used = self.now;
        // Send no `MaxWaiting` status to a client that expects heartbeats, because the client would only retry immediately.
        if *status == Status::MaxWaiting && request.idle_heartbeat_ns > 0 {
            return;
        }
        let to = Target {
            account: consumer.handle.stream().account().clone(),
            subject: request.reply,
        };
        self.parts.events.send_status(&to, &consumer.handle, status);
    }
}

fn check_request_limits(config: &ConsumerConfig, request: &PullRequest) -> Option<Status> {
    let exceeds = |requested: u64, limit: i64| limit > 0 && requested > limit as u64;
    if exceeds(request.batch, config.max_batch) {
        return Some(Status::MaxBatch {
            limit: config.max_batch as u64,
        });
    }
    if exceeds(request.expires_ns, config.max_expires_ns) {
        return Some(Status::MaxExpires {
            limit_ns: config.max_expires_ns as u64,
        });
    }
    if exceeds(request.max_bytes, config.max_bytes) {
        return Some(Status::MaxBytes {
            limit: config.max_bytes as u64,
        });
    }
    None
}

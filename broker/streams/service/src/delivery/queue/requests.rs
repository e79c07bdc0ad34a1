//! Admits the pull requests of a queue's readers.

use bytes::Bytes;

use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;
use crate::delivery::waiting::WaitingPull;
use crate::events::Status;
use crate::types::Window;

impl ConsumerEngine {
    /// Handles a queue reader's pull request. A request without credit means that the reader has stopped consuming. The exception
    /// is a drain request, which takes only the messages that are ready and then ends.
    pub(in crate::delivery) fn pull_from_queue(&mut self, key: ConsumerKey, mut request: WaitingPull) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let window = request.window.map(|(window, _)| window);
        consumer.record_demand(window.map_or(0, |window| window.credit), self.parts.clock.wall());
        match window {
            Some(window) if window.is_drain => self.drain(key, request, window),
            Some(window) if window.credit == 0 => self.withdraw(key, &request.to.subject, window.seen),
            _ => {
                request.reset_heartbeat(self.now);
                consumer.admit(request);
                self.make_ready(key);
                self.arm_timer(key);
            }
        }
    }

    /// Replaces a queue reader's waiting request with a [drain request](Window::is_drain), which takes only the messages that are
    /// ready and then ends with `Status::Drained`.
    fn drain(&mut self, key: ConsumerKey, mut request: WaitingPull, window: Window) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let awaits_claims = consumer.awaits_claims();
        let Some(queue) = consumer.kind.queue_mut() else {
            return;
        };
        let events = &*self.parts.events;
        let to = request.to.clone();
        queue.owners.register_idle(&to, events);
        consumer
            .waiting
            .requests
            .retain(|queued| queued.to.subject != to.subject);
        request.messages_left = queue.owners.credit_of(&to.subject, window);
        request.no_wait = true;
        let is_served = match &mut queue.single_active {
            Some(single_active) => single_active.admit_drain(&request, awaits_claims, events),
            None => true,
        };
        if is_served && request.messages_left > 0 {
            consumer.waiting.push(request);
            self.make_ready(key);
        } else {
            events.send_status(&to, &consumer.handle, &Status::Drained);
        }
        self.arm_timer(key);
    }
}

impl Consumer {
    /// Queues a pull request. A reader with a prefetch window has only one waiting request, and its later requests are merged
    /// into that one.
    fn admit(&mut self, mut request: WaitingPull) {
        let awaits_claims = self.awaits_claims();
        let Some(queue) = self.kind.queue_mut() else {
            return;
        };
        if let Some((window, _)) = request.window {
            let credit = queue.owners.credit_of(&request.to.subject, window);
            let standby = queue
                .single_active
                .iter_mut()
                .flat_map(|single_active| &mut single_active.standby);
            let mut existing = self.waiting.requests.iter_mut().chain(standby);
            if let Some(existing) = existing.find(|queued| queued.is_same_reader(&request)) {
                return existing.merge(&request, credit);
            }
            request.messages_left = request.messages_left.min(credit);
            if request.messages_left == 0 {
                return;
            }
        }
        if request.no_wait {
            // A no-wait request (a single-message get) replaces the reader's waiting request, and never makes the reader the
            // single active consumer.
            self.waiting
                .requests
                .retain(|queued| queued.to.subject != request.to.subject);
            return self.waiting.push(request);
        }
        let admitted = match &mut queue.single_active {
            Some(single_active) => single_active.admit(request, awaits_claims),
            None => Some(request),
        };
        if let Some(request) = admitted {
            self.waiting.push(request);
        }
    }

    /// Returns the inboxes of a queue's readers: those that have a waiting request, are on standby, hold messages, or are idle
    /// after a drain request. Empty if the consumer is not a queue.
    pub(in crate::delivery) fn reader_inboxes(&self) -> Vec<Bytes> {
        let Some(queue) = self.kind.queue() else {
            return Vec::new();
        };
        let standby = queue
            .single_active
            .iter()
            .flat_map(|single_active| &single_active.standby);
        let requests = self.waiting.requests.iter().chain(standby);
        requests
            .map(|request| &request.to.subject)
            .chain(queue.owners.inboxes())
            .cloned()
            .collect()
    }
}

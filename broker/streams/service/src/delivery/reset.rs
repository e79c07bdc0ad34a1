//! Resets consumers. The reset command is proposed directly after the consumer's last progress, so no older progress can follow
//! the reset in the log.

use tokio::sync::oneshot;

use super::ConsumerEngine;
use super::activation::restore_consumer;
use super::consumer::ConsumerKind;
use super::input::ConsumerKey;
use crate::machine::MissHistory;
use crate::types::ConsumerInfo;

/// A consumer reset that is not committed yet. The consumer delivers nothing until the reset commits.
pub(super) struct Reset {
    pub(super) start_seq: u64,
    reply: oneshot::Sender<Option<ConsumerInfo>>,
}

impl ConsumerEngine {
    /// Restarts a consumer at `seq`, or just after its ack floor if `seq` is `None`. Returns the start sequence, and a receiver
    /// that gets the consumer's info once the reset has committed.
    pub(crate) fn reset(
        &mut self,
        key: ConsumerKey,
        seq: Option<u64>,
    ) -> Option<(u64, oneshot::Receiver<Option<ConsumerInfo>>)> {
        self.ensure_active(key, false);
        let consumer = self
            .consumers
            .get_mut(&key)
            .filter(|consumer| consumer.reset.is_none())?;
        let start_seq = seq.unwrap_or(consumer.ack_floor.stream + 1);
        let (reply, response) = oneshot::channel();
        consumer.reset = Some(Box::new(Reset { start_seq, reply }));
        consumer.delta.position_changed = true;
        self.dirty.insert(key);
        Some((start_seq, response))
    }

    /// Rebuilds a consumer's runtime state from the state machine after its reset has committed. Clients stay attached.
    pub(super) fn finish_reset(&mut self, key: ConsumerKey) {
        let times = self.times();
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let stream = consumer.handle.stream().clone();
        let events = &*self.parts.events;
        let Ok(Some(fresh)) = self
            .parts
            .machine
            .with(|view| restore_consumer(view, events, (key, stream), times))
        else {
            // Retry the waiting pull requests: the retry determines whether the consumer was deleted or has moved.
            self.retry_waiting_pulls(key);
            return self.deactivate(key);
        };
        let old = std::mem::replace(&mut **consumer, fresh);
        consumer.waiting = old.waiting;
        consumer.is_ready = old.is_ready;
        consumer.read.is_running = old.read.is_running;
        if let (Some(stream), ConsumerKind::Stream(before)) = (consumer.kind.stream_mut(), old.kind) {
            stream.pin = before.pin;
            if consumer.config.deliver_subject == old.config.deliver_subject {
                stream.push = before.push;
            }
        }
        self.load_queue_policy(key);
        let info_requests = old.delta.info_requests.into_iter().map(|request| request.reply);
        for reply in info_requests.chain(old.reset.map(|reset| reset.reply)) {
            self.describe_to(key, reply, MissHistory::default());
        }
        self.tick(key);
    }
}

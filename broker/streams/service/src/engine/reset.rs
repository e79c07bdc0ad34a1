//! Consumer reset. The command is proposed directly after the consumer's last progress, so no older progress can follow it.

use tokio::sync::oneshot;

use super::Engine;
use super::active::restore;
use super::input::Key;
use crate::machine::Misses;
use crate::types::ConsumerInfo;

/// A reset that is not committed yet. The consumer delivers nothing meanwhile.
pub(super) struct Reset {
    pub(super) start_seq: u64,
    tell: oneshot::Sender<Option<ConsumerInfo>>,
}

impl Engine {
    /// Restarts a consumer at `seq`, or just after its ack floor. Returns that sequence, and a receiver for its info after the
    /// commit.
    pub(crate) fn reset(
        &mut self,
        key: Key,
        seq: Option<u64>,
    ) -> Option<(u64, oneshot::Receiver<Option<ConsumerInfo>>)> {
        self.put_in_use(key, false);
        let consumer = self
            .consumers
            .get_mut(&key)
            .filter(|consumer| consumer.reset.is_none())?;
        let start_seq = seq.unwrap_or(consumer.floor.stream + 1);
        let (tell, answer) = oneshot::channel();
        consumer.reset = Some(Box::new(Reset { start_seq, tell }));
        consumer.news.moved = true;
        self.dirty.insert(key);
        Some((start_seq, answer))
    }

    /// Rebuilds the runtime state from the state machine after the reset has committed. Clients stay attached.
    pub(super) fn finish_reset(&mut self, key: Key) {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return;
        };
        let (stream, times) = (
            consumer.handle.stream().clone(),
            (self.now_ns, self.parts.clock.wall_ns()),
        );
        let outlet = &*self.parts.outlet;
        let Ok(Some(fresh)) = self
            .parts
            .machine
            .with(|view| restore(view, outlet, (key, stream), times))
        else {
            // The retried requests find out whether the consumer was deleted or has moved.
            self.end_pulls(key);
            return self.drop_consumer(key);
        };
        let old = std::mem::replace(&mut **consumer, fresh);
        (consumer.waiting, consumer.pin) = (old.waiting, old.pin);
        (consumer.is_ready, consumer.is_reading) = (old.is_ready, old.is_reading);
        if consumer.config.deliver_subject == old.config.deliver_subject {
            consumer.push = old.push;
        }
        let asked = old.news.asked.into_iter().map(|asked| asked.tell);
        for tell in asked.chain(old.reset.map(|reset| reset.tell)) {
            self.describe_to(key, tell, Misses::default());
        }
        self.tick(key);
    }
}

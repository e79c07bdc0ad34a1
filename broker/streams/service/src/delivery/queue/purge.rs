//! Queue purge: removes ready and delayed messages, and keeps those that are delivered and unacknowledged.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::dead_messages::first_ready;
use crate::delivery::ConsumerEngine;
use crate::delivery::input::ConsumerKey;
use crate::machine::{MissHistory, View};
use crate::types::ConsumerInfo;

impl ConsumerEngine {
    /// Removes a queue's first `count` delayed or ready messages. The returned channel receives the consumer's info once the
    /// removal is committed.
    pub(crate) fn purge_ready(
        &mut self,
        key: ConsumerKey,
        count: u64,
    ) -> oneshot::Receiver<Option<ConsumerInfo>> {
        let (reply, response) = oneshot::channel();
        self.ensure_active(key, false);
        let count = count - self.purge_delayed(key, count);
        self.purge_to(key, count, reply, MissHistory::default());
        response
    }

    fn purge_to(
        &mut self,
        key: ConsumerKey,
        mut count: u64,
        reply: oneshot::Sender<Option<ConsumerInfo>>,
        mut misses: MissHistory,
    ) {
        let machine = Arc::clone(&self.parts.machine);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return drop(reply.send(None));
        };
        let purge = |view: &mut View| {
            while count > 0
                && let Some(pick) = first_ready(view, consumer)?
            {
                consumer.drop_ready(&pick);
                count -= 1;
            }
            Ok(())
        };
        let (purged, missed) = machine.read_with_misses(!misses.needs_disk(), purge);
        let retry = missed.filter(|_| purged.is_err()).map(|missed| {
            let ahead_bytes = misses.record(&missed);
            (missed, ahead_bytes)
        });
        self.dirty.insert(key);
        match (purged, retry) {
            (_, Some((missed, Some(ahead_bytes)))) => self.read_then((missed, ahead_bytes), move |engine| {
                engine.purge_to(key, count, reply, misses);
            }),
            (Ok(()), _) => self.describe_to(key, reply, MissHistory::default()),
            // After a read error, `reply` is dropped, so the requester gets no response.
            (Err(error), _) => self.on_read_error(key, &error),
        }
    }
}

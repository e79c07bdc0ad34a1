//! Queue purge: removes ready messages, and keeps those that are delivered and unacknowledged.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::Engine;
use super::dead::first_in_line;
use super::input::Key;
use crate::machine::{Misses, View};
use crate::types::ConsumerInfo;

impl Engine {
    /// Removes the first `count` ready messages, and returns the consumer's info once that is committed.
    pub(crate) fn purge_waiting(&mut self, key: Key, count: u64) -> oneshot::Receiver<Option<ConsumerInfo>> {
        let (tell, answer) = oneshot::channel();
        self.put_in_use(key, false);
        self.purge_to(key, count, tell, Misses::default());
        answer
    }

    fn purge_to(
        &mut self,
        key: Key,
        mut count: u64,
        tell: oneshot::Sender<Option<ConsumerInfo>>,
        mut misses: Misses,
    ) {
        let machine = Arc::clone(&self.parts.machine);
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return drop(tell.send(None));
        };
        let mut purge = |view: &mut View| {
            while count > 0
                && let Some(pick) = first_in_line(view, consumer)?
            {
                consumer.drop_waiting(&pick);
                count -= 1;
            }
            Ok(())
        };
        let (mut purged, missed) = machine.glance(&mut purge);
        let again = missed.filter(|_| purged.is_err()).map(|missed| {
            let ahead_bytes = misses.note(&missed);
            (missed, ahead_bytes)
        });
        if let Some((_, None)) = again {
            purged = machine.with(purge);
        }
        self.dirty.insert(key);
        match (purged, again) {
            (_, Some((missed, Some(ahead_bytes)))) => self.read_then((missed, ahead_bytes), move |engine| {
                engine.purge_to(key, count, tell, misses);
            }),
            (Ok(()), _) => self.describe_to(key, tell, Misses::default()),
            // The requester gets no response.
            (Err(error), _) => self.broken(key, &error),
        }
    }
}

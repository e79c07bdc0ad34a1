//! Keeps a queue delivering while its dead letters are refused, with bounded memory.
//!
//! During such a *bypass*, expired messages that the engine has no room to track stay in the stream. The queue is served
//! [out of order](super::priorities), and its readers skip them. The scan of the queue's head has its own position, and
//! dead-letters them in order as room becomes free. This state is not persisted.

use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;

impl Consumer {
    pub(super) fn is_bypassing(&self) -> bool {
        self.kind
            .priorities()
            .is_some_and(|priorities| priorities.has_separate_head())
    }

    /// Ends a bypass if no dead letter is left. Call it when the head of the queue is alive.
    pub(super) fn end_bypass_if_drained(&mut self) {
        if let Some(queue) = self.kind.queue_mut()
            && let Some(priorities) = &mut queue.priorities
            && queue.dead_letters.awaiting_dead_letter.is_empty()
        {
            priorities.rejoin_head();
        }
    }
}

impl ConsumerEngine {
    /// Starts a bypass if the queue's dead letters are stalled. Returns whether the queue is in one, and has no room for more.
    pub(super) fn bypass_stalled_dead_letters(&mut self, key: ConsumerKey) -> bool {
        let Some(consumer) = self.consumers.get_mut(&key) else {
            return false;
        };
        let is_bypassing = consumer.is_bypassing();
        let Some(dead) = consumer.kind.dead_letters_mut().filter(|dead| dead.is_full()) else {
            return false;
        };
        if !is_bypassing && !dead.is_stalled(self.now) {
            return false;
        }
        dead.cancel_head_check();
        if let Some(priorities) = self.deliver_out_of_order(key) {
            priorities.separate_head();
        }
        true
    }
}

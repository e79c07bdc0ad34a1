//! Keeps a queue delivering, with bounded memory, while its dead-letter target refuses messages.
//!
//! During such a *bypass*, expired messages that the engine has no room to track stay in the stream. The queue is served
//! [out of order](super::priorities), and its readers skip the expired messages. The scan of the queue's head has its own
//! position, and dead-letters the skipped messages in order as room becomes free. The bypass state is not persisted.

use crate::delivery::ConsumerEngine;
use crate::delivery::consumer::Consumer;
use crate::delivery::input::ConsumerKey;

impl Consumer {
    pub(super) fn is_bypassing(&self) -> bool {
        self.kind
            .priorities()
            .is_some_and(|priorities| priorities.has_separate_head())
    }

    /// Ends a [bypass](self) if no message awaits dead-lettering. Must be called when the queue's first ready message is
    /// deliverable.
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
    /// Starts a [bypass](self), in which readers skip expired messages, if the queue's dead-lettering is stalled. Returns whether
    /// the queue is in a bypass and has no room for more dead letters.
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

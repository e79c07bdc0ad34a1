//! Emits the `drop` tracing spans of *lost* messages: those that expire or exceed a limit before they are consumed.
//!
//! Only a message's log entry tells whether the message is sampled. A reader thread reads the entry after the removal, so that no
//! delivery waits for a span. Each group runs one such read at a time. If the entry is reclaimed before the read, the message
//! gets no span.

use std::sync::Arc;

use mainstem_core::telemetry::{MessageTrace, Operation, Text};
use mainstem_storage::{GroupId, LogStore};

use super::ConsumerEngine;
use super::input::ConsumerKey;
use crate::kind::StreamKind;
use crate::machine::{Loss, Message};
use crate::registry::Registry;

/// Maximum lost messages that one tracing job reads from the log, so that the job holds its reader thread only briefly.
const MAX_LOSSES_PER_READ: usize = 256;

/// The group's messages that were removed unconsumed, and have yet to be read from the log for tracing.
#[derive(Default)]
pub(super) struct UntracedLosses {
    waiting: Vec<Loss>,
    is_reading: bool,
}

impl ConsumerEngine {
    /// Traces the messages that a queue has dropped because it has no dead-letter exchange.
    pub(super) fn trace_dropped(&mut self, key: ConsumerKey) {
        if let Some(consumer) = self.consumers.get_mut(&key)
            && let Some(dead) = consumer.kind.dead_letters_mut()
        {
            let losses = std::mem::take(&mut dead.losses);
            self.trace_losses(losses);
        }
    }

    /// Traces messages that were removed unconsumed. Must be called before their consumers learn of the removal.
    pub(super) fn trace_losses(&mut self, losses: Vec<Loss>) {
        for loss in losses {
            if !self.was_consumed(&loss) {
                loss.add_to(&mut self.losses.waiting);
            }
        }
        self.read_losses();
    }

    /// Whether the consumer had already settled the removed message, although the settlement was not committed before the
    /// removal.
    fn was_consumed(&self, loss: &Loss) -> bool {
        let seq = loss.position.seq;
        let active = loss
            .consumer
            .and_then(|id| self.consumers.get(&(loss.stream, id)));
        active.is_some_and(|consumer| seq < consumer.next_seq && consumer.pending.get(seq).is_none())
    }

    fn read_losses(&mut self) {
        let UntracedLosses { waiting, is_reading } = &mut self.losses;
        if *is_reading || waiting.is_empty() {
            return;
        }
        let losses = match waiting.len().saturating_sub(MAX_LOSSES_PER_READ) {
            0 => std::mem::take(waiting),
            rest => waiting.split_off(rest),
        };
        let group = GroupId(self.parts.group);
        let log = Arc::clone(&self.parts.log);
        let registry = Arc::clone(&self.parts.registry);
        let inbox = self.parts.inbox.clone();
        *is_reading = self.parts.readers.read(move || {
            trace_sampled(&*log, group, &registry, &losses);
            inbox.run(|engine| {
                engine.losses.is_reading = false;
                engine.read_losses();
            });
        });
    }
}

/// Reads lost messages from the log, and makes a span for each sampled one.
fn trace_sampled(log: &dyn LogStore, group: GroupId, registry: &Registry, losses: &[Loss]) {
    for of_entry in losses.chunk_by(|one, other| one.position.index == other.position.index) {
        let Ok(stored) = log.get(group, of_entry[0].position.index) else {
            continue;
        };
        let entry = mainstem_raft::payload(&stored);
        for loss in of_entry {
            if let Some(message) = Message::read(&entry, &loss.position)
                && let Some(trace) = MessageTrace::sampled(&message.headers)
                && let Some(stream) = registry.by_id(loss.stream)
                && stream.kind() != StreamKind::Internal
                && let Some(span) = stream.span(
                    Operation::Drop,
                    &stream.commit_context(&trace, message.seq),
                    message.seq,
                )
            {
                span.text(Text::Subject, &message.subject)
                    .lost(loss.reason)
                    .finish();
            }
        }
    }
}

//! Notes the messages that a stream's limits remove before they are consumed, so that the leader can trace them.
//!
//! The notes are local to the leader, and never affect the replicated state. Followers and a replay of the log take none.

use mainstem_core::telemetry::{self, DropReason, reason};

use super::context::Context;
use super::{Position, StreamState, View};
use crate::command::{ConsumerId, StreamId};
use crate::config::Retention;

/// Maximum losses that wait to be traced, in each list of them.
const MAX_WAITING_LOSSES: usize = 1 << 16;

/// A message that was removed unconsumed. Only its log entry tells whether it is sampled.
#[derive(Clone, Copy, Debug)]
pub struct Loss {
    pub stream: StreamId,
    pub position: Position,
    pub reason: &'static str,
    /// A consumer that still needed the message, according to its committed progress.
    pub consumer: Option<ConsumerId>,
}

impl Loss {
    /// Adds the loss to a list, unless tracing is off or the list is full.
    pub fn add_to(self, waiting: &mut Vec<Self>) {
        if !telemetry::is_enabled() || waiting.len() >= MAX_WAITING_LOSSES {
            return;
        }
        waiting.push(self);
        if waiting.len() == MAX_WAITING_LOSSES {
            DropReason::FanOut.report_with(1, Some("too many messages were dropped at once"));
        }
    }
}

impl View {
    /// Takes the losses since the last call. Further ones are noted only if `is_leader`.
    pub fn take_losses(&mut self, is_leader: bool) -> Vec<Loss> {
        self.cx.notes_losses = is_leader;
        std::mem::take(&mut self.cx.losses)
    }
}

impl Context {
    #[inline]
    pub(super) fn traces_losses(&self) -> bool {
        telemetry::is_enabled() && self.notes_losses
    }
}

impl StreamState {
    /// Notes a message that is about to be removed, if it waits for a consumer.
    #[inline]
    pub(super) fn note_loss(&mut self, cx: &mut Context, seq: u64, reason: &'static str) {
        if cx.traces_losses()
            && let Some(loss) = self.find_loss(cx, seq, reason)
        {
            loss.add_to(&mut cx.losses);
        }
    }

    /// Like [`note_loss`](Self::note_loss), for the limit per subject. A bucket's replaced value is not a loss.
    #[inline]
    pub(super) fn note_replacement(&mut self, cx: &mut Context, seq: u64) {
        if cx.traces_losses() && !self.config.name.starts_with("KV_") {
            self.note_loss(cx, seq, reason::MAX_LENGTH);
        }
    }

    /// Ignores read errors, because the removal repeats the same reads and reports them.
    #[cold]
    fn find_loss(&mut self, cx: &mut Context, seq: u64, reason: &'static str) -> Option<Loss> {
        let is_work_queue = self.config.retention == Retention::WorkQueue;
        if self.consumers.is_empty() && !is_work_queue {
            return None;
        }
        let position = self.position(&cx.rows, seq).ok()??;
        let subject = self.subject_at(cx, &position).ok()?;
        let mut consumer = None;
        self.interest.any_match(&subject, |id| {
            if self
                .consumers
                .get(&id)
                .is_some_and(|state| state.needs(seq, &subject))
            {
                consumer = Some(id);
            }
            consumer.is_some()
        });
        if consumer.is_none() && !is_work_queue {
            return None;
        }
        Some(Loss {
            stream: self.id,
            position,
            reason,
            consumer,
        })
    }
}

//! JetStream consumers: push delivery, priority groups, and the messages stored before a consumer was created.

pub(super) mod initial_messages;
mod priority_groups;
pub(super) mod push;
pub(super) mod subscription_waiters;

use self::initial_messages::LastPerSubject;
use self::priority_groups::Pin;
use self::push::Push;
use super::consumer::ConsumerKind;
use crate::machine::SeqSet;
use crate::types::{ConsumerInfo, PinnedClient};

/// Consumer state that is specific to JetStream consumers.
#[derive(Default)]
pub(super) struct StreamConsumer {
    /// Push delivery state; `None` for a pull consumer.
    pub(super) push: Option<Push>,
    pub(super) pin: Option<Box<Pin>>,
    pub(super) last_per_subject: LastPerSubject,
    /// A new push consumer's info from before its first delivery, kept for the create response.
    pub(super) initial_info: Option<Box<ConsumerInfo>>,
    /// Whether `initial_info` must be saved before the first delivery.
    pub(super) needs_initial_info: bool,
}

impl ConsumerKind {
    pub(super) fn stream(&self) -> Option<&StreamConsumer> {
        match self {
            Self::Stream(stream) => Some(stream),
            Self::Queue(_) | Self::Share(_) => None,
        }
    }

    pub(super) fn stream_mut(&mut self) -> Option<&mut StreamConsumer> {
        match self {
            Self::Stream(stream) => Some(stream),
            Self::Queue(_) | Self::Share(_) => None,
        }
    }

    pub(super) fn push(&self) -> Option<&Push> {
        self.stream()?.push.as_ref()
    }

    pub(super) fn push_mut(&mut self) -> Option<&mut Push> {
        self.stream_mut()?.push.as_mut()
    }

    pub(super) fn pinned_client(&self) -> Option<&PinnedClient> {
        Some(&self.stream()?.pin.as_ref()?.client)
    }

    pub(super) fn needs_initial_info(&self) -> bool {
        self.stream().is_some_and(|stream| stream.needs_initial_info)
    }

    /// The undelivered initial messages of a last-per-subject consumer, if it has any.
    pub(super) fn last_per_subject(&self) -> Option<&SeqSet> {
        let seqs = &self.stream()?.last_per_subject.seqs;
        (!seqs.is_empty()).then_some(seqs)
    }

    /// Removes message `seq` from a last-per-subject consumer's list of undelivered initial messages.
    pub(super) fn unlist(&mut self, seq: u64) {
        if let Some(stream) = self.stream_mut() {
            stream.last_per_subject.seqs.remove(seq);
        }
    }

    /// Removes the messages below `seq` from a last-per-subject consumer's list of undelivered initial messages.
    pub(super) fn unlist_below(&mut self, seq: u64) {
        if let Some(stream) = self.stream_mut() {
            stream.last_per_subject.seqs.remove_below(seq);
        }
    }
}

//! Queue consumers: their deliveries have [owners], and their messages can expire or be dead-lettered.

pub(super) mod bypass;
pub(super) mod dead_messages;
pub(super) mod delayed_retry;
pub(super) mod owners;
mod peek;
pub(super) mod priorities;
mod purge;
mod reap;
mod requests;
pub(super) mod selectors;
mod single_active;

use self::dead_messages::DeadLetterState;
use self::owners::Owners;
use self::priorities::Priorities;
use self::single_active::SingleActive;
use super::consumer::ConsumerKind;
use super::waiting::WaitingPull;
use crate::instants::SteadyTime;

/// Consumer state that is specific to queues.
#[derive(Default)]
pub(super) struct QueueConsumer {
    pub(super) owners: Owners,
    pub(super) dead_letters: DeadLetterState,
    /// Set if the queue delivers out of stream order, because of priorities, selectors or a [bypass] of stalled dead letters.
    pub(super) priorities: Option<Box<Priorities>>,
    /// The active and standby readers. `None` unless the queue is in single active consumer mode.
    single_active: Option<Box<SingleActive>>,
}

impl QueueConsumer {
    /// Makes a delivered message ready again, in its original position.
    pub(super) fn requeue(&mut self, seq: u64) {
        self.dead_letters.requeue(seq);
        if let Some(priorities) = &mut self.priorities {
            priorities.requeue(seq);
        }
        self.owners.release(seq);
    }

    /// Time of the next check that the queue's delivery owners or its single active reader are still subscribed.
    pub(super) fn next_reader_check(&self) -> Option<SteadyTime> {
        let standby = self
            .single_active
            .as_ref()
            .and_then(|single_active| single_active.next_check());
        self.owners.next_check().into_iter().chain(standby).min()
    }

    /// Removes and returns the pull requests of the standby readers of a queue in single active consumer mode.
    pub(super) fn take_standby(&mut self) -> impl Iterator<Item = WaitingPull> {
        self.single_active
            .iter_mut()
            .flat_map(|single_active| single_active.standby.drain(..))
    }
}

impl ConsumerKind {
    pub(super) fn queue(&self) -> Option<&QueueConsumer> {
        match self {
            Self::Queue(queue) => Some(queue),
            Self::Stream(_) | Self::Share(_) => None,
        }
    }

    pub(super) fn queue_mut(&mut self) -> Option<&mut QueueConsumer> {
        match self {
            Self::Queue(queue) => Some(queue),
            Self::Stream(_) | Self::Share(_) => None,
        }
    }

    pub(super) fn dead_letters(&self) -> Option<&DeadLetterState> {
        Some(&self.queue()?.dead_letters)
    }

    pub(super) fn dead_letters_mut(&mut self) -> Option<&mut DeadLetterState> {
        Some(&mut self.queue_mut()?.dead_letters)
    }

    pub(super) fn priorities(&self) -> Option<&Priorities> {
        self.queue()?.priorities.as_deref()
    }

    pub(super) fn priorities_mut(&mut self) -> Option<&mut Priorities> {
        self.queue_mut()?.priorities.as_deref_mut()
    }
}

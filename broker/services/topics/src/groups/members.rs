//! A group's membership under either the classic or the KIP-848 protocol. All members use the same one.

use std::time::Instant;

use wire_kafka::ErrorCode;
use wire_kafka::messages::ListedGroup;

use super::assigned::AssignedGroup;
use super::group::{Group, Whom};
use crate::topic::Topic;

#[derive(Default)]
pub(crate) struct Members {
    pub(super) classic: Group,
    pub(super) assigned: AssignedGroup,
}

impl Members {
    pub(crate) fn len(&self) -> usize {
        self.classic.len() + self.assigned.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.classic.bytes() + self.assigned.bytes()
    }

    pub(super) fn is_assigned(&self) -> bool {
        self.assigned.len() > 0
    }

    pub(super) fn is_idle(&self) -> bool {
        self.classic.is_idle() && !self.is_assigned()
    }

    pub(super) fn pass(&mut self, now: Instant) {
        self.classic.pass(now);
        self.assigned.pass(now);
    }

    pub(super) fn reads(&self, topic: &Topic) -> bool {
        self.classic.reads(&topic.name) || self.assigned.reads(&topic.id)
    }

    pub(super) fn may_commit(
        &mut self,
        whom: Whom<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        match self.is_assigned() {
            true => self.assigned.may_commit(whom.member, generation),
            false => self.classic.may_commit(whom, generation, now),
        }
    }

    /// Like [`may_commit`](Self::may_commit), for a transactional commit, whose producer need not identify a member.
    pub(crate) fn may_commit_later(
        &mut self,
        whom: Whom<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        match self.may_commit(whom, generation, now) {
            _ if generation < 0 && whom.member.is_empty() => Ok(()),
            Err(ErrorCode::REBALANCE_IN_PROGRESS) => Ok(()),
            Err(ErrorCode::STALE_MEMBER_EPOCH) => Err(ErrorCode::ILLEGAL_GENERATION),
            may => may,
        }
    }

    pub(super) fn leave(&mut self, whom: Whom<'_>, now: Instant) -> Result<(), ErrorCode> {
        match self.is_assigned() {
            true => self.assigned.expel(whom.member, whom.instance),
            false => self.classic.leave(whom, now),
        }
    }

    pub(super) fn listed(&self, group: &str) -> ListedGroup {
        let (kind, state) = match self.is_assigned() {
            true => ("consumer", self.assigned.state()),
            false => ("classic", self.classic.state().name()),
        };
        let protocol_type = if self.classic.len() > 0 {
            self.classic.protocol_type()
        } else {
            "consumer"
        };
        ListedGroup {
            group: group.into(),
            protocol_type: protocol_type.into(),
            state: state.into(),
            kind: kind.into(),
        }
    }
}

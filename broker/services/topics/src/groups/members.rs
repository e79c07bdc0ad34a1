//! A group's membership under the classic, the KIP-848 or the share protocol. All members use the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use mainstem_streams::Streams;
use wire_kafka::messages::{ListedGroup, OffsetsTopic};
use wire_kafka::{ErrorCode, Reader, Value as _};

use super::assigned::AssignedGroup;
use super::group::{Group, MemberRef};
use super::member_list::Unresolved;
use super::share::{self, ShareGroup};
use crate::settings::group::GroupSettings;
use crate::topic::{self, Topic, TopicId};

#[derive(Default)]
pub(crate) struct Members {
    pub(super) classic: Group,
    pub(super) assigned: AssignedGroup,
    pub(super) share: Option<ShareGroup>,
    pub(super) settings: GroupSettings,
    /// The settings have changed, or the share group was deleted, and that must be stored.
    pub(super) is_changed: bool,
}

/// A copy of what a group's members are assigned, so that it is resolved without the group's lock.
pub(super) struct Assignments {
    /// In the encoding of the classic consumer protocol.
    pub(super) classic: Vec<Bytes>,
    pub(super) assigned: Vec<(TopicId, i32)>,
}

impl Assignments {
    /// Returns the assigned partitions of each existing topic. A classic assignment comes from a client, and counts as empty
    /// if it is malformed.
    pub(super) fn resolve(self, streams: &Streams, account: &str) -> Vec<(Topic, BTreeSet<i32>)> {
        let mut by_name = BTreeMap::<String, BTreeSet<i32>>::new();
        for assignment in &self.classic {
            let after_version = assignment.get(2..).unwrap_or_default();
            let topics = Vec::<OffsetsTopic>::read(&mut Reader::new(after_version, 0, false));
            for topic in topics.unwrap_or_default() {
                by_name.entry(topic.name).or_default().extend(topic.partitions);
            }
        }
        for partitions in self.assigned.chunk_by(|one, next| one.0 == next.0) {
            let first = streams.by_id(topic::first_stream_id(&partitions[0].0));
            if let Some(name) = first.and_then(|first| topic::topic_of(first.name())) {
                let numbers = partitions.iter().map(|(_, partition)| *partition);
                by_name.entry(name).or_default().extend(numbers);
            }
        }
        by_name
            .into_iter()
            .filter_map(|(name, partitions)| Some((Topic::find(streams, account, &name)?, partitions)))
            .collect()
    }
}

impl Members {
    pub(super) fn assignments(&self) -> Assignments {
        Assignments {
            classic: self.classic.consumer_assignments(),
            assigned: self.assigned.assigned_partitions(),
        }
    }

    pub(super) fn member_list(&self) -> Vec<Unresolved> {
        self.classic
            .member_list()
            .chain(self.assigned.member_list())
            .chain(self.share.iter().flat_map(ShareGroup::member_list))
            .collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.classic.len() + self.assigned.len() + self.share.as_ref().map_or(0, ShareGroup::len)
    }

    pub(super) fn bytes(&self) -> usize {
        let share_bytes = self.share.as_ref().map_or(0, ShareGroup::bytes);
        self.classic.bytes() + self.assigned.bytes() + share_bytes + self.settings.bytes()
    }

    pub(super) fn is_server_assigned(&self) -> bool {
        self.assigned.len() > 0
    }

    pub(super) fn is_idle(&self) -> bool {
        self.classic.is_idle() && !self.needs_row()
    }

    /// Whether the group exists even without committed offsets.
    pub(super) fn is_listed(&self) -> bool {
        self.len() > 0 || self.share.is_some()
    }

    /// Whether there is anything to store.
    pub(super) fn needs_row(&self) -> bool {
        self.is_listed() || !self.settings.values.is_empty()
    }

    pub(super) fn expire_members(&mut self, now: Instant) {
        self.classic.expire_members(now);
        self.assigned.expire_members(now);
        if let Some(share) = &mut self.share {
            share.expire_members(now);
        }
    }

    pub(super) fn subscribes_to(&self, topic: &Topic) -> bool {
        self.classic.subscribes_to(&topic.name) || self.assigned.subscribes_to(&topic.id)
    }

    pub(super) fn may_commit(
        &mut self,
        member_ref: MemberRef<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        if self.share.is_some() {
            Err(ErrorCode::GROUP_ID_NOT_FOUND)
        } else if self.is_server_assigned() {
            self.assigned.may_commit(member_ref.member, generation)
        } else {
            self.classic.may_commit(member_ref, generation, now)
        }
    }

    /// Like [`may_commit`](Self::may_commit), for a transactional commit, whose producer need not identify a member.
    pub(crate) fn may_commit_in_transaction(
        &mut self,
        member_ref: MemberRef<'_>,
        generation: i32,
        now: Instant,
    ) -> Result<(), ErrorCode> {
        match self.may_commit(member_ref, generation, now) {
            result if self.share.is_some() => result,
            _ if generation < 0 && member_ref.member.is_empty() => Ok(()),
            Err(ErrorCode::REBALANCE_IN_PROGRESS) => Ok(()),
            Err(ErrorCode::STALE_MEMBER_EPOCH) => Err(ErrorCode::ILLEGAL_GENERATION),
            result => result,
        }
    }

    pub(super) fn leave(&mut self, member_ref: MemberRef<'_>, now: Instant) -> Result<(), ErrorCode> {
        if self.is_server_assigned() {
            self.assigned
                .remove_by_operator(member_ref.member, member_ref.instance)
        } else {
            self.classic.leave(member_ref, now)
        }
    }

    pub(super) fn to_listed_group(&self, group: &str) -> ListedGroup {
        let (kind, state) = if let Some(share) = &self.share {
            (share::PROTOCOL, share.state())
        } else if self.is_server_assigned() {
            ("consumer", self.assigned.state())
        } else {
            ("classic", self.classic.state().name())
        };
        let protocol_type = if self.share.is_some() {
            share::PROTOCOL
        } else if self.classic.len() > 0 {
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

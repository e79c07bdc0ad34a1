//! Sans-I/O membership of a share group. Each member is assigned all partitions of its topics, so nothing is ever revoked.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_rpc::topics::{PartitionCount, ShareGroup as Stored, ShareMember, ShareTopic};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    Assignment, DescribedShareGroup, DescribedShareMember, NamedAssignment, NamedPartitions,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};

use crate::error::{Refused, plain};
use crate::groups::assigned::{PartitionCounts, text_bytes};
use crate::groups::member_list::Unresolved;
use crate::groups::members::Assignments;
use crate::groups::{Caller, ENTRY_OVERHEAD_BYTES, MAX_MEMBERS};
use crate::topic::TopicId;

pub(super) const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// Estimated memory of an entry in a list of topics.
const TOPIC_BYTES: usize = 64;

/// The context of a heartbeat.
pub(super) struct HeartbeatContext<'a> {
    pub(super) caller: Caller,
    /// When the member's session ends without another heartbeat.
    pub(super) deadline: Instant,
    pub(super) wall_ns: u64,
    /// Resolves topic names to the topics that exist.
    pub(super) resolve: &'a dyn Fn(&[String]) -> Result<PartitionCounts, ErrorCode>,
}

/// The partition count of a topic when a group first subscribed to it, and the wall time of that.
#[derive(Clone, Copy)]
pub(super) struct FirstSubscription {
    pub(super) partitions: u32,
    pub(super) at_ns: u64,
}

struct Member {
    rack: Option<String>,
    client: Caller,
    topic_names: Vec<String>,
    topics: PartitionCounts,
    /// The group's epoch at the last change of `topics`.
    epoch: i32,
    deadline: Instant,
}

/// A share group lasts until it is deleted, also without members.
#[derive(Default)]
pub(crate) struct ShareGroup {
    epoch: i32,
    members: BTreeMap<String, Member>,
    /// No session ends before this time.
    next_expiry: Option<Instant>,
    /// The topics that the group has read.
    pub(super) topics: BTreeMap<TopicId, FirstSubscription>,
    /// The topics whose consumers have the current settings, each with the number of partitions known to have a consumer.
    pub(super) configured: PartitionCounts,
    /// The group has changes that must be stored.
    pub(crate) is_changed: bool,
}

impl ShareGroup {
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Estimated memory.
    pub(crate) fn bytes(&self) -> usize {
        let members = self.members.iter().map(|(id, member)| {
            let texts = member.topic_names.iter().chain(&member.rack);
            ENTRY_OVERHEAD_BYTES + text_bytes(texts.chain([id, &member.client.client_id]))
        });
        members.sum::<usize>() + self.topics.len() * TOPIC_BYTES
    }

    pub(crate) fn state(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else {
            "Stable"
        }
    }

    pub(crate) fn topic_ids(&self) -> Vec<TopicId> {
        self.topics.keys().copied().collect()
    }

    pub(crate) fn subscribes_to(&self, topic: &TopicId) -> bool {
        self.members
            .values()
            .any(|member| member.topics.contains_key(topic))
    }

    pub(super) fn add_topic(&mut self, topic: TopicId, partitions: u32, at_ns: u64) {
        self.is_changed |= !self.topics.contains_key(&topic);
        self.topics
            .entry(topic)
            .or_insert(FirstSubscription { partitions, at_ns });
    }

    pub(super) fn remove_topic(&mut self, topic: &TopicId) {
        self.is_changed |= self.topics.remove(topic).is_some();
        self.configured.remove(topic);
    }

    pub(super) fn heartbeat(
        &mut self,
        request: &ShareGroupHeartbeatRequest,
        context: HeartbeatContext<'_>,
    ) -> Result<ShareGroupHeartbeatResponse, Refused> {
        let mut response = ShareGroupHeartbeatResponse {
            member: Some(request.member.clone()),
            epoch: request.epoch,
            ..ShareGroupHeartbeatResponse::default()
        };
        let refuse = |error, reason: &str| Err((error, reason.to_owned()));
        let before = self.members.get(&request.member);
        match before {
            None if request.epoch != JOIN_EPOCH => {
                return refuse(ErrorCode::UNKNOWN_MEMBER_ID, "unknown member: rejoin the group");
            }
            None if self.members.len() >= MAX_MEMBERS => {
                return refuse(
                    ErrorCode::GROUP_MAX_SIZE_REACHED,
                    "group has reached its maximum size",
                );
            }
            Some(_) if request.epoch == LEAVE_EPOCH => {
                self.remove_member(&request.member);
                return Ok(response);
            }
            // An older epoch only means that the member has missed a response.
            Some(member) if !(JOIN_EPOCH..=member.epoch).contains(&request.epoch) => {
                return refuse(
                    ErrorCode::FENCED_MEMBER_EPOCH,
                    "unknown member epoch: rejoin the group",
                );
            }
            _ => {}
        }
        let names = request
            .topics
            .as_ref()
            .or(before.map(|member| &member.topic_names));
        let topic_names = names.cloned().unwrap_or_default();
        let topics = (context.resolve)(&topic_names).map_err(plain)?;
        let unchanged = before.filter(|member| member.topics == topics && member.topic_names == topic_names);
        let member = Member {
            rack: request
                .rack
                .clone()
                .or(before.and_then(|member| member.rack.clone())),
            client: context.caller,
            topic_names,
            topics,
            epoch: unchanged.map_or(self.epoch.saturating_add(1), |member| member.epoch),
            deadline: context.deadline,
        };
        if unchanged.is_none() {
            self.epoch = member.epoch;
            self.is_changed = true;
        }
        for (topic, partitions) in &member.topics {
            self.add_topic(*topic, *partitions, context.wall_ns);
        }
        if request.epoch != member.epoch || request.topics.is_some() {
            let topics = member.topics.iter().map(|(id, count)| TopicPartitions {
                id: *id,
                partitions: (0..*count as i32).collect(),
            });
            let topics = topics.collect();
            response.assignment = Some(Box::new(Assignment { topics }));
        }
        response.epoch = member.epoch;
        self.next_expiry = self.next_expiry.map(|next| next.min(member.deadline));
        self.members.insert(request.member.clone(), member);
        Ok(response)
    }

    pub(super) fn remove_member(&mut self, id: &str) {
        self.is_changed |= self.members.remove(id).is_some();
    }

    pub(crate) fn expire_members(&mut self, now: Instant) {
        if self.next_expiry.is_none_or(|next| next <= now) {
            let before = self.members.len();
            self.members.retain(|_, member| member.deadline > now);
            self.is_changed |= self.members.len() < before;
            self.next_expiry = self.members.values().map(|member| member.deadline).min();
        }
    }

    pub(crate) fn member_list(&self) -> impl Iterator<Item = Unresolved> {
        self.members.iter().map(|(id, member)| {
            let topics = member.topics.iter();
            let assigned =
                topics.flat_map(|(id, count)| (0..*count as i32).map(|partition| (*id, partition)));
            Unresolved {
                id: id.clone(),
                instance: None,
                client: member.client.clone(),
                assignments: Assignments {
                    classic: Vec::new(),
                    assigned: assigned.collect(),
                },
            }
        })
    }

    /// Builds the group's `ShareGroupDescribe` entry. `name` resolves a topic ID, if the requester may see the topic.
    pub(super) fn describe(
        &self,
        group: &str,
        name: &dyn Fn(&TopicId) -> Option<String>,
    ) -> DescribedShareGroup {
        let members = self.members.iter().map(|(id, member)| {
            let topics = member.topics.iter().filter_map(|(id, count)| {
                Some(NamedPartitions {
                    id: *id,
                    name: name(id)?,
                    partitions: (0..*count as i32).collect(),
                })
            });
            let topics = topics.collect();
            DescribedShareMember {
                member: id.clone(),
                rack: member.rack.clone(),
                epoch: member.epoch,
                client_id: member.client.client_id.clone(),
                client_host: member.client.host.clone(),
                topics: member.topic_names.clone(),
                assignment: NamedAssignment { topics },
            }
        });
        DescribedShareGroup {
            group: group.to_owned(),
            state: self.state().to_owned(),
            epoch: self.epoch,
            assignment_epoch: self.epoch,
            assignor: "simple".to_owned(),
            members: members.collect(),
            ..DescribedShareGroup::default()
        }
    }

    pub(crate) fn to_stored(&self) -> Stored {
        let members = self.members.iter().map(|(id, member)| ShareMember {
            id: id.clone(),
            rack: member.rack.clone(),
            client_id: member.client.client_id.clone(),
            host: member.client.host.clone(),
            topic_names: member.topic_names.clone(),
            topics: encode_counts(&member.topics),
            epoch: member.epoch,
        });
        let topics = self.topics.iter().map(|(id, first)| ShareTopic {
            topic_id: Bytes::copy_from_slice(id),
            partitions: first.partitions,
            subscribed_ns: first.at_ns,
        });
        Stored {
            epoch: self.epoch,
            members: members.collect(),
            topics: topics.collect(),
        }
    }

    /// Rebuilds a group from its stored form. The sessions of its members restart.
    pub(crate) fn restore(stored: Stored, now: Instant, session: Duration) -> Self {
        let members = stored.members.into_iter().map(|member| {
            let restored = Member {
                rack: member.rack,
                client: Caller {
                    client_id: member.client_id,
                    host: member.host,
                    ..Caller::default()
                },
                topic_names: member.topic_names,
                topics: decode_counts(&member.topics),
                epoch: member.epoch,
                deadline: now + session,
            };
            (member.id, restored)
        });
        let topics = stored.topics.iter().filter_map(|topic| {
            let first = FirstSubscription {
                partitions: topic.partitions,
                at_ns: topic.subscribed_ns,
            };
            Some((TopicId::try_from(&*topic.topic_id).ok()?, first))
        });
        Self {
            epoch: stored.epoch,
            members: members.collect(),
            topics: topics.collect(),
            ..Self::default()
        }
    }
}

fn encode_counts(topics: &PartitionCounts) -> Vec<PartitionCount> {
    let encode = |(id, count): (&TopicId, &u32)| PartitionCount {
        topic_id: Bytes::copy_from_slice(id),
        count: *count,
    };
    topics.iter().map(encode).collect()
}

fn decode_counts(topics: &[PartitionCount]) -> PartitionCounts {
    let decode = |topic: &PartitionCount| Some((TopicId::try_from(&*topic.topic_id).ok()?, topic.count));
    topics.iter().filter_map(decode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = [1; 16];

    /// Sends a heartbeat while the topic has `partitions`. Returns the new epoch, and the size of the assignment if one is sent.
    fn beat(
        group: &mut ShareGroup,
        epoch: i32,
        partitions: u32,
        deadline: Instant,
    ) -> Result<(i32, Option<usize>), ErrorCode> {
        let request = ShareGroupHeartbeatRequest {
            member: "m".into(),
            epoch,
            topics: (epoch == JOIN_EPOCH).then(|| vec!["t".into()]),
            ..ShareGroupHeartbeatRequest::default()
        };
        let context = HeartbeatContext {
            caller: Caller::default(),
            deadline,
            wall_ns: 0,
            resolve: &|_| Ok([(TOPIC, partitions)].into()),
        };
        let response = group.heartbeat(&request, context).map_err(|(error, _)| error)?;
        let assigned = response
            .assignment
            .map(|assignment| assignment.topics[0].partitions.len());
        Ok((response.epoch, assigned))
    }

    #[test]
    fn an_assignment_is_repeated_until_the_member_has_its_epoch() {
        let (mut group, now) = (ShareGroup::default(), Instant::now());
        assert_eq!(beat(&mut group, 1, 2, now), Err(ErrorCode::UNKNOWN_MEMBER_ID));
        assert_eq!(beat(&mut group, 0, 2, now), Ok((1, Some(2))));
        assert_eq!(beat(&mut group, 1, 2, now), Ok((1, None)));
        assert_eq!(beat(&mut group, 1, 3, now), Ok((2, Some(3))));
        assert_eq!(beat(&mut group, 1, 3, now), Ok((2, Some(3))));
        assert_eq!(beat(&mut group, 3, 3, now), Err(ErrorCode::FENCED_MEMBER_EPOCH));
        assert_eq!(
            group.topics[&TOPIC].partitions, 2,
            "the count at the first subscription is kept"
        );

        let mut group = ShareGroup::restore(group.to_stored(), now, Duration::from_secs(1));
        assert_eq!(beat(&mut group, 2, 3, now), Ok((2, None)));
        assert_eq!(beat(&mut group, LEAVE_EPOCH, 3, now), Ok((LEAVE_EPOCH, None)));
        assert_eq!((group.state(), group.topic_ids()), ("Empty", vec![TOPIC]));
    }

    #[test]
    fn a_member_expires_without_heartbeats() {
        let (mut group, now) = (ShareGroup::default(), Instant::now());
        let second = Duration::from_secs(1);
        beat(&mut group, 0, 1, now + second).unwrap();
        group.expire_members(now);
        beat(&mut group, 1, 1, now + 2 * second).unwrap();
        group.expire_members(now + second);
        assert_eq!(group.len(), 1);
        group.expire_members(now + 2 * second);
        assert_eq!(group.len(), 0);
    }
}

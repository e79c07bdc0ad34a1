//! Stored form of a KIP-848 member.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_rpc::topics::{AssignedMember, PartitionCount, PartitionSet};

use super::{Assignor, Beat, Caller, JOIN_EPOCH, Member, Partitions, Subscription, TopicId, group_by_topic};

fn encode(partitions: &Partitions) -> Vec<PartitionSet> {
    group_by_topic(partitions)
        .into_iter()
        .map(|topic| PartitionSet {
            topic_id: Bytes::copy_from_slice(&topic.id),
            partitions: topic.partitions,
        })
        .collect()
}

fn decode(sets: Vec<PartitionSet>) -> Option<Partitions> {
    let mut all = Partitions::new();
    for set in sets {
        let id = TopicId::try_from(&*set.topic_id).ok()?;
        all.extend(set.partitions.into_iter().map(|partition| (id, partition)));
    }
    Some(all)
}

impl Member {
    pub(crate) fn to_stored(&self, id: &str) -> AssignedMember {
        let topics = self.topics.iter().map(|(id, count)| PartitionCount {
            topic_id: Bytes::copy_from_slice(id),
            count: *count,
        });
        AssignedMember {
            id: id.to_owned(),
            instance: self.instance.clone(),
            rack: self.rack.clone(),
            client_id: self.client.client_id.clone(),
            host: self.client.host.clone(),
            assignor: self.assignor.map(|assignor| assignor.name().to_owned()),
            topic_names: self.subscription.names.clone(),
            pattern: self.subscription.pattern.as_ref().map(|(text, _)| text.clone()),
            topics: topics.collect(),
            epoch: self.epoch,
            whole_since: self.min_commit_epoch,
            target: encode(&self.target),
            assigned: encode(&self.assigned),
            revoked: self
                .revoked
                .iter()
                .flat_map(|(revoked, _)| encode(revoked))
                .collect(),
            rebalance_ms: self.rebalance_timeout.as_millis() as u32,
        }
    }

    /// Rebuilds a member from its stored form, and adds its partitions to `held`.
    pub(crate) fn restore(
        stored: AssignedMember,
        now: Instant,
        session: Duration,
        held: &mut Partitions,
    ) -> Option<Self> {
        let subscribed = Beat {
            topics: Some(stored.topic_names),
            pattern: stored.pattern,
            ..Beat::default()
        };
        let topics = stored
            .topics
            .iter()
            .map(|topic| Some((TopicId::try_from(&*topic.topic_id).ok()?, topic.count)));
        let assigned = decode(stored.assigned)?;
        let revoked = decode(stored.revoked)?;
        let rebalance = Duration::from_millis(stored.rebalance_ms.into());
        held.extend(assigned.union(&revoked));
        Some(Self {
            instance: stored.instance,
            rack: stored.rack,
            client: Caller {
                client_id: stored.client_id,
                host: stored.host,
                ..Caller::default()
            },
            assignor: stored.assignor.as_deref().and_then(Assignor::from_name),
            subscription: Subscription::default().updated_by(&subscribed).ok()??,
            topics: topics.collect::<Option<_>>()?,
            resolved_at: now,
            epoch: stored.epoch,
            // The member may have missed any number of responses.
            reported_epoch: JOIN_EPOCH,
            min_commit_epoch: stored.whole_since,
            target: decode(stored.target)?,
            assigned,
            revoked: (!revoked.is_empty()).then(|| (revoked, now + rebalance)),
            rebalance_timeout: rebalance,
            session_deadline: now + session,
        })
    }
}

//! Brokers, replicas and topic settings, as both API versions show them.

use mainstem_streams::LeaderLocation;
use mainstem_topics::{Topic, broker_id, settings};
use serde::Serialize;
use wire_kafka::messages::DescribedConfig;

use crate::rest::request::Context;

#[derive(Serialize)]
pub(crate) struct Placement {
    pub(crate) partition: i32,
    /// Broker ID of the partition's leader, or -1 during an election.
    pub(crate) leader: i32,
    pub(crate) replicas: Vec<Replica>,
}

#[derive(Serialize)]
pub(crate) struct Replica {
    pub(crate) broker: i32,
    pub(crate) leader: bool,
    pub(crate) in_sync: bool,
}

impl Context {
    pub(crate) fn broker_id(&self) -> i32 {
        broker_id(self.proxy.topics.streams().cluster().node_id())
    }

    /// Returns the placement of the partition named in the path, or else of all partitions.
    pub(crate) fn placements(&self, topic: &Topic) -> Vec<Placement> {
        let streams = self.proxy.topics.streams();
        let placement = |partition| {
            let stream = self
                .scope()
                .partition(Some(topic), partition, Topic::may_see)
                .ok();
            let leader = match stream
                .as_ref()
                .map(|stream| streams.cluster().leader_location(stream))
            {
                Some(LeaderLocation::Local) => self.broker_id(),
                Some(LeaderLocation::Remote(node)) => broker_id(node),
                _ => -1,
            };
            let (all, in_sync) = stream
                .map(|stream| streams.cluster().replicas_of(&stream))
                .unwrap_or_default();
            let replica = |node| Replica {
                broker: broker_id(node),
                leader: broker_id(node) == leader,
                in_sync: in_sync.contains(&node),
            };
            Placement {
                partition,
                leader,
                replicas: all.into_iter().map(replica).collect(),
            }
        };
        self.path
            .partition
            .map_or(0..topic.partitions as i32, |partition| partition..partition + 1)
            .map(placement)
            .collect()
    }

    pub(crate) fn topic_configs(&self, topic: &Topic) -> Vec<DescribedConfig> {
        settings::describe(&topic.config, (self.proxy.kafka)().max_batch_bytes)
    }

    /// Waits up to a second for this node to apply metadata changes that other nodes have acknowledged. Without a quorum, the
    /// local view is served.
    pub(crate) async fn refresh_metadata(&self) {
        let _ = tokio::time::timeout(
            std::time::Duration::from_secs(1),
            self.proxy.topics.streams().cluster().refresh(),
        )
        .await;
    }
}

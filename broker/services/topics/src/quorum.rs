//! The metadata group, described as Kafka's controller quorum.

use std::sync::Arc;

use mainstem_rpc::topics::{QuorumRequest, QuorumResponse};
use mainstem_streams::{LeaderLocation, Streams};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{DescribedQuorum, QuorumReplica};

use crate::scope::Scope;
use crate::service::{Topics, broker_id};

impl Scope<'_> {
    /// Describes the metadata group. Only its leader knows the positions of all nodes, so that is asked for them.
    #[crate::boxed]
    pub async fn describe_quorum(&self) -> DescribedQuorum {
        let streams = &self.store.streams;
        let cluster = streams.cluster();
        let mut positions = local_positions(streams);
        if let LeaderLocation::Remote(leader) = cluster.metadata_leader_location()
            && let Ok(response) = cluster.call(leader, &QuorumRequest {}).await
        {
            positions = response;
        }
        let group = cluster.metadata_group_info();
        let replica = |node: u64| QuorumReplica {
            node_id: broker_id(node),
            log_end_offset: positions.end_by_node.get(&node).map_or(-1, |end| *end as i64),
            ..QuorumReplica::default()
        };
        let mut quorum = DescribedQuorum {
            leader_id: group.leader.map_or(-1, broker_id),
            leader_epoch: group.term.try_into().unwrap_or(i32::MAX),
            high_watermark: positions.committed as i64,
            ..DescribedQuorum::default()
        };
        for member in &group.members {
            if member.is_voter {
                quorum.voters.push(replica(member.node));
            } else {
                quorum.observers.push(replica(member.node));
            }
        }
        if !streams.is_clustered() {
            quorum.leader_id = broker_id(cluster.node_id());
            quorum.voters = vec![replica(cluster.node_id())];
        } else if group.leader.is_none() {
            quorum.error = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        }
        quorum
    }
}

pub(crate) async fn serve(store: Arc<Topics>, _: QuorumRequest) -> Option<QuorumResponse> {
    Some(local_positions(&store.streams))
}

fn local_positions(streams: &Streams) -> QuorumResponse {
    let group = streams.cluster().metadata_group_info();
    let mut positions = QuorumResponse {
        committed: group.committed,
        ..QuorumResponse::default()
    };
    for member in &group.members {
        if let Some(lag) = member.lag {
            positions
                .end_by_node
                .insert(member.node, group.committed.saturating_sub(lag));
        }
    }
    positions
        .end_by_node
        .insert(streams.cluster().node_id(), group.committed);
    positions
}

//! The cluster section of JetStream monitoring, and the cluster health check.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mainstem_monitoring::{HealthCheck, Request, Unhealthy};
use mainstem_streams::{GroupInfo, Streams};
use serde::Serialize;

use crate::JetStream;
use crate::json::info::{PeerIdleTimes, Replica};

/// Number of checks before a problem is reported, and the delay between them. A leadership transfer takes less time than that.
const MAX_CHECKS: u32 = 6;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The metadata group's leader and, if this node is the leader, its followers.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MetaCluster {
    name: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    leader: Box<str>,
    #[serde(skip_serializing_if = "String::is_empty")]
    peer: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<Replica>,
    cluster_size: usize,
    pending: u64,
}

/// Describes the metadata group. Returns `None` on a standalone node.
pub(super) fn meta_cluster(jetstream: &JetStream) -> Option<MetaCluster> {
    let streams = jetstream.streams().filter(|streams| streams.is_clustered())?;
    let group = streams.cluster().metadata_group_info();
    let leader = group
        .members
        .iter()
        .find(|member| Some(member.node) == group.leader);
    Some(MetaCluster {
        name: jetstream.front.cluster().unwrap_or_default().to_owned(),
        leader: leader.map(|member| member.name.clone()).unwrap_or_default(),
        peer: leader.map(|member| member.node.to_string()).unwrap_or_default(),
        replicas: if group.is_leader {
            replicas(jetstream, &group, streams.cluster().node_id())
        } else {
            Vec::new()
        },
        cluster_size: group.members.len(),
        pending: group.committed.saturating_sub(group.applied),
    })
}

/// Whether this node leads the metadata group or is standalone.
pub(super) fn is_metadata_leader(jetstream: &JetStream) -> bool {
    let streams = jetstream.streams();
    streams
        .is_some_and(|streams| !streams.is_clustered() || streams.cluster().metadata_group_info().is_leader)
}

fn replicas(jetstream: &JetStream, group: &GroupInfo, local_node: u64) -> Vec<Replica> {
    let idle_times = jetstream.peer_idle_times();
    let others = group.members.iter().filter(|member| member.node != local_node);
    let replica = |member: &mainstem_streams::Member| Replica {
        name: member.name.clone(),
        current: member.is_connected && member.lag == Some(0),
        offline: !member.is_connected,
        active: idle_times.get(&member.node.to_string()).copied().unwrap_or(0),
        lag: member.lag.unwrap_or(0),
        peer: member.node.to_string(),
    };
    others.map(replica).collect()
}

impl JetStream {
    /// Returns the metadata group's followers; empty unless this node leads that group.
    pub(crate) fn metadata_replicas(&self) -> Vec<Replica> {
        meta_cluster(self).map(|meta| meta.replicas).unwrap_or_default()
    }

    /// The time since each peer's last activity.
    pub(crate) fn peer_idle_times(&self) -> PeerIdleTimes {
        let routes = self
            .front
            .peers()
            .map(|peers| peers.last_activity())
            .unwrap_or_default();
        let now = SystemTime::now();
        let idle_time = |(node, last_activity)| {
            let idle_time = now.duration_since(last_activity).ok()?;
            Some((node, idle_time.as_nanos() as u64))
        };
        routes.into_iter().filter_map(idle_time).collect()
    }
}

/// Counts this node's groups that have more than one member.
pub(super) fn replicated_group_count(streams: &Streams) -> usize {
    let groups = streams.cluster().groups();
    groups.iter().filter(|group| group.members.len() > 1).count()
}

pub(super) fn health_check(jetstream: &Arc<JetStream>) -> HealthCheck {
    let jetstream = Arc::clone(jetstream);
    Arc::new(move |request: Request| {
        let jetstream = Arc::clone(&jetstream);
        Box::pin(async move { check(&jetstream, &request).await })
    })
}

/// Reports a problem only if it persists through `MAX_CHECKS` checks.
async fn check(jetstream: &JetStream, request: &Request) -> Result<(), Unhealthy> {
    let mut checks = 1;
    while let Some(problem) = find_problem(jetstream, request) {
        if checks == MAX_CHECKS {
            return Err(Unhealthy::unavailable(problem));
        }
        checks += 1;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    Ok(())
}

/// Describes the first problem that makes this node unhealthy in the cluster, if any.
fn find_problem(jetstream: &JetStream, request: &Request) -> Option<String> {
    let is_set = |switch: &str| request.query.bool(switch).unwrap_or_default();
    if ["js-server-only", "js-enabled-only", "js-enabled"]
        .into_iter()
        .any(is_set)
    {
        return None;
    }
    let streams = jetstream.streams().filter(|streams| streams.is_clustered())?;
    if streams.controller().is_removed() {
        return Some("this node was removed from the cluster".to_owned());
    }
    if streams.cluster().metadata_group_info().leader.is_none() {
        return Some("JetStream has not established contact with a meta leader".to_owned());
    }
    if !streams.cluster().is_member() {
        return Some("JetStream is not current with the meta leader".to_owned());
    }
    if is_set("js-meta-only") {
        return None;
    }
    let groups = streams.cluster().groups();
    // Report a stalled group first: the cause of the stall can also keep other groups' new leaders from taking over.
    if let Some(stalled) = groups
        .iter()
        .find(|group| group.is_stalled && group.leader.is_some())
    {
        return Some(format!("JetStream group {} cannot commit", stalled.name));
    }
    let leaderless = groups.iter().find(|group| group.leader.is_none())?;
    Some(format!("JetStream group {} has no leader", leaderless.name))
}

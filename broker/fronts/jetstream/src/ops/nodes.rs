//! Node administration: `SERVER.REMOVE`, `STREAM.PEER.REMOVE`, and Mainstem's own `NODE.*`.

use std::num::NonZeroUsize;

use mainstem_streams::{NodeCommand, NodeError, NodeInfo, NodeState, Replication};
use serde::Serialize;

use super::leaders::require_cluster;
use super::{Context, run_checked};
use crate::error::ApiError;
use crate::json::info::Success;
use crate::json::request;
use crate::ops::ApiResponse;
use crate::subject::NodeVerb;

/// The `NODE.LIST` response.
#[derive(Debug, Default, Serialize)]
struct NodeListResponse {
    nodes: Vec<Node>,
    replication: Replication,
}

#[derive(Debug, Serialize)]
struct Node {
    name: Box<str>,
    /// A string, because 64-bit IDs do not fit every language's integers.
    id: String,
    address: Box<str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<Box<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    zone: Option<Box<str>>,
    state: &'static str,
    online: bool,
    /// Whether it is a voter in the metadata group.
    voter: bool,
    /// Number of groups that have, or are assigned, a replica on it.
    replicas: usize,
    /// Streams whose replicas cannot currently be moved off it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stuck: Vec<String>,
    /// While it departs and is offline, the streams that are unavailable until it returns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unavailable: Vec<String>,
    /// Number of groups that its departure waits for, because they have no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    leaderless_groups: Option<NonZeroUsize>,
    /// Approximate bytes that its departure has yet to copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_left: Option<u64>,
    /// The newest format version that it supports.
    level: u32,
}

impl From<NodeInfo> for Node {
    fn from(node: NodeInfo) -> Self {
        Self {
            state: match node.state {
                NodeState::Active => "active",
                NodeState::Draining if node.replicas == 0 => "drained",
                NodeState::Draining => "draining",
                NodeState::Leaving => "leaving",
                NodeState::Gone => "gone",
            },
            name: node.name,
            id: node.id.to_string(),
            address: node.address,
            tags: node.tags,
            zone: node.zone,
            online: node.is_connected,
            voter: node.is_voter,
            replicas: node.replicas,
            stuck: node.stuck,
            unavailable: node.unavailable,
            leaderless_groups: NonZeroUsize::new(node.leaderless_groups),
            bytes_left: node.bytes_left,
            level: node.format_version,
        }
    }
}

/// The result of one rebalancing step.
#[derive(Debug, Default, Serialize)]
struct RebalanceStep {
    /// Number of groups whose replicas are being moved or, once there are none, of streams that are moving.
    moving: usize,
    /// The group whose move this step started.
    #[serde(skip_serializing_if = "Option::is_none")]
    began: Option<u32>,
    /// The stream that this step started to move to another group.
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<String>,
}

pub(super) async fn execute(context: &Context<'_>, verb: NodeVerb) -> ApiResponse {
    match verb {
        NodeVerb::List => run_checked("node_list", context, list(context)).await,
        NodeVerb::Add => run_checked("node_add", context, change_node(context, verb)).await,
        NodeVerb::Drain => run_checked("node_drain", context, change_node(context, verb)).await,
        NodeVerb::Remove => run_checked("node_remove", context, change_node(context, verb)).await,
        NodeVerb::Rebalance => run_checked("node_rebalance", context, rebalance(context)).await,
        NodeVerb::Maintenance => {
            run_checked("node_maintenance", context, super::maintenance::execute(context)).await
        }
    }
}

/// Fails on a standalone node, and on one that was removed from its cluster.
fn require_member(context: &Context<'_>) -> Result<(), ApiError> {
    require_cluster(context)?;
    if context.streams.controller().is_removed() {
        let reason = "this node was removed from the cluster: connect to another one";
        return Err(ApiError::new(400, 10044, reason));
    }
    Ok(())
}

async fn list(context: &Context<'_>) -> Result<NodeListResponse, ApiError> {
    require_member(context)?;
    let nodes = context.streams.controller().node_list().await?;
    let describe = |info: NodeInfo| {
        let is_in_maintenance = context.streams.controller().is_in_maintenance(info.id);
        let mut node = Node::from(info);
        if is_in_maintenance && node.state == "active" {
            node.state = "maintenance";
        }
        node
    };
    Ok(NodeListResponse {
        nodes: nodes.into_iter().map(describe).collect(),
        replication: context.streams.cluster().replication(),
    })
}

async fn change_node(context: &Context<'_>, verb: NodeVerb) -> Result<Success, ApiError> {
    require_member(context)?;
    let request: request::NodeRequest = context.parse_body()?;
    if request.node.is_empty() {
        return Err(ApiError::bad_request());
    }
    let command = match (verb, request.force) {
        (NodeVerb::Add, _) => NodeCommand::Add,
        (NodeVerb::Remove, false) => NodeCommand::Remove,
        (NodeVerb::Remove, true) => NodeCommand::RemoveDead {
            accept_loss: request.accept_loss,
        },
        _ => NodeCommand::Drain,
    };
    let result = context
        .streams
        .controller()
        .execute_node_command(&request.node, command)
        .await;
    if result.is_ok() && verb == NodeVerb::Remove {
        context.jetstream.announce_removal(&request.node);
    }
    match result {
        Ok(()) => Ok(Success::DONE),
        Err(error @ (NodeError::Unknown(_) | NodeError::Removed(_))) => {
            Err(ApiError::new(400, 10044, error.to_string()))
        }
        Err(error) => Err(ApiError::from_node_error(error)),
    }
}

async fn rebalance(context: &Context<'_>) -> Result<RebalanceStep, ApiError> {
    require_member(context)?;
    let step = context.streams.controller().rebalance_step().await?;
    Ok(RebalanceStep {
        moving: step.moving,
        began: step.started,
        stream: step.stream,
    })
}

/// Removes a node. A reachable node leaves once its replicas have moved. An unreachable one is removed immediately, unless that
/// would lose data.
pub(super) async fn remove_server(context: &Context<'_>) -> Result<Success, ApiError> {
    require_cluster(context)?;
    context.expect_body()?;
    let request: request::RemovePeer = context.parse_body()?;
    let node = if request.peer_id.is_empty() {
        request.peer
    } else {
        request.peer_id
    };
    let removed = context
        .streams
        .controller()
        .execute_node_command(&node, NodeCommand::Remove)
        .await;
    let removed = match removed {
        Err(NodeError::Unreachable(_)) => {
            let command = NodeCommand::RemoveDead { accept_loss: false };
            context
                .streams
                .controller()
                .execute_node_command(&node, command)
                .await
        }
        removed => removed,
    };
    removed.map_err(ApiError::from_node_error)?;
    context.jetstream.announce_removal(&node);
    Ok(Success::DONE)
}

/// Moves the replica of the stream's group off a node. This affects all streams in that group.
pub(super) async fn remove_peer(context: &Context<'_>, stream: &str) -> Result<Success, ApiError> {
    require_cluster(context)?;
    context.expect_body()?;
    let request: request::RemovePeer = context.parse_body()?;
    if request.peer.is_empty() {
        return Err(ApiError::bad_request());
    }
    let removed = context
        .streams
        .controller()
        .remove_peer(context.account, stream, &request.peer);
    removed.await.map_err(ApiError::from_node_error)?;
    Ok(Success::DONE)
}

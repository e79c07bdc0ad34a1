//! Node administration: `SERVER.REMOVE`, `STREAM.PEER.REMOVE`, and Mainstem's own `NODE.*`.

use mainstem_streams::{NodeError, NodeInfo, NodeOrder, NodeState, Replication};
use serde::Serialize;

use super::leaders::require_cluster;
use super::{Context, checked};
use crate::error::ApiError;
use crate::json::info::Success;
use crate::json::request;
use crate::ops::Answer;
use crate::subject::NodeVerb;

/// The `NODE.LIST` response.
#[derive(Debug, Default, Serialize)]
struct Nodes {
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
            level: node.level,
        }
    }
}

/// The result of one rebalancing step.
#[derive(Debug, Default, Serialize)]
struct Evened {
    /// Number of groups whose replicas are being moved.
    moving: usize,
    /// The group whose move this step started.
    #[serde(skip_serializing_if = "Option::is_none")]
    began: Option<u32>,
}

pub(super) async fn answer(context: &Context<'_>, verb: NodeVerb) -> Answer {
    match verb {
        NodeVerb::List => checked("node_list", context, list(context)).await,
        NodeVerb::Add => checked("node_add", context, order(context, verb)).await,
        NodeVerb::Drain => checked("node_drain", context, order(context, verb)).await,
        NodeVerb::Remove => checked("node_remove", context, order(context, verb)).await,
        NodeVerb::Rebalance => checked("node_rebalance", context, even_out(context)).await,
    }
}

async fn list(context: &Context<'_>) -> Result<Nodes, ApiError> {
    require_cluster(context)?;
    let nodes = context.streams.controller().node_list().await?;
    Ok(Nodes {
        nodes: nodes.into_iter().map(Node::from).collect(),
        replication: context.streams.replication(),
    })
}

async fn order(context: &Context<'_>, verb: NodeVerb) -> Result<Success, ApiError> {
    require_cluster(context)?;
    let request: request::NodeOrder = context.read()?;
    if request.node.is_empty() {
        return Err(ApiError::bad_request());
    }
    let order = match (verb, request.force) {
        (NodeVerb::Add, _) => NodeOrder::Add,
        (NodeVerb::Remove, false) => NodeOrder::Remove,
        (NodeVerb::Remove, true) => NodeOrder::RemoveDead {
            accept_loss: request.accept_loss,
        },
        _ => NodeOrder::Drain,
    };
    let ordered = context.streams.controller().order(&request.node, order).await;
    if ordered.is_ok() && verb == NodeVerb::Remove {
        context.jetstream.announce_removal(&request.node);
    }
    match ordered {
        Ok(()) => Ok(Success::DONE),
        Err(error @ (NodeError::Unknown(_) | NodeError::Gone(_))) => {
            Err(ApiError::new(400, 10044, error.to_string()))
        }
        Err(error) => Err(ApiError::of_node(error)),
    }
}

async fn even_out(context: &Context<'_>) -> Result<Evened, ApiError> {
    require_cluster(context)?;
    let evened = context.streams.controller().even_out().await?;
    Ok(Evened {
        moving: evened.moving,
        began: evened.began,
    })
}

/// Removes a node. A reachable node leaves once its replicas have moved. An unreachable one is removed immediately, unless that
/// would lose data.
pub(super) async fn remove_server(context: &Context<'_>) -> Result<Success, ApiError> {
    require_cluster(context)?;
    context.expect_body()?;
    let request: request::RemovePeer = context.read()?;
    let node = match request.peer_id.is_empty() {
        true => request.peer,
        false => request.peer_id,
    };
    let removed = context.streams.controller().order(&node, NodeOrder::Remove).await;
    let removed = match removed {
        Err(NodeError::Unreachable(_)) => {
            let order = NodeOrder::RemoveDead { accept_loss: false };
            context.streams.controller().order(&node, order).await
        }
        removed => removed,
    };
    removed.map_err(ApiError::of_node)?;
    context.jetstream.announce_removal(&node);
    Ok(Success::DONE)
}

/// Moves the replica of the stream's group off a node. This affects all streams in that group.
pub(super) async fn remove_peer(context: &Context<'_>, stream: &str) -> Result<Success, ApiError> {
    require_cluster(context)?;
    context.expect_body()?;
    let request: request::RemovePeer = context.read()?;
    if request.peer.is_empty() {
        return Err(ApiError::bad_request());
    }
    let removed = context
        .streams
        .controller()
        .remove_peer(context.account, stream, &request.peer);
    removed.await.map_err(ApiError::of_node)?;
    Ok(Success::DONE)
}

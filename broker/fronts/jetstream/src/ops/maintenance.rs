//! `NODE.MAINTENANCE`, which begins, ends or reports a node's maintenance.

use mainstem_streams::{MaintenanceError, NodeError};
use serde::{Deserialize, Serialize};

use super::Context;
use super::leaders::require_cluster;
use crate::error::ApiError;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Request {
    /// Node name or ID.
    node: Box<str>,
    /// True begins maintenance, and false ends it. If absent, nothing changes.
    maintenance: Option<bool>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Response {
    maintenance: bool,
    /// Number of replicated groups that the node still leads.
    leading: u32,
    /// Descriptions of the resources whose leadership cannot move to another node, such as single-replica streams.
    immovable: Vec<String>,
}

pub(super) async fn execute(context: &Context<'_>) -> Result<Response, ApiError> {
    require_cluster(context)?;
    let request: Request = context.parse_body()?;
    if request.node.is_empty() {
        return Err(ApiError::bad_request());
    }
    let controller = context.streams.controller();
    let status = controller.maintenance(&request.node, request.maintenance).await;
    let status = status.map_err(|error| match error {
        MaintenanceError::Node(NodeError::Unknown(_) | NodeError::Removed(_)) => {
            ApiError::new(400, 10044, error.to_string())
        }
        MaintenanceError::Node(error) => ApiError::from_node_error(error),
        MaintenanceError::NoOtherLeader(_) => ApiError::no_peers(error.to_string()),
        MaintenanceError::Offline(_) | MaintenanceError::NoResponse(_) => {
            ApiError::new(400, 10003, error.to_string())
        }
    })?;
    Ok(Response {
        maintenance: status.is_on,
        leading: status.led_groups,
        immovable: status.immovable,
    })
}

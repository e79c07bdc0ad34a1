//! `/v1/acks`: settling leased messages of any protocol.

use axum::extract::Path;
use serde::Deserialize;
use utoipa::ToSchema;

use super::no_content;
use crate::call::{Call, parse_duration_param};
use crate::consume::settle::{Action, apply_on_owning_nodes};
use crate::consume::{DEFAULT_LEASE, MAX_DURATION};
use crate::error::Result;

/// Lists of handles, from any protocols and nodes.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Settlements {
    /// Processed.
    #[serde(default)]
    ack: Vec<String>,
    /// Deliver again now.
    #[serde(default)]
    nack: Vec<String>,
    /// Never deliver again. A queue dead-letters them.
    #[serde(default)]
    reject: Vec<String>,
    /// Their leases end `lease` from now, which also serves to retry after a delay.
    #[serde(default)]
    extend: Vec<String>,
    #[schema(example = "30s")]
    lease: Option<String>,
}

/// Settle leased messages
#[utoipa::path(
    post, path = "/v1/acks", tag = "acks",
    request_body = Settlements,
    responses((status = 204, description = "All are settled"))
)]
pub(super) async fn settle(call: Call) -> Result {
    let body: Settlements = call.json()?;
    let lease = parse_duration_param("lease", body.lease.as_deref(), MAX_DURATION)?.unwrap_or(DEFAULT_LEASE);
    let lists = [
        (Action::Ack, body.ack),
        (Action::Nack, body.nack),
        (Action::Reject, body.reject),
        (Action::Extend(lease), body.extend),
    ];
    let settlements = lists
        .iter()
        .flat_map(|(action, handles)| handles.iter().map(|handle| action.for_handle(handle)))
        .collect::<Result<_>>()?;
    apply_on_owning_nodes(&call, settlements).await?;
    no_content()
}

/// Acknowledge one message
#[utoipa::path(
    post, path = "/v1/acks/{handle}", tag = "acks",
    params(("handle" = String, Path, example = "1-5f1c9a0e7b3d2c41-1")),
    responses((status = 204, description = "Acknowledged"))
)]
pub(super) async fn ack(Path(handle): Path<String>, call: Call) -> Result {
    apply_on_owning_nodes(&call, vec![Action::Ack.for_handle(&handle)?]).await?;
    no_content()
}

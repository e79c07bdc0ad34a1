//! Admin API routes for queue policies.

use axum::extract::Query;
use axum::response::NoContent;
use front_http_common::RequestActor;
use utoipa_axum::routes;

use super::identity::Creation;
use super::{Admin, Json, List, Name, Routes};
use crate::model::{ListQuery, Page, PolicySettings, QueuePolicy};
use crate::{DataLossGuard, Result};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(policies))
        .routes(routes!(policy, put_policy, delete_policy))
}

/// List policies
///
/// Sort keys: `name`.
#[utoipa::path(
    get, path = "/api/v1/policies", tag = "policies", params(ListQuery),
    responses((status = 200, body = Page<QueuePolicy>))
)]
async fn policies(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<QueuePolicy>>> {
    service.queue_policies(&actor, &query).await.map(Json)
}

/// Describe a policy
#[utoipa::path(get, path = "/api/v1/policy", tag = "policies", params(Name), responses((status = 200, body = QueuePolicy)))]
async fn policy(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<QueuePolicy>> {
    service.queue_policy(&actor, &params.name).await.map(Json)
}

/// Create or replace a policy, and apply it to the existing queues
#[utoipa::path(
    put, path = "/api/v1/policy", tag = "policies", params(Name, Creation, DataLossGuard), request_body = PolicySettings,
    responses((status = 204))
)]
async fn put_policy(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
    Query(creation): Query<Creation>,
    Query(guard): Query<DataLossGuard>,
    Json(settings): Json<PolicySettings>,
) -> Result<NoContent> {
    service
        .put_policy(&actor, &params.name, settings, creation.mode(), guard)
        .await
        .map(|_| NoContent)
}

/// Delete a policy
#[utoipa::path(delete, path = "/api/v1/policy", tag = "policies", params(Name, DataLossGuard), responses((status = 204)))]
async fn delete_policy(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
    Query(guard): Query<DataLossGuard>,
) -> Result<NoContent> {
    service
        .delete_policy(&actor, &params.name, guard)
        .await
        .map(|_| NoContent)
}

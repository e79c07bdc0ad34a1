//! Admin API routes for planning, applying and exporting declarations.

use axum::extract::Query;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use front_http_common::RequestActor;
use mainstem_declarations::plan::{ChangeRequest, ChangeResponse, Plan, PlanRequest, ResourceExport};
use serde::{Deserialize, Serialize};
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Json, Routes};
use crate::{Kind, Result};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(plan))
        .routes(routes!(apply_change))
        .routes(routes!(export_resources))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ExportScope {
    /// Export all accounts that the user has access to.
    #[serde(default)]
    all_accounts: bool,
}

/// Compare declarations with the broker, and change nothing
#[utoipa::path(post, path = "/api/v1/apply/plan", tag = "declarations", request_body = PlanRequest, responses((status = 200, body = Plan)))]
async fn plan(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(request): Json<PlanRequest>,
) -> Result<Response> {
    exact_json(&service.plan(&actor, &request).await?)
}

/// Make one change of a plan
///
/// The status is 412 if someone else has changed the resource since.
#[utoipa::path(
    post, path = "/api/v1/apply/change", tag = "declarations", request_body = ChangeRequest,
    responses((status = 200, body = ChangeResponse))
)]
async fn apply_change(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(request): Json<ChangeRequest>,
) -> Result<Json<ChangeResponse>> {
    service.apply_change(&actor, &request).await.map(Json)
}

/// Describe the resources as declarations
#[utoipa::path(get, path = "/api/v1/export", tag = "declarations", params(ExportScope), responses((status = 200, body = ResourceExport)))]
async fn export_resources(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(scope): Query<ExportScope>,
) -> Result<Response> {
    exact_json(&service.export_resources(&actor, scope.all_accounts).await?)
}

/// Unlike [`Json`], this keeps large integers as numbers, because a queue's argument must keep its type.
fn exact_json(body: &impl Serialize) -> Result<Response> {
    let body = serde_json::to_vec(body).map_err(|error| Kind::Unavailable.with(error))?;
    Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
}

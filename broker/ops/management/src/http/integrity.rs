//! Admin API routes that scrub stored data for corruption and delete unrecoverable messages.

use axum::extract::Query;
use front_http_common::RequestActor;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Json, Routes};
use crate::Result;
use crate::model::{AcceptLoss, AcceptedLoss, ScrubReport};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(scrub_status, start_scrub))
        .routes(routes!(accept_loss))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// Only the unreadable messages of streams with this name.
    stream: Option<String>,
}

/// Each node's scrub, damage and unreadable messages
#[utoipa::path(get, path = "/api/v1/scrub", tag = "cluster", params(Filter), responses((status = 200, body = ScrubReport)))]
async fn scrub_status(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(filter): Query<Filter>,
) -> Result<Json<ScrubReport>> {
    service.scrub_status(&actor, filter.stream).await.map(Json)
}

/// Start a scrub on every node
#[utoipa::path(post, path = "/api/v1/scrub", tag = "cluster", responses((status = 200, body = ScrubReport)))]
async fn start_scrub(service: Admin, RequestActor(actor): RequestActor) -> Result<Json<ScrubReport>> {
    service.start_scrub(&actor).await.map(Json)
}

/// Delete a stream's messages that have no good copy
#[utoipa::path(post, path = "/api/v1/scrub/accept-loss", tag = "cluster", request_body = AcceptLoss,
    responses((status = 200, body = AcceptedLoss)))]
async fn accept_loss(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(request): Json<AcceptLoss>,
) -> Result<Json<AcceptedLoss>> {
    service.accept_loss(&actor, &request).await.map(Json)
}

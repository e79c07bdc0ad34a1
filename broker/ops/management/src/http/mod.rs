//! The admin API: the service over HTTP, and the OpenAPI document that is generated from its routes.
//!
//! Names are query parameters, because a path cannot carry all of them: clients and proxies rewrite `..` and `%2F`.

mod apply;
mod clients;
mod identity;
mod integrity;
mod json;
mod policies;
mod preconditions;
mod queues;
mod schemas;
mod streams;
mod warnings;

use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Query};
use axum::http::header::CONTENT_TYPE;
use axum::http::request;
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use front_http_common::{Rejection, RequestActor};
use mainstem_core::auth::{Right, Role};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::{IntoParams, PartialSchema, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

pub(crate) use self::json::Json;
use crate::model::paging::MAX_LIMIT;
use crate::model::{History, HistoryQuery, ListQuery, Overview};
use crate::{Error, Kind, Result, Service};

pub(crate) type Routes = OpenApiRouter<Arc<Service>>;
pub(crate) type Admin = axum::extract::State<Arc<Service>>;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Name {
    pub(crate) name: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Id {
    id: String,
}

/// Extracts the query parameters of a list request, and rejects a page size above the maximum.
pub(crate) struct List(pub(crate) ListQuery);

impl<S: Sync> FromRequestParts<S> for List {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut request::Parts, _: &S) -> Result<Self> {
        let Query(query) = Query::<ListQuery>::try_from_uri(&parts.uri)
            .map_err(|error| Kind::Invalid.with(error.body_text()))?;
        if query.limit > Some(MAX_LIMIT) {
            Err(Kind::Invalid.with(format!("limit must be at most {MAX_LIMIT}")))
        } else {
            Ok(Self(query))
        }
    }
}

#[derive(Serialize, ToSchema)]
struct Problem {
    status: u16,
    error: String,
}

pub fn router(service: Arc<Service>) -> Router {
    let (router, api) = Routes::new()
        .routes(routes!(overview))
        .routes(routes!(history))
        .merge(streams::routes())
        .merge(queues::routes())
        .merge(policies::routes())
        .merge(schemas::routes())
        .merge(clients::routes())
        .merge(identity::routes())
        .merge(apply::routes())
        .merge(integrity::routes())
        .merge(crate::message_ops::routes())
        .merge(crate::message_ops::live::routes())
        .merge(crate::access::routes())
        .split_for_parts();
    let document = add_shared_openapi_fields(json!(api));
    let parameters = Arc::new(warnings::Parameters::from_openapi(&document));
    let document = Bytes::from(document.to_string());
    router
        .route_layer(from_fn(preconditions::expect_version))
        .route_layer(from_fn_with_state(parameters, warnings::warn))
        .route(
            "/api/v1/openapi.json",
            get(([(CONTENT_TYPE, "application/json")], document)),
        )
        .with_state(service)
}

/// Returns the right required before a large body is read. Only publishes, imports and plans need less than an administrator.
pub fn body_right(head: &request::Parts) -> Right {
    match head.uri.path() {
        "/api/v1/messages" | "/api/v1/messages/import" => Right::Messages,
        "/api/v1/apply/plan" => Role::Viewer.into(),
        _ => Role::Administrator.into(),
    }
}

pub fn error_response(Rejection { status, message }: Rejection) -> Response {
    (
        status,
        Json(Problem {
            status: status.as_u16(),
            error: message,
        }),
    )
        .into_response()
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        error_response(self.into())
    }
}

/// Adds the parts of the OpenAPI document that all operations share.
fn add_shared_openapi_fields(mut document: Value) -> Value {
    let scheme = |name| json!({ "type": "http", "scheme": name });
    document["info"] = json!({ "title": "Mainstem admin API", "version": env!("CARGO_PKG_VERSION") });
    document["info"]["description"] = json!(
        "An unknown query parameter is ignored, and named in the header `Mainstem-Warning` and in a response object's `warnings`."
    );
    // The URL is relative to the document, so that it also works under a path prefix.
    document["servers"] = json!([{ "url": "../.." }]);
    document["security"] = json!([{}, { "basic": [] }, { "bearer": [] }]);
    document["components"]["securitySchemes"] =
        json!({ "basic": scheme("basic"), "bearer": scheme("bearer") });
    document["components"]["schemas"]["Problem"] = json!(Problem::schema());
    let problem = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Problem" } } });
    for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
        for (method, operation) in item.as_object_mut().into_iter().flatten() {
            preconditions::document(method, path, operation);
            operation["responses"]["default"] = json!({ "description": "An error", "content": problem });
        }
        item["parameters"] = json!([{ "name": "account", "in": "query", "description": "By default the user's own.", "schema": { "type": "string" } }]);
    }
    document
}

/// Traffic counters, nodes, replication health and alarms
#[utoipa::path(get, path = "/api/v1/overview", tag = "cluster", responses((status = 200, body = Overview)))]
async fn overview(service: Admin, RequestActor(actor): RequestActor) -> Result<Json<Overview>> {
    let mut overview = service.overview(&actor).await?;
    if actor.require(Role::Viewer).is_err() {
        overview.nodes.clear();
    }
    Ok(Json(overview))
}

/// Traffic, or a resource's rates and backlog, over the last hour
#[utoipa::path(get, path = "/api/v1/history", tag = "cluster", params(HistoryQuery), responses((status = 200, body = History)))]
async fn history(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<HistoryQuery>,
) -> Result<Json<History>> {
    service.history(&actor, &query).await.map(Json)
}

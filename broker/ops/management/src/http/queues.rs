//! Queues, exchanges and bindings.

use axum::extract::Query;
use axum::response::NoContent;
use front_http_common::RequestActor;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Id, Json, List, Name, Routes};
use crate::Result;
use crate::model::{Binding, BindingFilter, Exchange, ListQuery, NewQueue, Page, Queue, Removed};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(queues, create_queue))
        .routes(routes!(queue, delete_queue))
        .routes(routes!(purge_queue))
        .routes(routes!(exchanges, create_exchange))
        .routes(routes!(exchange, delete_exchange))
        .routes(routes!(bindings, create_binding))
        .routes(routes!(delete_binding))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct QueueFilter {
    /// Only the queues that this policy applies to.
    policy: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct QueueDeletion {
    name: String,
    /// Only if it has no consumers.
    #[serde(default)]
    if_unused: bool,
    /// Only if it has no ready messages.
    #[serde(default)]
    if_empty: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ExchangeDeletion {
    name: String,
    /// Only if it has no bindings.
    #[serde(default)]
    if_unused: bool,
}

/// List queues
///
/// Sort keys: `name`, `messages`, `bytes`.
#[utoipa::path(
    get, path = "/api/v1/queues", tag = "queues", params(ListQuery, QueueFilter),
    responses((status = 200, body = Page<Queue>))
)]
async fn queues(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<QueueFilter>,
) -> Result<Json<Page<Queue>>> {
    match &filter.policy {
        Some(policy) => service.queues_of_policy(&actor, &query, policy).await,
        None => service.queues(&actor, &query).await,
    }
    .map(Json)
}

/// Create a queue
#[utoipa::path(post, path = "/api/v1/queues", tag = "queues", request_body = NewQueue, responses((status = 204)))]
async fn create_queue(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<NewQueue>,
) -> Result<NoContent> {
    service.create_queue(&actor, &new).await.map(|_| NoContent)
}

/// Describe a queue
#[utoipa::path(get, path = "/api/v1/queue", tag = "queues", params(Name), responses((status = 200, body = Queue)))]
async fn queue(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Queue>> {
    service.queue(&actor, &params.name).await.map(Json)
}

/// Delete a queue
#[utoipa::path(delete, path = "/api/v1/queue", tag = "queues", params(QueueDeletion), responses((status = 204)))]
async fn delete_queue(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<QueueDeletion>,
) -> Result<NoContent> {
    service
        .delete_queue(&actor, &params.name, params.if_unused, params.if_empty)
        .await
        .map(|_| NoContent)
}

/// Remove the messages of a queue
#[utoipa::path(post, path = "/api/v1/queue/purge", tag = "queues", params(Name), responses((status = 200, body = Removed)))]
async fn purge_queue(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Removed>> {
    service
        .purge_queue(&actor, &params.name)
        .await
        .map(|messages| Json(Removed { messages }))
}

/// List exchanges
///
/// Sort keys: `name`, `type`.
#[utoipa::path(
    get, path = "/api/v1/exchanges", tag = "exchanges", params(ListQuery),
    responses((status = 200, body = Page<Exchange>))
)]
async fn exchanges(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<Exchange>>> {
    service.exchanges(&actor, &query).await.map(Json)
}

/// Create an exchange
#[utoipa::path(post, path = "/api/v1/exchanges", tag = "exchanges", request_body = Exchange, responses((status = 204)))]
async fn create_exchange(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<Exchange>,
) -> Result<NoContent> {
    service.create_exchange(&actor, &new).await.map(|_| NoContent)
}

/// Describe an exchange
#[utoipa::path(get, path = "/api/v1/exchange", tag = "exchanges", params(Name), responses((status = 200, body = Exchange)))]
async fn exchange(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Exchange>> {
    service.exchange(&actor, &params.name).await.map(Json)
}

/// Delete an exchange
#[utoipa::path(delete, path = "/api/v1/exchange", tag = "exchanges", params(ExchangeDeletion), responses((status = 204)))]
async fn delete_exchange(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<ExchangeDeletion>,
) -> Result<NoContent> {
    service
        .delete_exchange(&actor, &params.name, params.if_unused)
        .await
        .map(|_| NoContent)
}

/// List bindings
///
/// Sort keys: `source`, `destination`.
#[utoipa::path(
    get, path = "/api/v1/bindings", tag = "bindings", params(ListQuery, BindingFilter),
    responses((status = 200, body = Page<Binding>))
)]
async fn bindings(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<BindingFilter>,
) -> Result<Json<Page<Binding>>> {
    service.bindings(&actor, &query, &filter).await.map(Json)
}

/// Create a binding
#[utoipa::path(post, path = "/api/v1/bindings", tag = "bindings", request_body = Binding, responses((status = 204)))]
async fn create_binding(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<Binding>,
) -> Result<NoContent> {
    service.create_binding(&actor, &new).await.map(|_| NoContent)
}

/// Delete a binding
#[utoipa::path(delete, path = "/api/v1/binding", tag = "bindings", params(Id), responses((status = 204)))]
async fn delete_binding(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Id>,
) -> Result<NoContent> {
    service
        .delete_binding(&actor, &params.id)
        .await
        .map(|_| NoContent)
}

//! The admin API's routes for messages.

use axum::body::Body;
use axum::extract::Query;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use front_http_common::RequestActor;
use utoipa_axum::routes;

use super::browse::Export;
use super::model::{
    ExportedMessage, Flow, FlowQuery, ImportQuery, Imported, Message, MessagePage, MessageQuery, NewMessage,
    OffsetChanges, Published, Replay, Replayed, Reset, RetainedPage, RetainedQuery, Sharing,
};
use crate::Result;
use crate::http::{Admin, Json, Routes};

pub(crate) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(browse_messages, publish_message))
        .routes(routes!(export_messages))
        .routes(routes!(import_message))
        .routes(routes!(replay_dead_letters))
        .routes(routes!(reset_offsets))
        .routes(routes!(list_retained))
        .routes(routes!(get_flow))
        .routes(routes!(list_sharing))
}

/// Read stored messages without consuming them
#[utoipa::path(get, path = "/api/v1/messages", tag = "messages",
    params(MessageQuery), responses((status = 200, body = MessagePage)))]
async fn browse_messages(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<MessageQuery>,
) -> Result<Json<MessagePage>> {
    service.messages(&actor, &query).await.map(Json)
}

/// Download stored messages in full, one JSON object per line
#[utoipa::path(get, path = "/api/v1/messages/export", tag = "messages",
    params(MessageQuery), responses((status = 200, body = Message, content_type = "application/x-ndjson")))]
async fn export_messages(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<MessageQuery>,
) -> Result<Response> {
    let export = service.export_messages(&actor, query).await?;
    let lines = futures_util::stream::try_unfold((export, false), next_lines);
    let headers = [
        (CONTENT_TYPE, "application/x-ndjson"),
        (CONTENT_DISPOSITION, "attachment; filename=\"messages.ndjson\""),
    ];
    Ok((headers, Body::from_stream(lines)).into_response())
}

/// Encodes the next messages as JSON lines. An error aborts the response, so that a partial download does not look complete.
///
/// Only a write notices that the client has gone, so a search that finds nothing writes spaces. It keeps its last line open for them.
async fn next_lines(
    (mut export, mut is_line_open): (Export, bool),
) -> Result<Option<(Vec<u8>, (Export, bool))>, axum::BoxError> {
    let mut lines = Vec::new();
    for message in export
        .read()
        .await
        .inspect_err(|error| tracing::warn!(%error, "message export was aborted"))?
    {
        lines.extend(is_line_open.then_some(b'\n'));
        serde_json::to_writer(&mut lines, &message)?;
        is_line_open = true;
    }
    if !export.is_search() || export.is_finished() {
        lines.extend(std::mem::take(&mut is_line_open).then_some(b'\n'));
    } else if lines.is_empty() {
        lines.push(b' ');
    }
    Ok((!lines.is_empty()).then_some((lines, (export, is_line_open))))
}

/// Store one line of an export in a stream, topic, queue or bucket, or as a retained message
#[utoipa::path(post, path = "/api/v1/messages/import", tag = "messages",
    params(ImportQuery), request_body = ExportedMessage, responses((status = 200, body = Imported)))]
async fn import_message(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<ImportQuery>,
    Json(body): Json<ExportedMessage>,
) -> Result<Json<Imported>> {
    service.import_message(&actor, &query, body).await.map(Json)
}

/// Publish to a subject, MQTT topic, Kafka topic, exchange or queue
#[utoipa::path(post, path = "/api/v1/messages", tag = "messages",
    request_body = NewMessage, responses((status = 200, body = Published)))]
async fn publish_message(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(body): Json<NewMessage>,
) -> Result<Json<Published>> {
    service.publish_message(&actor, &body).await.map(Json)
}

/// Return dead letters to the queues that they came from
#[utoipa::path(post, path = "/api/v1/dead-letters/replay", tag = "messages",
    request_body = Replay, responses((status = 200, body = Replayed)))]
async fn replay_dead_letters(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(body): Json<Replay>,
) -> Result<Json<Replayed>> {
    service.replay_dead_letters(&actor, &body).await.map(Json)
}

/// Move a Kafka group or a JetStream consumer
#[utoipa::path(post, path = "/api/v1/offsets/reset", tag = "messages",
    request_body = Reset, responses((status = 200, body = OffsetChanges)))]
async fn reset_offsets(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(body): Json<Reset>,
) -> Result<Json<OffsetChanges>> {
    service.reset_offsets(&actor, &body).await.map(Json)
}

/// One level of the tree of retained MQTT topics
#[utoipa::path(get, path = "/api/v1/retained", tag = "messages",
    params(RetainedQuery), responses((status = 200, body = RetainedPage)))]
async fn list_retained(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<RetainedQuery>,
) -> Result<Json<RetainedPage>> {
    service.retained_levels(&actor, &query).await.map(Json)
}

/// The account's subject mappings, exports and imports
#[utoipa::path(get, path = "/api/v1/flow/sharing", tag = "messages", responses((status = 200, body = Sharing)))]
async fn list_sharing(service: Admin, RequestActor(actor): RequestActor) -> Json<Sharing> {
    Json(service.sharing(&actor))
}

/// Every destination and consumer that a message would reach
#[utoipa::path(get, path = "/api/v1/flow", tag = "messages",
    params(FlowQuery), responses((status = 200, body = Flow)))]
async fn get_flow(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<FlowQuery>,
) -> Result<Json<Flow>> {
    service.flow(&actor, &query).await.map(Json)
}

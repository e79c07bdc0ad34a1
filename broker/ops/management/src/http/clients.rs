//! Connections, MQTT sessions, consumers and consumer groups.

use axum::extract::Query;
use axum::response::NoContent;
use front_http_common::RequestActor;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Id, Json, List, Name, Routes};
use crate::Result;
use crate::model::{
    Bridge, Connection, ConnectionFilter, ConnectionPage, Consumer, Group, LeafLink, ListQuery, MqttSession,
    Page,
};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(connections))
        .routes(routes!(connection, disconnect))
        .routes(routes!(mqtt_sessions))
        .routes(routes!(mqtt_session, delete_mqtt_session))
        .routes(routes!(bridges))
        .routes(routes!(leaf_links))
        .routes(routes!(consumers))
        .routes(routes!(consumer, delete_consumer))
        .routes(routes!(pause_consumer))
        .routes(routes!(resume_consumer))
        .routes(routes!(groups))
        .routes(routes!(group, delete_group))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SessionFilter {
    connected: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ConsumerFilter {
    stream: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct ConsumerName {
    stream: String,
    name: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct PauseEnd {
    /// An RFC 3339 time. Without it, the pause lasts until the consumer is resumed.
    until: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct GroupFilter {
    /// Only groups with offsets in this topic.
    topic: Option<String>,
}

/// List connections
///
/// Sort keys: `since`, `name`, `messages_in`, `messages_out`, `pending_bytes`, `subscriptions`.
#[utoipa::path(
    get, path = "/api/v1/connections", tag = "connections", params(ListQuery, ConnectionFilter),
    responses((status = 200, body = ConnectionPage))
)]
async fn connections(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<ConnectionFilter>,
) -> Result<Json<ConnectionPage>> {
    service.connections(&actor, &query, &filter).await.map(Json)
}

/// Describe a connection
#[utoipa::path(
    get, path = "/api/v1/connection", tag = "connections", params(Id),
    responses((status = 200, body = Connection))
)]
async fn connection(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Id>,
) -> Result<Json<Connection>> {
    service.connection(&actor, &params.id).await.map(Json)
}

/// Disconnect a client
#[utoipa::path(delete, path = "/api/v1/connection", tag = "connections", params(Id), responses((status = 204)))]
async fn disconnect(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Id>,
) -> Result<NoContent> {
    service.disconnect(&actor, &params.id).await.map(|_| NoContent)
}

/// List MQTT sessions
///
/// Sort keys: `name`, `backlog`.
#[utoipa::path(
    get, path = "/api/v1/mqtt/sessions", tag = "mqtt_sessions", params(ListQuery, SessionFilter),
    responses((status = 200, body = Page<MqttSession>))
)]
async fn mqtt_sessions(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<SessionFilter>,
) -> Result<Json<Page<MqttSession>>> {
    service
        .mqtt_sessions(&actor, &query, filter.connected)
        .await
        .map(Json)
}

/// Describe an MQTT session
#[utoipa::path(
    get, path = "/api/v1/mqtt/session", tag = "mqtt_sessions", params(Name),
    responses((status = 200, body = MqttSession))
)]
async fn mqtt_session(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<MqttSession>> {
    service.mqtt_session(&actor, &params.name).await.map(Json)
}

/// Delete an MQTT session
#[utoipa::path(delete, path = "/api/v1/mqtt/session", tag = "mqtt_sessions", params(Name), responses((status = 204)))]
async fn delete_mqtt_session(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<NoContent> {
    service
        .delete_mqtt_session(&actor, &params.name)
        .await
        .map(|_| NoContent)
}

/// List MQTT bridges
///
/// For users of the system account. Sort keys: `name`, `waiting`.
#[utoipa::path(
    get, path = "/api/v1/mqtt/bridges", tag = "mqtt_bridges", params(ListQuery),
    responses((status = 200, body = Page<Bridge>))
)]
async fn bridges(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<Bridge>>> {
    service.bridges(&actor, &query).await.map(Json)
}

/// List leaf links
///
/// The links of all nodes, and their remotes without a link. For users of the system account. Sort keys: `state`, `name`,
/// `pending`.
#[utoipa::path(
    get, path = "/api/v1/leafnodes", tag = "leafnodes", params(ListQuery),
    responses((status = 200, body = Page<LeafLink>))
)]
async fn leaf_links(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<LeafLink>>> {
    service.leaf_links(&actor, &query).await.map(Json)
}

/// List JetStream consumers
///
/// Sort keys: `name`, `lag`, `unacknowledged`.
#[utoipa::path(
    get, path = "/api/v1/consumers", tag = "consumers", params(ListQuery, ConsumerFilter),
    responses((status = 200, body = Page<Consumer>))
)]
async fn consumers(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<ConsumerFilter>,
) -> Result<Json<Page<Consumer>>> {
    service
        .consumers(&actor, &query, filter.stream.as_deref())
        .await
        .map(Json)
}

/// Describe a JetStream consumer
#[utoipa::path(
    get, path = "/api/v1/consumer", tag = "consumers", params(ConsumerName),
    responses((status = 200, body = Consumer))
)]
async fn consumer(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<ConsumerName>,
) -> Result<Json<Consumer>> {
    service
        .consumer(&actor, &params.stream, &params.name)
        .await
        .map(Json)
}

/// Pause a JetStream consumer
#[utoipa::path(post, path = "/api/v1/consumer/pause", tag = "consumers", params(ConsumerName, PauseEnd), responses((status = 204)))]
async fn pause_consumer(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<ConsumerName>,
    Query(end): Query<PauseEnd>,
) -> Result<NoContent> {
    service
        .pause_consumer(&actor, &params.stream, &params.name, end.until.as_deref())
        .await
        .map(|_| NoContent)
}

/// Resume a paused JetStream consumer
#[utoipa::path(post, path = "/api/v1/consumer/resume", tag = "consumers", params(ConsumerName), responses((status = 204)))]
async fn resume_consumer(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<ConsumerName>,
) -> Result<NoContent> {
    service
        .resume_consumer(&actor, &params.stream, &params.name)
        .await
        .map(|_| NoContent)
}

/// Delete a JetStream consumer
#[utoipa::path(delete, path = "/api/v1/consumer", tag = "consumers", params(ConsumerName), responses((status = 204)))]
async fn delete_consumer(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<ConsumerName>,
) -> Result<NoContent> {
    service
        .delete_consumer(&actor, &params.stream, &params.name)
        .await
        .map(|_| NoContent)
}

/// List Kafka consumer groups and share groups
///
/// Sort keys: `name`, `lag`.
#[utoipa::path(
    get, path = "/api/v1/groups", tag = "groups", params(ListQuery, GroupFilter),
    responses((status = 200, body = Page<Group>))
)]
async fn groups(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<GroupFilter>,
) -> Result<Json<Page<Group>>> {
    service
        .groups(&actor, &query, filter.topic.as_deref())
        .await
        .map(Json)
}

/// Describe a Kafka group
#[utoipa::path(get, path = "/api/v1/group", tag = "groups", params(Name), responses((status = 200, body = Group)))]
async fn group(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Group>> {
    service.group(&actor, &params.name).await.map(Json)
}

/// Delete a Kafka group
#[utoipa::path(delete, path = "/api/v1/group", tag = "groups", params(Name), responses((status = 204)))]
async fn delete_group(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<NoContent> {
    service
        .delete_group(&actor, &params.name)
        .await
        .map(|_| NoContent)
}

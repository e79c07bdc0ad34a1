//! Streams, buckets and topics.

use axum::extract::Query;
use axum::http::HeaderMap;
use axum::response::NoContent;
use front_http_common::RequestActor;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Json, List, Name, Routes};
use crate::model::{
    Bucket, BucketKind, ListQuery, NewBucket, NewStream, NewTopic, Page, Removed, Stream, StreamChange,
    Topic, TopicChange,
};
use crate::{DataLossGuard, Result};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(streams, create_stream))
        .routes(routes!(stream, update_stream, delete_stream))
        .routes(routes!(purge_stream))
        .routes(routes!(buckets, create_bucket))
        .routes(routes!(bucket, delete_bucket))
        .routes(routes!(purge_bucket))
        .routes(routes!(topics, create_topic))
        .routes(routes!(topic, update_topic, delete_topic))
        .routes(routes!(purge_topic))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct StreamFilter {
    /// Include the broker's own streams.
    #[serde(default)]
    internal: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BucketName {
    name: String,
    #[serde(default)]
    kind: BucketKind,
}

/// List streams
///
/// Sort keys: `name`, `messages`, `bytes`.
#[utoipa::path(
    get, path = "/api/v1/streams", tag = "streams", params(ListQuery, StreamFilter),
    responses((status = 200, body = Page<Stream>))
)]
async fn streams(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
    Query(filter): Query<StreamFilter>,
) -> Result<Json<Page<Stream>>> {
    service.streams(&actor, &query, filter.internal).await.map(Json)
}

/// Create a stream
#[utoipa::path(post, path = "/api/v1/streams", tag = "streams", request_body = NewStream, responses((status = 204)))]
async fn create_stream(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<NewStream>,
) -> Result<(HeaderMap, NoContent)> {
    service.create_stream(&actor, &new).await?;
    Ok((super::warnings::about_subjects(&new.subjects), NoContent))
}

/// Describe a stream
#[utoipa::path(get, path = "/api/v1/stream", tag = "streams", params(Name), responses((status = 200, body = Stream)))]
async fn stream(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Stream>> {
    service.stream(&actor, &params.name).await.map(Json)
}

/// Change the settings of a stream
#[utoipa::path(
    patch, path = "/api/v1/stream", tag = "streams", params(Name, DataLossGuard), request_body = StreamChange,
    responses((status = 204))
)]
async fn update_stream(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
    Query(guard): Query<DataLossGuard>,
    Json(change): Json<StreamChange>,
) -> Result<(HeaderMap, NoContent)> {
    service
        .update_stream(&actor, &params.name, &change, guard)
        .await?;
    let subjects = change.subjects.unwrap_or_default();
    Ok((super::warnings::about_subjects(&subjects), NoContent))
}

/// Delete a stream
#[utoipa::path(delete, path = "/api/v1/stream", tag = "streams", params(Name), responses((status = 204)))]
async fn delete_stream(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<NoContent> {
    service
        .delete_stream(&actor, &params.name)
        .await
        .map(|_| NoContent)
}

/// Remove the messages of a stream
#[utoipa::path(
    post, path = "/api/v1/stream/purge", tag = "streams", params(Name),
    responses((status = 200, body = Removed))
)]
async fn purge_stream(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Removed>> {
    service
        .purge_stream(&actor, &params.name)
        .await
        .map(|messages| Json(Removed { messages }))
}

/// List buckets
///
/// Sort keys: `name`, `messages`, `bytes`.
#[utoipa::path(
    get, path = "/api/v1/buckets", tag = "buckets", params(ListQuery),
    responses((status = 200, body = Page<Bucket>))
)]
async fn buckets(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<Bucket>>> {
    service.buckets(&actor, &query).await.map(Json)
}

/// Create a bucket
#[utoipa::path(post, path = "/api/v1/buckets", tag = "buckets", request_body = NewBucket, responses((status = 204)))]
async fn create_bucket(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<NewBucket>,
) -> Result<NoContent> {
    service.create_bucket(&actor, &new).await.map(|_| NoContent)
}

/// Describe a bucket
#[utoipa::path(get, path = "/api/v1/bucket", tag = "buckets", params(BucketName), responses((status = 200, body = Bucket)))]
async fn bucket(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<BucketName>,
) -> Result<Json<Bucket>> {
    service.bucket(&actor, params.kind, &params.name).await.map(Json)
}

/// Delete a bucket
#[utoipa::path(delete, path = "/api/v1/bucket", tag = "buckets", params(BucketName), responses((status = 204)))]
async fn delete_bucket(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<BucketName>,
) -> Result<NoContent> {
    service
        .delete_bucket(&actor, params.kind, &params.name)
        .await
        .map(|_| NoContent)
}

/// Remove the messages of a bucket
#[utoipa::path(
    post, path = "/api/v1/bucket/purge", tag = "buckets", params(BucketName),
    responses((status = 200, body = Removed))
)]
async fn purge_bucket(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<BucketName>,
) -> Result<Json<Removed>> {
    service
        .purge_bucket(&actor, params.kind, &params.name)
        .await
        .map(|messages| Json(Removed { messages }))
}

/// List topics
///
/// Sort keys: `name`, `messages`, `bytes`.
#[utoipa::path(
    get, path = "/api/v1/topics", tag = "topics", params(ListQuery),
    responses((status = 200, body = Page<Topic>))
)]
async fn topics(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<Topic>>> {
    service.topics(&actor, &query).await.map(Json)
}

/// Create a topic
#[utoipa::path(post, path = "/api/v1/topics", tag = "topics", request_body = NewTopic, responses((status = 204)))]
async fn create_topic(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<NewTopic>,
) -> Result<NoContent> {
    service.create_topic(&actor, &new).await.map(|_| NoContent)
}

/// Describe a topic
#[utoipa::path(get, path = "/api/v1/topic", tag = "topics", params(Name), responses((status = 200, body = Topic)))]
async fn topic(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Topic>> {
    service.topic(&actor, &params.name).await.map(Json)
}

/// Change the settings of a topic, or add partitions
#[utoipa::path(
    patch, path = "/api/v1/topic", tag = "topics", params(Name, DataLossGuard), request_body = TopicChange,
    responses((status = 204))
)]
async fn update_topic(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
    Query(guard): Query<DataLossGuard>,
    Json(change): Json<TopicChange>,
) -> Result<NoContent> {
    service
        .change_topic(&actor, &params.name, change, guard)
        .await
        .map(|_| NoContent)
}

/// Delete a topic
#[utoipa::path(delete, path = "/api/v1/topic", tag = "topics", params(Name), responses((status = 204)))]
async fn delete_topic(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<NoContent> {
    service
        .delete_topic(&actor, &params.name)
        .await
        .map(|_| NoContent)
}

/// Remove the messages of a topic
#[utoipa::path(post, path = "/api/v1/topic/purge", tag = "topics", params(Name), responses((status = 200, body = Removed)))]
async fn purge_topic(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Name>,
) -> Result<Json<Removed>> {
    service
        .purge_topic(&actor, &params.name)
        .await
        .map(|messages| Json(Removed { messages }))
}

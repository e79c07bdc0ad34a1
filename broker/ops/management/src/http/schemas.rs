//! Admin API routes for the schema registry.

use axum::extract::Query;
use axum::response::NoContent;
use front_http_common::RequestActor;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::routes;

use super::{Admin, Json, List, Routes};
use crate::Result;
use crate::model::messages::{
    DeletedSchemas, NewSchema, RegisteredSchema, SchemaCheck, SchemaCompatibility, SchemaQuery,
    SchemaSubject, SchemaVersion,
};
use crate::model::{ListQuery, Page};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_schemas, register_schema))
        .routes(routes!(get_schema, delete_schema_version))
        .routes(routes!(delete_schema_subject))
        .routes(routes!(check_schema))
        .routes(routes!(set_schema_compatibility))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Deletion {
    subject: String,
    /// Also erase the schemas. Records that use them can then no longer be decoded.
    #[serde(default)]
    permanent: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct VersionNumber {
    version: u32,
}

/// The schema registry's subjects
#[utoipa::path(get, path = "/api/v1/schemas", tag = "schemas",
    params(ListQuery), responses((status = 200, body = Page<SchemaSubject>)))]
async fn list_schemas(
    service: Admin,
    RequestActor(actor): RequestActor,
    List(query): List,
) -> Result<Json<Page<SchemaSubject>>> {
    service.schemas(&actor, query).await.map(Json)
}

/// One version of a schema
#[utoipa::path(get, path = "/api/v1/schemas/version", tag = "schemas",
    params(SchemaQuery), responses((status = 200, body = SchemaVersion)))]
async fn get_schema(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<SchemaQuery>,
) -> Result<Json<SchemaVersion>> {
    service.schema_version(&actor, &query).await.map(Json)
}

/// Register a subject, or a new version of one
#[utoipa::path(post, path = "/api/v1/schemas", tag = "schemas",
    request_body = NewSchema, responses((status = 200, body = RegisteredSchema)))]
async fn register_schema(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<NewSchema>,
) -> Result<Json<RegisteredSchema>> {
    service.register_schema(&actor, &new).await.map(Json)
}

/// Check a schema against its subject's compatibility level, without registering it
#[utoipa::path(post, path = "/api/v1/schemas/check", tag = "schemas",
    request_body = NewSchema, responses((status = 200, body = SchemaCheck)))]
async fn check_schema(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(new): Json<NewSchema>,
) -> Result<Json<SchemaCheck>> {
    service.check_schema(&actor, &new).await.map(Json)
}

/// Set a subject's compatibility level
#[utoipa::path(put, path = "/api/v1/schemas/compatibility", tag = "schemas",
    request_body = SchemaCompatibility, responses((status = 204)))]
async fn set_schema_compatibility(
    service: Admin,
    RequestActor(actor): RequestActor,
    Json(change): Json<SchemaCompatibility>,
) -> Result<NoContent> {
    service
        .set_schema_compatibility(&actor, &change)
        .await
        .map(|_| NoContent)
}

/// Delete one version of a subject
#[utoipa::path(delete, path = "/api/v1/schemas/version", tag = "schemas",
    params(Deletion, VersionNumber), responses((status = 200, body = DeletedSchemas)))]
async fn delete_schema_version(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Deletion>,
    Query(number): Query<VersionNumber>,
) -> Result<Json<DeletedSchemas>> {
    service
        .delete_schema(&actor, &params.subject, Some(number.version), params.permanent)
        .await
        .map(Json)
}

/// Delete a subject with all its versions
#[utoipa::path(delete, path = "/api/v1/schemas/subject", tag = "schemas",
    params(Deletion), responses((status = 200, body = DeletedSchemas)))]
async fn delete_schema_subject(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(params): Query<Deletion>,
) -> Result<Json<DeletedSchemas>> {
    service
        .delete_schema(&actor, &params.subject, None, params.permanent)
        .await
        .map(Json)
}

//! Confluent's schema registry API over HTTP. The rules and the permissions are in `mainstem-schema-registry`.

mod call;
mod context;
mod layers;
mod render;
mod schemas;
mod settings;
mod subjects;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state, map_request};
use axum::response::IntoResponse;
use axum::routing::{delete, get, post, put};
use front_http_common::App;
use mainstem_schema_registry::{Format, Registry};
use serde_json::json;

pub fn app(registry: Registry) -> App {
    let config = get(settings::get_config)
        .put(settings::set_config)
        .delete(settings::delete_config);
    let mode = get(settings::get_mode)
        .put(settings::set_mode)
        .delete(settings::delete_mode);
    let router = Router::new()
        .route("/subjects/{subject}", delete(subjects::delete))
        .route(
            "/subjects/{subject}/versions",
            get(subjects::versions).post(subjects::register),
        )
        .route(
            "/subjects/{subject}/versions/{version}",
            get(subjects::version).delete(subjects::delete_version),
        )
        .route("/config", config.clone())
        .route("/config/{subject}", config)
        .route("/mode", mode.clone())
        .route("/mode/{subject}", mode)
        .route("/contexts/{context}", delete(settings::delete_context))
        .route("/schemas/max-id", put(schemas::reserve_ids))
        .route_layer(from_fn_with_state(registry.clone(), layers::write_on_leader))
        .route("/", get("{}").post("{}"))
        .route("/subjects", get(subjects::list))
        .route("/subjects/{subject}", post(subjects::lookup))
        .route(
            "/subjects/{subject}/metadata",
            get(subjects::latest_with_metadata),
        )
        .route(
            "/subjects/{subject}/versions/{version}/schema",
            get(subjects::schema_text),
        )
        .route(
            "/subjects/{subject}/versions/{version}/referencedby",
            get(subjects::referenced_by),
        )
        .route(
            "/compatibility/subjects/{subject}/versions",
            post(subjects::check_compatibility),
        )
        .route(
            "/compatibility/subjects/{subject}/versions/{version}",
            post(subjects::check_compatibility),
        )
        .route("/schemas", get(schemas::list))
        .route("/schemas/types", get(json!(Format::ALL).to_string()))
        .route("/schemas/ids/{id}", get(schemas::schema))
        .route("/schemas/ids/{id}/schema", get(schemas::schema_text))
        .route("/schemas/ids/{id}/subjects", get(schemas::subjects))
        .route("/schemas/ids/{id}/versions", get(schemas::versions))
        .route("/schemas/guids/{guid}", get(schemas::schema))
        .route("/contexts", get(settings::list_contexts))
        .route("/v1/metadata/id", get(settings::get_cluster_id))
        .route(
            "/v1/metadata/version",
            get(json!({"version": env!("CARGO_PKG_VERSION"), "commitId": ""}).to_string()),
        )
        .route_layer(from_fn(layers::negotiate_content_type));
    // A router's own layers run after it has chosen the route, which is too late to change the path.
    let outer = Router::new()
        .fallback_service(router.with_state(registry))
        .layer(map_request(context::qualify_subjects));
    App::new(outer, |rejection| {
        render::Failure::from(rejection).into_response()
    })
}

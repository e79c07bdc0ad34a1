//! Routes and media types of API v2.

mod consumers;
mod metadata;
mod produce;

use std::sync::Arc;

use axum::Json;
use axum::body::HttpBody as _;
use axum::extract::Request;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::{delete, get, post};
use front_http_common::{media_type, negotiate};
use mainstem_topics::records::{BEGINNING, END};
use serde_json::json;

use crate::rest::error::{Code, Result};
use crate::rest::format::Format;
use crate::rest::{Proxy, Router, coordinator};

/// Media types that name no embedded format.
const PLAIN_MEDIA_TYPES: [&str; 3] = [
    "application/vnd.kafka.v2+json",
    "application/vnd.kafka+json",
    "application/json",
];

pub(crate) fn router(proxy: &Arc<Proxy>) -> Router {
    let instance = Router::new()
        .route("/", delete(consumers::delete))
        .route(
            "/subscription",
            get(consumers::subscription)
                .post(consumers::subscribe)
                .delete(consumers::unsubscribe),
        )
        .route("/assignments", get(consumers::assignment).post(consumers::assign))
        .route("/offsets", get(consumers::committed).post(consumers::commit))
        .route("/positions", post(consumers::seek))
        .route(
            "/positions/beginning",
            post(|context, body| consumers::seek_to_boundary(context, body, BEGINNING)),
        )
        .route(
            "/positions/end",
            post(|context, body| consumers::seek_to_boundary(context, body, END)),
        )
        // By default HEAD runs the GET handler, which would consume records and discard them.
        .route(
            "/records",
            get(consumers::poll).head(StatusCode::METHOD_NOT_ALLOWED),
        );
    Router::new()
        .route("/consumers/{group}", post(consumers::create))
        .nest("/consumers/{group}/instances/{consumer}", instance)
        .route_layer(from_fn_with_state(
            Arc::clone(proxy),
            coordinator::route_to_coordinator,
        ))
        .route("/", get(Json(json!({}))).post(Json(json!({}))))
        .route("/brokers", get(metadata::brokers))
        .route("/topics", get(metadata::topics))
        .route("/topics/{topic}", get(metadata::topic).post(produce::produce))
        .route("/topics/{topic}/partitions", get(metadata::partitions))
        .route(
            "/topics/{topic}/partitions/{partition}",
            get(metadata::partition).post(produce::produce),
        )
        .route(
            "/topics/{topic}/partitions/{partition}/offsets",
            get(metadata::offsets),
        )
        .route_layer(from_fn(negotiate_media_types))
}

async fn negotiate_media_types(request: Request, next: Next) -> Result<Response> {
    let headers = request.headers();
    if !request.body().is_end_stream() {
        content_format(headers)?;
    }
    let accepted = negotiate(headers, &PLAIN_MEDIA_TYPES);
    if accepted.is_none()
        && !Format::V2
            .iter()
            .any(|format| negotiate(headers, &[&format.media_type()]).is_some())
    {
        return Err(Code::NOT_ACCEPTABLE.with_message(format!("Accept must allow {}", PLAIN_MEDIA_TYPES[0])));
    }
    let mut response = next.run(request).await;
    if let Some(kind) = response
        .headers_mut()
        .get_mut(CONTENT_TYPE)
        .filter(|kind| **kind == "application/json")
    {
        *kind = HeaderValue::from_static(accepted.unwrap_or(PLAIN_MEDIA_TYPES[0]));
    }
    Ok(response)
}

fn content_format(headers: &HeaderMap) -> Result<Format> {
    let Some(kind) = media_type(headers).filter(|kind| !PLAIN_MEDIA_TYPES.contains(&kind.as_str())) else {
        return Ok(Format::Binary);
    };
    Format::V2.into_iter().find(|format| format.media_type() == kind).ok_or_else(|| {
        Code::UNSUPPORTED_MEDIA_TYPE.with_message("Content-Type must be application/vnd.kafka[.binary|.json|.avro|.jsonschema|.protobuf].v2+json")
    })
}

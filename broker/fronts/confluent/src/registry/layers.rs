//! Middleware for content negotiation, and for forwarding writes to the registry's leader.

use axum::body::Bytes;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use front_http_common::{Caller, ForwardError, negotiate};
use mainstem_schema_registry::{Code, Registry};

use crate::registry::render::{Failure, MEDIA_TYPES};

pub async fn negotiate_content_type(request: Request, next: Next) -> Response {
    let Some(media_type) = negotiate(request.headers(), &MEDIA_TYPES) else {
        return StatusCode::NOT_ACCEPTABLE.into_response();
    };
    let mut response = next.run(request).await;
    if response.status().is_success() {
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    }
    response
}

/// Forwards writes to the registry's leader, where they queue fairly instead of conflicting. If the leader is unreachable, this
/// node performs the write itself.
pub async fn write_on_leader(
    State(registry): State<Registry>,
    caller: Caller,
    head: Parts,
    body: Bytes,
    next: Next,
) -> Response {
    if !head.method.is_safe()
        && let Some(leader) = registry.scope(&caller.principal).remote_leader()
    {
        match caller
            .forward(leader, Request::from_parts(head.clone(), body.clone().into()))
            .await
        {
            Ok(response) => return response,
            Err(ForwardError::Unreachable) => {}
            Err(error) => {
                return Failure::from(Code::Forwarding.with_message(error.to_string())).into_response();
            }
        }
    }
    next.run(Request::from_parts(head, body.into())).await
}

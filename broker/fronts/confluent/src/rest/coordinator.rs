//! Middleware that runs a request on the account's group coordinator.

use std::time::Duration;

use axum::extract::{OriginalUri, Request};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use front_http_common::{ForwardError, Rejection};
use tokio::time::{Instant, sleep};
use wire_kafka::ErrorCode;

use crate::rest::error::{Error, Result};
use crate::rest::request::{Context, run_detached};

/// A poll that repeats the previous poll's value of this header starts from the same positions.
pub(crate) const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Total time to retry, long enough for a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Duration = Duration::from_millis(100);

pub(crate) async fn route_to_coordinator(
    context: Context,
    OriginalUri(uri): OriginalUri,
    mut head: Parts,
    body: Bytes,
    next: Next,
) -> Result<Response> {
    let topics = &context.proxy.topics;
    let scope = context.scope();
    let is_read = head.method == Method::GET;
    head.headers
        .entry(IDEMPOTENCY_KEY)
        .or_insert_with(|| rand::random::<u64>().into());
    // Restore the prefix that a nested router stripped: the other node needs the full URI.
    head.uri = uri;
    let mut deadline = None;
    loop {
        let request = Request::from_parts(head.clone(), body.clone().into());
        let (node, outcome) = match scope.coordinator().await {
            Ok(node) if node == topics.streams().cluster().node_id() && is_read => {
                (node, Ok(next.clone().run(request).await))
            }
            Ok(node) if node == topics.streams().cluster().node_id() => {
                (node, Ok(run_detached(next.clone().run(request)).await?))
            }
            Ok(node) => (node, context.caller.forward(node, request).await),
            Err((ErrorCode::COORDINATOR_NOT_AVAILABLE, _))
                if deadline.is_none_or(|deadline| Instant::now() + BACKOFF < deadline) =>
            {
                (0, Err(ForwardError::Unreachable))
            }
            Err(refused) => return Err(refused.into()),
        };
        let error: Error = match outcome {
            Ok(response) if response.status() != StatusCode::MISDIRECTED_REQUEST => return Ok(response),
            _ if context.caller.is_forwarded() => return Err(ErrorCode::NOT_COORDINATOR.into()),
            Ok(_) => ErrorCode::COORDINATOR_NOT_AVAILABLE.into(),
            Err(error @ ForwardError::OutcomeUnknown) if !is_read => {
                return Err(Rejection::from(error).into());
            }
            Err(error) => Rejection::from(error).into(),
        };
        if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + RETRY_TIMEOUT) {
            return Err(error);
        }
        topics.forget_coordinator(scope.account(), node);
        sleep(BACKOFF).await;
    }
}

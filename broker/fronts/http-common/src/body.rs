//! Request and response bodies, charged to the node's memory budgets.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use http_body::Body as _;
use mainstem_core::budget::Charge;
use mainstem_core::{OutputBudget, OutputReservation};
use tokio::time::{Instant, timeout_at};

use crate::app::Rejection;
use crate::config::HttpConfig;

/// Bytes that count against the output budget until their last reference is dropped.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: OutputReservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn reserve_output(bytes: Bytes, budget: &Arc<OutputBudget>) -> Bytes {
    Bytes::from_owner(ReservedBytes {
        _reservation: budget.reserve(bytes.len()),
        bytes,
    })
}

/// Reads the next chunk of a request body, once the budget has room for it. Returns `None` at `deadline`, which is extended by
/// the time that the request has waited for room.
pub(crate) async fn next_chunk_until(
    body: &mut Body,
    charge: &mut Charge,
    deadline: Instant,
) -> Option<Result<Option<Bytes>, Rejection>> {
    loop {
        let end = deadline + charge.waited();
        let chunk = poll_fn(|cx| poll_chunk(body, charge, cx));
        match timeout_at(end, chunk).await {
            Err(_) if Instant::now() < deadline + charge.waited() => {}
            chunk => return chunk.ok(),
        }
    }
}

fn poll_chunk(
    body: &mut Body,
    charge: &mut Charge,
    cx: &mut Context<'_>,
) -> Poll<Result<Option<Bytes>, Rejection>> {
    ready!(charge.poll_ready(cx)).map_err(Rejection::unavailable)?;
    Poll::Ready(match ready!(Pin::new(body).poll_frame(cx)).transpose() {
        Ok(frame) => Ok(frame.map(|frame| frame.into_data().unwrap_or_default())),
        Err(error) => Err(Rejection::new(StatusCode::BAD_REQUEST, error.to_string())),
    })
}

/// Buffers a request body.
pub(crate) async fn read(
    mut body: Body,
    config: &HttpConfig,
    charge: &mut Charge,
) -> Result<Bytes, Rejection> {
    let section = config.api.section();
    let limit = config.max_body_bytes;
    let deadline = Instant::now() + Duration::from_millis(config.read_timeout_ms);
    let mut buffer = Vec::new();
    loop {
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if buffer.len().saturating_add(announced) > limit {
            let message = format!("request body is too large ({section}.max_body is {limit} bytes)");
            config.api.body_limit().report(&message);
            return Err(Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        let Some(chunk) = next_chunk_until(&mut body, charge, deadline).await else {
            let message = format!("timed out reading the request body ({section}.read_timeout)");
            return Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, message));
        };
        let Some(chunk) = chunk? else {
            return Ok(buffer.into());
        };
        // Reserve at most 16 times the chunk's size, so that a false `Content-Length` cannot force a large allocation.
        buffer.reserve(announced.min(16 * chunk.len()));
        buffer.extend_from_slice(&chunk);
        charge.set(buffer.len());
    }
}

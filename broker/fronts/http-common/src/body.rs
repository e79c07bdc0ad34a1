//! Request and response bodies, charged to the node's memory budget.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use bytes::Bytes;
use http_body::Body as _;
use mainstem_core::budget::Charge;
use tokio::time::timeout;

use crate::app::Rejection;
use crate::config::HttpConfig;

/// Bytes that count against the memory budget until their last reference is dropped.
struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) fn attach_charge(bytes: Bytes, mut charge: Charge) -> Bytes {
    charge.set(bytes.len());
    Bytes::from_owner(ChargedBytes {
        bytes,
        _charge: charge,
    })
}

/// The next chunk of a request body, once the budget has room for it.
pub(crate) fn poll_chunk(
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
    let reading = async {
        let mut buffer = Vec::new();
        loop {
            let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
            if buffer.len().saturating_add(announced) > limit {
                let message = format!("request body is too large ({section}.max_body is {limit} bytes)");
                config.api.body_limit().report(&message);
                return Err(Rejection::new(StatusCode::PAYLOAD_TOO_LARGE, message));
            }
            let Some(chunk) = poll_fn(|cx| poll_chunk(&mut body, charge, cx)).await? else {
                return Ok(buffer.into());
            };
            // Reserve at most 16 times the chunk's size, so that a false `Content-Length` cannot force a large allocation.
            buffer.reserve(announced.min(16 * chunk.len()));
            buffer.extend_from_slice(&chunk);
            charge.set(buffer.len());
        }
    };
    timeout(Duration::from_millis(config.read_timeout_ms), reading)
        .await
        .unwrap_or_else(|_| {
            let message = format!("timed out reading the request body ({section}.read_timeout)");
            Err(Rejection::new(StatusCode::REQUEST_TIMEOUT, message))
        })
}

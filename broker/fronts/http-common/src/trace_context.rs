//! The W3C trace context of a request.

use axum::http::{HeaderMap, HeaderValue};
use mainstem_core::telemetry::{HttpContext, TRACEPARENT, TRACESTATE};

pub fn trace_context(headers: &HeaderMap) -> HttpContext {
    let [parents, states] = [TRACEPARENT, TRACESTATE].map(|name| {
        headers
            .get_all(name)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect::<Vec<_>>()
    });
    HttpContext::new(&parents, &states)
}

//! Publish logic and types shared by all protocols.

pub(crate) mod idempotency;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Default, Deserialize, Serialize, ToSchema)]
pub(crate) struct Published {
    /// The request was recognized as a repetition.
    pub(crate) duplicate: bool,
    /// NATS: the stream that captures the subject.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stream: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sequence: Option<u64>,
    /// STOMP: the request's `receipt`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) receipt: Option<String>,
    #[serde(skip)]
    pub(crate) is_unconfirmed: bool,
}

impl IntoResponse for Published {
    fn into_response(self) -> Response {
        (
            if self.is_unconfirmed {
                StatusCode::ACCEPTED
            } else {
                StatusCode::OK
            },
            Json(self),
        )
            .into_response()
    }
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "describes what `Call::user_headers` reads")]
pub(crate) struct HeaderParams {
    /// A message header or user property, as `NAME:VALUE`. The request header `X-Header-NAME` sets one with a name in lower case.
    header: Option<Vec<String>>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[allow(dead_code, reason = "describes what `idempotency` reads")]
pub(crate) struct IdempotencyKeyParams {
    /// Repeating a request with the same key, URL and body stores its message once.
    #[param(rename = "Idempotency-Key", max_length = 255)]
    key: Option<String>,
}

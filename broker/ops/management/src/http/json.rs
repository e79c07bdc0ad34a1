//! JSON bodies with integers that are safe to parse in JavaScript.

use std::io::{self, Write};

use axum::extract::{FromRequest, Request};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use front_http_common::Rejection;
use serde::Serialize;
use serde::de::DeserializeOwned;

const MAX_SAFE_INTEGER: u64 = (1 << 53) - 1;

/// A request or response body. In a response, an integer that JavaScript would round becomes a string.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Json<T> {
    type Rejection = Rejection;

    async fn from_request(request: Request, state: &S) -> Result<Self, Rejection> {
        let body = Bytes::from_request(request, state)
            .await
            .map_err(|error| Rejection::new(error.status(), error.body_text()))?;
        front_http_common::parse_json(&body).map(Self)
    }
}

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        let mut body = Vec::new();
        match self.0.serialize(&mut serde_json::Serializer::with_formatter(
            &mut body,
            SafeIntegerFormatter,
        )) {
            Ok(()) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

struct SafeIntegerFormatter;

impl serde_json::ser::Formatter for SafeIntegerFormatter {
    fn write_u64<W: ?Sized + Write>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        self.write_i128(out, value.into())
    }

    fn write_i64<W: ?Sized + Write>(&mut self, out: &mut W, value: i64) -> io::Result<()> {
        self.write_i128(out, value.into())
    }

    fn write_i128<W: ?Sized + Write>(&mut self, out: &mut W, value: i128) -> io::Result<()> {
        if value.unsigned_abs() > u128::from(MAX_SAFE_INTEGER) {
            write!(out, "\"{value}\"")
        } else {
            write!(out, "{value}")
        }
    }
}

//! The error response.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use front_clients::Kind;
use front_http_common::{ForwardError, Rejection};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) type Result<T = Response, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
pub(crate) struct Error {
    /// The HTTP status. A request that fails with 429, 503 or 504 may be repeated.
    pub(crate) status: u16,
    pub(crate) error: String,
    /// The handles that were not settled. All others were.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) failed: Vec<String>,
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Rejection::new(status, message).into()
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn unavailable(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message.to_string())
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        Self {
            status: rejection.status.as_u16(),
            error: rejection.message,
            failed: Vec::new(),
        }
    }
}

impl From<ForwardError> for Error {
    fn from(error: ForwardError) -> Self {
        Rejection::from(error).into()
    }
}

impl From<front_clients::Error> for Error {
    fn from(error: front_clients::Error) -> Self {
        let status = match error.kind {
            Kind::Invalid => StatusCode::BAD_REQUEST,
            Kind::Forbidden => StatusCode::FORBIDDEN,
            Kind::NotFound => StatusCode::NOT_FOUND,
            Kind::Conflict => StatusCode::CONFLICT,
            Kind::Modified => StatusCode::PRECONDITION_FAILED,
            Kind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Kind::Rejected => StatusCode::UNPROCESSABLE_ENTITY,
            Kind::Limit => StatusCode::TOO_MANY_REQUESTS,
            Kind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Kind::Timeout => StatusCode::GATEWAY_TIMEOUT,
        };
        Self::new(status, error.message)
    }
}

impl From<mainstem_core::auth::AuthError> for Error {
    fn from(error: mainstem_core::auth::AuthError) -> Self {
        Rejection::from(error).into()
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_GATEWAY),
            Json(self),
        )
            .into_response()
    }
}

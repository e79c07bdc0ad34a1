//! Confluent's error codes. The first three digits are the HTTP status.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use front_http_common::Rejection;
use mainstem_topics::error::Refused;
use serde::Serialize;
use wire_kafka::ErrorCode;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Code(u32);

impl Code {
    pub(crate) const BAD_REQUEST: Self = Self(400);
    pub(crate) const KAFKA_BAD_REQUEST: Self = Self(40002);
    pub(crate) const UNAUTHENTICATED: Self = Self(40101);
    pub(crate) const FORBIDDEN: Self = Self(40301);
    pub(crate) const NOT_FOUND: Self = Self(404);
    pub(crate) const TOPIC_NOT_FOUND: Self = Self(40401);
    pub(crate) const PARTITION_NOT_FOUND: Self = Self(40402);
    pub(crate) const UNKNOWN_TOPIC: Self = Self(40403);
    pub(crate) const INSTANCE_NOT_FOUND: Self = Self(40403);
    pub(crate) const NOT_ACCEPTABLE: Self = Self(406);
    pub(crate) const FORMAT_MISMATCH: Self = Self(40601);
    pub(crate) const INSTANCE_EXISTS: Self = Self(40902);
    pub(crate) const ILLEGAL_STATE: Self = Self(40903);
    pub(crate) const TOO_LARGE: Self = Self(413);
    pub(crate) const UNSUPPORTED_MEDIA_TYPE: Self = Self(415);
    /// Never reaches a client: the receiving node retries at the new coordinator.
    pub(crate) const NOT_COORDINATOR: Self = Self(421);
    pub(crate) const UNPROCESSABLE: Self = Self(422);
    pub(crate) const KEY_SCHEMA_MISSING: Self = Self(42201);
    pub(crate) const VALUE_SCHEMA_MISSING: Self = Self(42202);
    pub(crate) const INVALID_CONSUMER_CONFIG: Self = Self(42204);
    pub(crate) const INVALID_SCHEMA: Self = Self(42205);
    pub(crate) const INVALID_PAYLOAD: Self = Self(42206);
    pub(crate) const SERIALIZATION: Self = Self(42207);
    pub(crate) const INVALID_BATCH: Self = Self(42208);
    pub(crate) const TOO_MANY_REQUESTS: Self = Self(429);
    pub(crate) const KAFKA_ERROR: Self = Self(50002);
    pub(crate) const RETRIABLE: Self = Self(50003);

    pub(crate) fn with_message(self, message: impl ToString) -> Error {
        Error {
            code: self,
            message: Rejection::new(self.status(), message.to_string()).message,
        }
    }

    fn status(self) -> StatusCode {
        let status = if self.0 < 1000 { self.0 } else { self.0 / 100 };
        StatusCode::from_u16(status as u16).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Error {
    #[serde(rename = "error_code")]
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        (self.code.status(), Json(self)).into_response()
    }
}

impl From<Rejection> for Error {
    fn from(Rejection { status, message }: Rejection) -> Self {
        let code = match status {
            StatusCode::UNAUTHORIZED => Code::UNAUTHENTICATED,
            StatusCode::FORBIDDEN => Code::FORBIDDEN,
            status => Code(status.as_u16().into()),
        };
        Self { code, message }
    }
}

impl From<ErrorCode> for Error {
    fn from(error: ErrorCode) -> Self {
        (error, String::new()).into()
    }
}

impl From<Refused> for Error {
    fn from((error, detail): Refused) -> Self {
        let (code, summary) = match error {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => {
                return Code::UNKNOWN_TOPIC.with_message("unknown topic or partition");
            }
            ErrorCode::TOPIC_AUTHORIZATION_FAILED => (Code::FORBIDDEN, "not authorized to access the topic"),
            ErrorCode::GROUP_AUTHORIZATION_FAILED => (Code::FORBIDDEN, "not authorized to access the group"),
            ErrorCode::NOT_COORDINATOR => (Code::NOT_COORDINATOR, "the group coordinator has moved"),
            ErrorCode::MESSAGE_TOO_LARGE => (Code::TOO_LARGE, "the record is too large"),
            ErrorCode::REQUEST_TIMED_OUT => (Code::RETRIABLE, "timed out; the outcome is unknown"),
            ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::NOT_ENOUGH_REPLICAS => (Code::RETRIABLE, "the partition's leader is unavailable"),
            ErrorCode::COORDINATOR_NOT_AVAILABLE | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => {
                (Code::RETRIABLE, "the group coordinator is unavailable")
            }
            ErrorCode::REBALANCE_IN_PROGRESS
            | ErrorCode::ILLEGAL_GENERATION
            | ErrorCode::STALE_MEMBER_EPOCH => (Code::RETRIABLE, "the group is rebalancing"),
            ErrorCode::KAFKA_STORAGE_ERROR => (Code::RETRIABLE, "storage is unavailable"),
            ErrorCode::UNKNOWN_MEMBER_ID => (
                Code::ILLEGAL_STATE,
                "the group has members, and this instance is not one of them",
            ),
            ErrorCode::INCONSISTENT_GROUP_PROTOCOL => (
                Code::ILLEGAL_STATE,
                "the group uses an unsupported protocol or assignor",
            ),
            ErrorCode::UNKNOWN_SERVER_ERROR => (Code::KAFKA_ERROR, "internal error"),
            _ if detail.is_empty() => {
                return Code::KAFKA_BAD_REQUEST.with_message(format!("refused with Kafka error {}", error.0));
            }
            _ => (Code::KAFKA_BAD_REQUEST, ""),
        };
        code.with_message(if detail.is_empty() { summary } else { &detail })
    }
}

impl From<mainstem_schema_registry::Error> for Error {
    fn from(error: mainstem_schema_registry::Error) -> Self {
        let code = match error.code.status() {
            403 => Code::FORBIDDEN,
            500.. => Code::RETRIABLE,
            422 => Code::INVALID_SCHEMA,
            _ => Code::SERIALIZATION,
        };
        code.with_message(format!("schema registry: {error}"))
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Code::SERIALIZATION.with_message(error)
    }
}

//! The service's error type. Adapters translate its kind, and pass its message through.

use axum::http::StatusCode;
use front_http_common::Rejection;
use mainstem_admin_api::paging::UnknownSortKey;
use mainstem_auth::{ChangeError, Outcome};
use mainstem_core::budget::ChargeError;
use mainstem_exchanges::Refusal;
use mainstem_queues::QueueError;
use mainstem_queues::operations::OperationError;
use serde::{Deserialize, Serialize};
use wire_amqp::ReplyCode;
use wire_kafka::ErrorCode;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: Kind,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub enum Kind {
    Invalid,
    Forbidden,
    NotFound,
    Conflict,
    /// The resource does not have the expected [version](crate::version).
    Modified,
    TooLarge,
    /// A quota is exhausted, or a destination is full.
    Limit,
    Unavailable,
    /// The request timed out, so its outcome is unknown.
    Timeout,
    /// The change can delete messages, and the request's [guard](crate::DataLossGuard) refuses that. No node call returns this kind.
    DataLoss,
}

impl Kind {
    pub fn with(self, message: impl ToString) -> Error {
        Error {
            kind: self,
            message: message.to_string(),
        }
    }

    pub fn status(self) -> StatusCode {
        match self {
            Self::Invalid => StatusCode::BAD_REQUEST,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Conflict => StatusCode::CONFLICT,
            Self::Modified => StatusCode::PRECONDITION_FAILED,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Limit => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
            Self::DataLoss => StatusCode::PRECONDITION_REQUIRED,
        }
    }
}

impl Error {
    pub(crate) fn not_found(noun: &str, name: &str) -> Self {
        Kind::NotFound.with(format!("{noun} {name:?} not found"))
    }
}

impl ChangeError for Error {
    fn outcome(&self) -> Outcome {
        match self.kind {
            Kind::Forbidden => Outcome::Refused,
            Kind::Timeout => Outcome::Unknown,
            _ => Outcome::Failed,
        }
    }
}

impl From<UnknownSortKey> for Error {
    fn from(error: UnknownSortKey) -> Self {
        Kind::Invalid.with(error)
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self::new(error.kind.status(), error.message)
    }
}

impl From<ChargeError> for Error {
    fn from(error: ChargeError) -> Self {
        match error {
            ChargeError::Exhausted => Kind::Unavailable.with(error),
            ChargeError::TooLarge => Kind::TooLarge.with(error),
        }
    }
}

impl From<mainstem_auth::Denied> for Error {
    fn from(denied: mainstem_auth::Denied) -> Self {
        Kind::Forbidden.with(denied)
    }
}

impl From<mainstem_identity::Error> for Error {
    fn from(error: mainstem_identity::Error) -> Self {
        use mainstem_identity::Error as E;
        let kind = match error {
            E::Denied(_) => Kind::Forbidden,
            E::Invalid(_) => Kind::Invalid,
            E::NotFound(_) => Kind::NotFound,
            E::Conflict(_) => Kind::Conflict,
            E::Modified(_) => Kind::Modified,
            E::Unavailable(_) => Kind::Unavailable,
            E::OutcomeUnknown => Kind::Timeout,
        };
        kind.with(error)
    }
}

impl From<mainstem_queues::permissions::Denied> for Error {
    fn from(denied: mainstem_queues::permissions::Denied) -> Self {
        QueueError::Denied(denied).into()
    }
}

impl From<tokio::time::error::Elapsed> for Error {
    fn from(_: tokio::time::error::Elapsed) -> Self {
        Kind::Timeout.with("request timed out")
    }
}

impl From<front_clients::Error> for Error {
    fn from(error: front_clients::Error) -> Self {
        use front_clients::Kind as K;
        let kind = match error.kind {
            K::Invalid | K::Rejected => Kind::Invalid,
            K::Forbidden => Kind::Forbidden,
            K::NotFound => Kind::NotFound,
            K::Conflict => Kind::Conflict,
            K::Modified => Kind::Modified,
            K::TooLarge => Kind::TooLarge,
            K::Limit => Kind::Limit,
            K::Unavailable => Kind::Unavailable,
            K::Timeout => Kind::Timeout,
        };
        kind.with(error)
    }
}

impl From<mainstem_streams::Error> for Error {
    fn from(error: mainstem_streams::Error) -> Self {
        use mainstem_streams::Error as E;
        match error {
            E::StreamNotFound | E::ConsumerNotFound | E::NoMessageFound | E::SequenceNotFound { .. } => {
                Kind::NotFound.with(error)
            }
            E::StreamNameInUse | E::SubjectsOverlap => Kind::Conflict.with(error),
            E::BadRequest | E::InvalidStream(_) => Kind::Invalid.with(error),
            E::MaximumStreams | E::StorageExceeded | E::MemoryExceeded => Kind::Limit.with(error),
            _ if error == mainstem_streams::version::MODIFIED => Kind::Modified.with(error),
            _ => front_clients::Error::from(error).into(),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Failed(error) => error.into(),
            Refusal::NoExchange(_) => Kind::NotFound.with(refusal),
            Refusal::Inequivalent { .. } | Refusal::InUse(_) | Refusal::HashCollision(_) => {
                Kind::Conflict.with(refusal)
            }
            Refusal::TooMany { .. } => Kind::Limit.with(refusal),
            Refusal::Stale => Kind::Unavailable.with(refusal),
            _ => Kind::Invalid.with(refusal),
        }
    }
}

impl From<QueueError> for Error {
    fn from(error: QueueError) -> Self {
        match error {
            QueueError::Streams(error) => error.into(),
            QueueError::Topology(refusal) => refusal.into(),
            QueueError::Inequivalent(_) => Kind::Conflict.with(error),
            QueueError::InvalidForDefaultType(_) => Kind::Invalid.with(error),
            QueueError::Denied(_) => Kind::Forbidden.with(error),
            QueueError::Disabled => Kind::Unavailable.with(error),
        }
    }
}

impl From<OperationError> for Error {
    fn from(refusal: OperationError) -> Self {
        let kind = match (&refusal.cause, refusal.code) {
            (Some(cause), _) => Self::from((**cause).clone()).kind,
            (_, ReplyCode::NOT_FOUND) => Kind::NotFound,
            (_, ReplyCode::ACCESS_REFUSED) => Kind::Forbidden,
            (_, ReplyCode::PRECONDITION_FAILED | ReplyCode::RESOURCE_LOCKED) => Kind::Conflict,
            (_, ReplyCode::RESOURCE_ERROR | ReplyCode::INTERNAL_ERROR) => Kind::Unavailable,
            _ => Kind::Invalid,
        };
        kind.with(refusal)
    }
}

impl From<mainstem_topics::error::Refused> for Error {
    fn from(refused: mainstem_topics::error::Refused) -> Self {
        let kind = match refused.0 {
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::GROUP_ID_NOT_FOUND => Kind::NotFound,
            ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::GROUP_AUTHORIZATION_FAILED => Kind::Forbidden,
            ErrorCode::TOPIC_ALREADY_EXISTS | ErrorCode::NON_EMPTY_GROUP => Kind::Conflict,
            mainstem_topics::error::MODIFIED => Kind::Modified,
            ErrorCode::MESSAGE_TOO_LARGE => Kind::TooLarge,
            ErrorCode::REQUEST_TIMED_OUT => Kind::Timeout,
            ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::NOT_COORDINATOR
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::KAFKA_STORAGE_ERROR => Kind::Unavailable,
            _ => Kind::Invalid,
        };
        kind.with(mainstem_topics::error::describe(refused))
    }
}

impl From<ErrorCode> for Error {
    fn from(code: ErrorCode) -> Self {
        let reason = match code {
            ErrorCode::GROUP_ID_NOT_FOUND => "group not found",
            ErrorCode::GROUP_AUTHORIZATION_FAILED => "permission denied",
            ErrorCode::NON_EMPTY_GROUP => "the group has members: stop its consumers first",
            ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE => {
                "the group coordinator is unavailable"
            }
            _ => "",
        };
        (code, reason.to_owned()).into()
    }
}

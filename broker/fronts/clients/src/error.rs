//! A common error type for all four protocols.

use mainstem_core::SubscribeError;
use mainstem_core::auth::AuthError;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: Kind,
    pub message: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Invalid,
    Forbidden,
    NotFound,
    /// The request conflicts with existing state.
    Conflict,
    /// The resource does not have the expected version.
    Modified,
    TooLarge,
    /// A destination will never accept the message.
    Rejected,
    /// A quota is exhausted, or a destination is full.
    Limit,
    Unavailable,
    Timeout,
}

impl Kind {
    pub fn with_message(self, message: impl ToString) -> Error {
        Error {
            kind: self,
            message: message.to_string(),
        }
    }
}

impl Error {
    /// Whether a retry may succeed. Some destinations may already have the message.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, Kind::Limit | Kind::Unavailable | Kind::Timeout)
    }

    /// A frontend sent something that its client cannot read.
    pub(crate) fn malformed(reason: impl std::fmt::Display) -> Self {
        Kind::Unavailable.with_message(format!("unexpected response from the broker: {reason}"))
    }
}

impl From<tokio::time::error::Elapsed> for Error {
    fn from(_: tokio::time::error::Elapsed) -> Self {
        Kind::Timeout.with_message("no response in time; the operation may still take effect")
    }
}

impl From<tokio::sync::oneshot::error::RecvError> for Error {
    fn from(_: tokio::sync::oneshot::error::RecvError) -> Self {
        Kind::Unavailable.with_message("the operation was interrupted; its outcome is unknown")
    }
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Self {
        Kind::Forbidden.with_message(error)
    }
}

impl From<SubscribeError> for Error {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::BadSubject => Kind::Invalid.with_message("invalid subject"),
            SubscribeError::Forbidden => Kind::Forbidden.with_message("permission denied to subscribe"),
            SubscribeError::AccountLimit => {
                Kind::Limit.with_message("subscription limit reached (auth.accounts[].max_subscriptions)")
            }
            SubscribeError::GroupLimit => Kind::Limit.with_message("the subject has too many queue groups"),
        }
    }
}

impl From<mainstem_streams::Error> for Error {
    fn from(error: mainstem_streams::Error) -> Self {
        use mainstem_streams::Error as E;
        let kind = match error {
            E::MessageTooLarge
            | E::HeaderTooLarge
            | E::StoreFailed(mainstem_streams::error::StoreRefusal::TooLarge) => Kind::TooLarge,
            E::StoreFailed(_)
            | E::AccountResourcesExceeded
            | E::InsufficientResources
            | E::TooManyRequests => Kind::Limit,
            E::StreamSealed | E::AccountDisabled | E::SchemaViolation => Kind::Rejected,
            E::OutcomeUnknown => Kind::Timeout,
            _ => Kind::Unavailable,
        };
        kind.with_message(error)
    }
}

//! The errors of a change to the directory.

use mainstem_auth::{ChangeError, Denied, Outcome};

use crate::acl::AclError;
use crate::rabbitmq::PermissionError;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The request is malformed, or asks for something that cannot be enforced.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// The name is taken, the resource is in use, or it belongs to the configuration.
    #[error("{0}")]
    Conflict(String),
    /// The resource does not have the version that the actor expects.
    #[error("{0}")]
    Modified(String),
    /// Nothing was changed, and a later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("the outcome is unknown: check whether the change took effect")]
    OutcomeUnknown,
}

impl ChangeError for Error {
    fn outcome(&self) -> Outcome {
        match self {
            Self::Denied(_) => Outcome::Refused,
            Self::OutcomeUnknown => Outcome::Unknown,
            _ => Outcome::Failed,
        }
    }
}

impl From<mainstem_streams::Error> for Error {
    fn from(error: mainstem_streams::Error) -> Self {
        match error {
            mainstem_streams::Error::OutcomeUnknown => Self::OutcomeUnknown,
            mainstem_streams::Error::NotAvailable => {
                Self::Unavailable("the metadata group has no quorum".to_owned())
            }
            error => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<AclError> for Error {
    fn from(error: AclError) -> Self {
        Self::Invalid(error.to_string())
    }
}

impl From<PermissionError> for Error {
    fn from(error: PermissionError) -> Self {
        Self::Invalid(error.to_string())
    }
}

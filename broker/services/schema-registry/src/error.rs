//! Errors, with Confluent's codes.

use mainstem_streams::Error as StreamError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Forbidden = 40301,
    SubjectNotFound = 40401,
    VersionNotFound = 40402,
    SchemaNotFound = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    NoSubjectConfig = 40408,
    NoSubjectMode = 40409,
    Incompatible = 40901,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidCompatibility = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    IdMismatch = 42207,
    InvalidSubject = 42208,
    TooLarge = 42209,
    InvalidRuleSet = 42210,
    ContextNotEmpty = 42211,
    Store = 50001,
    /// A write may or may not have taken effect.
    Timeout = 50002,
    Forwarding = 50003,
    NoLeader = 50004,
}

impl Code {
    pub fn number(self) -> u32 {
        self as u32
    }

    /// The HTTP status.
    pub fn status(self) -> u16 {
        (self.number() / 100) as u16
    }

    pub fn with_message(self, message: impl Into<String>) -> Error {
        Error {
            code: self,
            message: message.into(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub code: Code,
    pub message: String,
}

impl Error {
    pub(crate) fn no_subject(subject: &str) -> Self {
        Code::SubjectNotFound.with_message(format!("Subject '{subject}' not found."))
    }

    pub(crate) fn no_version(version: u32) -> Self {
        Code::VersionNotFound.with_message(format!("Version {version} not found."))
    }

    pub(crate) fn no_schema() -> Self {
        Code::SchemaNotFound.with_message("Schema not found")
    }
}

impl From<mainstem_schema::Error> for Error {
    fn from(error: mainstem_schema::Error) -> Self {
        match error {
            mainstem_schema::Error::TooLarge => Code::TooLarge,
            _ => Code::InvalidSchema,
        }
        .with_message(error.to_string())
    }
}

impl From<StreamError> for Error {
    fn from(error: StreamError) -> Self {
        match error {
            StreamError::AccountDisabled => Code::Forbidden,
            StreamError::MessageTooLarge => Code::TooLarge,
            StreamError::NotAvailable | StreamError::Moving | StreamError::StreamNotFound => Code::NoLeader,
            StreamError::OutcomeUnknown | StreamError::TooManyRequests => Code::Timeout,
            _ => Code::Store,
        }
        .with_message(format!("Schema store: {error}"))
    }
}

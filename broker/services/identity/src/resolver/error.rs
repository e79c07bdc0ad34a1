//! The reasons why the resolver refuses a request, a file or a peer's record.

use std::io;

use mainstem_auth::AccountJwtError;

/// Why a pushed or fetched JWT, or a deletion, is refused. The text is sent to the requester.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error(transparent)]
    Jwt(#[from] nats_jwt::Error),
    #[error(transparent)]
    Account(#[from] AccountJwtError),
    #[error("subject does not match jwt content")]
    WrongSubject,
    #[error("it is issued in the future: check the clocks")]
    IssuedInFuture,
    #[error("delete must be enabled in server config")]
    DeletionDisabled,
    #[error("not self signed")]
    NotSelfSigned,
    #[error("not trusted")]
    Untrusted,
    #[error("malformed request")]
    Malformed,
    #[error("not allowed to delete system account")]
    SystemAccount,
    #[error("the stored JWT of {0} is newer")]
    Outdated(String),
    #[error("{0} was deleted later: edit the account to issue a new JWT")]
    DeletedLater(String),
    #[error("jwt store is full")]
    StoreFull,
    #[error("cannot save {key}: {error}")]
    Save { key: String, error: io::Error },
}

/// Why a file in the resolver's directory is ignored.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error("its name is not an account's public key")]
    InvalidName,
    #[error("it is not a regular file")]
    NotAFile,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("it does not hold a time")]
    InvalidTombstone,
    #[error(transparent)]
    Jwt(#[from] AccountJwtError),
    #[error("it holds the JWT of account {0}")]
    WrongAccount(String),
}

/// Why an account record from a peer is ignored.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerRecordError {
    #[error("malformed")]
    Malformed,
    #[error("{key}: {error}")]
    Jwt { key: String, error: AccountJwtError },
}

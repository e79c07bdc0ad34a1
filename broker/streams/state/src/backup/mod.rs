//! Backup archives: their encoding and verification, without I/O.
//!
//! An archive has a [`Header`], the directory's rows, a manifest of its streams, and then each stream as the commands that would
//! move it to another group.

mod framing;
mod strip;
mod subjects;
#[cfg(test)]
mod tests;
mod verify;

pub use framing::{Encoder, Kind};
pub use mainstem_rpc::backup::Header;
pub use strip::WithoutDirectory;
pub use subjects::may_export;
pub use verify::{Item, MAX_DIRECTORY_BYTES, Verifier};

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("not a Mainstem archive (to copy streams from nats-server, use `mainstem migrate nats`)")]
    Foreign,
    #[error("the archive is damaged: {0}")]
    Damaged(&'static str),
    #[error("the archive has format version {0}: use a newer release")]
    TooNew(u32),
    #[error("permission denied: the stream holds a denied subject")]
    Denied,
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Streams(#[from] crate::Error),
}

impl BackupError {
    pub fn failed(reason: impl Into<String>) -> Self {
        Self::Failed(reason.into())
    }
}

impl From<mainstem_storage::StorageError> for BackupError {
    fn from(error: mainstem_storage::StorageError) -> Self {
        Self::Failed(error.to_string())
    }
}

fn ensure(condition: bool, damage: &'static str) -> Result<(), BackupError> {
    condition.then_some(()).ok_or(BackupError::Damaged(damage))
}

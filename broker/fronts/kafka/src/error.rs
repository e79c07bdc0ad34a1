//! Why a connection ends, and what streams have to say in Kafka's codes.

use std::io;

use mainstem_streams::Error;
use mainstem_streams::error::WriterRefusal;
use wire_kafka::{ErrorCode, Malformed};

/// Why a connection ends. Kafka has no word for any of it: clients see the connection close, and the log says why.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Ended {
    #[error("closed by the client")]
    Closed,
    #[error("connection error: {0}")]
    Broken(#[from] io::Error),
    #[error("write timed out (kafka.write_deadline)")]
    Slow,
    #[error("idle connection timed out (kafka.idle_timeout)")]
    Idle,
    #[error("authentication timed out (kafka.connect_timeout)")]
    LoginTimeout,
    #[error("request of {length} bytes exceeds the limit of {max_bytes} (see kafka.max_request)")]
    TooLong { length: usize, max_bytes: usize },
    #[error("malformed request: {0}")]
    Malformed(#[from] Malformed),
    #[error("unsupported request: API key {key}, version {version}")]
    Unknown { key: i16, version: i16 },
    #[error("unexpected {0} request before authentication")]
    NoLogin(&'static str),
    #[error("authentication error")]
    Refused,
    #[error("user was deleted or its credentials changed")]
    UserGone,
    #[error("connection limit reached (kafka.max_connections or the account's max_connections)")]
    TooMany,
    #[error("streams are no longer available")]
    NoStreams,
    #[error("server is shutting down")]
    Stopping,
}

impl Ended {
    /// Something that an operator wants to hear of.
    pub(crate) fn is_trouble(&self) -> bool {
        !matches!(
            self,
            Self::Closed | Self::Broken(_) | Self::Idle | Self::Stopping | Self::UserGone
        )
    }
}

/// Why something is not done, as clients are told. The text may be empty.
pub(crate) type Refused = (ErrorCode, String);

pub(crate) fn refused(error: Error) -> Refused {
    (code(&error), error.to_string())
}

/// What became of a write or a read, as clients are told. They try again where the code says that this may help.
pub(crate) fn code(error: &Error) -> ErrorCode {
    match error {
        Error::StreamNotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Error::NotAvailable | Error::Moving | Error::NodeGone | Error::NodeRolledBack => {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
        Error::OutcomeUnknown | Error::TooManyRequests => ErrorCode::REQUEST_TIMED_OUT,
        Error::MessageTooLarge | Error::HeaderTooLarge => ErrorCode::MESSAGE_TOO_LARGE,
        Error::StreamNameInUse => ErrorCode::TOPIC_ALREADY_EXISTS,
        Error::NoSuitablePeers | Error::ReplicasNotSupported | Error::ReplicasNegative => {
            ErrorCode::INVALID_REPLICATION_FACTOR
        }
        Error::InvalidStream(_) | Error::MaxStreamBytesExceeded | Error::MaxBytesRequired => {
            ErrorCode::INVALID_CONFIG
        }
        Error::StoreBroken(_) | Error::InsufficientResources => ErrorCode::KAFKA_STORAGE_ERROR,
        Error::Writer(WriterRefusal::Fenced) => ErrorCode::INVALID_PRODUCER_EPOCH,
        Error::Writer(WriterRefusal::OutOfOrder) => ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER,
        Error::Writer(WriterRefusal::NoTransaction) => ErrorCode::INVALID_TXN_STATE,
        Error::StreamSealed
        | Error::Writer(WriterRefusal::TooMuch)
        | Error::StoreFailed(_)
        | Error::AccountResourcesExceeded
        | Error::MaximumStreams
        | Error::StorageExceeded
        | Error::MemoryExceeded => ErrorCode::POLICY_VIOLATION,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// The same, as those are told who ask a coordinator.
pub(crate) fn of_coordinator(error: &Error) -> ErrorCode {
    match error {
        // Another node has stored something since.
        Error::WrongLastSequence { .. } | Error::NotAvailable | Error::StreamNotFound | Error::Moving => {
            ErrorCode::NOT_COORDINATOR
        }
        Error::OutcomeUnknown | Error::TooManyRequests => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        error => code(error),
    }
}

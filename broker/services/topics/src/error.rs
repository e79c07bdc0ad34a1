//! Stream errors as Kafka error codes.

use mainstem_streams::Error;
use mainstem_streams::error::WriterRefusal;
use wire_kafka::ErrorCode;

/// A Kafka error code and message for the client. The message may be empty.
pub type Refused = (ErrorCode, String);

/// The topic does not have the expected version. This is Kafka's `INVALID_UPDATE_VERSION`.
pub const MODIFIED: ErrorCode = ErrorCode(95);

/// Describes a refusal for clients that do not know Kafka's error codes.
pub fn describe((code, reason): Refused) -> String {
    match code {
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION => "topic or partition not found".into(),
        _ if !reason.is_empty() => reason,
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => "permission denied".into(),
        ErrorCode::LEADER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER => {
            "the partition has no leader".into()
        }
        ErrorCode::KAFKA_STORAGE_ERROR => "the partition's disk or tiered storage is unavailable".into(),
        _ => format!("Kafka error {}", code.0),
    }
}

/// A refusal that needs no message.
pub fn plain(error: ErrorCode) -> Refused {
    (error, String::new())
}

/// Splits an outcome into the error fields of a response.
pub fn error_fields(outcome: Result<(), Refused>) -> (ErrorCode, Option<String>) {
    let (error, reason) = outcome.err().unwrap_or_default();
    (error, (!reason.is_empty()).then_some(reason))
}

pub(crate) fn refused(error: Error) -> Refused {
    (kafka_code(&error), error.to_string())
}

/// Maps the error of a read or write to a Kafka code. Clients retry if the code is retriable.
pub(crate) fn kafka_code(error: &Error) -> ErrorCode {
    match error {
        Error::StreamNotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
        Error::NotAvailable | Error::Moving | Error::NodeGone | Error::NodeRolledBack => {
            ErrorCode::NOT_LEADER_OR_FOLLOWER
        }
        Error::OutcomeUnknown | Error::TooManyRequests | Error::Api { status: 503, .. } => {
            ErrorCode::REQUEST_TIMED_OUT
        }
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
        | Error::AccountDisabled
        | Error::Writer(WriterRefusal::TooMuch)
        | Error::StoreFailed(_)
        | Error::AccountResourcesExceeded
        | Error::MaximumStreams
        | Error::StorageExceeded
        | Error::MemoryExceeded => ErrorCode::POLICY_VIOLATION,
        _ if *error == mainstem_streams::version::MODIFIED => MODIFIED,
        _ => ErrorCode::UNKNOWN_SERVER_ERROR,
    }
}

/// Like [`kafka_code`], for requests to a group or transaction coordinator.
pub(crate) fn coordinator_code(error: &Error) -> ErrorCode {
    match error {
        // A sequence conflict means that another node has written as the coordinator.
        Error::WrongLastSequence { .. } | Error::NotAvailable | Error::StreamNotFound | Error::Moving => {
            ErrorCode::NOT_COORDINATOR
        }
        Error::OutcomeUnknown | Error::TooManyRequests => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        error => kafka_code(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_operation_is_retriable() {
        let interrupted = Error::api(503, 10204, "reset was interrupted");
        assert_eq!(kafka_code(&interrupted), ErrorCode::REQUEST_TIMED_OUT);
    }
}

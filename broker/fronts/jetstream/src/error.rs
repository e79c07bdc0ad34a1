//! API errors in nats-server's format: an HTTP-like code, the `err_code` that clients match on, and a description.

use std::fmt::Display;

use mainstem_streams::{Error, NodeError};
use serde::Serialize;

/// The `error` object of an API response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ApiError {
    pub(crate) code: u16,
    pub(crate) err_code: u16,
    pub(crate) description: String,
}

/// Code of errors that get no response, because the operation may still take effect.
const NO_RESPONSE: u16 = 0;

/// nats-server's `err_code` for "temporarily unavailable".
const UNAVAILABLE: u16 = 10008;

impl ApiError {
    /// Whether the error is sent to the client.
    pub(crate) fn should_respond(&self) -> bool {
        self.code != NO_RESPONSE
    }

    /// Whether the service is temporarily unavailable. The request had no effect.
    pub(crate) fn is_unavailable(&self) -> bool {
        self.err_code == UNAVAILABLE
    }

    pub(crate) fn new(code: u16, err_code: u16, description: impl Into<String>) -> Self {
        Self {
            code,
            err_code,
            description: description.into(),
        }
    }

    pub(crate) fn invalid_json(reason: impl Display) -> Self {
        Self::new(400, 10025, format!("invalid JSON: {reason}"))
    }

    /// The stream configuration is inconsistent or uses an unsupported feature.
    pub(crate) fn invalid_stream(reason: impl Into<String>) -> Self {
        Self::new(500, 10052, reason)
    }

    /// The consumer configuration uses an unsupported feature.
    pub(crate) fn unsupported_consumer_config(reason: impl Into<String>) -> Self {
        Self::new(500, 10012, reason)
    }

    pub(crate) fn bad_request() -> Self {
        Self::from(&Error::BadRequest)
    }

    pub(crate) fn denied() -> Self {
        Self::new(403, 10003, "permission denied")
    }

    pub(crate) fn payload_not_empty() -> Self {
        Self::new(400, 10038, "expected an empty request payload")
    }

    pub(crate) fn not_enabled_for_account() -> Self {
        Self::new(503, 10039, "JetStream not enabled for account")
    }

    pub(crate) fn required_api_level() -> Self {
        Self::new(412, 10185, "JetStream minimum api level required")
    }

    pub(crate) fn stream_mismatch() -> Self {
        Self::new(400, 10056, "stream name in subject does not match request")
    }

    pub(crate) fn stream_name_with_separator() -> Self {
        Self::new(400, 10128, "Stream name can not contain path separators")
    }

    pub(crate) fn consumer_name_with_separator() -> Self {
        Self::new(400, 10127, "Consumer name can not contain path separators")
    }

    pub(crate) fn durable_not_set() -> Self {
        let description = "consumer expected to be durable but a durable name was not set";
        Self::new(400, 10018, description)
    }

    pub(crate) fn durable_mismatch() -> Self {
        let description = "consumer name in subject does not match durable name in request";
        Self::new(400, 10017, description)
    }

    pub(crate) fn ephemeral_with_durable() -> Self {
        let description = "consumer expected to be ephemeral but a durable name was set in request";
        Self::new(400, 10020, description)
    }

    pub(crate) fn filters_in_subject() -> Self {
        let description = "consumer with multiple subject filters cannot use subject based API";
        Self::new(400, 10137, description)
    }

    pub(crate) fn filter_mismatch() -> Self {
        let description = "Consumer create request did not match filtered subject from create subject";
        Self::new(400, 10131, description)
    }

    pub(crate) fn cluster_required() -> Self {
        Self::new(503, 10010, "JetStream clustering support required")
    }

    /// Converts the error of a node administration request.
    pub(crate) fn from_node_error(error: NodeError) -> Self {
        match error {
            NodeError::Failed(error) => error.into(),
            NodeError::Unknown(_) | NodeError::Removed(_) => {
                Self::new(400, 10044, "server is not a member of the cluster")
            }
            NodeError::NotMember => Self::new(400, 10040, error.to_string()),
            NodeError::NoSubstitute => Self::new(503, 10075, error.to_string()),
            NodeError::NoOtherNode => Self::no_peers(error.to_string()),
            // nats-server has no codes for these: it removes a node even if data is lost.
            NodeError::Ambiguous(_)
            | NodeError::Unreachable(_)
            | NodeError::Reachable(_)
            | NodeError::Stuck(..)
            | NodeError::Quorum(..)
            | NodeError::Lost(..) => Self::new(400, 10003, error.to_string()),
        }
    }

    /// Error for a request that needs another node to take over, when none can.
    pub(crate) fn no_peers(reason: impl Into<String>) -> Self {
        Self::new(400, 10005, reason)
    }

    pub(crate) fn replicas_not_supported() -> Self {
        Self::from(&Error::ReplicasNotSupported)
    }

    /// The message uses a feature that the stream does not enable.
    pub(crate) fn feature_disabled(feature: MessageFeature) -> Self {
        match feature {
            MessageFeature::Counter => Self::new(400, 10168, "message counters is disabled"),
            MessageFeature::FastBatch => Self::new(400, 10205, "batch publish is disabled"),
            MessageFeature::Batch => Self::new(400, 10174, "atomic publish is disabled"),
        }
    }
}

/// A feature that a message requests through its headers or reply subject, and that a stream must enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageFeature {
    Counter,
    Batch,
    FastBatch,
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        Self::from(&error)
    }
}

impl From<&Error> for ApiError {
    fn from(error: &Error) -> Self {
        let (code, err_code) = codes(error);
        let description = match error {
            Error::ConsumerMetadataTooLong { max } => {
                format!("consumer metadata exceeds maximum size of {}KB", max / 1024)
            }
            Error::ConsumerInactiveThresholdExceeded { limit_ns } => {
                let limit = std::time::Duration::from_nanos(u64::try_from(*limit_ns).unwrap_or(0));
                let limit = mainstem_text::duration::format(limit);
                format!("consumer inactive threshold exceeds system limit of {limit}")
            }
            other => other.to_string(),
        };
        Self::new(code, err_code, description)
    }
}

/// nats-server's status code and `err_code` for an error.
fn codes(error: &Error) -> (u16, u16) {
    match error {
        Error::Api { status, code, .. } => (*status, *code),
        Error::InvalidStream(_) => (500, 10052),
        Error::LimitsViolateConsumers(_) => (500, 10069),
        Error::Pedantic(_) => (400, 10157),
        Error::ReplicasNegative => (400, 10133),
        Error::ReplicasNotSupported => (500, 10074),
        Error::NoSuitablePeers => (400, 10005),
        Error::MaxBytesRequired => (400, 10113),
        Error::MaxStreamBytesExceeded => (400, 10122),
        Error::StreamNameInUse => (400, 10058),
        Error::StreamNotFound => (404, 10059),
        Error::SubjectsOverlap => (400, 10065),
        Error::MaximumStreams => (400, 10027),
        Error::StorageExceeded => (500, 10047),
        Error::MemoryExceeded => (500, 10028),
        Error::InsufficientResources => (503, 10023),
        Error::AccountResourcesExceeded => (400, 10002),
        Error::AccountDisabled => (503, 10039),
        Error::NotAvailable | Error::Moving | Error::NodeGone | Error::NodeRolledBack => (503, UNAVAILABLE),
        Error::OutcomeUnknown => (NO_RESPONSE, 0),
        Error::StreamSealed => (400, 10109),
        Error::MessageTooLarge => (400, 10054),
        Error::HeaderTooLarge => (400, 10097),
        Error::SchemaViolation => (400, 10003),
        Error::Counter(refusal) => (400, 10169 + *refusal as u16),
        Error::StreamMismatch => (400, 10060),
        Error::WrongLastSequence { .. } => (400, 10071),
        Error::WrongLastMsgId { .. } => (400, 10070),
        Error::ExpectedSubjectSeqMissing => (400, 10193),
        Error::RollupFailed(_) => (500, 10111),
        Error::StoreFailed(_) | Error::StoreBroken(_) => (503, 10077),
        Error::TooManyRequests => (429, 10167),
        Error::DeleteFailed(_) => (500, 10057),
        Error::SequenceNotFound { .. } => (400, 10043),
        Error::NoMessageFound => (404, 10037),
        Error::PurgeFailed(_) => (500, 10110),
        Error::BadRequest | Error::Writer(_) => (400, 10003),
        Error::TooManySubjects => (500, 10117),
        Error::ConsumerNotFound => (404, 10014),
        Error::ConsumerAlreadyExists => (400, 10148),
        Error::ConsumerDoesNotExist => (400, 10149),
        Error::ConsumerNameInUse => (400, 10013),
        Error::ConsumerCreate(_) => (500, 10012),
        Error::MaximumConsumers => (400, 10026),
        Error::ConsumerExistingActive => (400, 10105),
        Error::ConsumerNameTooLong { .. } => (400, 10102),
        Error::ConsumerDescriptionTooLong { .. } => (400, 10107),
        Error::ConsumerMetadataTooLong { .. } => (400, 10135),
        Error::ConsumerReplicasExceedStream => (400, 10126),
        Error::ConsumerReplicasShouldMatchStream => (400, 10134),
        Error::ConsumerBackoffNegative => (400, 10184),
        Error::ConsumerAckWaitNegative => (400, 10183),
        Error::ConsumerMaxDeliverBackoff => (400, 10116),
        Error::ConsumerDeliverToWildcards => (400, 10079),
        Error::ConsumerInvalidDeliverSubject => (400, 10112),
        Error::ConsumerDeliverCycle => (400, 10081),
        Error::ConsumerPushMaxWaiting => (400, 10080),
        Error::ConsumerMaxAckPendingNeedsAcks => (400, 10082),
        Error::ConsumerSmallHeartbeat => (400, 10083),
        Error::ConsumerPullRequiresAck => (400, 10084),
        Error::ConsumerPullWithRateLimit => (400, 10086),
        Error::ConsumerHeartbeatRequiresPush => (400, 10088),
        Error::ConsumerFlowControlRequiresPush => (400, 10089),
        Error::ConsumerMaxExpiresTooSmall => (400, 10115),
        Error::ConsumerMaxBatchExceeded { .. } => (400, 10125),
        Error::ConsumerMaxAckPendingExceeded { .. } => (400, 10121),
        Error::ConsumerInactiveThresholdExceeded { .. } => (400, 10153),
        Error::ConsumerDuplicateFilters => (400, 10136),
        Error::ConsumerEmptyFilter => (400, 10139),
        Error::ConsumerOverlappingFilters => (400, 10138),
        Error::ConsumerFilterNotSubset => (400, 10093),
        Error::ConsumerInvalidPolicy(_) => (400, 10094),
        Error::ConsumerInvalidSampling(_) => (400, 10095),
        Error::ConsumerFlowControlNeedsHeartbeats => (400, 10108),
        Error::ConsumerDurableAndNameDiffer => (400, 10132),
        Error::WorkQueueRequiresExplicitAck => (400, 10098),
        Error::WorkQueueConsumerNotDeliverAll => (400, 10101),
        Error::WorkQueueMultipleUnfiltered => (400, 10099),
        Error::WorkQueueConsumerNotUnique => (400, 10100),
    }
}

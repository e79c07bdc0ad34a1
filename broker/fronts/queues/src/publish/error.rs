//! The reasons for refusing a publish.

use mainstem_queues::QueueError;
use mainstem_queues::operations::{OperationError, QueueRequester, from_topology_refusal};
use mainstem_queues::permissions::Denied;
use wire_amqp::ReplyCode;

#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    #[error("queues are unavailable")]
    Unavailable,
    #[error("permission denied: {0}")]
    Denied(#[from] Denied),
    #[error("cannot publish to internal exchange '{0}'")]
    InternalExchange(Box<str>),
    #[error(transparent)]
    Exchange(#[from] mainstem_exchanges::Refusal),
    /// The queue in which a delayed message waits cannot be created.
    #[error(transparent)]
    Delay(QueueError),
    /// The cluster could not confirm which destinations exist.
    #[error(transparent)]
    Lookup(#[from] mainstem_streams::Error),
    #[error(transparent)]
    Other(#[from] OperationError),
}

impl PublishError {
    /// Returns RabbitMQ's code and text for the error.
    pub fn into_operation_error(self, requester: &QueueRequester) -> OperationError {
        let vhost = &requester.vhost;
        match self {
            Self::Unavailable => OperationError::queues_disabled(),
            Self::Denied(denied) => OperationError::denied(&denied, vhost, &requester.principal),
            Self::InternalExchange(_) => {
                OperationError::new(ReplyCode::ACCESS_REFUSED, format!("{self} in vhost '{vhost}'"))
            }
            Self::Exchange(refusal) => from_topology_refusal(&refusal, vhost),
            Self::Delay(error) => requester.to_operation_error(&error, "amq.delay"),
            Self::Lookup(error) => OperationError::new(
                ReplyCode::RESOURCE_ERROR,
                format!("cannot route the message: {error}"),
            ),
            Self::Other(error) => error,
        }
    }
}

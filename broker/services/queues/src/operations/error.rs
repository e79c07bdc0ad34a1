//! Failed operations, with RabbitMQ's reply codes and texts. AMQP clients and operators see the same ones.

use mainstem_core::auth::Principal;
use mainstem_streams::error::Error;
use wire_amqp::ReplyCode;

use crate::arguments::{Inequivalent, Value};
use crate::permissions::Denied;

/// A failed operation on a queue or an exchange.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code} - {text}")]
pub struct OperationError {
    pub code: ReplyCode,
    pub text: String,
    /// The underlying error, where the code alone does not distinguish a bad request from an unavailable queue.
    pub cause: Option<Box<Error>>,
}

impl OperationError {
    pub fn new(code: ReplyCode, text: impl Into<String>) -> Self {
        Self {
            code,
            text: text.into(),
            cause: None,
        }
    }

    pub fn precondition(text: impl Into<String>) -> Self {
        Self::new(ReplyCode::PRECONDITION_FAILED, text)
    }

    /// Whether a declaration differs from the queue or exchange that exists.
    pub fn is_inequivalent(&self) -> bool {
        self.code == ReplyCode::PRECONDITION_FAILED && self.text.starts_with("inequivalent arg")
    }

    pub fn denied(denied: &Denied, vhost: &str, principal: &Principal) -> Self {
        let user = principal.user().unwrap_or("guest");
        Self::new(
            ReplyCode::ACCESS_REFUSED,
            format!("{denied} in vhost '{vhost}' refused for user '{user}'"),
        )
    }

    pub fn queue_not_found(queue: &str, vhost: &str) -> Self {
        Self::new(
            ReplyCode::NOT_FOUND,
            format!("no queue '{queue}' in vhost '{vhost}'"),
        )
    }

    pub fn queues_disabled() -> Self {
        Self::new(
            ReplyCode::RESOURCE_ERROR,
            "queues are unavailable: streams are disabled (streams.enabled)",
        )
    }

    pub(super) fn locked(queue: &str, vhost: &str) -> Self {
        let text = format!(
            "cannot obtain exclusive access to locked queue '{queue}' in vhost '{vhost}'. It could be originally declared on \
             another connection or the exclusive property value does not match that of the original declaration."
        );
        Self::new(ReplyCode::RESOURCE_LOCKED, text)
    }

    /// Converts a stream error from an operation on a queue.
    pub fn from_queue_error(error: &Error, queue: &str, vhost: &str) -> Self {
        match error {
            Error::StreamNotFound => Self::queue_not_found(queue, vhost),
            error => Self {
                cause: Some(Box::new(error.clone())),
                ..Self::precondition(format!(
                    "queue '{queue}' in vhost '{vhost}' is unavailable: {error}"
                ))
            },
        }
    }
}

pub(super) fn inequivalent(differs: &Inequivalent, vhost: &str) -> OperationError {
    let describe = |value: &Option<Value>| match value {
        Some(value) => format!("the value '{value}'"),
        None => "none".to_owned(),
    };
    OperationError::precondition(format!(
        "inequivalent arg '{}' for queue '{}' in vhost '{vhost}': received {} but current is {}",
        differs.name,
        differs.queue,
        describe(&differs.received),
        describe(&differs.current)
    ))
}

/// Converts a topology error to RabbitMQ's code and text.
pub fn from_topology_refusal(refusal: &mainstem_exchanges::Refusal, vhost: &str) -> OperationError {
    use mainstem_exchanges::Refusal as TopologyRefusal;
    match refusal {
        TopologyRefusal::NoExchange(name) => {
            let text = format!("no exchange '{name}' in vhost '{vhost}'");
            OperationError::new(ReplyCode::NOT_FOUND, text)
        }
        TopologyRefusal::InUse(name) => {
            OperationError::precondition(format!("exchange '{name}' in vhost '{vhost}' in use"))
        }
        TopologyRefusal::Reserved(name) => {
            let text = format!("exchange name '{name}' contains reserved prefix 'amq.*'");
            OperationError::new(ReplyCode::ACCESS_REFUSED, text)
        }
        TopologyRefusal::Failed(_) | TopologyRefusal::Stale => {
            OperationError::new(ReplyCode::RESOURCE_ERROR, refusal.to_string())
        }
        refusal => OperationError::precondition(refusal.to_string()),
    }
}

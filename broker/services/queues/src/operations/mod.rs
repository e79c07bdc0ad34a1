//! Finding, declaring, purging and deleting queues with RabbitMQ's rules, for AMQP clients and operators.

mod error;

use std::sync::Arc;
use std::time::Duration;

use mainstem_core::auth::Principal;
use mainstem_exchanges::Topology;
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_amqp::ReplyCode;

use self::error::inequivalent;
pub use self::error::{OperationError, from_topology_refusal};
use crate::counts::Counts;
use crate::lifetime::Lifetime;
use crate::ownership::is_owner_connected;
use crate::permissions::{self, Denied};
use crate::queues::{Backend, QueueDeclaration, QueueError};

/// Number and interval of the checks while a closed connection's exclusive queue is being deleted.
const MAX_POLLS: usize = 40;
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// The identity under which a queue operation runs.
#[derive(Clone)]
pub struct QueueRequester {
    pub principal: Principal,
    pub vhost: Box<str>,
    /// The owner ID of the client's exclusive queues.
    pub owner: Box<str>,
}

impl QueueRequester {
    /// Creates the requester for an operator, who owns no exclusive queue.
    pub fn operator(principal: &Principal) -> Self {
        Self {
            principal: principal.clone(),
            vhost: "/".into(),
            owner: "".into(),
        }
    }

    pub fn account(&self) -> &str {
        &self.principal.account().name
    }

    /// Runs a permission check before the operation: as in RabbitMQ, a missing permission is reported before a missing queue.
    pub fn check_permission(
        &self,
        rule: impl FnOnce(&Principal) -> Result<(), Denied>,
    ) -> Result<(), OperationError> {
        rule(&self.principal).map_err(|denied| OperationError::denied(&denied, &self.vhost, &self.principal))
    }

    /// The reply to a failed operation on `name`.
    pub fn to_operation_error(&self, error: &QueueError, name: &str) -> OperationError {
        match error {
            QueueError::Streams(error) => OperationError::from_queue_error(error, name, &self.vhost),
            QueueError::Inequivalent(differs) => inequivalent(differs, &self.vhost),
            QueueError::InvalidForDefaultType(_) => OperationError::precondition(error.to_string()),
            QueueError::Denied(denied) => OperationError::denied(denied, &self.vhost, &self.principal),
            QueueError::Topology(refusal) => from_topology_refusal(refusal, &self.vhost),
            QueueError::Disabled => OperationError::new(ReplyCode::RESOURCE_ERROR, error.to_string()),
        }
    }

    /// Returns the stream of an existing queue that is not exclusive to another connection. The stream has its consumer.
    pub async fn find(&self, store: &Backend, queue: &str) -> Result<StreamRef, OperationError> {
        self.get(store, &QueueDeclaration::named(queue)).await
    }

    /// The error for an operation that would remove messages from a stream queue.
    pub fn unsupported_by_stream_queue(&self, operation: &str, queue: &str) -> OperationError {
        let text = format!(
            "{operation} not supported by stream queue '{queue}' in vhost '{}'",
            self.vhost
        );
        OperationError::new(ReplyCode::NOT_IMPLEMENTED, text)
    }

    async fn get(
        &self,
        store: &Backend,
        declaration: &QueueDeclaration,
    ) -> Result<StreamRef, OperationError> {
        for _ in 0..MAX_POLLS {
            let found = store.queues.resolve_queue(&self.principal, declaration).await;
            let found = found.map_err(|error| self.to_operation_error(&error, &declaration.name))?;
            match store.queues.lifetime_of(&found).owner {
                Some(owner) if owner == self.owner => return Ok(found),
                Some(owner) if is_owner_connected(self.principal.account(), &owner) => break,
                // The queue's owner has disconnected, so it is being deleted.
                Some(_) => tokio::time::sleep(POLL_INTERVAL).await,
                None => return Ok(found),
            }
        }
        Err(OperationError::locked(&declaration.name, &self.vhost))
    }
}

/// This node's copy of an account's exchanges and bindings.
pub async fn topology(store: &Backend, account: &str) -> Result<Arc<Topology>, OperationError> {
    store.queues.topology(account).await.map_err(|error| {
        let text = match error {
            QueueError::Disabled => error.to_string(),
            _ => format!("exchanges are unavailable: {error}"),
        };
        OperationError::new(ReplyCode::RESOURCE_ERROR, text)
    })
}

/// A queue's message and consumer counts, including this client's pending publishes.
pub async fn counts(store: &Backend, stream: &StreamRef) -> Result<Counts, Error> {
    store
        .streams
        .publishing()
        .await_prior_publishes(stream.account(), stream.name())
        .await;
    store.queues.counts(stream).await
}

/// Creates the declared queue, or checks that the existing one is equivalent.
#[crate::boxed]
pub async fn declare_queue(
    requester: &QueueRequester,
    store: &Backend,
    declaration: &QueueDeclaration,
) -> Result<StreamRef, OperationError> {
    let stream = requester.get(store, declaration).await?;
    if declaration.create_if_missing {
        let current = store.queues.lifetime_of(&stream);
        check_equivalent(
            &declaration.name,
            &requester.vhost,
            &declaration.lifetime,
            &current,
        )?;
    }
    Ok(stream)
}

/// Checks that an existing queue's owner, durability and auto-delete flag match the declaration.
fn check_equivalent(
    queue: &str,
    vhost: &str,
    declared: &Lifetime,
    current: &Lifetime,
) -> Result<(), OperationError> {
    if declared.owner != current.owner {
        return Err(OperationError::locked(queue, vhost));
    }
    let differs = |property, declared: bool, current: bool| {
        if declared == current {
            Ok(())
        } else {
            Err(OperationError::precondition(format!(
                "inequivalent arg '{property}' for queue '{queue}' in vhost '{vhost}': received '{declared}' but current is '{current}'"
            )))
        }
    };
    differs("durable", !declared.is_transient, !current.is_transient)?;
    differs("auto_delete", declared.is_auto_delete, current.is_auto_delete)
}

/// Deletes a queue, optionally only if it is unused or empty. Returns its number of ready messages.
#[crate::boxed]
pub async fn delete_queue(
    requester: &QueueRequester,
    store: &Backend,
    name: &str,
    (if_unused, if_empty): (bool, bool),
) -> Result<u64, OperationError> {
    let declaration = QueueDeclaration::named(name);
    requester.check_permission(|principal| permissions::delete_queue(principal, &declaration))?;
    let stream = match requester.find(store, name).await {
        // Deleting a missing queue succeeds.
        Err(refusal) if refusal.code == ReplyCode::NOT_FOUND => return Ok(0),
        found => found?,
    };
    let refused = |error: Error| OperationError::from_queue_error(&error, name, &requester.vhost);
    let counts = counts(store, &stream).await.map_err(refused)?;
    let queue = format!("queue '{name}' in vhost '{}'", requester.vhost);
    if if_unused && counts.readers > 0 {
        return Err(OperationError::precondition(format!("{queue} in use")));
    }
    if if_empty && counts.ready > 0 {
        return Err(OperationError::precondition(format!("{queue} is not empty")));
    }
    let deleted = store
        .queues
        .delete(&requester.principal, &declaration, &stream)
        .await;
    deleted.map_err(|error| requester.to_operation_error(&error, name))?;
    Ok(counts.ready)
}

/// Removes a queue's ready messages, and returns their number.
#[crate::boxed]
pub async fn purge_queue(
    requester: &QueueRequester,
    store: &Backend,
    name: &str,
) -> Result<u64, OperationError> {
    let stream = requester.find(store, name).await?;
    if store.queues.is_stream_queue(&stream) {
        return Err(requester.unsupported_by_stream_queue("queue.purge", name));
    }
    store
        .streams
        .publishing()
        .await_prior_publishes(stream.account(), stream.name())
        .await;
    let purged = store.queues.purge(&requester.principal, &stream).await;
    purged.map_err(|error| requester.to_operation_error(&error, name))
}

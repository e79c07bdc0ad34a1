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
pub use self::error::{OperationError, refused};
use crate::counts::Counts;
use crate::life::Life;
use crate::ownership::is_owner_there;
use crate::permissions::{self, Denied};
use crate::queues::{Backend, QueueError, Wish};

/// Number and interval of the checks while a closed connection's exclusive queue is being deleted.
const LOOKS: usize = 40;
const PAUSE: Duration = Duration::from_millis(25);

/// The identity under which a queue operation runs.
#[derive(Clone)]
pub struct Asker {
    pub principal: Principal,
    pub vhost: Box<str>,
    /// The owner ID of the client's exclusive queues.
    pub owner: Box<str>,
}

impl Asker {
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

    /// Applies a rule early: as in RabbitMQ, a missing permission is reported before a missing queue.
    pub fn check(&self, rule: impl FnOnce(&Principal) -> Result<(), Denied>) -> Result<(), OperationError> {
        rule(&self.principal).map_err(|denied| OperationError::denied(&denied, &self.vhost, &self.principal))
    }

    /// The reply to a failed operation on `name`.
    pub fn refusal(&self, error: &QueueError, name: &str) -> OperationError {
        match error {
            QueueError::Streams(error) => OperationError::of_queue(error, name, &self.vhost),
            QueueError::Inequivalent(differs) => inequivalent(differs, &self.vhost),
            QueueError::Denied(denied) => OperationError::denied(denied, &self.vhost, &self.principal),
            QueueError::Topology(refusal) => refused(refusal, &self.vhost),
            QueueError::Disabled => OperationError::new(ReplyCode::RESOURCE_ERROR, error.to_string()),
        }
    }

    /// Returns the stream of an existing queue that is not exclusive to another connection. The stream has its consumer.
    pub async fn find(&self, store: &Backend, queue: &str) -> Result<StreamRef, OperationError> {
        self.get(store, &Wish::named(queue)).await
    }

    /// The error for an operation that would remove messages from a stream queue.
    pub fn not_of_logs(&self, what: &str, queue: &str) -> OperationError {
        let text = format!(
            "{what} not supported by stream queue '{queue}' in vhost '{}'",
            self.vhost
        );
        OperationError::new(ReplyCode::NOT_IMPLEMENTED, text)
    }

    async fn get(&self, store: &Backend, wish: &Wish) -> Result<StreamRef, OperationError> {
        for _ in 0..LOOKS {
            let found = store.queues.queue(&self.principal, wish).await;
            let found = found.map_err(|error| self.refusal(&error, &wish.name))?;
            match store.queues.life_of(&found).owner {
                Some(owner) if owner == self.owner => return Ok(found),
                Some(owner) if is_owner_there(self.principal.account(), &owner) => break,
                // Its owner has disconnected, so the queue is being deleted.
                Some(_) => tokio::time::sleep(PAUSE).await,
                None => return Ok(found),
            }
        }
        Err(OperationError::locked(&wish.name, &self.vhost))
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
    store.streams.settle(stream.account(), stream.name()).await;
    store.queues.counts(stream).await
}

/// Creates the declared queue, or checks that the existing one is equivalent.
pub async fn declare_queue(asker: &Asker, store: &Backend, wish: &Wish) -> Result<StreamRef, OperationError> {
    let stream = asker.get(store, wish).await?;
    if wish.is_made {
        let has = store.queues.life_of(&stream);
        is_equal(&wish.name, &asker.vhost, &wish.life, &has)?;
    }
    Ok(stream)
}

/// Checks that an existing queue's owner, durability and auto-delete flag match the declaration.
fn is_equal(queue: &str, vhost: &str, wanted: &Life, has: &Life) -> Result<(), OperationError> {
    if wanted.owner != has.owner {
        return Err(OperationError::locked(queue, vhost));
    }
    let differs = |what, wanted: bool, has: bool| match wanted == has {
        true => Ok(()),
        false => Err(OperationError::precondition(format!(
            "inequivalent arg '{what}' for queue '{queue}' in vhost '{vhost}': received '{wanted}' but current is '{has}'"
        ))),
    };
    differs("durable", !wanted.is_transient, !has.is_transient)?;
    differs("auto_delete", wanted.is_auto_delete, has.is_auto_delete)
}

/// Deletes a queue, optionally only if it is unused or empty. Returns its number of ready messages.
pub async fn delete_queue(
    asker: &Asker,
    store: &Backend,
    name: &str,
    (if_unused, if_empty): (bool, bool),
) -> Result<u64, OperationError> {
    let wish = Wish::named(name);
    asker.check(|who| permissions::delete_queue(who, &wish))?;
    let stream = match asker.find(store, name).await {
        // Deleting a missing queue succeeds.
        Err(refusal) if refusal.code == ReplyCode::NOT_FOUND => return Ok(0),
        found => found?,
    };
    let refused = |error: Error| OperationError::of_queue(&error, name, &asker.vhost);
    let counts = counts(store, &stream).await.map_err(refused)?;
    let queue = format!("queue '{name}' in vhost '{}'", asker.vhost);
    if if_unused && counts.readers > 0 {
        return Err(OperationError::precondition(format!("{queue} in use")));
    }
    if if_empty && counts.ready > 0 {
        return Err(OperationError::precondition(format!("{queue} is not empty")));
    }
    let deleted = store.queues.delete(&asker.principal, &wish, &stream).await;
    deleted.map_err(|error| asker.refusal(&error, name))?;
    Ok(counts.ready)
}

/// Removes a queue's ready messages, and returns their number.
pub async fn purge_queue(asker: &Asker, store: &Backend, name: &str) -> Result<u64, OperationError> {
    let stream = asker.find(store, name).await?;
    if store.queues.is_log(&stream) {
        return Err(asker.not_of_logs("queue.purge", name));
    }
    store.streams.settle(stream.account(), stream.name()).await;
    let purged = store.queues.purge(&asker.principal, &stream).await;
    purged.map_err(|error| asker.refusal(&error, name))
}

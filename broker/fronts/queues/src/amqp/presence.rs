//! Makes the owners of exclusive queues, and exclusive consumers, visible to all nodes.
//!
//! Each subscribes to a subject that is never published to, so that the cluster's interest shows whether it is connected.

use std::rc::Rc;

use mainstem_core::account::Account;
use mainstem_core::{Conn, Worker};
use mainstem_queues::operations::OperationError;
use mainstem_queues::{Backend, stream_name_of, subject_of};
use wire_amqp::ReplyCode;

/// The subject that a queue's exclusive consumer [announces](announce).
pub fn exclusive_consumer_subject(queue: &str) -> String {
    format!("$AMQP.sole.{}", subject_of(queue))
}

/// Whether the queue has an exclusive consumer.
pub fn has_exclusive_consumer(account: &Account, queue: &str) -> bool {
    account.has_named_interest(exclusive_consumer_subject(queue).as_bytes())
}

/// Subscribes the connection to a marker subject under the subscription `id`, unless that exists.
pub fn announce(worker: &Worker, conn: &Rc<Conn>, subject: &str, id: &[u8]) -> Result<(), OperationError> {
    if conn.subscription(id).is_some() {
        return Ok(());
    }
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, id);
    subscribed.map_err(|error| {
        let text = format!("failed to create a subscription for the connection: {error:?}");
        OperationError::new(ReplyCode::RESOURCE_ERROR, text)
    })
}

/// The names of the queues that are deleted with a connection.
#[derive(Default)]
pub struct ExclusiveQueues(Vec<Box<str>>);

impl ExclusiveQueues {
    pub fn insert(&mut self, store: &Backend, account: &str, name: &str) {
        if self.0.iter().any(|known| **known == *name) {
            return;
        }
        // Queues may have been auto-deleted or have expired. Pruning only a full list amortizes the cost.
        if self.0.len() == self.0.capacity() {
            self.0
                .retain(|name| store.streams.find(account, &stream_name_of(name)).is_ok());
        }
        self.0.push(name.into());
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|known| **known != *name);
    }

    /// Starts deleting the queues, because the connection of their `owner` has closed.
    pub fn delete_all(&self, store: &Backend, account: &str, owner: &str) {
        for name in &self.0 {
            store.on_owner_disconnected(account, name, owner);
        }
    }
}

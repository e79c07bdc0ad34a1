//! The clients that a temporary queue depends on: the owner of an exclusive queue, and the consumers of an auto-delete queue.

use mainstem_core::account::Account;
use mainstem_streams::{StreamRef, Streams};

use crate::cleanup::keepalive_subject;
use crate::commands::QueueCommand;
use crate::lifetime::owner_subject;
use crate::queues::{Backend, CONSUMER, Queues};

/// Consumer metadata that is present while a transient auto-delete queue has consumers. If they are lost with their nodes, it
/// tells the queue from one that still awaits its first consumer.
pub(crate) const CONSUMED_KEY: &str = "mainstem.queue.consumed";
/// The argument of [`QueueCommand::CreateConsumer`] that sets [`CONSUMED_KEY`].
pub(crate) const CONSUMED: &str = "consumed";

/// Whether the connection that owns an exclusive queue is still open.
pub(crate) fn is_owner_connected(account: &Account, owner: &str) -> bool {
    account.has_named_interest(owner_subject(owner).as_bytes())
}

/// Whether [`CONSUMED_KEY`] is set, according to this node's replica.
pub(crate) fn is_marked_consumed(streams: &Streams, queue: &StreamRef) -> bool {
    let consumer = streams
        .consumers()
        .config(queue.account(), queue.name(), CONSUMER);
    consumer.is_some_and(|config| config.metadata.contains_key(CONSUMED_KEY))
}

impl Backend {
    /// Undoes [`Queues::record_consumer`] for a consumer that did not start. The leader takes it for a declaration, which clears
    /// the mark unless the queue has other consumers.
    pub fn on_consumer_refused(&self, queue: &StreamRef) {
        if !self.queues.lifetime_of(queue).ends_with_lost_consumers() {
            return;
        }
        let queues = self.queues.clone();
        let queue = queue.clone();
        self.runtime.spawn(async move {
            let arguments = [&b"declared"[..]];
            if let Err(error) = queues
                .call_with(&queue, QueueCommand::CreateConsumer, &arguments)
                .await
            {
                tracing::warn!("failed to record that a consumer of {queue:?} was refused: {error}");
            }
        });
    }
}

impl Queues {
    /// Whether an auto-delete queue has a consumer on a reachable node.
    pub(crate) fn has_live_consumer(&self, queue: &StreamRef) -> bool {
        let account = self.suspensions.node.accounts.get_or_create(queue.account());
        account.has_named_interest(keepalive_subject(queue).as_bytes())
    }

    /// Call it before a consumer starts, so that a transient auto-delete queue is deleted even if this node fails.
    #[crate::boxed]
    pub async fn record_consumer(&self, queue: &StreamRef) {
        if !self.lifetime_of(queue).ends_with_lost_consumers() {
            return;
        }
        let arguments = [CONSUMED.as_bytes()];
        if let Err(error) = self
            .call_with(queue, QueueCommand::CreateConsumer, &arguments)
            .await
        {
            tracing::debug!("failed to record a consumer of {queue:?}; its leader will retry: {error}");
        }
    }
}

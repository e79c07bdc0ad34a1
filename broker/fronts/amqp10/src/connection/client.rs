//! The state of an open connection.

use std::collections::BTreeMap;

use front_queues::amqp::presence::ExclusiveQueues;
use front_queues::consumers::Readers;
use front_queues::publish::{Pending, RouteCache};
use mainstem_core::auth::Connected;

use super::Context;
use crate::consume::QueueReader;
use crate::publish::outcomes::Operation;
use crate::publish::transfers::PartialDelivery;
use crate::session::{LinkId, Session};
use crate::transactions::Transactions;

/// Maximum number of a connection's operations that may await an outcome; `MAX_PENDING_BYTES` limits their approximate total
/// size. At either limit, the broker stops reading the socket. Link credit keeps a single publisher below `MAX_PENDING`.
const MAX_PENDING: usize = 16_384;
const MAX_PENDING_BYTES: usize = 16 << 20;

pub(crate) struct Client {
    pub(crate) principal: Connected,
    /// The virtual host name that the client used for its account.
    pub(crate) vhost: Box<str>,
    /// The client's container ID. Together with a link name, it identifies a durable subscription.
    pub(crate) container_id: Box<str>,
    /// Maximum size of a frame from the client: the `max-frame-size` that the broker announced in `open`.
    pub(crate) offered_frame_bytes: usize,
    /// Negotiated maximum frame size. Like `max_channel`, it is the lower of the client's and the broker's limits.
    pub(crate) max_frame_bytes: usize,
    pub(crate) max_channel: u16,
    pub(crate) sessions: BTreeMap<u16, Session>,
    /// The queue readers of all links, by connection-wide reader number.
    pub(crate) readers: Readers<QueueReader>,
    /// Whether a frame from the client has changed the queue readers' demand, so the readers must update their pull requests.
    pub(crate) needs_pump: bool,
    pub(crate) partial_deliveries: BTreeMap<LinkId, PartialDelivery>,
    pub(crate) pending: Pending<Operation>,
    pub(crate) transactions: Transactions,
    pub(crate) routes: RouteCache,
    pub(crate) exclusive_queues: ExclusiveQueues,
}

impl Client {
    pub(crate) fn has_too_many_pending(&self) -> bool {
        self.pending.len() >= MAX_PENDING || self.pending.bytes() >= MAX_PENDING_BYTES
    }

    /// Returns the total size of the connection's partially received messages and open transactions.
    pub(crate) fn buffered_bytes(&self) -> usize {
        let partial = self
            .partial_deliveries
            .values()
            .map(|delivery| delivery.payload.len());
        partial.sum::<usize>() + self.transactions.bytes()
    }

    /// Requeues the unsettled messages of a closed connection, and starts deleting its exclusive queues.
    pub(super) fn release(mut self, cx: Context<'_>) {
        let Ok(store) = cx.store() else { return };
        for reader in self.readers.values_mut() {
            reader.queue.close(&store, false);
            cx.front()
                .state
                .recent_requeues
                .record(&store, reader.queue.stream());
        }
        let account = &self.principal.account().name;
        self.exclusive_queues
            .delete_all(&store, account, &cx.front().owner(cx.conn));
    }
}

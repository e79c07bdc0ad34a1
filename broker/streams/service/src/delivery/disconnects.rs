//! Tracks when a node last dropped its clients, by stopping, failing or leaving service.
//!
//! A JetStream delivery is not tied to a client, so if it is lost with the client's node, the engine sees only an ack timeout.
//! The time of the last disconnect tells the engine which timeouts may not be a client's failure.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mainstem_transport::{Service, Transport};

use crate::Consumers;
use crate::instants::SteadyTime;

/// Time for which deliveries may still go to a disconnected client, until its subscriptions are withdrawn on all nodes.
const WITHDRAWAL_NS: u64 = 1_000_000_000;

#[derive(Debug, Default)]
pub(crate) struct Disconnects {
    /// Deliveries that were made before this monotonic time may have been lost.
    lost_until_ns: AtomicU64,
}

impl Disconnects {
    pub(super) fn may_have_lost(&self, delivered_at: SteadyTime) -> bool {
        delivered_at.as_ns() < self.lost_until_ns.load(Ordering::Relaxed)
    }
}

impl Consumers<'_> {
    /// Records that this node or a peer has dropped clients. Deliveries that are unacknowledged now do not count towards the
    /// delivery limit if they time out.
    pub fn on_clients_dropped(self) {
        let until = self.streams.clock().steady() + WITHDRAWAL_NS;
        let disconnects = self.streams.registry.disconnects();
        disconnects
            .lost_until_ns
            .fetch_max(until.as_ns(), Ordering::Relaxed);
    }
}

/// Makes all peers call [`Consumers::on_clients_dropped`]. A node of format version 7 ignores the message.
pub fn announce_dropped_clients(transport: &Transport) {
    for peer in transport.peers() {
        // An unreachable peer has seen this node disconnect, which has the same effect.
        let _ = transport.send(peer.id, Service::Ask, Bytes::new());
    }
}

//! Sends clients to other nodes while this node's disk is full: its replicas fall behind, so it cannot serve
//! reads or load routes.

use std::sync::Weak;

use mainstem_raft::Eligibility;
use tokio::time::sleep;

use super::{CONTROL_INTERVAL, Controller};
use crate::Streams;

/// Consecutive checks before a node with a full disk disconnects its clients. Replicas tend to fill and recover together, and a
/// peer's disk-full notice may be late.
const GRACE_CHECKS: u32 = 5;

impl Controller {
    fn is_full(&self, node: u64) -> bool {
        self.eligibility(node) == Eligibility::Full
    }

    /// Whether other nodes with space are a majority, and one of them is in service. If not, clients are no better off elsewhere,
    /// and must be able to consume and purge here.
    fn can_others_serve(&self) -> bool {
        let nodes = self.nodes();
        let others = || nodes.keys().copied().filter(|id| *id != self.node_id());
        let with_space = others().filter(|id| self.is_reachable(*id) && !self.is_full(*id));
        with_space.count() > nodes.len() / 2 && others().any(|id| self.may_lead(id))
    }

    /// Keeps this node out of service whenever the others can serve its clients. It never returns.
    async fn defer_to_others(&self) {
        let mut checks = 0_u32;
        loop {
            checks = if self.can_others_serve() {
                checks.saturating_add(1)
            } else {
                0
            };
            self.set_full(checks > GRACE_CHECKS);
            sleep(CONTROL_INTERVAL).await;
        }
    }
}

/// Waits until this node has space, and its replicas have caught up.
async fn until_recovered(service: &Streams) {
    let is_full = || service.controller.is_full(service.cluster().node_id());
    while is_full() {
        sleep(CONTROL_INTERVAL).await;
        if !is_full() {
            // Catching up may fill the disk again, so the loop checks once more.
            service.wait_until_caught_up().await;
        }
    }
}

/// Releases this node's clients each time that its disk fills, until it has recovered.
pub(super) async fn release_clients_while_full(streams: Weak<Streams>) {
    while let Some(ineligible) = streams.upgrade().map(|service| service.groups.until_ineligible()) {
        ineligible.await;
        let Some(service) = streams.upgrade() else { return };
        tokio::select! {
            biased;
            () = until_recovered(&service) => {}
            () = service.controller.defer_to_others() => {}
        }
        service.controller.set_full(false);
        drop(service);
        // Avoid a busy loop: a node in maintenance stays ineligible to lead, so the wait above returns at once.
        sleep(CONTROL_INTERVAL).await;
    }
}

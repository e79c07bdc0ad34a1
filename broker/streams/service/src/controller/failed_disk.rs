//! Sends clients to other nodes while this node's disk is full or stalled: its replicas fall behind, so it cannot serve reads or
//! load routes.

use std::sync::Weak;

use mainstem_raft::Eligibility;
use tokio::time::sleep;

use super::service_state::ServiceState;
use super::{CONTROL_INTERVAL, Controller};
use crate::Streams;

/// Consecutive checks before a node with a failed disk disconnects its clients. Replicas tend to fail and recover together, and a
/// peer's notice may be late.
const GRACE_CHECKS: u32 = 5;

impl Controller {
    /// Starts to release this node's clients whenever its disk fails. Call it outside the runtime of the streams, whose threads a
    /// stalled apply can hold.
    pub fn release_clients_on_failure(&self) {
        if self.peers.is_some() {
            let task = tokio::spawn(release_clients_while_failed(Weak::clone(&self.service)));
            self.tasks.lock().push(task);
        }
    }

    /// Returns the service state for a node's failure, if it has one.
    fn failure(&self, node: u64) -> Option<ServiceState> {
        match self.eligibility(node) {
            Eligibility::Full => Some(ServiceState::Full),
            Eligibility::Stalled => Some(ServiceState::Stalled),
            Eligibility::Eligible | Eligibility::InMaintenance => None,
        }
    }

    /// Whether other healthy nodes are a majority, and one of them is in service. If not, clients are no better off elsewhere,
    /// and must be able to consume and purge here.
    fn can_others_serve(&self) -> bool {
        let nodes = self.nodes();
        let others = || nodes.keys().copied().filter(|id| *id != self.node_id());
        let healthy = others().filter(|id| self.is_reachable(*id) && self.failure(*id).is_none());
        healthy.count() > nodes.len() / 2 && others().any(|id| self.may_lead(id))
    }

    /// Keeps this node out of service whenever the others can serve its clients. It never returns.
    async fn defer_to_others(&self) {
        let mut checks = 0_u32;
        let mut failure = None;
        let mut is_out = false;
        loop {
            checks = if self.can_others_serve() {
                checks.saturating_add(1)
            } else {
                0
            };
            failure = self.failure(self.node_id()).or(failure);
            // A peer whose disk hangs too may not have noticed it yet.
            let may_leave = failure == Some(ServiceState::Full)
                || (self.is_stalled() && self.have_working_majority(self.nodes().into_keys()));
            is_out = checks > GRACE_CHECKS && (is_out || may_leave);
            self.set_failure(failure.filter(|_| is_out));
            sleep(CONTROL_INTERVAL).await;
        }
    }
}

/// Waits until this node's disk works and has space, and its replicas have caught up.
async fn until_recovered(service: &Streams) {
    let has_failed = || service.controller.failure(service.cluster().node_id()).is_some();
    while has_failed() {
        sleep(CONTROL_INTERVAL).await;
        if !has_failed() {
            // Catching up may fill the disk again, so the loop checks once more.
            service.wait_until_caught_up().await;
        }
    }
}

/// Releases this node's clients each time that its disk fails, until it has recovered.
async fn release_clients_while_failed(streams: Weak<Streams>) {
    while let Some(ineligible) = streams.upgrade().map(|service| service.groups.until_ineligible()) {
        ineligible.await;
        let Some(service) = streams.upgrade() else { return };
        tokio::select! {
            biased;
            () = until_recovered(&service) => {}
            () = service.controller.defer_to_others() => {}
        }
        service.controller.set_failure(None);
        drop(service);
        // Avoid a busy loop: a node in maintenance stays ineligible to lead, so the wait above returns at once.
        sleep(CONTROL_INTERVAL).await;
    }
}

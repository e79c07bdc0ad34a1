//! Whether this node serves clients, and how it learns that it was removed from the cluster.

use tokio::sync::watch;

use super::Controller;
use super::replace::is_same_host;
use crate::error::Error;
use crate::meta::{NodeRecord, NodeState};
use crate::peers::PeerResponse;

/// Whether this node serves clients. In any state but `InService`, the server reports that it is not ready, disconnects its
/// clients and refuses new ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceState {
    #[default]
    InService,
    /// The node's disk is full, or it is catching up after that, while a majority of nodes has space. Kafka
    /// clients stay connected.
    Full,
    /// The node's disk or one of its Raft groups has stalled, or it is catching up after that, while most nodes are healthy.
    Stalled,
    /// An operator took the node out of service, until that is ended or the node restarts.
    Maintenance,
    /// The node was removed from the cluster. This is final.
    Removed,
}

impl Controller {
    /// Watches this node's service state.
    pub fn service_state(&self) -> watch::Receiver<ServiceState> {
        self.service_state.subscribe()
    }

    /// Takes this node out of service for maintenance, or puts it back in service. Has no effect on a removed node.
    pub fn set_maintenance(&self, on: bool) {
        self.set_service_state(if on {
            ServiceState::Maintenance
        } else {
            ServiceState::InService
        });
    }

    /// Takes this node out of service because its disk is full or stalled, or puts it back. Maintenance and removal take
    /// precedence.
    pub(super) fn set_failure(&self, failure: Option<ServiceState>) {
        let new = failure.unwrap_or_default();
        self.service_state.send_if_modified(|state| {
            let is_due = *state != new && !matches!(state, ServiceState::Maintenance | ServiceState::Removed);
            if is_due {
                *state = new;
            }
            is_due
        });
    }

    /// Whether this node knows that it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.service_state.borrow() == ServiceState::Removed
    }

    /// Takes this node out of service for good, because the cluster has removed it.
    pub fn mark_removed(&self) {
        if self.set_service_state(ServiceState::Removed) {
            tracing::error!(
                "this node was removed from the cluster: to rejoin, start it with a new data directory \
                 (`data_dir`); the current one is kept"
            );
        }
    }

    /// Sets the service state, unless the node was removed. Returns whether the state changed.
    fn set_service_state(&self, new: ServiceState) -> bool {
        self.service_state.send_if_modified(|state| {
            let is_due = *state != new && *state != ServiceState::Removed;
            if is_due {
                *state = new;
            }
            is_due
        })
    }

    /// Whether this node's own metadata says that it is about to be removed.
    pub(super) fn is_leaving(&self) -> bool {
        self.meta.with_members(|members| members.state(self.node_id())) == NodeState::Leaving
    }

    /// On the metadata leader, returns the error for a removed node's join request. If the node has come back in place of its own
    /// replacement, its data directory is merely stale, and the node may rejoin with an empty directory.
    pub(super) fn refuse_removed(&self, node: &NodeRecord) -> Option<Error> {
        self.meta.with_members(|members| {
            if members.state(node.id) != NodeState::Gone {
                return None;
            }
            let mut same_host = members.nodes().filter(|other| is_same_host(other, node));
            Some(if same_host.any(|other| !self.is_reachable(other.id)) {
                Error::NodeRolledBack
            } else {
                Error::NodeGone
            })
        })
    }

    /// Acts on the response to this node's join request.
    pub(super) fn on_join_response(&self, response: &PeerResponse<u64>) {
        let state = self.meta.with_members(|members| members.state(self.node_id()));
        if *response == PeerResponse::Refused(Error::NodeRolledBack) {
            tracing::warn!(
                "this node was replaced while it ran with another data directory, and no stream depends on this one"
            );
            self.is_rolled_back.send_replace(true);
        } else if *response == PeerResponse::Refused(Error::NodeGone) || state == NodeState::Gone {
            self.mark_removed();
        }
    }

    /// Whether `node` is the local node or a connected peer.
    pub(super) fn is_reachable(&self, node: u64) -> bool {
        let peers = self.peers.as_ref();
        peers.is_none_or(|peers| node == peers.node_id() || peers.is_connected(node))
    }
}

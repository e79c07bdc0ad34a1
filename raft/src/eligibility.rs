//! Tracks whether a node should lead. A node that is full, stalled or in maintenance votes and replicates if it can, but lets
//! others win elections.
//!
//! Such a node is never barred from leading: it may have the longest log, or the other nodes may be no better off.
//!
//! A node in maintenance tells its peers with a one-way message on the heartbeat stream: `[version][in maintenance u8]`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use mainstem_storage::{GroupId, LogStore};
use mainstem_transport::Service;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::codec::{get_bool, get_version, versioned_buffer};
use crate::disk_full::NOTICE_TTL;
use crate::groups::Groups;
use crate::network::Network;
use crate::stalled_node::{self, DiskState};
use crate::types::NodeId;

/// Size of the maintenance notice. Receivers use the size to distinguish it from the other notices.
const NOTICE_BYTES: usize = 2;
/// Time for which a node that should not lead sits out an election. The others get about three attempts.
const HEAD_START: Duration = Duration::from_secs(2);
/// A pre-vote after this long without one belongs to a new election. Openraft repeats a pre-vote within 2.1 s.
const ELECTION_GAP: Duration = Duration::from_secs(3);

/// How well a node is suited to lead, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Eligibility {
    Eligible,
    /// The node can lead, but an operator has put it in maintenance.
    InMaintenance,
    /// The node's store is full or read-only, so as a leader it would refuse publishes.
    Full,
    /// The node's log writes, or the applies of one of its groups, are overdue.
    Stalled,
}

/// The reasons for which a node should not lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Condition {
    is_full: bool,
    is_stalled: bool,
    is_in_maintenance: bool,
}

impl Condition {
    fn eligibility(self) -> Eligibility {
        // A full disk can block writes too, and is the more exact reason.
        if self.is_full {
            Eligibility::Full
        } else if self.is_stalled {
            Eligibility::Stalled
        } else if self.is_in_maintenance {
            Eligibility::InMaintenance
        } else {
            Eligibility::Eligible
        }
    }
}

/// What this node knows about its own eligibility, and about its peers' maintenance.
#[derive(Default)]
pub struct Candidacy {
    own: watch::Sender<Condition>,
    /// Arrival time of the latest notice of each peer in maintenance.
    peers_in_maintenance: Mutex<BTreeMap<NodeId, Instant>>,
    /// The times of the first and the latest pre-vote in each election that this node should not win.
    elections: Mutex<BTreeMap<GroupId, (Instant, Instant)>>,
}

impl Candidacy {
    pub fn is_stalled(&self) -> bool {
        self.own.borrow().is_stalled
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        self.own
            .send_if_modified(|own| std::mem::replace(&mut own.is_stalled, is_stalled) != is_stalled);
    }

    /// Whether to withhold the pre-vote that is due, so that another node is elected.
    pub fn sits_out(&self, group: GroupId) -> bool {
        if self.own.borrow().eligibility() == Eligibility::Eligible {
            return false;
        }
        let now = Instant::now();
        let mut elections = self.elections.lock();
        elections.retain(|_, (_, latest)| now - *latest < ELECTION_GAP);
        let (first, latest) = elections.entry(group).or_insert((now, now));
        *latest = now;
        now - *first < HEAD_START
    }
}

impl Network {
    /// Checks whether this node's store is full, and resends any disk-full or maintenance notice to the peers.
    pub fn announce_eligibility(self: &Arc<Self>, log: &dyn LogStore) {
        let is_full = log.is_full().is_some();
        let own = &self.candidacy.own;
        own.send_if_modified(|own| std::mem::replace(&mut own.is_full, is_full) != is_full);
        self.announce_if_full(log);
        if own.borrow().is_in_maintenance {
            self.announce_maintenance();
        }
        // Without writes, a slow disk would seem to have recovered.
        if self.candidacy.is_stalled() {
            self.probe_disk();
        }
    }

    fn announce_maintenance(&self) {
        // Hold the read lock while sending, so that the last notice sent has the current state.
        let own = self.candidacy.own.borrow();
        let mut notice = versioned_buffer(NOTICE_BYTES);
        notice.put_u8(u8::from(own.is_in_maintenance));
        let notice = notice.freeze();
        for peer in self.transport.peers() {
            // Ignore a send error: a maintenance notice is repeated, and expires on the peer once maintenance has ended.
            let _ = self.transport.send(peer.id, Service::Beat, notice.clone());
        }
    }

    /// Records a peer's notice.
    pub fn on_notice(self: &Arc<Self>, peer: NodeId, mut notice: &[u8]) {
        if notice.len() == stalled_node::NOTICE_BYTES {
            return self.on_disk_notice(peer, notice);
        }
        if notice.len() != NOTICE_BYTES {
            return self.full_peers.on_notice(peer, notice);
        }
        let mut peers = self.candidacy.peers_in_maintenance.lock();
        peers.retain(|id, at| *id != peer && at.elapsed() < NOTICE_TTL);
        match get_version(&mut notice).and_then(|()| get_bool(&mut notice)) {
            Ok(is_in_maintenance) => peers.extend(is_in_maintenance.then(|| (peer, Instant::now()))),
            Err(error) => tracing::warn!(peer, %error, "cannot decode a maintenance notice"),
        }
    }

    fn condition(&self, node: NodeId) -> Condition {
        if node == self.transport.node_id() {
            return *self.candidacy.own.borrow();
        }
        let noticed_at = self.candidacy.peers_in_maintenance.lock().get(&node).copied();
        Condition {
            is_full: self.full_peers.spare_bytes(node).is_some(),
            is_stalled: self.peer_disks.state(node) == Some(DiskState::Stalled),
            is_in_maintenance: noticed_at.is_some_and(|at| at.elapsed() < NOTICE_TTL),
        }
    }

    pub fn eligibility(&self, node: NodeId) -> Eligibility {
        self.condition(node).eligibility()
    }
}

impl Groups {
    /// Returns the eligibility of this node or a peer. A peer that is not heard from counts as eligible.
    pub fn eligibility(&self, node: NodeId) -> Eligibility {
        let network = self.network.as_ref();
        network.map_or(Eligibility::Eligible, |network| network.eligibility(node))
    }

    /// Whether this node or a connected peer is in maintenance.
    pub fn is_in_maintenance(&self, node: NodeId) -> bool {
        let network = self.network.as_ref();
        network.is_some_and(|network| network.condition(node).is_in_maintenance)
    }

    /// Begins or ends this node's maintenance, which a restart ends too. The caller transfers the groups that it leads.
    pub fn set_maintenance(&self, is_on: bool) {
        if let Some(network) = &self.network {
            let own = &network.candidacy.own;
            own.send_modify(|own| own.is_in_maintenance = is_on);
            network.announce_maintenance();
        }
    }

    /// Resolves as soon as this node is full, stalled or in maintenance. The future does not keep the Raft groups alive.
    pub fn until_ineligible(&self) -> impl Future<Output = ()> + Send + use<> {
        let own = self
            .network
            .as_ref()
            .map(|network| network.candidacy.own.subscribe());
        async move {
            let is_ineligible = |own: &Condition| own.eligibility() != Eligibility::Eligible;
            if let Some(mut own) = own
                && own.wait_for(is_ineligible).await.is_ok()
            {
                return;
            }
            std::future::pending().await
        }
    }
}

//! A stalled node, whose writes or applies the [watchdog](crate::watchdog) has found overdue, and the disks of its peers.
//!
//! An election needs a majority that stores its votes in time. If all disks are slow, a leadership transfer therefore turns a slow
//! group into one without a leader. So a stalled node tells its peers every second. Each of them then tests its own disk with a
//! synced write, and announces a quick one.
//!
//! Both notices are one-way messages on the heartbeat stream, from format 8 on: `[version][is stalled u8][0]`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BufMut;
use mainstem_storage::Durability;
use mainstem_transport::Service;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::codec::{get_bool, get_version, versioned_buffer};
use crate::disk_full::NOTICE_TTL;
use crate::groups::Groups;
use crate::network::Network;
use crate::types::NodeId;

/// Size of the notices. Receivers use the size to distinguish them from the other notices.
pub const NOTICE_BYTES: usize = 3;
const FIRST_FORMAT_WITH_NOTICES: u32 = 8;
/// The longest write with which a node's vote still arrives in time.
const MAX_PROBE_LATENCY: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    Working,
    Stalled,
}

/// The peers' latest notices, and the test of this node's disk that answers them.
#[derive(Default)]
pub struct PeerDisks {
    notices: Mutex<BTreeMap<NodeId, (Instant, DiskState)>>,
    is_probing: AtomicBool,
}

impl PeerDisks {
    /// Returns what a peer has announced recently. No peer announces anything unless some node is stalled.
    pub fn state(&self, peer: NodeId) -> Option<DiskState> {
        let (at, state) = *self.notices.lock().get(&peer)?;
        (at.elapsed() < NOTICE_TTL).then_some(state)
    }
}

impl Network {
    /// Takes the watchdog's verdict. It needs no runtime, because a stalled apply may hold the only thread.
    pub fn report_stalled(&self, is_stalled: bool) {
        self.candidacy.set_stalled(is_stalled);
        if is_stalled {
            self.announce_disk(DiskState::Stalled);
        }
    }

    fn announce_disk(&self, state: DiskState) {
        if self.transport.required_format_version() < FIRST_FORMAT_WITH_NOTICES {
            return;
        }
        let mut notice = versioned_buffer(NOTICE_BYTES);
        notice.put_slice(&[u8::from(state == DiskState::Stalled), 0]);
        let notice = notice.freeze();
        for peer in self.transport.peers() {
            // A peer that misses this notice gets the next one.
            let _ = self.transport.send(peer.id, Service::Beat, notice.clone());
        }
    }

    pub fn on_disk_notice(self: &Arc<Self>, peer: NodeId, mut notice: &[u8]) {
        let state = match get_version(&mut notice).and_then(|()| get_bool(&mut notice)) {
            Ok(true) => DiskState::Stalled,
            Ok(false) => DiskState::Working,
            Err(error) => return tracing::warn!(peer, %error, "cannot decode a disk notice"),
        };
        self.peer_disks
            .notices
            .lock()
            .insert(peer, (Instant::now(), state));
        if state == DiskState::Stalled {
            self.probe_disk();
        }
    }

    /// Starts a synced write, unless the last one is still pending. The peers learn of a quick one.
    pub fn probe_disk(self: &Arc<Self>) {
        let members = self.members();
        let mut synced = members
            .values()
            .filter(|member| member.log.durability() == Durability::Synced);
        let Some(raft) = synced.next().map(|member| member.raft.clone()) else {
            return;
        };
        if self.peer_disks.is_probing.swap(true, Ordering::AcqRel) {
            return;
        }
        let network = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                let started = Instant::now();
                let written = raft
                    .with_state_machine(|applier| Box::pin(applier.persist_committed()))
                    .await;
                let is_written = matches!(written, Ok(Ok(())));
                let is_quick = started.elapsed() <= MAX_PROBE_LATENCY;
                let Some(network) = network.upgrade() else { return };
                let is_stalled = network.candidacy.is_stalled();
                // The watchdog would take a pause between slow writes for a recovery.
                if is_written && !is_quick && is_stalled {
                    continue;
                }
                if is_written && is_quick && !is_stalled {
                    network.announce_disk(DiskState::Working);
                }
                return network.peer_disks.is_probing.store(false, Ordering::Release);
            }
        });
    }
}

impl Groups {
    /// Whether a peer has just completed a synced write in time. Peers test that only while some node is stalled.
    pub fn has_working_disk(&self, peer: NodeId) -> bool {
        let network = self.network.as_ref();
        network.is_some_and(|network| network.peer_disks.state(peer) == Some(DiskState::Working))
    }
}

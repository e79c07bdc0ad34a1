//! A peer and its outgoing streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::calls::Calls;
use crate::{FIRST_LEVEL, NodeId, Service};

/// A node that this node sends to.
pub struct Peer {
    pub id: NodeId,
    /// Host and port.
    pub address: String,
    /// The format version in the peer's latest handshake.
    level: AtomicU32,
    lanes: [Lane; Service::ALL.len()],
    tasks: Mutex<Vec<AbortHandle>>,
}

/// Holds one service's stream to a peer while it is connected.
#[derive(Default)]
pub struct Lane(ArcSwapOption<Calls>);

/// The connection status of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: NodeId,
    pub address: String,
    /// All services are connected.
    pub is_connected: bool,
    pub lanes: Vec<LaneStatus>,
}

/// The status of one service's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneStatus {
    pub service: Service,
    pub is_connected: bool,
    /// Bytes queued for sending.
    pub waiting_bytes: usize,
    /// Calls that await a response.
    pub waiting_calls: usize,
}

impl Peer {
    pub fn new(id: NodeId, address: String) -> Arc<Peer> {
        Arc::new(Peer {
            id,
            address,
            level: AtomicU32::new(FIRST_LEVEL),
            lanes: Default::default(),
            tasks: Mutex::default(),
        })
    }

    pub fn lane(&self, service: Service) -> &Lane {
        &self.lanes[service.place()]
    }

    pub fn level(&self) -> u32 {
        self.level.load(Ordering::Relaxed)
    }

    /// Records the format version from a handshake, where 0 means that none was announced.
    pub fn set_level(&self, level: u32) {
        self.level.store(level.max(FIRST_LEVEL), Ordering::Relaxed);
    }

    pub fn add_task(&self, task: AbortHandle) {
        self.tasks.lock().push(task);
    }

    /// Closes all connections and stops reconnecting.
    pub fn let_go(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(AbortHandle::abort);
        self.lanes.iter().for_each(Lane::close);
    }

    pub fn status(&self) -> PeerStatus {
        let lanes: Vec<_> = Service::ALL
            .iter()
            .map(|service| self.lane(*service).status(*service))
            .collect();
        PeerStatus {
            id: self.id,
            address: self.address.clone(),
            is_connected: lanes.iter().all(|lane| lane.is_connected),
            lanes,
        }
    }
}

impl Lane {
    pub fn calls(&self) -> Option<Arc<Calls>> {
        self.0.load_full()
    }

    pub fn open(&self, calls: Arc<Calls>) {
        self.0.store(Some(calls));
    }

    pub fn close(&self) {
        if let Some(calls) = self.0.swap(None) {
            calls.close();
        }
    }

    fn status(&self, service: Service) -> LaneStatus {
        let calls = self.calls();
        let (waiting_bytes, waiting_calls) = calls.as_ref().map_or((0, 0), |calls| calls.load());
        LaneStatus {
            service,
            is_connected: calls.is_some(),
            waiting_bytes,
            waiting_calls,
        }
    }
}

//! A peer and its outgoing streams.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::task::AbortHandle;

use crate::calls::Calls;
use crate::{ClusterId, NodeId, Service};

/// A node that this node sends to.
#[derive(SendSync)]
pub struct Peer {
    pub id: NodeId,
    /// Host and port.
    pub address: String,
    /// `None` until the peer has connected.
    pub handshake: Mutex<Option<Handshake>>,
    streams: [StreamSlot; Service::ALL.len()],
    tasks: Mutex<Vec<AbortHandle>>,
}

/// What a peer showed in its latest handshake.
#[derive(Clone, Copy)]
pub struct Handshake {
    pub format_version: u32,
    pub cluster_id: Option<ClusterId>,
    pub has_secret: bool,
}

/// Holds one service's stream to a peer while it is connected.
#[derive(Default)]
pub struct StreamSlot(ArcSwapOption<Calls>);

/// The connection status of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: NodeId,
    pub address: String,
    /// All services are connected.
    pub is_connected: bool,
    pub streams: Vec<StreamStatus>,
}

/// The status of one service's stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamStatus {
    pub service: Service,
    pub is_connected: bool,
    /// Bytes queued for sending.
    pub queued_bytes: usize,
    /// Calls that await a response.
    pub pending_calls: usize,
}

impl Peer {
    pub fn new(id: NodeId, address: String) -> Arc<Peer> {
        Arc::new(Peer {
            id,
            address,
            handshake: Mutex::default(),
            streams: Default::default(),
            tasks: Mutex::default(),
        })
    }

    pub fn stream(&self, service: Service) -> &StreamSlot {
        &self.streams[service.index()]
    }

    pub fn add_task(&self, task: AbortHandle) {
        self.tasks.lock().push(task);
    }

    /// Closes all connections and stops reconnecting.
    pub fn disconnect(&self) {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(AbortHandle::abort);
        self.streams.iter().for_each(StreamSlot::close);
    }

    pub fn status(&self) -> PeerStatus {
        let streams: Vec<_> = Service::ALL
            .iter()
            .map(|service| self.stream(*service).status(*service))
            .collect();
        PeerStatus {
            id: self.id,
            address: self.address.clone(),
            is_connected: streams.iter().all(|stream| stream.is_connected),
            streams,
        }
    }
}

impl StreamSlot {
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

    fn status(&self, service: Service) -> StreamStatus {
        let calls = self.calls();
        let (queued_bytes, pending_calls) = calls.as_ref().map_or((0, 0), |calls| calls.backlog());
        StreamStatus {
            service,
            is_connected: calls.is_some(),
            queued_bytes,
            pending_calls,
        }
    }
}

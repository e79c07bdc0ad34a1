//! Routes the stream service's events to the connections and tasks that wait for them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use mainstem_core::Node;
use mainstem_routing::Router;
use mainstem_streams::error::Error;
use mainstem_streams::{CallResponse, Published, Stored, StreamRef};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::Connections;
use crate::route::SessionRoutes;
use crate::store::{MESSAGES, SESSIONS, Store};

/// The type of write that a ticket belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TicketKind {
    /// A client's publish to its durable destinations.
    Inbound,
    /// The session's record.
    Record,
    /// The tombstone of a retained message, which is itself deleted once stored.
    Cleared,
    /// A retained message.
    Retained,
}

/// Accompanies a stream publish and identifies the recipient of its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    pub worker: u16,
    /// 0 if a task is waiting rather than a connection. `number` then identifies the task.
    pub conn: u64,
    pub kind: TicketKind,
    pub number: u64,
}

impl Ticket {
    #[inline]
    pub fn encode(self) -> [u8; 19] {
        let mut bytes = [0; 19];
        bytes[0] = self.kind as u8;
        bytes[1..3].copy_from_slice(&self.worker.to_le_bytes());
        bytes[3..11].copy_from_slice(&self.conn.to_le_bytes());
        bytes[11..].copy_from_slice(&self.number.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, rest) = bytes.split_first()?;
        let (worker, rest) = rest.split_first_chunk()?;
        let (conn, rest) = rest.split_first_chunk()?;
        Some(Self {
            kind: match *kind {
                1 => TicketKind::Record,
                2 => TicketKind::Cleared,
                3 => TicketKind::Retained,
                _ => TicketKind::Inbound,
            },
            worker: u16::from_le_bytes(*worker),
            conn: u64::from_le_bytes(*conn),
            number: u64::from_le_bytes(rest.try_into().ok()?),
        })
    }
}

/// A ticket, with the stored sequence or the error.
pub type TicketOutcome = (Ticket, Result<u64, Error>);

/// Dispatches publish outcomes by ticket, and other stream events of this frontend.
pub struct TicketDispatcher {
    pub(crate) node: Arc<Node>,
    tasks: Mutex<HashMap<u64, oneshot::Sender<Result<Stored, Error>>>>,
    next_number: AtomicU64,
    pub(crate) routes: SessionRoutes,
    /// Whether an account may have MQTT streams that are not open on this node.
    pub(crate) have_streams_changed: AtomicBool,
    pub(crate) connections: &'static dyn Connections,
    store: OnceLock<Weak<Store>>,
}

impl TicketDispatcher {
    pub fn new(node: &Arc<Node>, router: &Arc<Router>, connections: &'static dyn Connections) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            tasks: Mutex::default(),
            next_number: AtomicU64::new(0),
            routes: SessionRoutes::new(router),
            have_streams_changed: AtomicBool::new(false),
            connections,
            store: OnceLock::new(),
        })
    }

    /// Connects the dispatcher to its store.
    pub(crate) fn attach_store(&self, store: &Arc<Store>) {
        // Each start of the stream service creates a new dispatcher, so this is set only once.
        let _ = self.store.set(Arc::downgrade(store));
        self.routes.open(store);
    }

    /// See [`StreamEvents::stream_changed`](mainstem_streams::StreamEvents::stream_changed).
    pub fn stream_changed(&self, stream: &StreamRef, exists: bool) {
        if [MESSAGES.name, SESSIONS.name].contains(&&**stream.name()) {
            self.have_streams_changed.store(true, Ordering::Relaxed);
        }
        self.routes.stream_changed(stream, exists);
    }

    /// Handles a request from another node's MQTT frontend.
    pub fn on_peer_request(&self, request: Bytes) -> CallResponse {
        let store = self.store.get().and_then(Weak::upgrade);
        Box::pin(async move { store?.handle_peer_request(request).await })
    }

    /// Issues a ticket for the calling task, and the receiver for its outcome.
    pub fn issue(&self) -> (Ticket, oneshot::Receiver<Result<Stored, Error>>) {
        let (sender, outcome) = oneshot::channel();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let mut tasks = self.tasks.lock();
        tasks.insert(number, sender);
        let ticket = Ticket {
            worker: 0,
            conn: 0,
            kind: TicketKind::Inbound,
            number,
        };
        (ticket, outcome)
    }

    /// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published) for this frontend's publishes.
    pub fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        let mut by_worker: Vec<Vec<TicketOutcome>> = Vec::new();
        by_worker.resize_with(self.node.worker_count(), Vec::new);
        for Published { ticket, result, .. } in outcomes {
            let Some(ticket) = Ticket::decode(ticket) else {
                continue;
            };
            if ticket.conn == 0 {
                let mut tasks = self.tasks.lock();
                if let Some(task) = tasks.remove(&ticket.number) {
                    // The task may have stopped waiting.
                    let _ = task.send(result);
                }
            } else if let Some(worker_outcomes) = by_worker.get_mut(usize::from(ticket.worker)) {
                worker_outcomes.push((ticket, result.map(|stored| stored.seq)));
            }
        }
        for (worker, worker_outcomes) in by_worker.into_iter().enumerate() {
            if !worker_outcomes.is_empty() {
                let connections = self.connections;
                self.node
                    .call(worker, move |_| connections.on_outcomes(&worker_outcomes));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tickets_round_trip() {
        let ticket = Ticket {
            worker: 47,
            conn: u64::MAX,
            kind: TicketKind::Record,
            number: 7,
        };
        assert_eq!(Ticket::decode(&ticket.encode()), Some(ticket));
        assert_eq!(Ticket::decode(b"short"), None);
    }
}

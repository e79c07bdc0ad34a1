//! Peers: the other nodes of the cluster, as routing destinations.
//!
//! Each subject filter has a bitmask of interested destinations, in which a peer has one bit, as a worker does. Everything sent
//! to a peer (batches, changes to this node's interest, forwarded runs) shares one ordered queue, which its link ([`Peer`])
//! drains. The queue records only that a filter's interest changed. The link reads the current value when it dequeues the
//! change, so the last update sent is always correct.

mod inbound;
mod link;
mod message;
mod slot;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub use self::inbound::InboundBatch;
pub use self::link::Peer;
pub use self::message::{
    ForwardError, ForwardReceiver, PeerError, PeerInterest, PeerMessage, PeerOrigin, PeerRun, PeerTraffic,
};
use self::slot::{InterestNotice, PeerItem, PeerSlot};
use crate::account::AccountId;
use crate::credit::CREDIT_CHANNEL;
use crate::interest::destinations::{self, Destinations};
use crate::interest::{MAX_PEERS, MAX_WORKERS, Members};
use crate::leaf::ElectionState;
use crate::message::{Batch, Origin, Run, RunAddress};
use crate::node::Node;
use crate::tap::Source;

/// All peer slots, used and free.
#[derive(Default)]
pub(crate) struct Peers {
    slots: [PeerSlot; MAX_PEERS],
    /// Bit set of the peers whose link is open.
    up: AtomicU64,
    links_opened: AtomicU64,
    pub(crate) election: ElectionState,
    /// See [`Node::prefer_local_queue_members`].
    pub(crate) prefers_local_members: AtomicBool,
    queue_bytes: usize,
    /// The slot at which the next search starts, so that a freed slot is not reused at once.
    next: Mutex<usize>,
    forward_receiver: OnceLock<Arc<dyn ForwardReceiver>>,
    on_link_opened: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Peers {
    pub(crate) fn new(queue_bytes: usize) -> Self {
        Self {
            queue_bytes,
            ..Self::default()
        }
    }

    /// Allocates a slot for a peer, and returns its destination index.
    fn allocate_slot(&self, id: u64) -> Result<usize, PeerError> {
        let mut next = self.next.lock();
        if self.destination_of(id).is_some() {
            return Err(PeerError::AlreadyAdded);
        }
        let free = (0..MAX_PEERS)
            .map(|step| (*next + step) % MAX_PEERS)
            .find(|&index| self.slots[index].id() == 0);
        let index = free.ok_or(PeerError::TooMany)?;
        *next = index + 1;
        self.slots[index].assign(id);
        Ok(MAX_WORKERS + index)
    }

    pub(crate) fn destination_of(&self, id: u64) -> Option<usize> {
        let index = self.slots.iter().position(|slot| slot.id() == id)?;
        Some(MAX_WORKERS + index)
    }

    /// The number of peers, whether or not their links are open.
    pub(crate) fn count(&self) -> usize {
        self.slots.iter().filter(|slot| slot.id() != 0).count()
    }

    /// Returns the node ID of a destination, or 0 if its slot is free.
    pub(crate) fn id_of(&self, destination: usize) -> u64 {
        self.slot(destination).id()
    }

    fn slot(&self, destination: usize) -> &PeerSlot {
        &self.slots[destination - MAX_WORKERS]
    }

    fn is_up(&self, destination: usize) -> bool {
        self.up.load(Ordering::Relaxed) & (1 << destination) != 0
    }

    /// Whether the peer's queue is over its limit while its link is still draining it.
    pub(crate) fn is_full(&self, destination: usize) -> bool {
        self.is_up(destination) && self.slot(destination).is_full(self.queue_bytes)
    }

    pub(crate) fn is_any_full(&self) -> bool {
        destinations::each(self.up.load(Ordering::Relaxed)).any(|destination| self.is_full(destination))
    }

    /// Queues a batch for a peer, or drops and counts its messages. Returns whether publishers should be stalled.
    #[inline(never)]
    pub(crate) fn send(&self, destination: usize, batch: &Arc<Batch>, bytes: usize) -> bool {
        let slot = self.slot(destination);
        if !self.is_up(destination) || !slot.has_room(2 * self.queue_bytes) {
            slot.count_dropped(batch.messages_for(destination));
            return false;
        }
        slot.send(PeerItem::Batch(Arc::clone(batch)), bytes);
        slot.is_full(self.queue_bytes)
    }

    /// Notifies all peers that this node's interest in a filter may have changed. Call it after the change.
    #[inline]
    pub(crate) fn notify_interest(
        &self,
        account: AccountId,
        filter: &[u8],
        queue: Option<(&[u8], &Arc<Members>)>,
    ) {
        let up = self.up.load(Ordering::Relaxed);
        if up != 0 {
            self.notify_interest_to(up, account, filter, queue);
        }
    }

    #[cold]
    fn notify_interest_to(
        &self,
        mut peers: Destinations,
        account: AccountId,
        filter: &[u8],
        queue: Option<(&[u8], &Arc<Members>)>,
    ) {
        if let Some((_, members)) = queue {
            peers = members.mark_notified(peers);
        }
        if peers == 0 {
            return;
        }
        let changed = Arc::new(InterestNotice {
            account,
            filter: Box::from(filter),
            queue: queue.map(|(name, members)| (Box::from(name), Arc::clone(members))),
        });
        for destination in destinations::each(peers) {
            let slot = self.slot(destination);
            if slot.has_room(RESYNC_FACTOR * self.queue_bytes) {
                slot.send(PeerItem::Interest(Arc::clone(&changed)), changed.size_bytes());
            } else {
                slot.drop_notice(&changed, destination);
            }
        }
    }

    /// Queues a credit frame, also beyond the queue's limit, since a sender waits for it. Returns `false` if the link is down.
    pub(crate) fn send_credit(&self, destination: usize, account: AccountId, frame: &Run<'_>) -> bool {
        if !self.is_up(destination) {
            return false;
        }
        let mut batch = Batch::default();
        batch.push(RunAddress::unrouted(account), frame);
        let bytes = batch.size_bytes();
        self.slot(destination)
            .send(PeerItem::Forward(CREDIT_CHANNEL, Box::new(batch)), bytes);
        true
    }

    /// Sends a peer a "no responders" notice for one of its connections.
    pub(crate) fn send_no_responders(
        &self,
        destination: usize,
        origin: Origin,
        subject: &[u8],
        reply: &[u8],
    ) {
        let slot = self.slot(destination);
        if self.is_up(destination) && slot.has_room(2 * self.queue_bytes) {
            let subject = Box::from(subject);
            let reply = Box::from(reply);
            let item = PeerItem::NoResponders {
                origin,
                subject,
                reply,
            };
            let bytes = item.size_bytes();
            slot.send(item, bytes);
        }
    }
}

/// Multiple of the queue limit at which interest changes are dropped too, after which the link resends all interest. Messages
/// are dropped from twice the limit.
const RESYNC_FACTOR: usize = 3;

impl Node {
    /// Adds another node as a peer. It has no interest, and nothing is queued for it, until [`Peer::open`].
    ///
    /// # Errors
    /// All slots are in use, or the node is already a peer.
    pub fn add_peer(self: &Arc<Self>, id: u64) -> Result<Peer, PeerError> {
        let destination = self.peers.allocate_slot(id)?;
        self.set_peer_known(destination, false);
        Ok(Peer::new(Arc::clone(self), destination, id))
    }

    /// Makes queue groups prefer this node's members for the messages that are published here. Call it before any is published,
    /// since routes cache the choice.
    pub fn prefer_local_queue_members(&self) {
        self.peers.prefers_local_members.store(true, Ordering::Relaxed);
    }

    /// Registers the receiver of runs that peers forward. Call it once, before adding any peer.
    pub fn set_forward_receiver(&self, receiver: Arc<dyn ForwardReceiver>) {
        if self.peers.forward_receiver.set(receiver).is_err() {
            tracing::error!("a receiver for forwarded messages is already registered");
        }
    }

    /// Sends a run to another node's receiver for `channel`, ordered after all interest changes, injections and runs that this
    /// thread has sent to that node.
    ///
    /// # Errors
    /// The node is not connected, or its queue is over the limit. Nothing was sent.
    pub fn forward(&self, to: u64, channel: u8, source: Source, run: &Run<'_>) -> Result<(), ForwardError> {
        let destination = self.peers.destination_of(to).ok_or(ForwardError::NotConnected)?;
        if !self.peers.is_up(destination) {
            return Err(ForwardError::NotConnected);
        }
        let slot = self.peers.slot(destination);
        if !slot.has_room(self.peers.queue_bytes) {
            return Err(ForwardError::Full);
        }
        let mut batch = Batch::default();
        let origin = Origin {
            peer: None,
            worker: source.worker,
            conn: source.conn,
        };
        let address = RunAddress {
            account: source.account,
            destinations: 1 << destination,
            queue: None,
            declined: 0,
            is_last_offer: false,
            sole: false,
            origin: (source.conn != 0).then_some(origin),
            from_peer: None,
            tapped: false,
            route: None,
        };
        batch.push(address, run);
        let bytes = batch.size_bytes();
        slot.send(PeerItem::Forward(channel, Box::new(batch)), bytes);
        Ok(())
    }

    /// Returns the number of peers with an open link.
    pub fn connected_peers(&self) -> usize {
        self.peers.up.load(Ordering::Relaxed).count_ones() as usize
    }

    /// Returns the number of times that any peer link was opened. An increase means that messages between nodes may have been
    /// lost.
    pub fn links_opened(&self) -> u64 {
        self.peers.links_opened.load(Ordering::Relaxed)
    }

    /// Sets a callback for each increase of [`links_opened`](Self::links_opened), which must not block. Only the first call has
    /// an effect.
    pub fn on_link_opened(&self, callback: impl Fn() + Send + Sync + 'static) {
        self.peers.on_link_opened.get_or_init(|| Box::new(callback));
    }

    /// Whether the node is a peer with an open link.
    pub fn is_connected(&self, id: u64) -> bool {
        self.peers
            .destination_of(id)
            .is_some_and(|destination| self.peers.is_up(destination))
    }
}

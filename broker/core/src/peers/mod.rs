//! Peers: other nodes of the cluster, each one more place that messages go to.
//!
//! What a peer wants stands in the node-wide interest with the peer's bit, beside the bits of workers. Batches, changes of
//! this node's own interest and forwarded runs for it go through one queue, in order; its link ([`Peer`]) takes them out.
//! A queue holds *that* interest in a filter changed: what it has become is looked up when the link takes it, so that the
//! last word is right however many there were.

mod arrival;
mod link;
mod message;
mod seat;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub use self::arrival::Arrival;
pub use self::link::Peer;
pub use self::message::{
    ForwardError, Forwarded, PeerError, PeerMessage, PeerOrigin, PeerRun, PeerTraffic, Wanted,
};
use self::seat::{Changed, Item, Seat};
use crate::account::AccountId;
use crate::interest::places::{self, Places};
use crate::interest::{MAX_PEERS, MAX_WORKERS, Members};
use crate::message::{Address, Batch, Origin, Run};
use crate::node::Node;
use crate::tap::Source;

/// All places for peers, taken and free.
#[derive(Default)]
pub(crate) struct Peers {
    seats: [Seat; MAX_PEERS],
    /// Places whose queue is being filled.
    up: AtomicU64,
    links_opened: AtomicU64,
    queue_bytes: usize,
    /// Where the search for a free place begins: one that was given back is not used again at once.
    next: Mutex<usize>,
    forwarded: OnceLock<Arc<dyn Forwarded>>,
}

impl Peers {
    pub(crate) fn new(queue_bytes: usize) -> Self {
        Self {
            queue_bytes,
            ..Self::default()
        }
    }

    /// A place for a peer.
    fn take_place(&self, id: u64) -> Result<usize, PeerError> {
        let mut next = self.next.lock();
        if self.place_of(id).is_some() {
            return Err(PeerError::Known);
        }
        let free = (0..MAX_PEERS)
            .map(|step| (*next + step) % MAX_PEERS)
            .find(|&index| self.seats[index].id() == 0);
        let index = free.ok_or(PeerError::TooMany)?;
        *next = index + 1;
        self.seats[index].take(id);
        Ok(MAX_WORKERS + index)
    }

    pub(crate) fn place_of(&self, id: u64) -> Option<usize> {
        let index = self.seats.iter().position(|seat| seat.id() == id)?;
        Some(MAX_WORKERS + index)
    }

    /// The node at this place; 0: none any more.
    pub(crate) fn id_of(&self, place: usize) -> u64 {
        self.seat(place).id()
    }

    fn seat(&self, place: usize) -> &Seat {
        &self.seats[place - MAX_WORKERS]
    }

    fn is_up(&self, place: usize) -> bool {
        self.up.load(Ordering::Relaxed) & (1 << place) != 0
    }

    /// More waits for the peer than its bound, and its link is at work.
    pub(crate) fn is_full(&self, place: usize) -> bool {
        self.is_up(place) && self.seat(place).is_full(self.queue_bytes)
    }

    pub(crate) fn is_any_full(&self) -> bool {
        places::each(self.up.load(Ordering::Relaxed)).any(|place| self.is_full(place))
    }

    /// Hands a batch to a peer, or drops and counts what is for it; says whether its publishers are to be held back.
    #[inline(never)]
    pub(crate) fn send(&self, place: usize, batch: &Arc<Batch>, bytes: usize) -> bool {
        let seat = self.seat(place);
        if !self.is_up(place) || !seat.has_room(2 * self.queue_bytes) {
            seat.count_dropped(batch.messages_for(place));
            return false;
        }
        seat.send(Item::Batch(Arc::clone(batch)), bytes);
        seat.is_full(self.queue_bytes)
    }

    /// Tells all peers that what this node wants at a filter may have changed, after the change.
    #[inline]
    pub(crate) fn tell(&self, account: AccountId, filter: &[u8], queue: Option<(&[u8], &Arc<Members>)>) {
        let up = self.up.load(Ordering::Relaxed);
        if up != 0 {
            self.tell_places(up, account, filter, queue);
        }
    }

    #[cold]
    fn tell_places(
        &self,
        mut peers: Places,
        account: AccountId,
        filter: &[u8],
        queue: Option<(&[u8], &Arc<Members>)>,
    ) {
        if let Some((_, members)) = queue {
            peers = members.to_tell(peers);
        }
        if peers == 0 {
            return;
        }
        let changed = Arc::new(Changed {
            account,
            filter: Box::from(filter),
            queue: queue.map(|(name, members)| (Box::from(name), Arc::clone(members))),
        });
        for place in places::each(peers) {
            let seat = self.seat(place);
            if seat.has_room(LOST_AT * self.queue_bytes) {
                seat.send(Item::Changed(Arc::clone(&changed)), changed.size_bytes());
            } else {
                seat.lose(&changed, place);
            }
        }
    }

    /// Has a peer tell its connection that nobody was there.
    pub(crate) fn tell_nobody(&self, place: usize, origin: Origin, subject: &[u8], reply: &[u8]) {
        let seat = self.seat(place);
        if self.is_up(place) && seat.has_room(2 * self.queue_bytes) {
            let (subject, reply) = (Box::from(subject), Box::from(reply));
            let item = Item::Nobody {
                origin,
                subject,
                reply,
            };
            let bytes = item.size_bytes();
            seat.send(item, bytes);
        }
    }
}

/// At so many times a queue's bound, with messages dropped at twice the bound, changes of interest are given up: the link
/// then tells everything anew.
const LOST_AT: usize = 3;

impl Node {
    /// Makes another node a peer. It wants nothing, and nothing is sent to it, before [`Peer::open`].
    ///
    /// # Errors
    /// There is no place left, or it is a peer already.
    pub fn add_peer(self: &Arc<Self>, id: u64) -> Result<Peer, PeerError> {
        let place = self.peers.take_place(id)?;
        Ok(Peer::new(Arc::clone(self), place, id))
    }

    /// Who takes what peers forward: once, before the first peer.
    pub fn set_forwarded(&self, receiver: Arc<dyn Forwarded>) {
        if self.peers.forwarded.set(receiver).is_err() {
            tracing::error!("a receiver for forwarded messages is already registered");
        }
    }

    /// Hands a run to whoever takes those of a channel at another node, behind all that this thread has sent to that node
    /// before: interest, injections and runs.
    ///
    /// # Errors
    /// Nothing was sent: the node is not connected, or more waits for it than its bound.
    pub fn forward(&self, to: u64, channel: u8, source: Source, run: &Run<'_>) -> Result<(), ForwardError> {
        let place = self.peers.place_of(to).ok_or(ForwardError::NotConnected)?;
        if !self.peers.is_up(place) {
            return Err(ForwardError::NotConnected);
        }
        let seat = self.peers.seat(place);
        if !seat.has_room(self.peers.queue_bytes) {
            return Err(ForwardError::Full);
        }
        let mut batch = Batch::default();
        let origin = Origin {
            peer: None,
            worker: source.worker,
            conn: source.conn,
        };
        let address = Address {
            account: source.account,
            places: 1 << place,
            queue: None,
            redirected: false,
            sole: false,
            origin: (source.conn != 0).then_some(origin),
            from_peer: false,
            tapped: false,
            route: None,
        };
        batch.push(address, run);
        let bytes = batch.size_bytes();
        seat.send(Item::Forward(channel, Box::new(batch)), bytes);
        Ok(())
    }

    /// Peers whose links are up.
    pub fn connected_peers(&self) -> usize {
        self.peers.up.load(Ordering::Relaxed).count_ones() as usize
    }

    /// How often a link to a peer was opened. Messages may have been lost before each time.
    pub fn links_opened(&self) -> u64 {
        self.peers.links_opened.load(Ordering::Relaxed)
    }

    /// The node is a peer, and its link is up.
    pub fn is_connected(&self, id: u64) -> bool {
        self.peers
            .place_of(id)
            .is_some_and(|place| self.peers.is_up(place))
    }
}

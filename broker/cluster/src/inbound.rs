//! The receiving half of a link.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::{Peer, PeerInterest, PeerMessage};
use mainstem_transport::Responder;
use parking_lot::Mutex;

use crate::codec::{Malformed, Record, Status, decode};

/// The state of the link from a peer to this node.
#[derive(Default)]
pub(crate) struct Inbound {
    state: State,
    /// Messages received since the peer opened its link.
    received_messages: u64,
    fence_guard: Arc<FenceGuard>,
    /// The interest received so far during a resynchronization. Earlier interest is kept until that completes, so that no
    /// subscription is missing in between.
    resynced_interest: Option<HashSet<InterestKey>>,
}

/// A peer's client URLs of one kind.
pub(crate) enum UrlUpdate {
    Tcp(Vec<String>),
    Websocket(Vec<String>),
    Leaf(Vec<String>),
}

/// Account, filter and queue group.
type InterestKey = (Box<str>, Box<[u8]>, Option<Box<[u8]>>);

fn key(interest: &PeerInterest<'_>) -> InterestKey {
    (
        Box::from(interest.account),
        Box::from(interest.filter),
        interest.queue.map(Box::from),
    )
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// The peer's interest is unknown: its link has not opened, or was invalidated.
    #[default]
    Unknown,
    Open,
    /// The peer sent a malformed message. Further messages are ignored until it reopens its link.
    Refused,
}

/// Shared by all messages received since the last fence (the sender's request to acknowledge everything before it). The next
/// fence is answered when the workers have handled all those messages and dropped the guard.
#[derive(Default)]
struct FenceGuard(Mutex<Option<Responder>>);

impl Drop for FenceGuard {
    fn drop(&mut self) {
        let responder = self.0.get_mut().take();
        if let Some(responder) = responder {
            responder.send(Status::Accepted.encode());
        }
    }
}

impl Inbound {
    /// Whether the peer's link is open, so that its interest is known.
    pub(crate) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Resets the state when the peer opens its link.
    pub(crate) fn open(&mut self, peer: &Peer) {
        let had_interest = peer.traffic().interest_entries > 0;
        *self = Self {
            state: State::Open,
            resynced_interest: had_interest.then(HashSet::new),
            ..Self::default()
        };
    }

    /// Removes the interest of a peer that has become unreachable.
    pub(crate) fn forget(&mut self, peer: &Peer) {
        peer.clear_interest();
        self.state = State::Unknown;
    }

    /// Processes one message, and passes any client URLs in it to `urls`.
    pub(crate) fn on_message(
        &mut self,
        peer: &Peer,
        message: &Bytes,
        urls: &mut dyn FnMut(UrlUpdate),
    ) -> Result<(), Malformed> {
        if self.state == State::Refused {
            return Ok(());
        }
        self.received_messages += 1;
        let is_open = self.is_open();
        let resynced = &mut self.resynced_interest;
        let mut is_complete = false;
        let mut arrival = peer.inbound_batch();
        let decoded = decode(message, &mut |record| match record {
            // Ignore interest updates while the link is not open: the full interest that they modify is missing.
            Record::Message(PeerMessage::Interest(_)) if !is_open => {}
            Record::Message(message) => {
                if let (Some(resynced), PeerMessage::Interest(interest)) = (&mut *resynced, &message) {
                    resynced.insert(key(interest));
                }
                arrival.push(&message);
            }
            Record::Urls(list) => urls(UrlUpdate::Tcp(list)),
            Record::WebsocketUrls(list) => urls(UrlUpdate::Websocket(list)),
            Record::LeafUrls(list) => urls(UrlUpdate::Leaf(list)),
            Record::InterestComplete => is_complete = true,
        });
        arrival.finish(Arc::clone(&self.fence_guard));
        if let Some(resynced) = self.resynced_interest.take_if(|_| is_complete && is_open) {
            peer.retain_interest(&|interest| resynced.contains(&key(interest)));
        }
        if is_complete && is_open {
            peer.interest_complete();
        }
        if decoded.is_err() {
            peer.clear_interest();
            self.state = State::Refused;
        }
        decoded
    }

    /// Answers a fence once its `count` messages have been handled, or requests a resync if any are missing.
    pub(crate) fn on_fence(&mut self, received_messages: u64, responder: Responder) {
        match self.state {
            State::Refused => responder.send(Status::Refused.encode()),
            State::Open if self.received_messages == received_messages => {
                let fence_guard = std::mem::take(&mut self.fence_guard);
                *fence_guard.0.lock() = Some(responder);
            }
            State::Open | State::Unknown => {
                self.state = State::Unknown;
                responder.send(Status::Resync.encode());
            }
        }
    }
}

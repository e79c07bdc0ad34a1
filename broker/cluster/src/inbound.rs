//! The receiving half of a link.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::{Peer, PeerMessage, Wanted};
use mainstem_transport::Answer;
use parking_lot::Mutex;

use crate::codec::{Malformed, Record, Status, decode};

/// The state of the link from a peer to this node.
#[derive(Default)]
pub(crate) struct Inbound {
    state: State,
    /// Messages received since the peer opened its link.
    count: u64,
    pending: Arc<Pending>,
    /// The interest received so far during a resynchronization. Earlier interest is kept until that completes, so that no
    /// subscription is missing in between.
    named: Option<HashSet<Key>>,
}

/// A peer's client URLs of one kind.
pub(crate) enum Found {
    Tcp(Vec<String>),
    Websocket(Vec<String>),
}

/// Account, filter and queue group.
type Key = (Box<str>, Box<[u8]>, Option<Box<[u8]>>);

fn key(wanted: &Wanted<'_>) -> Key {
    (
        Box::from(wanted.account),
        Box::from(wanted.filter),
        wanted.queue.map(Box::from),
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

/// Shared by all messages received since the last fence. The next fence is answered when the last of them is handled and drops
/// it.
#[derive(Default)]
struct Pending(Mutex<Option<Answer>>);

impl Drop for Pending {
    fn drop(&mut self) {
        let answer = self.0.get_mut().take();
        if let Some(answer) = answer {
            answer.send(Status::Good.encode());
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
        let knew_any = peer.traffic().wanted > 0;
        *self = Self {
            state: State::Open,
            named: knew_any.then(HashSet::new),
            ..Self::default()
        };
    }

    /// Removes the interest of a peer that has become unreachable.
    pub(crate) fn forget(&mut self, peer: &Peer) {
        peer.forget_wanted();
        self.state = State::Unknown;
    }

    /// Processes one message, and passes any client URLs in it to `urls`.
    pub(crate) fn take(
        &mut self,
        peer: &Peer,
        message: &Bytes,
        urls: &mut dyn FnMut(Found),
    ) -> Result<(), Malformed> {
        if self.state == State::Refused {
            return Ok(());
        }
        self.count += 1;
        let is_open = self.is_open();
        let named = &mut self.named;
        let mut is_whole = false;
        let mut arrival = peer.arrival();
        let decoded = decode(message, &mut |record| match record {
            // Ignore interest changes without the initial interest that they apply to.
            Record::Message(PeerMessage::Wanted(_)) if !is_open => {}
            Record::Message(message) => {
                if let (Some(named), PeerMessage::Wanted(wanted)) = (&mut *named, &message) {
                    named.insert(key(wanted));
                }
                arrival.take(&message);
            }
            Record::Urls(found) => urls(Found::Tcp(found)),
            Record::WebsocketUrls(found) => urls(Found::Websocket(found)),
            Record::Whole => is_whole = true,
        });
        arrival.finish(Arc::clone(&self.pending));
        if let Some(named) = self.named.take_if(|_| is_whole && is_open) {
            peer.retain_wanted(&|wanted| named.contains(&key(wanted)));
        }
        if decoded.is_err() {
            peer.forget_wanted();
            self.state = State::Refused;
        }
        decoded
    }

    /// Answers a fence once its `count` messages have been handled, or requests a resync if any are missing.
    pub(crate) fn fence(&mut self, count: u64, answer: Answer) {
        match self.state {
            State::Refused => answer.send(Status::Refused.encode()),
            State::Open if self.count == count => {
                let pending = std::mem::take(&mut self.pending);
                *pending.0.lock() = Some(answer);
            }
            State::Open | State::Unknown => {
                self.state = State::Unknown;
                answer.send(Status::Again.encode());
            }
        }
    }
}

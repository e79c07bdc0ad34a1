//! The receiving half of a link: what a peer sends.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::{Peer, PeerMessage, Wanted};
use mainstem_transport::Answer;
use parking_lot::Mutex;

use crate::codec::{Malformed, Record, Status, decode};

/// What this node knows of what a peer sends.
#[derive(Default)]
pub(crate) struct Inbound {
    state: State,
    /// Messages since the peer's link opened.
    count: u64,
    pending: Arc<Pending>,
    /// While the peer tells anew what it wants: what it has named so far. What it wanted before stays until all is told, so
    /// that nothing is missing meanwhile.
    named: Option<HashSet<Key>>,
}

/// Where clients reach the peer, in one way.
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
    /// What the peer wants is not known: its link has not opened, or it was forgotten meanwhile.
    #[default]
    Unknown,
    Open,
    /// It sent what is not understood. Nothing more is taken until its link opens anew.
    Refused,
}

/// What arrived since a fence. The next one is answered when all of it has been handled.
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
    /// What the peer wants is known.
    pub(crate) fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// The peer's link begins.
    pub(crate) fn open(&mut self, peer: &Peer) {
        let knew_any = peer.traffic().wanted > 0;
        *self = Self {
            state: State::Open,
            named: knew_any.then(HashSet::new),
            ..Self::default()
        };
    }

    /// The peer can not be reached: what it wants is of no use.
    pub(crate) fn forget(&mut self, peer: &Peer) {
        peer.forget_wanted();
        self.state = State::Unknown;
    }

    /// Takes a message in; gives what is in it of where clients reach the peer to `urls`.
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
            // Without what came before it, a change means nothing.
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

    /// The peer has sent so many messages since its link opened, and wants to know when they have been handled.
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

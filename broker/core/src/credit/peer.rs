//! Credit between nodes. Its frames are forwarded runs on [`CREDIT_CHANNEL`], so they are ordered with the deliveries.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

use super::grant::{Subscribers, Transit};
use super::{Answer, Audience, Demand, Reply, Request};
use crate::account::{Account, AccountId};
use crate::interest::MAX_WORKERS;
use crate::message::{Entry, Run};
use crate::node::Node;
use crate::peers::Peers;

/// The channel of forwarded runs that carries credit. Format 8.
pub(crate) const CREDIT_CHANNEL: u8 = u8::MAX;

/// The subject of the frames that name no inbox.
const NO_INBOX: &[u8] = b"_";

/// The first byte of a frame. The request's ID and a size follow, each as 8 bytes in little-endian order.
#[derive(Clone, Copy)]
enum Kind {
    Request = 1,
    Report = 2,
    Blocked = 3,
    Granted = 4,
    Released = 5,
    /// A request whose first message is small.
    SmallRequest = 6,
}

const KINDS: [Kind; 6] = [
    Kind::Request,
    Kind::Report,
    Kind::Blocked,
    Kind::Granted,
    Kind::Released,
    Kind::SmallRequest,
];

/// The open requests between this node and one peer, by their IDs.
pub(super) struct PeerCredits {
    is_supported: AtomicBool,
    sent: Mutex<HashMap<u64, Arc<Answer>>>,
    received: Mutex<HashMap<u64, watch::Sender<()>>>,
    transit: Transit,
}

impl PeerCredits {
    pub(super) fn new(transit_bytes: usize) -> Self {
        Self {
            is_supported: AtomicBool::new(false),
            sent: Mutex::default(),
            received: Mutex::default(),
            transit: Transit::new(transit_bytes),
        }
    }
}

/// Sends the frames about one request.
struct Exchange {
    peers: Arc<Peers>,
    peer: usize,
    account: AccountId,
    id: u64,
}

impl Exchange {
    /// Returns `false` if the link is down.
    fn send(&self, kind: Kind, inbox: &[u8], bytes: usize) -> bool {
        let body = [
            &[kind as u8][..],
            &self.id.to_le_bytes(),
            &(bytes as u64).to_le_bytes(),
        ]
        .concat();
        let entry = Entry::within(&body, b"", 0, &body);
        let run = Run::of_one(inbox, &body, &entry);
        self.peers.send_credit(self.peer, self.account, &run)
    }
}

/// A request that was sent to a peer. Dropping it releases the credit there.
pub(super) struct RemoteRequest(Exchange);

impl Drop for RemoteRequest {
    fn drop(&mut self) {
        self.0.send(Kind::Released, NO_INBOX, 0);
    }
}

pub(crate) struct ReceivedFrame {
    kind: Kind,
    id: u64,
    bytes: usize,
    account: Arc<Account>,
    inbox: Box<[u8]>,
}

impl ReceivedFrame {
    pub(crate) fn decode(account: Arc<Account>, run: &Run<'_>) -> Option<Self> {
        let (&kind, rest) = run.body(run.entries.first()?).split_first()?;
        let (id, rest) = rest.split_first_chunk()?;
        let bytes = u64::from_le_bytes(*rest.first_chunk()?);
        Some(Self {
            kind: KINDS.into_iter().find(|known| *known as u8 == kind)?,
            id: u64::from_le_bytes(*id),
            bytes: bytes.min(u32::MAX.into()) as usize,
            account,
            inbox: run.subject.into(),
        })
    }
}

impl Node {
    fn peer_credits(&self, peer: usize) -> &PeerCredits {
        &self.credits.peers[peer - MAX_WORKERS]
    }

    fn exchange(&self, peer: usize, account: AccountId, id: u64) -> Exchange {
        Exchange {
            peers: Arc::clone(&self.peers),
            peer,
            account,
            id,
        }
    }

    pub(crate) fn set_peer_grants_credit(&self, peer: usize, grants: bool) {
        self.peer_credits(peer)
            .is_supported
            .store(grants, Ordering::Relaxed);
    }

    pub(crate) fn peer_grants_credit(&self, peer: usize) -> bool {
        self.peer_credits(peer).is_supported.load(Ordering::Relaxed)
    }

    /// Ends all requests to and from a peer, after frames may have been lost. Their senders ask again for their next messages.
    pub(crate) fn reset_peer_credit(&self, peer: usize) {
        let credits = self.peer_credits(peer);
        credits.received.lock().clear();
        let answers = std::mem::take(&mut *credits.sent.lock());
        drop(answers);
    }

    pub(super) fn ask_peer(
        &self,
        peer: usize,
        subscribers: &Subscribers,
        request: &Request,
    ) -> Option<RemoteRequest> {
        if !self.peer_grants_credit(peer) {
            return None;
        }
        let credits = self.peer_credits(peer);
        let id = self.credits.next_request_id.fetch_add(1, Ordering::Relaxed);
        credits.sent.lock().insert(id, Arc::clone(&request.answer));
        let kind = if request.demand.is_report {
            Kind::Report
        } else if request.demand.is_next_small {
            Kind::SmallRequest
        } else {
            Kind::Request
        };
        let exchange = self.exchange(peer, subscribers.account, id);
        if !exchange.send(kind, &subscribers.inbox, request.demand.bytes) {
            credits.sent.lock().remove(&id);
        }
        Some(RemoteRequest(exchange))
    }

    /// Handles a peer's frame. Call it once the deliveries that preceded it are in the workers' inboxes.
    pub(crate) fn on_credit_frame(&self, peer: usize, frame: &ReceivedFrame) {
        let credits = self.peer_credits(peer);
        match frame.kind {
            Kind::Request | Kind::SmallRequest | Kind::Report => {
                let (release, released) = watch::channel(());
                credits.received.lock().insert(frame.id, release);
                self.answer_peer(peer, frame, released);
            }
            Kind::Released => drop(credits.received.lock().remove(&frame.id)),
            Kind::Blocked => {
                let answer = credits.sent.lock().get(&frame.id).cloned();
                answer.inspect(|answer| answer.block());
            }
            Kind::Granted => {
                let answer = credits.sent.lock().remove(&frame.id);
                answer.inspect(|answer| answer.agree(frame.bytes));
            }
        }
    }

    fn answer_peer(&self, peer: usize, frame: &ReceivedFrame, released: watch::Receiver<()>) {
        let ReceivedFrame { account, inbox, .. } = frame;
        let exchange = self.exchange(peer, account.id, frame.id);
        let demand = Demand {
            bytes: frame.bytes,
            is_next_small: matches!(frame.kind, Kind::SmallRequest),
            is_report: matches!(frame.kind, Kind::Report),
        };
        // The peer has followed stream imports, but only this node knows who awaits a response from an imported service.
        let audience = Audience::find(account, inbox, account.is_own_reply(inbox));
        let request = Request::new(&audience, demand, released, move |reply| {
            match reply {
                Reply::Blocked => exchange.send(Kind::Blocked, NO_INBOX, 0),
                Reply::Granted { bytes } => exchange.send(Kind::Granted, NO_INBOX, bytes),
            };
        });
        for subscribers in audience.0 {
            self.ask_workers(subscribers, &request, &self.peer_credits(peer).transit);
        }
    }
}

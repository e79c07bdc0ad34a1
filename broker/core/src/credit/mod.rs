//! Credit for stored messages: a sender reads them only when the connections that subscribe to their inbox have room.
//!
//! A sender [requests](Node::request_credit) credit for an inbox from the workers and peers with its subscribers. Each connection
//! [grants](grant) requests in order, while its [window](crate::Conn::stored_window) is open.
//!
//! All subscribers must grant a request, unless they are the members of one queue group. Then the first to grant it decides, and
//! members without room [pass their messages on](crate::Conn::passes_stored_on).
//!
//! To spare readers that keep up this round trip, a node may send [`MAX_ADVANCED_BYTES`] in advance, and
//! [report](Node::report_sent) them afterwards. An advance is repaid once its connection's window is open. A slow reader therefore
//! gets at most that much beyond its window, and until it has read it, all senders request their credit first.

mod grant;
mod line;
mod peer;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use self::grant::ConnCredit;
use self::grant::{Subscribers, Transit};
pub use self::line::CreditLine;
pub(crate) use self::peer::{CREDIT_CHANNEL, ReceivedFrame};
use self::peer::{PeerCredits, RemoteRequest};
use crate::account::Account;
use crate::backlog::SMALL_BATCH_BYTES;
use crate::config::CoreLimits;
use crate::inject::random;
use crate::interest::MAX_PEERS;
use crate::interest::destinations::{self, WORKER_MASK};
use crate::node::Node;

/// The bytes that all senders of a node together may have sent without credit.
const MAX_ADVANCED_BYTES: usize = 1 << 20;

/// Smaller deliveries are reported at random, as this many bytes, so that the reports add up to what was sent.
const MIN_REPORT_BYTES: usize = 64 << 10;

/// A node's state of credit, as a sender and as a recipient.
pub(crate) struct Credits {
    advanced_bytes: Arc<AtomicUsize>,
    /// Limits what this node's own senders have been granted.
    transit: Transit,
    peers: [PeerCredits; MAX_PEERS],
    next_request_id: AtomicU64,
}

impl Credits {
    pub(crate) fn new(limits: &CoreLimits) -> Self {
        Self {
            advanced_bytes: Arc::default(),
            transit: Transit::new(limits.worker_queue_bytes / 2),
            peers: std::array::from_fn(|_| PeerCredits::new(limits.peer_queue_bytes / 2)),
            next_request_id: AtomicU64::new(0),
        }
    }

    /// Returns the advance, and the sum of all advances including it.
    fn advance(&self, bytes: usize) -> (Advance, usize) {
        let before = self.advanced_bytes.fetch_add(bytes, Ordering::Relaxed);
        let sum = Arc::clone(&self.advanced_bytes);
        (Advance { sum, bytes }, before + bytes)
    }
}

/// Permission to read stored messages without credit. Dropping it repays it.
#[derive(Debug)]
pub struct Advance {
    sum: Arc<AtomicUsize>,
    bytes: usize,
}

impl Advance {
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Advance {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Requested or granted credit. Drop it after the messages are injected, or to withdraw the request.
pub struct Credit {
    progress: Arc<Progress>,
    _release: watch::Sender<()>,
    _remote: Vec<RemoteRequest>,
}

#[derive(Debug, Default)]
struct Progress {
    granted_bytes: AtomicUsize,
    was_blocked: AtomicBool,
}

impl Credit {
    /// The bytes that may be sent, or 0 until the credit is granted. Any grant admits one message, however large.
    pub fn granted_bytes(&self) -> usize {
        self.progress.granted_bytes.load(Ordering::Acquire)
    }

    /// Whether a subscriber had no room when the request reached it.
    pub fn was_blocked(&self) -> bool {
        self.progress.was_blocked.load(Ordering::Acquire)
    }
}

impl std::fmt::Debug for Credit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.progress.fmt(f)
    }
}

#[derive(Clone, Copy)]
enum Reply {
    Blocked,
    Granted { bytes: usize },
}

type ReplyHandler = Box<dyn Fn(Reply) + Send>;

/// The answer to a request, shared by all that have yet to agree to it. The last to drop it grants the request, so a closed
/// connection or a lost link never leaves a sender waiting.
struct Answer {
    bytes: AtomicUsize,
    is_blocked: AtomicBool,
    /// The subscribers are one queue group, so that one member's agreement grants the request.
    needs_one: bool,
    /// `None` once the request is granted.
    reply: Mutex<Option<ReplyHandler>>,
}

impl Answer {
    fn block(&self) {
        if !self.is_blocked.swap(true, Ordering::Relaxed)
            && let Some(reply) = &*self.reply.lock()
        {
            reply(Reply::Blocked);
        }
    }

    /// Records that one connection or peer accepts up to `bytes`.
    fn agree(&self, bytes: usize) {
        self.bytes.fetch_min(bytes.max(1), Ordering::Relaxed);
        if self.needs_one {
            self.grant();
        }
    }

    fn grant(&self) {
        let reply = self.reply.lock().take();
        if let Some(reply) = reply {
            let bytes = self.bytes.load(Ordering::Relaxed);
            reply(Reply::Granted { bytes });
        }
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.grant();
    }
}

/// The subscribers of an inbox, in each account that its messages reach.
struct Audience(Vec<Subscribers>);

impl Audience {
    fn find(account: &Account, inbox: &[u8], with_importers: bool) -> Self {
        let mut found = vec![Subscribers::find(account, inbox)];
        if with_importers {
            account.visit_importers(inbox, |account, inbox| {
                found.push(Subscribers::find(account, inbox))
            });
        }
        found.retain(|subscribers| subscribers.destinations != 0);
        Self(found)
    }

    fn is_one_group(&self) -> bool {
        matches!(&self.0[..], [subscribers] if subscribers.are_one_group())
    }
}

/// What a sender requests credit for.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    bytes: usize,
    is_next_small: bool,
    /// The bytes have been sent already, on an advance.
    is_report: bool,
}

impl Demand {
    /// Messages of `bytes` in all, of which the first has at most `next_bytes`.
    pub fn new(bytes: usize, next_bytes: usize) -> Self {
        Self {
            bytes,
            is_next_small: next_bytes <= SMALL_BATCH_BYTES,
            is_report: false,
        }
    }
}

/// A request for credit, or the report of an advance.
#[derive(Clone)]
struct Request {
    demand: Demand,
    answer: Arc<Answer>,
    /// Closes when the sender drops the credit, or when a report is granted.
    released: watch::Receiver<()>,
}

impl Request {
    fn new(
        audience: &Audience,
        demand: Demand,
        released: watch::Receiver<()>,
        reply: impl Fn(Reply) + Send + 'static,
    ) -> Self {
        let answer = Arc::new(Answer {
            bytes: AtomicUsize::new(demand.bytes.max(1)),
            is_blocked: AtomicBool::new(false),
            needs_one: audience.is_one_group(),
            reply: Mutex::new(Some(Box::new(reply))),
        });
        Self {
            demand,
            answer,
            released,
        }
    }
}

impl Node {
    /// Returns `None` if the sender must [request](Self::request_credit) credit instead.
    pub fn take_advance(&self, bytes: usize) -> Option<Advance> {
        let (advance, sum) = self.credits.advance(bytes);
        (sum <= MAX_ADVANCED_BYTES).then_some(advance)
    }

    /// Reports that `bytes` were just injected for `inbox` on an [`Advance`]. They stay advanced until its subscribers have room.
    pub fn report_sent(&self, account: &str, inbox: &[u8], bytes: usize) {
        if random() as usize % MIN_REPORT_BYTES >= bytes {
            return;
        }
        let (advance, _) = self.credits.advance(bytes.max(MIN_REPORT_BYTES));
        let audience = Audience::find(&self.accounts.get_or_create(account), inbox, true);
        let demand = Demand {
            is_report: true,
            ..Demand::new(advance.bytes, bytes)
        };
        let (release, released) = watch::channel(());
        let remote = Arc::new(OnceLock::new());
        let kept_until_granted = (advance, release, Arc::clone(&remote));
        let report = Request::new(&audience, demand, released, move |_| {
            let _ = &kept_until_granted;
        });
        remote.get_or_init(|| self.ask_subscribers(audience, &report));
    }

    /// Requests credit from the subscribers of `inbox`. Calls `wake`, on any thread, when the request is blocked and
    /// when it is granted.
    pub fn request_credit(
        &self,
        account: &str,
        inbox: &[u8],
        demand: Demand,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Credit {
        let progress = Arc::new(Progress::default());
        let (release, released) = watch::channel(());
        let shared = Arc::clone(&progress);
        let audience = Audience::find(&self.accounts.get_or_create(account), inbox, true);
        let request = Request::new(&audience, demand, released, move |reply| {
            match reply {
                Reply::Blocked => shared.was_blocked.store(true, Ordering::Release),
                Reply::Granted { bytes } => shared.granted_bytes.store(bytes, Ordering::Release),
            }
            wake();
        });
        Credit {
            progress,
            _release: release,
            _remote: self.ask_subscribers(audience, &request),
        }
    }

    /// Passes a request to the workers and peers with subscribers.
    fn ask_subscribers(&self, audience: Audience, request: &Request) -> Vec<RemoteRequest> {
        let mut remote = Vec::new();
        for subscribers in audience.0 {
            let peers = destinations::each(subscribers.destinations & !WORKER_MASK);
            remote.extend(peers.filter_map(|peer| self.ask_peer(peer, &subscribers, request)));
            self.ask_workers(subscribers, request, &self.credits.transit);
        }
        remote
    }
}

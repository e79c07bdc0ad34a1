//! The granting side of credit, on the worker that owns a subscriber's connection.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify, OwnedSemaphorePermit, Semaphore};

use super::{Answer, Request};
use crate::account::{Account, AccountId};
use crate::conn::Conn;
use crate::interest::Interest;
use crate::interest::destinations::{self, Destinations, WORKER_MASK};
use crate::leaf::LinkList;
use crate::node::Node;
use crate::output_budget::OutputReservation;
use crate::subscription::Subscription;
use crate::worker::Worker;

/// Unused credit stops counting after this long, so that a sender that hangs, or waits for another subscriber, blocks no other.
const LEASE: Duration = Duration::from_secs(2);

/// The smallest grant for a larger request, however little room is left.
const MIN_GRANT_BYTES: usize = 64 << 10;

/// Grants up to this size do not wait for [`Transit`], so that a reader at the end of a stream is not queued behind backlogs.
const SMALL_GRANT_BYTES: usize = 16 << 10;

/// Bounds on the doubling interval between checks of a full output budget.
const MIN_BUDGET_CHECK_INTERVAL: Duration = Duration::from_millis(10);
const MAX_BUDGET_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Limits the bytes that one node's senders have been granted, and that have yet to reach their connections: those in disk reads,
/// injections, peer queues and worker inboxes.
#[derive(Clone)]
pub(super) struct Transit {
    permits: Arc<Semaphore>,
    limit: u32,
}

impl Transit {
    pub(super) fn new(limit_bytes: usize) -> Self {
        let limit = u32::try_from(limit_bytes).unwrap_or(u32::MAX);
        let permits = Arc::new(Semaphore::new(limit as usize));
        Self { permits, limit }
    }

    async fn enter(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= SMALL_GRANT_BYTES {
            return None;
        }
        let count = bytes.min(self.limit as usize) as u32;
        Arc::clone(&self.permits).acquire_many_owned(count).await.ok()
    }
}

/// The subscribers of an inbox whose credit a sender needs. A subscription to the inbox itself, or to its siblings with a final
/// `*`, is the reader's own. If there is one, broader filters are observers, which must not delay the reader.
pub(super) struct Subscribers {
    pub(super) account: AccountId,
    pub(super) inbox: Box<[u8]>,
    /// The reader's own filter. `None` stands for all that match.
    filter: Option<Vec<u8>>,
    links: Vec<LinkList>,
    has_plain: bool,
    group_count: usize,
    pub(super) destinations: Destinations,
}

impl Subscribers {
    pub(super) fn find(account: &Account, inbox: &[u8]) -> Self {
        let mut found = Self {
            account: account.id,
            inbox: inbox.into(),
            filter: None,
            links: Vec::new(),
            has_plain: false,
            group_count: 0,
            destinations: 0,
        };
        let parent_len = inbox
            .iter()
            .rposition(|&byte| byte == b'.')
            .map_or(0, |dot| dot + 1);
        for filter in [inbox.to_vec(), [&inbox[..parent_len], b"*"].concat()] {
            account
                .interest
                .with_filter(&filter, |interest| found.add(interest));
            if found.destinations != 0 {
                found.filter = Some(filter);
                return found;
            }
        }
        account.interest.visit(inbox, |interest| found.add(interest));
        found
    }

    /// Whether each message goes to only one of the subscribers.
    pub(super) fn are_one_group(&self) -> bool {
        self.group_count == 1 && !self.has_plain && self.links.is_empty()
    }

    fn add(&mut self, interest: &Interest) {
        self.has_plain |= interest.plain != 0;
        self.group_count += interest.queues.len();
        self.destinations |= interest.plain;
        for (destination, _) in interest.queues.iter().flat_map(|queue| &queue.members) {
            self.destinations |= 1 << destination;
        }
        for link in interest.links.iter() {
            self.destinations |= 1 << link.destination;
        }
        if !interest.links.is_empty() {
            self.links.push(interest.links.clone());
        }
    }

    /// Returns one recipient for each connection on `worker`.
    fn on(&self, worker: &Worker, is_next_small: bool) -> Vec<Recipient> {
        let Some(local) = worker.account(self.account) else {
            return Vec::new();
        };
        let matches = local.interest.borrow().matches(&self.inbox);
        let members = matches.queues.into_iter().flat_map(|(_, members)| members);
        let subscriptions = matches.plain.into_iter().chain(members);
        let mut recipients: Vec<Recipient> = subscriptions
            .filter(|found| self.filter.as_ref().is_none_or(|filter| filter == found.filter()))
            .map(|subscription| Recipient {
                is_next_small,
                conn: Rc::clone(subscription.conn()),
                subscription: Some(subscription),
            })
            .collect();
        for conn in self.links.iter().flat_map(|links| worker.links.conns(links)) {
            recipients.push(Recipient {
                is_next_small,
                conn,
                subscription: None,
            });
        }
        recipients.sort_unstable_by_key(|recipient| recipient.conn.id());
        recipients.dedup_by_key(|recipient| recipient.conn.id());
        recipients
    }
}

impl Node {
    /// Passes a request to the connections of this node that are among `subscribers`.
    pub(super) fn ask_workers(&self, subscribers: Subscribers, request: &Request, transit: &Transit) {
        let workers = subscribers.destinations & WORKER_MASK;
        let subscribers = Arc::new(subscribers);
        for index in destinations::each(workers) {
            let (subscribers, request, transit) =
                (Arc::clone(&subscribers), request.clone(), transit.clone());
            self.call(index, move |worker| {
                let recipients = subscribers.on(worker, request.demand.is_next_small);
                let shares = recipients.len() * workers.count_ones() as usize;
                for recipient in recipients {
                    let task = Grant {
                        worker: Rc::clone(worker),
                        recipient,
                        transit: transit.clone(),
                        share_bytes: request.demand.bytes / shares,
                    };
                    tokio::task::spawn_local(task.run(request.clone()));
                }
            });
        }
    }
}

/// A connection's state of credit, from its first stored message on.
#[derive(Default)]
pub(crate) struct ConnCredit {
    /// Held by the oldest request that waits.
    turn: Mutex<()>,
    /// Notified whenever a request may be able to proceed.
    changed: Notify,
    /// Bytes that were granted and have not arrived yet.
    reserved_bytes: Cell<usize>,
}

impl Conn {
    fn credit(&self) -> &ConnCredit {
        self.credit.get_or_init(Box::default)
    }

    /// Wakes the requests that wait for room. Call it after each flush, and when the connection closes.
    #[inline]
    pub(crate) fn wake_credit_requests(&self) {
        if let Some(credit) = self.credit.get() {
            credit.changed.notify_waiters();
        }
    }

    /// Whether a queue group's stored messages go to other members, because this one has a backlog and has not granted them.
    pub(crate) fn passes_stored_on(&self) -> bool {
        self.pace().is_some() && self.stored_window() == 0 && self.credit().reserved_bytes.get() == 0
    }

    /// Withholds credit for a subscription while the frontend itself holds messages of it that the client cannot take yet.
    pub fn withhold_credit(&self, subscription_id: &[u8], is_withheld: bool) {
        if let Some(subscription) = self.subscription(subscription_id) {
            subscription.is_credit_withheld.set(is_withheld);
            self.credit().changed.notify_waiters();
        }
    }
}

struct Recipient {
    conn: Rc<Conn>,
    /// `None` for a leaf link.
    subscription: Option<Rc<Subscription>>,
    is_next_small: bool,
}

impl Recipient {
    fn window(&self) -> usize {
        self.conn.stored_window_for(self.is_next_small)
    }

    fn is_withheld(&self) -> bool {
        let is_withheld = |own: &Rc<Subscription>| own.is_credit_withheld.get() && !own.is_closed();
        self.subscription.as_ref().is_some_and(is_withheld)
    }

    /// Whether the window has room beyond the credit that was granted.
    fn has_room(&self) -> bool {
        self.window() > self.conn.credit().reserved_bytes.get()
    }

    /// Waits until `is_ready` holds, or the connection closes.
    async fn wait(&self, answer: &Answer, is_ready: impl Fn() -> bool) {
        let mut interval = MIN_BUDGET_CHECK_INTERVAL;
        while !is_ready() && !self.conn.is_closed() {
            answer.block();
            let changed = self.conn.credit().changed.notified();
            if self.window() > 0 || self.conn.pending_bytes() > 0 {
                changed.await;
            } else {
                // The output budget is full, and no write to this connection will signal that it has room again.
                let _ = tokio::time::timeout(interval, changed).await;
                interval = MAX_BUDGET_CHECK_INTERVAL.min(interval * 2);
            }
        }
    }
}

/// The task that answers one request for one connection.
struct Grant {
    worker: Rc<Worker>,
    recipient: Recipient,
    transit: Transit,
    /// This connection's part of the request's memory, which all subscribers share.
    share_bytes: usize,
}

/// The room that granted credit takes until its messages have arrived.
struct Reservation {
    conn: Rc<Conn>,
    bytes: usize,
    _transit: Option<OwnedSemaphorePermit>,
    _output: OutputReservation,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let credit = self.conn.credit();
        credit.reserved_bytes.update(|reserved| reserved - self.bytes);
        credit.changed.notify_waiters();
    }
}

impl Grant {
    async fn run(self, request: Request) {
        let Request {
            demand,
            answer,
            mut released,
        } = request;
        let Self {
            worker, recipient, ..
        } = &self;
        if demand.is_report {
            let is_open = || recipient.window() > 0 && !recipient.is_withheld();
            return tokio::select! {
                () = recipient.wait(&answer, is_open) => answer.agree(demand.bytes),
                _ = released.changed() => {}
            };
        }
        let _reservation = tokio::select! {
            biased;
            _ = released.changed() => return,
            reservation = self.reserve(demand.bytes, &answer) => reservation,
        };
        drop(answer);
        let _ = tokio::time::timeout(LEASE, released.changed()).await;
        // The messages precede the release, but may still be in the worker's inbox.
        let mut mark = worker.drain_inbox(None);
        while mark.is_some() {
            tokio::task::yield_now().await;
            mark = worker.drain_inbox(mark);
        }
    }

    async fn reserve(&self, bytes: usize, answer: &Answer) -> Reservation {
        let recipient = &self.recipient;
        let conn = &recipient.conn;
        let credit = conn.credit();
        recipient.wait(answer, || !recipient.is_withheld()).await;
        if !recipient.has_room() {
            answer.block();
        }
        let _turn = credit.turn.lock().await;
        let transit = loop {
            recipient.wait(answer, || recipient.has_room()).await;
            let transit = self.transit.enter(self.share_bytes).await;
            // The output budget may have filled meanwhile.
            if recipient.has_room() || conn.is_closed() {
                break transit;
            }
        };
        answer.agree(recipient.window().max(MIN_GRANT_BYTES));
        credit.reserved_bytes.update(|reserved| reserved + bytes);
        Reservation {
            conn: Rc::clone(conn),
            bytes,
            _transit: transit,
            _output: self.worker.node.output_budget().reserve(self.share_bytes),
        }
    }
}

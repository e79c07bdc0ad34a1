//! A worker: one thread with its connections, their subscriptions and its route cache.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use crate::account::{Account, AccountId};
use crate::auth::Principal;
use crate::conn::{Conn, MAX_STALL, Stall, Traffic};
use crate::deliver::EAGER_FLUSH_BYTES;
use crate::imports::Scratch;
use crate::interest::{LocalInterest, destinations};
use crate::leaf::LocalLinks;
use crate::limits::Limit;
use crate::message::{Batch, Entry, Origin};
use crate::meter::{MeterKey, MeteredTraffic, Meters};
use crate::node::{Node, WorkerMessage};
use crate::outbound::BufferPool;
use crate::parked::Activity;
use crate::restricted::Markers;
use crate::route::Route;
use crate::route_cache::RouteCache;
use crate::subject;
use crate::subscription::{ById, Subscription};
use crate::tap::Collector;

/// A worker's local state for one account.
pub(crate) struct LocalAccount {
    pub(crate) account: Arc<Account>,
    pub(crate) interest: RefCell<LocalInterest>,
    /// Traffic of closed connections. That of open ones is summed on demand.
    closed_traffic: Cell<Traffic>,
}

/// Inbox messages handled per connection turn, during which the worker's other connections wait.
const MESSAGES_PER_DRAIN: usize = 4;
/// Subscriptions that are removed at once when a connection ends all of its own, and in each later step.
const FIRST_REMOVALS: usize = 1024;
const REMOVALS_PER_STEP: usize = 64;
/// Maximum queue groups per filter on one worker, since matching scans all of them.
pub(crate) const MAX_QUEUE_GROUPS: usize = 1024;

/// One worker's state. Only its own thread uses it, unless that thread is [parked](crate::parked).
pub struct Worker {
    pub(crate) index: usize,
    pub(crate) node: Arc<Node>,
    conns: RefCell<HashMap<u64, Rc<Conn>, foldhash::fast::RandomState>>,
    accounts: RefCell<Vec<Option<Rc<LocalAccount>>>>,
    meters: Meters,
    pub(crate) links: LocalLinks,
    routes: RefCell<RouteCache>,
    pub(crate) markers: RefCell<Markers>,
    pub(crate) pool: RefCell<BufferPool>,
    pub(crate) dirty: RefCell<Vec<Rc<Conn>>>,
    /// Runs for other workers and peers, collected until the end of the read batch.
    pub(crate) outgoing: RefCell<Batch>,
    /// Scratch buffer for an encoded run that goes to several connections.
    pub(crate) encode_buffer: RefCell<Vec<u8>>,
    /// Scratch buffer for the subscriptions that match a subject.
    pub(crate) targets: Cell<Vec<Rc<Subscription>>>,
    /// Scratch buffer for the entries of a run.
    pub(crate) entries: Cell<Vec<Entry>>,
    /// Scratch buffers for mapped subjects.
    pub(crate) subjects: Cell<[Vec<u8>; 2]>,
    pub(crate) import_scratch: Cell<Scratch>,
    /// A recipient that [fell behind](Self::is_behind) during this batch.
    pub(crate) slow_recipient: RefCell<Option<Rc<Conn>>>,
    /// The collector that holds the messages most recently captured by taps.
    collector: RefCell<Option<Arc<dyn Collector>>>,
    /// The current publisher stores its messages itself, so storing taps are skipped.
    pub(crate) skips_storing_taps: Cell<bool>,
    /// Subscriptions that have ended, but are still in their account's interest.
    ended: RefCell<Vec<(Rc<LocalAccount>, Rc<Subscription>)>>,
    pub(crate) activity: Activity,
    random: Cell<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscribeError {
    /// The filter cannot match anything.
    BadSubject,
    /// The connection's principal may not subscribe to the filter.
    Forbidden,
    /// The account has reached its subscription limit.
    AccountLimit,
    /// The filter has too many queue groups.
    GroupLimit,
}

impl Worker {
    pub(crate) fn new(index: usize, node: Arc<Node>) -> Rc<Self> {
        let entries = node.limits.route_cache_entries;
        Rc::new(Self {
            index,
            node,
            conns: RefCell::default(),
            accounts: RefCell::default(),
            meters: Meters::default(),
            links: LocalLinks::default(),
            routes: RefCell::new(RouteCache::new(entries)),
            markers: RefCell::default(),
            pool: RefCell::default(),
            dirty: RefCell::default(),
            outgoing: RefCell::default(),
            encode_buffer: RefCell::default(),
            targets: Cell::default(),
            entries: Cell::default(),
            subjects: Cell::default(),
            import_scratch: Cell::default(),
            slow_recipient: RefCell::default(),
            collector: RefCell::default(),
            skips_storing_taps: Cell::new(false),
            ended: RefCell::default(),
            activity: Activity::default(),
            // Any odd constant will do: queue members need an even spread, not secrecy.
            random: Cell::new(0x9e37_79b9_7f4a_7c15 ^ ((index as u64) << 32)),
        })
    }

    pub fn index(&self) -> usize {
        self.index
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }

    /// Attaches a connection that [`Node::assign`] gave to this worker.
    pub fn add(&self, conn: &Rc<Conn>) {
        conn.output_budget
            .get_or_init(|| Arc::clone(self.node.output_budget()));
        self.conns.borrow_mut().insert(conn.id(), Rc::clone(conn));
    }

    /// Removes a connection and its subscriptions, and stops deliveries to it. Its pending output can still be written.
    pub fn detach(&self, conn: &Rc<Conn>) {
        if self.conns.borrow_mut().remove(&conn.id()).is_none() {
            return;
        }
        self.node.connection_removed(self.index);
        self.unsubscribe_all(conn);
        self.close_link(conn);
        conn.close();
        if let Some(local) = self.account(conn.account()) {
            let mut closed_traffic = local.closed_traffic.get();
            closed_traffic.add(&conn.traffic());
            local.closed_traffic.set(closed_traffic);
        }
    }

    pub fn conns(&self) -> Vec<Rc<Conn>> {
        self.conns.borrow().values().cloned().collect()
    }

    pub fn conn(&self, id: u64) -> Option<Rc<Conn>> {
        self.conns.borrow().get(&id).cloned()
    }

    /// Returns an account's total traffic on this worker since startup.
    pub fn account_traffic(&self, id: AccountId) -> Traffic {
        let mut sum = self
            .account(id)
            .map(|local| local.closed_traffic.get())
            .unwrap_or_default();
        for conn in self.conns.borrow().values().filter(|conn| conn.account() == id) {
            sum.add(&conn.traffic());
        }
        sum
    }

    /// Returns the total traffic of all accounts on this worker since startup.
    pub fn traffic(&self) -> Traffic {
        let mut sum = Traffic::default();
        self.accounts
            .borrow()
            .iter()
            .flatten()
            .for_each(|local| sum.add(&local.closed_traffic.get()));
        self.conns
            .borrow()
            .values()
            .for_each(|conn| sum.add(&conn.traffic()));
        sum
    }

    /// Takes the traffic on this worker since the last call.
    pub fn take_metered_traffic(&self) -> Vec<(MeterKey, MeteredTraffic)> {
        self.meters.take()
    }

    /// Gives a connection the account and permissions of `principal`. A change of account ends its subscriptions. After a
    /// reload, the frontend ends those that are no longer allowed, and [invalidates routes](Self::invalidate_routes).
    pub fn set_principal(&self, conn: &Rc<Conn>, principal: &Principal) {
        if conn.account() != principal.account().id {
            self.unsubscribe_all(conn);
        }
        conn.set_principal(principal);
        let key = (conn.account(), conn.io().frontend());
        let meter = self.meters.get(key, &self.node.traffic_began);
        conn.io().set_meter(&meter);
        conn.meter.replace(Some(meter));
        if let Some(local) = self.account(conn.account()) {
            for subscription in conn.subscriptions.borrow().iter() {
                self.update_marker(&subscription.0, &local);
            }
        }
    }

    /// Adds a subscription. It is visible to every worker when this returns, and peers learn of it before any later publish. If
    /// the connection already uses `id`, that subscription is kept unchanged.
    ///
    /// # Errors
    /// The filter is malformed or forbidden, or a limit is reached.
    pub fn subscribe(
        &self,
        conn: &Rc<Conn>,
        filter: &[u8],
        queue: Option<&[u8]>,
        id: &[u8],
    ) -> Result<(), SubscribeError> {
        if conn.may_subscribe(filter, queue) {
            self.subscribe_internal(conn, filter, queue, id)
        } else {
            Err(SubscribeError::Forbidden)
        }
    }

    /// Subscribes to an inbox that the frontend has chosen, without checking permissions. Never pass a client's filter.
    ///
    /// # Errors
    /// The filter is malformed, or the account is full.
    pub fn subscribe_internal(
        &self,
        conn: &Rc<Conn>,
        filter: &[u8],
        queue: Option<&[u8]>,
        id: &[u8],
    ) -> Result<(), SubscribeError> {
        if conn.subscription(id).is_some() {
            return Ok(());
        }
        if !subject::is_insertable(filter) {
            return Err(SubscribeError::BadSubject);
        }
        let Some(local) = self.account(conn.account()) else {
            return Err(SubscribeError::AccountLimit);
        };
        if queue
            .is_some_and(|name| local.interest.borrow().other_group_count(filter, name) >= MAX_QUEUE_GROUPS)
        {
            Limit::QueueGroups.report_in(&local.account.name, "refused a subscription");
            return Err(SubscribeError::GroupLimit);
        }
        if !local.account.try_subscribe() {
            return Err(SubscribeError::AccountLimit);
        }
        let subscription = Subscription::new(Rc::clone(conn), filter, queue, id);
        // Register the deny-rule marker before the subscription, so that no node sees a restricted queue group member without
        // its marker.
        self.update_marker(&subscription, &local);
        local.interest.borrow_mut().insert(&subscription, &local.account);
        conn.subscriptions.borrow_mut().insert(ById(subscription));
        Ok(())
    }

    pub fn unsubscribe(&self, subscription: &Rc<Subscription>) {
        let conn = subscription.conn();
        if conn.subscriptions.borrow_mut().remove(subscription.id())
            && let Some(local) = self.account(conn.account())
        {
            end_subscription(subscription, &local);
            self.remove_interest(subscription, &local);
        }
    }

    /// Ends all subscriptions of a connection at once. If they are many, their interest is withdrawn in steps, between which the
    /// worker serves its other connections.
    #[expect(clippy::mutable_key_type, reason = "hashed by its id, which never changes")]
    pub fn unsubscribe_all(&self, conn: &Rc<Conn>) {
        let subscriptions = std::mem::take(&mut *conn.subscriptions.borrow_mut());
        let Some(local) = self.account(conn.account()) else {
            return;
        };
        for (index, ById(subscription)) in subscriptions.into_iter().enumerate() {
            end_subscription(&subscription, &local);
            if index < FIRST_REMOVALS {
                self.remove_interest(&subscription, &local);
                continue;
            }
            let mut ended = self.ended.borrow_mut();
            if ended.is_empty() {
                self.node.call(self.index, |worker| worker.remove_ended());
            }
            ended.push((Rc::clone(&local), subscription));
        }
    }

    /// Withdraws the interest of some ended subscriptions, and schedules the next step.
    fn remove_ended(&self) {
        let mut ended = self.ended.take();
        let rest = ended.len().saturating_sub(REMOVALS_PER_STEP);
        for (local, subscription) in ended.drain(rest..) {
            self.remove_interest(&subscription, &local);
        }
        if !ended.is_empty() {
            self.ended.replace(ended);
            self.node.call(self.index, |worker| worker.remove_ended());
        }
    }

    fn remove_interest(&self, subscription: &Rc<Subscription>, local: &LocalAccount) {
        local.interest.borrow_mut().remove(subscription, &local.account);
        self.update_marker(subscription, local);
    }

    /// Returns this worker's subscriptions that may get a message on `subject`, including all members of queue groups.
    pub fn subscribers(&self, account: AccountId, subject: &[u8]) -> Vec<Rc<Subscription>> {
        let Some(local) = self.account(account) else {
            return Vec::new();
        };
        let route = self.route(&local, subject);
        let members = route.queues.iter().flat_map(|queue| &queue.members);
        route.plain.iter().chain(members).cloned().collect()
    }

    /// Returns a plain subscription of `conn` that matches `subject`.
    pub fn own_subscription(&self, conn: &Rc<Conn>, subject: &[u8]) -> Option<Rc<Subscription>> {
        let local = self.account(conn.account())?;
        let matches = local.interest.borrow().matches(subject);
        matches
            .plain
            .into_iter()
            .find(|subscription| Rc::ptr_eq(subscription.conn(), conn))
    }

    /// Appends protocol responses, as opposed to deliveries, to a connection's pending output.
    pub fn enqueue(&self, conn: &Rc<Conn>, write: impl FnOnce(&mut Vec<u8>)) {
        if !conn.is_closed() {
            conn.out.borrow_mut().append(&mut self.pool.borrow_mut(), write);
            self.mark_dirty(conn);
            self.enforce_pending_limit(conn);
        }
    }

    /// Disconnects a client whose pending output still exceeds the limit after a flush.
    pub(crate) fn enforce_pending_limit(&self, conn: &Rc<Conn>) {
        if conn.pending_bytes() <= self.node.limits.max_pending_bytes {
            return;
        }
        self.flush(conn);
        if conn.pending_bytes() > self.node.limits.max_pending_bytes {
            conn.close_as_slow();
        }
    }

    /// Writes as much of a connection's pending output as its socket accepts.
    pub fn flush(&self, conn: &Rc<Conn>) {
        let mut out = conn.out.borrow_mut();
        if out.pending() > 0 {
            conn.io().flush(&mut out, &mut self.pool.borrow_mut());
            conn.backlog
                .borrow_mut()
                .update(&mut out, self.node.output_budget());
            conn.wake_credit_requests();
        }
    }

    /// Completes a read batch: submits what taps captured, sends runs to other workers and peers, and then flushes this worker's
    /// recipients.
    pub fn finish_batch(&self) {
        self.flush_batch();
        self.activity.count_batch();
    }

    /// Like [`finish_batch`](Self::finish_batch), for a batch that does not count as this worker's activity.
    pub(crate) fn flush_batch(&self) {
        self.send_outgoing();
        let mut dirty = std::mem::take(&mut *self.dirty.borrow_mut());
        for conn in dirty.drain(..) {
            conn.dirty.set(false);
            self.flush(&conn);
        }
        // Keep any connections that were marked dirty during the flush, as by a disconnect.
        let mut marked = self.dirty.borrow_mut();
        dirty.append(&mut marked);
        *marked = dirty;
    }

    /// Whether nothing waits for the end of a batch.
    pub(crate) fn is_between_batches(&self) -> bool {
        self.dirty.borrow().is_empty()
            && self.outgoing.borrow().is_empty()
            && self.collector.borrow().is_none()
    }

    /// Whether reading from the publisher must pause; poll until it returns false. A slow recipient or peer stalls it for at
    /// most [`MAX_STALL`], a full worker inbox or tap for as long as it is full.
    pub fn is_stalled(&self, conn: &Conn) -> bool {
        let mut stall = conn.stall.borrow_mut();
        let stalled = match &*stall {
            None => return false,
            Some(Stall::Recipient(recipient, since)) => {
                since.elapsed() < MAX_STALL && !recipient.is_closed() && self.is_behind(recipient)
            }
            Some(Stall::Until(end)) => Instant::now() < *end,
            Some(Stall::Tap(tap)) => tap.is_full(),
            Some(Stall::Worker(worker)) => {
                self.node.waiting_bytes(*worker) > self.node.limits.worker_queue_bytes
            }
            Some(Stall::Peer(destination, since)) => {
                since.elapsed() < MAX_STALL && self.node.peers.is_full(*destination)
            }
        };
        if !stalled {
            *stall = None;
        }
        stalled
    }

    /// Whether the publishers of a connection's output are throttled: from half its limit, or for any sizeable backlog while the
    /// output budget is tight.
    #[inline]
    pub(crate) fn is_behind(&self, conn: &Conn) -> bool {
        let pending = conn.out.try_borrow().map_or(0, |out| out.pending());
        pending > self.node.limits.max_pending_bytes / 2
            || (pending >= EAGER_FLUSH_BYTES && self.node.output_budget().is_tight())
    }

    /// Clears the route cache, after permissions or limits have changed.
    pub fn invalidate_routes(&self) {
        *self.routes.borrow_mut() = RouteCache::new(self.node.limits.route_cache_entries);
    }

    /// Handles a few inbox messages. Before reading its socket, a connection calls this with `None`, and then with each returned
    /// mark until the result is `None`. Messages published before its next command are thus delivered before that command's
    /// response.
    pub fn drain_inbox(self: &Rc<Self>, mark: Option<usize>) -> Option<usize> {
        let inbox = self.node.inbox(self.index);
        let mark = mark.unwrap_or_else(|| inbox.sent_count());
        let mut drained = 0;
        while drained < MESSAGES_PER_DRAIN && !inbox.has_reached(mark) {
            let Some(message) = inbox.try_recv() else { break };
            self.receive(message, self);
            drained += 1;
        }
        if drained > 0 {
            self.finish_batch();
        }
        (!inbox.has_reached(mark)).then_some(mark)
    }

    /// Handles one inbox message.
    pub(crate) fn receive(&self, message: WorkerMessage, this: &Rc<Self>) {
        match message {
            WorkerMessage::Batch(batch) => self.deliver_batch(&batch),
            WorkerMessage::Call(call) => call(this),
        }
    }

    pub(crate) fn account(&self, id: AccountId) -> Option<Rc<LocalAccount>> {
        if let Some(Some(local)) = self.accounts.borrow().get(id.0 as usize) {
            return Some(Rc::clone(local));
        }
        let account = self.node.accounts.get(id)?;
        let mut accounts = self.accounts.borrow_mut();
        let at = id.0 as usize;
        if accounts.len() <= at {
            accounts.resize_with(at + 1, || None);
        }
        let interest = RefCell::new(LocalInterest::new(self.index));
        let local = Rc::new(LocalAccount {
            account,
            interest,
            closed_traffic: Cell::default(),
        });
        accounts[at] = Some(Rc::clone(&local));
        Some(local)
    }

    #[inline]
    pub(crate) fn route(&self, local: &LocalAccount, subject: &[u8]) -> Rc<Route> {
        self.routes
            .borrow_mut()
            .route(self.index, &local.account, &local.interest.borrow(), subject)
    }

    #[inline]
    pub(crate) fn mark_dirty(&self, conn: &Rc<Conn>) {
        if !conn.dirty.replace(true) {
            self.dirty.borrow_mut().push(Rc::clone(conn));
        }
    }

    /// xorshift64, to spread messages evenly over queue members.
    pub(crate) fn random(&self) -> u64 {
        let mut x = self.random.get();
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        self.random.set(x);
        x.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 16
    }

    /// Makes `collector` the current one. A different previous one is flushed first, to preserve order.
    #[inline]
    pub fn switch_collector(&self, collector: Option<&Arc<dyn Collector>>) {
        let is_same = match (&*self.collector.borrow(), collector) {
            (Some(current), Some(next)) => Arc::ptr_eq(current, next),
            (None, None) => true,
            _ => false,
        };
        if !is_same {
            self.flush_collector();
            *self.collector.borrow_mut() = collector.cloned();
        }
    }

    /// Flushes the current collector.
    fn flush_collector(&self) {
        let collector = self.collector.take();
        if let Some(collector) = collector {
            collector.flush();
        }
    }

    pub(crate) fn send_outgoing(&self) {
        self.flush_collector();
        let mut outgoing = self.outgoing.borrow_mut();
        if outgoing.is_empty() {
            return;
        }
        let batch = std::mem::take(&mut *outgoing);
        drop(outgoing);
        let all_destinations = batch.runs.iter().fold(0, |all, run| all | run.destinations);
        if self.activity.is_quiet() && all_destinations.is_power_of_two() {
            let destination = all_destinations.trailing_zeros() as usize;
            if destinations::is_worker(destination) && self.node.lender(destination).try_deliver(&batch) {
                return;
            }
        }
        let bytes = batch.size_bytes();
        let batch = Arc::new(batch);
        for destination in destinations::each(all_destinations) {
            if self.node.send_to(destination, &batch, bytes) {
                self.stall_origins(&batch, destination);
            }
        }
    }

    fn stall_origins(&self, batch: &Batch, destination: usize) {
        let is_local = |origin: &Origin| origin.peer.is_none() && origin.worker == self.index;
        for origin in batch.runs.iter().filter_map(|run| run.origin).filter(is_local) {
            if let Some(conn) = self.conn(origin.conn) {
                *conn.stall.borrow_mut() = Some(if destinations::is_worker(destination) {
                    Stall::Worker(destination)
                } else {
                    Stall::Peer(destination, Instant::now())
                });
            }
        }
    }
}

/// Stops deliveries to a subscription, and frees its place in the account's limit.
fn end_subscription(subscription: &Subscription, local: &LocalAccount) {
    subscription.close();
    subscription.conn().io().unsubscribed(subscription.id());
    local.account.unsubscribe();
}

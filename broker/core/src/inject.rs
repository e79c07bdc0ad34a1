//! Messages that the broker itself publishes: API responses, acknowledgements and consumer deliveries.
//!
//! An [`Injection`] is filled on any thread and sent to the interested workers and peers, with one wake-up each. Its subjects
//! are mostly single-use inboxes, so they are matched directly and bypass the route cache. Consecutive responses to one client's
//! `_INBOX.x.*` are matched once.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::account::{Account, AccountId};
use crate::auth::Principal;
use crate::imports::{Departures, ServiceHop};
use crate::interest::destinations::{WORKER_MASK, is_worker};
use crate::interest::{Destinations, Members, QueueInterest, destinations};
use crate::leaf::{Ingress, LinkRoute};
use crate::message::{Batch, Body, Message};
use crate::node::Node;
use crate::subscription::Subscription;
use crate::tap::{self, ImportContext, Source, Tap};
use crate::worker::{LocalAccount, Worker};

/// A batch of the broker's own messages for one account. Messages with the same route stay in order, also across injections from
/// the same thread.
pub struct Injection {
    account: Arc<Account>,
    pub(crate) batch: Batch,
    captured: bool,
    crosses: bool,
    /// Set for a request from another account.
    importer: Option<Arc<Principal>>,
    skips_storing_taps: bool,
    ingress: Option<Box<Ingress>>,
}

/// The result of sending an [`Injection`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InjectionResult {
    /// Number of messages that have a recipient, according to the node-wide interest.
    pub messages_with_recipients: usize,
    /// A worker's or peer's queue is over its limit, so the caller should back off.
    pub is_queue_full: bool,
}

impl Injection {
    pub fn new(account: &Arc<Account>) -> Self {
        Self {
            account: Arc::clone(account),
            batch: Batch::default(),
            captured: false,
            crosses: true,
            importer: None,
            skips_storing_taps: false,
            ingress: None,
        }
    }

    /// Also passes the messages to taps, so that streams store them and APIs answer them. By default only subscriptions get
    /// them, so that a delivery is not captured again by accident.
    #[must_use]
    pub fn deliver_to_taps(mut self) -> Self {
        self.captured = true;
        self
    }

    /// Keeps the messages in this account, because they have been published before. By default they cross stream imports, and
    /// return to the requesters of imported services.
    #[must_use]
    pub fn without_imports(mut self) -> Self {
        self.crosses = false;
        self
    }

    /// For requests that have been [opened](ServiceHop::open) on `hop`, and that the caller stores itself. They reach
    /// subscriptions, and the taps that do not [store](Tap::stores) them.
    #[must_use]
    pub fn for_request(mut self, hop: &ServiceHop) -> Self {
        self.importer = Some(Arc::clone(hop.principal()));
        self.skips_storing_taps = true;
        self.deliver_to_taps().without_imports()
    }

    /// Lets taps store a [request](Self::for_request), because the caller cannot.
    #[must_use]
    pub fn with_storing_taps(mut self) -> Self {
        self.skips_storing_taps = false;
        self
    }

    /// For the deliveries of a consumer behind a leaf link.
    pub(crate) fn arrived_by(mut self, ingress: Ingress) -> Self {
        self.crosses = !ingress.is_for_remote_copy;
        self.ingress = Some(Box::new(ingress));
        self
    }

    /// Closes `gate` briefly whenever a recipient of these live messages falls behind. Stored ones take [credit](crate::credit).
    #[must_use]
    pub fn with_gate(mut self, gate: &Arc<BackpressureGate>) -> Self {
        self.batch.gate = Some(Arc::clone(gate));
        self
    }

    /// Reserves capacity for this many messages and copied bytes.
    pub fn reserve(&mut self, messages: usize, bytes: usize) {
        self.batch.reserve(messages, bytes);
    }

    /// Adds a message for the subscriptions that match `route`, which see it under `subject`. `headers` is a header block
    /// including its blank line. `headers` and `reply` may be empty.
    pub fn push(&mut self, route: &[u8], subject: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        let message = Message {
            route,
            subject,
            reply,
            header_len: headers.len(),
            body: Body::Parts(headers, payload),
        };
        self.batch.add(self.account.id, &message);
    }

    /// Like [`push`](Self::push), but references `body` instead of copying it. Its first `header_len` bytes are the headers.
    pub fn push_shared(
        &mut self,
        route: &[u8],
        subject: &[u8],
        reply: &[u8],
        header_len: usize,
        body: &Bytes,
    ) {
        let message = Message {
            route,
            subject,
            reply,
            header_len,
            body: Body::Shared(body),
        };
        self.batch.add(self.account.id, &message);
    }

    pub fn is_empty(&self) -> bool {
        self.batch.is_empty()
    }

    /// Returns the approximate memory used.
    pub fn size_bytes(&self) -> usize {
        self.batch.size_bytes()
    }
}

impl Node {
    /// Sends an injection to the workers and peers with matching subscriptions.
    pub fn inject(&self, injection: Injection) -> InjectionResult {
        self.inject_on(injection, None)
    }

    /// With the calling thread's worker, the messages stay in order with those that it publishes.
    pub(crate) fn inject_on(&self, injection: Injection, worker: Option<&Worker>) -> InjectionResult {
        let Injection {
            account,
            mut batch,
            captured,
            crosses,
            importer,
            skips_storing_taps,
            ingress,
        } = injection;
        let import = importer.as_deref().map(|principal| ImportContext {
            principal,
            requester: None,
        });
        let mut departures = (crosses && account.imports.is_used()).then(Departures::default);
        let mut injected = InjectionResult::default();
        let mut destinations = 0;
        let mut begin = 0;
        let count = batch.runs.len();
        while begin < count {
            let (end, are_alike) = find_sibling_runs(&account, &batch, begin..count);
            let mut cached: Option<Targets> = None;
            for at in begin..end {
                let targets = cached.unwrap_or_else(|| {
                    resolve_targets(
                        &account,
                        &mut batch,
                        at,
                        captured,
                        skips_storing_taps,
                        ingress.as_deref(),
                        import.as_ref(),
                    )
                });
                cached = (are_alike && targets.is_plain).then_some(targets);
                batch.runs[at].destinations = targets.plain;
                batch.runs[at].tapped = captured;
                destinations |= targets.destinations;
                let has_crossed = departures.as_mut().is_some_and(|departures| {
                    let run = &batch.runs[at];
                    departures.add(self, &account, batch.route(run), &batch.run(run))
                });
                if targets.has_recipients || has_crossed {
                    injected.messages_with_recipients += batch.runs[at].entries.len();
                }
            }
            begin = end;
        }
        if destinations & !WORKER_MASK != 0 {
            // One link must not wait for another.
            batch.receipt = None;
        }
        injected.is_queue_full = match worker {
            None => self.send_batch(batch, destinations),
            Some(worker) => {
                worker.send_outgoing();
                worker.deliver_batch(&batch);
                self.send_batch(batch, destinations & !(1 << worker.index))
            }
        };
        injected.is_queue_full |= departures.is_some_and(|departures| departures.send(self, None::<()>));
        injected
    }

    /// Sends an injection to one connection of this node, if it has a matching plain subscription, and to nobody else. No
    /// permissions are checked.
    pub fn inject_privately(&self, recipient: Source, injection: Injection) {
        debug_assert_eq!(recipient.node, 0);
        let Injection { account, batch, .. } = injection;
        self.call(recipient.worker, move |worker| {
            let Some(conn) = worker
                .conn(recipient.conn)
                .filter(|conn| conn.account() == account.id)
            else {
                return;
            };
            for run in &batch.runs {
                let target = worker.own_subscription(&conn, batch.route(run));
                worker.deliver_plain(target.as_slice(), &batch.run(run), None);
            }
            // There is no publisher to stall.
            worker.slow_recipient.take();
            worker.finish_batch();
        });
    }

    /// Whether any worker's or peer's queue is over its limit, so that bulk senders should back off.
    pub fn is_full(&self) -> bool {
        let is_full = |worker| self.waiting_bytes(worker) > self.limits.worker_queue_bytes;
        (0..self.worker_count()).any(is_full) || self.peers.is_any_full()
    }

    /// Sends a batch to each destination. Returns whether any of their queues is now over its limit.
    pub(crate) fn send_batch(&self, batch: Batch, destinations: Destinations) -> bool {
        let bytes = batch.size_bytes();
        let batch = Arc::new(batch);
        destinations::each(destinations).fold(false, |full, destination| {
            self.send_to(destination, &batch, bytes) | full
        })
    }
}

/// The destinations of one run.
#[derive(Clone, Copy)]
struct Targets {
    /// Destinations with plain subscriptions; `destinations` adds those chosen for queue groups.
    plain: Destinations,
    destinations: Destinations,
    has_recipients: bool,
    /// No queue group, tap or leaf link matches the run.
    is_plain: bool,
}

/// Finds the leading runs whose routes differ only in the last token. Returns their end, and whether they are several and all
/// match the same filters.
fn find_sibling_runs(account: &Account, batch: &Batch, runs: Range<usize>) -> (usize, bool) {
    let parent_of = |at: usize| {
        let route = batch.route(&batch.runs[at]);
        Some(&route[..route.iter().rposition(|&byte| byte == b'.')?])
    };
    let parent = parent_of(runs.start);
    let second = runs.start + 1;
    let end = (second..runs.end).find(|at| parent_of(*at) != parent);
    let end = end.unwrap_or(runs.end);
    let are_alike =
        end > second && parent.is_some_and(|parent| !account.interest.distinguishes_children(parent));
    (end, are_alike)
}

/// Resolves the destinations of one run, passes it to taps, and appends a run for each queue group delivery.
fn resolve_targets(
    account: &Account,
    batch: &mut Batch,
    at: usize,
    captured: bool,
    skips_storing_taps: bool,
    ingress: Option<&Ingress>,
    import: Option<&ImportContext<'_>>,
) -> Targets {
    let mut links = None;
    let mut plain = 0;
    let mut queues: Vec<QueueInterest> = Vec::new();
    let mut taps: Vec<Arc<dyn Tap>> = Vec::new();
    let route = batch.route(&batch.runs[at]);
    let run = batch.run(&batch.runs[at]);
    if ingress.is_some_and(|ingress| ingress.is_for_remote_copy) {
        account.interest.with_filter(route, |interest| {
            LinkRoute::add(&mut links, &interest.links, route);
        });
    } else {
        account.interest.visit(route, |interest| {
            plain |= interest.plain;
            LinkRoute::add(&mut links, &interest.links, route);
            interest
                .queues
                .iter()
                .for_each(|queue| merge_queue(&mut queues, queue));
            if captured {
                tap::add_once(&mut taps, &interest.taps);
            } else if !interest.taps.is_empty() && route == run.subject {
                let observers = interest.taps.iter().filter(|found| found.tap.is_observer());
                observers.for_each(|found| tap::add_once(&mut taps, std::slice::from_ref(found)));
            }
        });
    }
    if skips_storing_taps {
        taps.retain(|tap| !tap.stores());
    }
    tap::deliver(&taps, Source::broker(account.id), import, &run);
    let is_plain = queues.is_empty() && taps.is_empty() && links.is_none();
    let links = links.and_then(|links| links.finish(route));
    if let Some(ingress) = ingress {
        queues.retain(|queue| ingress.names(&queue.name));
    }
    let to_links = links.map_or(0, |links| links.add_runs(batch, at, &queues, ingress));
    let destinations = plain | to_links | send_to_queues(account, batch, at, &queues);
    Targets {
        plain,
        destinations,
        is_plain,
        has_recipients: destinations != 0 || !taps.is_empty(),
    }
}

/// Adds a queue group to `queues`, merging groups of the same name that matched through different filters.
pub(crate) fn merge_queue(queues: &mut Vec<QueueInterest>, found: &QueueInterest) {
    match queues.iter_mut().find(|queue| queue.name == found.name) {
        Some(queue) => queue.members.extend_from_slice(&found.members),
        None => queues.push(found.clone()),
    }
}

fn send_to_queues(account: &Account, batch: &mut Batch, at: usize, queues: &[QueueInterest]) -> Destinations {
    let mut destinations = 0;
    for queue in queues {
        let prefers_local = account.prefers_local_members(&queue.name);
        for entry in batch.runs[at].entries.clone() {
            if let Some(destination) = pick_queue_destination(queue, prefers_local) {
                batch.add_queue_run(at, entry..entry + 1, &queue.name, destination);
                destinations |= 1 << destination;
            }
        }
    }
    destinations
}

/// Picks a worker or peer for a queue group, weighted by its members.
fn pick_queue_destination(queue: &QueueInterest, prefers_local: bool) -> Option<usize> {
    if prefers_local && let Some(worker) = pick_worker(queue) {
        return Some(worker);
    }
    pick_among(queue, |_| true)
}

/// Picks a worker for a queue group, weighted by its members.
pub(crate) fn pick_worker(queue: &QueueInterest) -> Option<usize> {
    pick_among(queue, is_worker)
}

fn pick_among(queue: &QueueInterest, is_candidate: impl Fn(usize) -> bool) -> Option<usize> {
    let candidates = || {
        queue
            .members
            .iter()
            .filter(|(destination, _)| is_candidate(*destination))
    };
    let weight = |members: &Members| u64::from(members.count());
    let total: u64 = candidates().map(|(_, members)| weight(members)).sum();
    let mut at = random().checked_rem(total)?;
    for (destination, members) in candidates() {
        let weight = weight(members);
        if at < weight {
            return Some(*destination);
        }
        at -= weight;
    }
    candidates().map(|(destination, _)| *destination).next()
}

/// splitmix64, to spread messages evenly over queue members.
pub(crate) fn random() -> u64 {
    thread_local! {
        static STATE: Cell<u64> = const { Cell::new(0) };
    }
    let state = STATE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    STATE.set(state);
    mix(state) >> 16
}

/// splitmix64's output function, which makes similar numbers unrelated.
pub(crate) fn mix(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Signals to the sender of injections that a recipient has fallen behind.
#[derive(Debug, Default)]
pub struct BackpressureGate {
    /// Time until which the gate is closed, in nanoseconds since `CLOCK_START`; 0 if it was never closed.
    closed_until: AtomicU64,
}

static CLOCK_START: LazyLock<Instant> = LazyLock::new(Instant::now);

impl BackpressureGate {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Whether no recipient has been behind recently.
    pub fn is_open(&self) -> bool {
        let closed_until = self.closed_until.load(Ordering::Relaxed);
        closed_until == 0 || now_ns() >= closed_until
    }

    pub(crate) fn close_for(&self, time: Duration) {
        self.closed_until
            .store(now_ns() + time.as_nanos() as u64, Ordering::Relaxed);
    }
}

fn now_ns() -> u64 {
    CLOCK_START.elapsed().as_nanos() as u64
}

/// Caches the subscriptions that matched the last route, since most injections have only one.
pub(crate) struct MatchCache<'a> {
    worker: &'a Worker,
    account: AccountId,
    route: Option<&'a [u8]>,
    /// The subject that `targets` were filtered for, if any of them has permissions.
    filtered_for: Option<&'a [u8]>,
    targets: Vec<Rc<Subscription>>,
}

impl<'a> MatchCache<'a> {
    pub(crate) fn new(worker: &'a Worker) -> Self {
        Self {
            worker,
            account: AccountId(0),
            route: None,
            filtered_for: None,
            targets: worker.targets.take(),
        }
    }

    /// Returns this worker's plain subscriptions that match `route` and may receive `subject`.
    pub(crate) fn targets(
        &mut self,
        local: &LocalAccount,
        route: &'a [u8],
        subject: &'a [u8],
    ) -> &[Rc<Subscription>] {
        let is_stale = self.filtered_for.is_some_and(|before| before != subject);
        if is_stale || self.route != Some(route) || self.account != local.account.id {
            self.filtered_for = None;
            (self.route, self.account) = (Some(route), local.account.id);
            let targets = &mut self.targets;
            targets.clear();
            local.interest.borrow().visit_plain(route, |target| {
                let conn = target.conn();
                if conn.is_restricted() {
                    self.filtered_for = Some(subject);
                }
                if !conn.denies_delivery(target, route) && !conn.denies_stored(route, subject) {
                    targets.push(Rc::clone(target));
                }
            });
        }
        &self.targets
    }
}

impl Drop for MatchCache<'_> {
    fn drop(&mut self) {
        self.targets.clear();
        self.worker.targets.set(std::mem::take(&mut self.targets));
    }
}

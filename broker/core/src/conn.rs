//! The core's view of a client connection: its pending output, subscriptions and permissions.

use std::any::TypeId;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::account::AccountId;
use crate::auth::{AuthError, Guards, JwtUser, Principal, Proof};
use crate::backlog::{Backlog, Pace};
use crate::config::ResponsePermission;
use crate::credit::ConnCredit;
use crate::message::{Entry, Run, Span};
use crate::meter::Meter;
use crate::outbound::{BufferPool, Outbound};
use crate::output_budget::OutputBudget;
use crate::permissions::Permissions;
use crate::quota::Pacer;
use crate::subject;
use crate::subscription::{ById, Subscription};
use crate::tap::Tap;
use crate::telemetry::{Client, HttpContext};

/// Writes a protocol's delivery frames. There is one static instance per kind of connection, which the core calls on the hot
/// path for a whole run at a time.
pub trait Encoder: Sync {
    /// Appends the frames of all messages of the run, for the subscription with the client's ID `id`.
    fn run(&self, out: &mut Vec<u8>, run: &Run<'_>, id: &[u8]);
    /// Appends the bytes that precede one message's body. Returns the number of leading body bytes to omit.
    fn head(&self, out: &mut Vec<u8>, run: &Run<'_>, entry: &Entry, id: &[u8]) -> usize;
    /// Returns the bytes that follow a body.
    fn tail(&self) -> &'static [u8];
    /// Whether the protocol can carry a subject of this length. Called only for lengths above [`LONG_SUBJECT_BYTES`].
    fn supports_subject_len(&self, _bytes: usize) -> bool {
        true
    }
}

/// Every protocol can carry subjects up to this length.
pub const LONG_SUBJECT_BYTES: usize = 256;

/// Callbacks from the core to the frontend that owns a connection.
pub trait ConnIo {
    /// Writes as much of `out` as the socket accepts now.
    fn flush(&self, out: &mut Outbound, pool: &mut BufferPool);
    /// Disconnects the client. The core has already stopped delivering to it.
    fn disconnect(&self, reason: DisconnectReason);
    /// Reports that the subscription with the client's ID `id` has ended.
    fn unsubscribed(&self, _id: &[u8]) {}
    /// Reports that a request from this connection had no subscribers.
    fn no_responders(&self, subject: &[u8], reply: &[u8]);
    /// Selects the messages of a run that subscription `id` receives. Called only if [filtering](Conn::set_filters_runs) is
    /// enabled. `own` is true if this connection published the run. The frontend may write its own frames to `out`.
    fn select(&self, _run: &Run<'_>, _id: &[u8], _own: bool, _out: &mut Vec<u8>) -> RunSelection {
        RunSelection::All
    }
    /// Describes the client to a service that is imported with `share`, in the keys of `Nats-Request-Info`.
    fn client_details(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
    /// Describes the client in spans.
    fn client(&self) -> Client {
        Client::default()
    }
    /// The context of the HTTP request for which an in-process client publishes.
    fn http_context(&self) -> Option<HttpContext> {
        None
    }
    /// Identifies the frontend in [meters](crate::meter). `None` for an in-process client.
    fn frontend(&self) -> Option<TypeId> {
        None
    }
    /// Passes the meter of the connection's account, for the traffic that the frontend counts itself.
    fn set_meter(&self, _meter: &Rc<Meter>) {}
}

/// The messages of a run that a connection accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunSelection {
    /// The whole run, to be written by the encoder.
    All,
    /// This many messages, whose frames the frontend has written itself.
    Written(usize),
}

/// The reason why the core disconnects a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DisconnectReason {
    /// Slow consumer: its pending output exceeds its own limit, or the node's output budget.
    PendingBytes { pending_bytes: usize },
}

/// A connection's message and byte counters. Bytes include headers and payload.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub in_msgs: u64,
    pub in_bytes: u64,
    pub out_msgs: u64,
    pub out_bytes: u64,
}

impl Traffic {
    pub fn add(&mut self, other: &Traffic) {
        self.in_msgs += other.in_msgs;
        self.in_bytes += other.in_bytes;
        self.out_msgs += other.out_msgs;
        self.out_bytes += other.out_bytes;
    }
}

/// The reason why reading from a publisher is paused.
#[derive(Clone)]
pub(crate) enum Stall {
    /// A recipient on this worker [is behind](crate::Worker::is_behind).
    Recipient(Rc<Conn>, Instant),
    /// Another worker's inbox is over its limit.
    Worker(usize),
    /// The queue of the peer in this slot is over its limit.
    Peer(usize, Instant),
    /// Another worker requested the pause for a slow recipient.
    Until(Instant),
    Tap(Arc<dyn Tap>),
}

/// Maximum time for which a slow recipient stalls a publisher.
pub(crate) const MAX_STALL: Duration = Duration::from_millis(10);

/// A client connection, owned entirely by one worker.
pub struct Conn {
    id: u64,
    account: Cell<AccountId>,
    encoder: Cell<&'static dyn Encoder>,
    io: Box<dyn ConnIo>,
    pub(crate) out: RefCell<Outbound>,
    pub(crate) backlog: RefCell<Backlog>,
    /// Set when a worker adds the connection.
    pub(crate) output_budget: OnceCell<Arc<OutputBudget>>,
    pub(crate) credit: OnceCell<Box<ConnCredit>>,
    pub(crate) subscriptions: RefCell<HashSet<ById, foldhash::fast::RandomState>>,
    /// The connection receives its own publishes.
    echo: Cell<bool>,
    /// [`ConnIo::select`] is called for each run.
    filters_runs: Cell<bool>,
    allows_any_thread: Cell<bool>,
    closed: Cell<bool>,
    /// The connection is queued for the flush at the end of the batch.
    pub(crate) dirty: Cell<bool>,
    pub(crate) traffic: Cell<Traffic>,
    pub(crate) meter: RefCell<Option<Rc<Meter>>>,
    proof: RefCell<Proof>,
    /// Whether `limits` is set. Frontends check it for each read.
    has_limits: Cell<bool>,
    limits: RefCell<Option<Box<Limits>>>,
    restrictions: RefCell<Option<Box<Restrictions>>>,
    pub(crate) stall: RefCell<Option<Stall>>,
}

/// The quotas and the token expiry of a connection that has either.
struct Limits {
    pacer: Pacer,
    expires: Option<Instant>,
}

/// A restricted connection's permissions, and its temporary permissions to respond.
struct Restrictions {
    principal: Principal,
    permissions: Arc<Permissions>,
    /// For `allow_responses`: the reply subject of each request received, with its response count and arrival time.
    replies: HashMap<Box<[u8]>, (i64, Instant), foldhash::fast::RandomState>,
    /// Caches the last publish decision, since publishers tend to repeat a subject.
    last_publish: (Vec<u8>, bool),
}

/// Maximum reply subjects tracked per connection. At the limit, expired and used ones are evicted, then the oldest half.
const MAX_OPEN_REPLIES: usize = 8192;

impl Conn {
    pub fn new(id: u64, account: AccountId, encoder: &'static dyn Encoder, io: Box<dyn ConnIo>) -> Rc<Self> {
        Rc::new(Self {
            id,
            account: Cell::new(account),
            encoder: Cell::new(encoder),
            io,
            out: RefCell::default(),
            backlog: RefCell::default(),
            output_budget: OnceCell::new(),
            credit: OnceCell::new(),
            subscriptions: RefCell::default(),
            echo: Cell::new(true),
            filters_runs: Cell::new(false),
            allows_any_thread: Cell::new(false),
            closed: Cell::new(false),
            dirty: Cell::new(false),
            traffic: Cell::default(),
            meter: RefCell::default(),
            proof: RefCell::new(Proof::Anonymous),
            has_limits: Cell::new(false),
            limits: RefCell::default(),
            restrictions: RefCell::default(),
            stall: RefCell::default(),
        })
    }

    /// Returns the connection's ID, which is unique in this process.
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn account(&self) -> AccountId {
        self.account.get()
    }

    pub fn encoder(&self) -> &'static dyn Encoder {
        self.encoder.get()
    }

    pub fn set_encoder(&self, encoder: &'static dyn Encoder) {
        self.encoder.set(encoder);
    }

    pub fn echo(&self) -> bool {
        self.echo.get()
    }

    /// Stops reading from the connection while the tap [is full](Tap::is_full).
    pub fn pause_while_full(&self, tap: Arc<dyn Tap>) {
        *self.stall.borrow_mut() = Some(Stall::Tap(tap));
    }

    pub fn set_echo(&self, echo: bool) {
        self.echo.set(echo);
    }

    #[inline]
    pub(crate) fn filters_runs(&self) -> bool {
        self.filters_runs.get()
    }

    /// Sets whether [`ConnIo::select`] is called before each delivery.
    pub fn set_filters_runs(&self, filters_runs: bool) {
        self.filters_runs.set(filters_runs);
    }

    /// Lets another worker's thread deliver to the connection while its own worker is parked.
    ///
    /// # Safety
    /// The connection's [`ConnIo`] and [`Encoder`] must not depend on the calling thread. They must not spawn local tasks, or use
    /// thread-locals that hold a worker's state.
    pub unsafe fn allow_any_thread(&self) {
        self.allows_any_thread.set(true);
    }

    pub(crate) fn allows_any_thread(&self) -> bool {
        self.allows_any_thread.get()
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        self.closed.get()
    }

    pub fn traffic(&self) -> Traffic {
        self.traffic.get()
    }

    pub fn pending_bytes(&self) -> usize {
        self.out.borrow().pending()
    }

    /// Returns the bytes of stored messages that the connection may be given now. Any positive value admits one message, however
    /// large. If it is 0 while no output is pending, the node's budget has no room, and the caller must ask again later.
    pub fn stored_window(&self) -> usize {
        self.stored_window_for(false)
    }

    /// Like [`stored_window`](Self::stored_window), for a sender that knows whether its next message is small.
    pub(crate) fn stored_window_for(&self, is_next_small: bool) -> usize {
        let Some(budget) = self.output_budget.get() else {
            return 0;
        };
        self.backlog
            .borrow()
            .stored_window(&self.out.borrow(), budget, is_next_small)
    }

    /// As [`Backlog::pace`].
    pub(crate) fn pace(&self) -> Option<Pace> {
        self.backlog.borrow().pace(&self.out.borrow())
    }

    pub fn subscription_count(&self) -> usize {
        self.subscriptions.borrow().len()
    }

    /// Looks up a subscription by the client's ID for it.
    pub fn subscription(&self, id: &[u8]) -> Option<Rc<Subscription>> {
        let subscriptions = self.subscriptions.borrow();
        subscriptions.get(id).map(|found| Rc::clone(&found.0))
    }

    /// Returns all subscriptions, in no particular order.
    pub fn all_subscriptions(&self) -> Vec<Rc<Subscription>> {
        self.subscriptions
            .borrow()
            .iter()
            .map(|found| Rc::clone(&found.0))
            .collect()
    }

    pub(crate) fn set_principal(&self, principal: &Principal) {
        self.account.set(principal.account().id);
        self.proof.replace(principal.proof.clone());
        self.set_limits(principal);
        let mut restrictions = self.restrictions.borrow_mut();
        // Keep the reply subjects granted by `allow_responses`, so that a reload does not cancel pending responses.
        let before = restrictions
            .take()
            .filter(|before| before.principal.user() == principal.user());
        *restrictions = principal.permissions.clone().map(|permissions| {
            Box::new(Restrictions {
                principal: principal.clone(),
                permissions,
                replies: before.map(|before| before.replies).unwrap_or_default(),
                last_publish: (Vec::new(), false),
            })
        });
    }

    /// As [`Principal::user`].
    pub fn user(&self) -> Option<Box<str>> {
        self.proof.borrow().user().map(Box::from)
    }

    /// As [`Principal::owner`].
    pub fn owner(&self) -> Option<Box<str>> {
        self.proof.borrow().owner().map(Box::from)
    }

    /// As [`Principal::jwt_user`].
    pub fn jwt_user(&self) -> Option<Arc<JwtUser>> {
        self.proof.borrow().jwt_user().cloned()
    }

    /// As [`Principal::expiry_error`].
    pub fn expiry_error(&self) -> AuthError {
        self.proof.borrow().expiry_error()
    }

    /// As [`JwtUser::allows_subscription`]. Other users have no such limit.
    pub fn allows_subscription(&self, count: usize) -> bool {
        let proof = self.proof.borrow();
        proof
            .jwt_user()
            .is_none_or(|user| user.allows_subscription(count))
    }

    /// A pause continues only while the quotas are unchanged.
    fn set_limits(&self, principal: &Principal) {
        let throttle = principal.throttle();
        let has_limits = !throttle.is_unlimited() || principal.expires().is_some();
        let before = self
            .limits
            .take()
            .filter(|before| before.pacer.throttle() == throttle);
        self.has_limits.set(has_limits);
        self.limits.replace(has_limits.then(|| {
            Box::new(Limits {
                pacer: before.map_or_else(|| Pacer::new(throttle.clone()), |before| before.pacer),
                expires: principal.expires(),
            })
        }));
    }

    /// Whether the connection has a quota or an expiring token.
    #[inline]
    pub fn has_limits(&self) -> bool {
        self.has_limits.get()
    }

    /// As [`Principal::expires`].
    pub fn expires(&self) -> Option<Instant> {
        self.limits.borrow().as_ref()?.expires
    }

    /// Returns `None` unless the connection [has limits](Self::has_limits).
    pub fn with_pacer<T>(&self, access: impl FnOnce(&mut Pacer) -> T) -> Option<T> {
        let mut limits = self.limits.borrow_mut();
        limits.as_mut().map(|limits| access(&mut limits.pacer))
    }

    /// As [`Pacer::paused_until`].
    pub fn throttled_until(&self) -> Option<Instant> {
        self.limits.borrow().as_ref()?.pacer.paused_until()
    }

    /// Returns the connection's principal, if any permissions apply to it.
    pub fn restricted_principal(&self) -> Option<Principal> {
        self.restrictions
            .borrow()
            .as_ref()
            .map(|restrictions| restrictions.principal.clone())
    }

    /// As [`Principal::may_subscribe`].
    pub fn may_subscribe(&self, filter: &[u8], queue: Option<&[u8]>) -> bool {
        match &*self.restrictions.borrow() {
            Some(restrictions) => restrictions.principal.may_subscribe(filter, queue),
            None => !subject::is_internal(filter),
        }
    }

    /// As [`Principal::may_reply_to`].
    pub(crate) fn may_reply_to(&self, reply: &[u8]) -> bool {
        match &*self.restrictions.borrow() {
            Some(restrictions) => restrictions.principal.may_reply_to(reply),
            None => !subject::is_reserved(reply),
        }
    }

    /// Whether the shared taps of other nodes may get the run. Those for system requests would answer to a denied reply subject.
    #[inline]
    pub(crate) fn may_ask_peers(&self, run: &Run<'_>) -> bool {
        !run.subject.starts_with(b"$SYS.") || self.without_denied_replies(run).is_none()
    }

    /// Returns the run's entries with denied reply subjects removed, or `None` if none is denied.
    pub(crate) fn without_denied_replies(&self, run: &Run<'_>) -> Option<Vec<Entry>> {
        let restrictions = self.restrictions.borrow();
        let principal = &restrictions.as_ref()?.principal;
        let is_denied = |entry: &Entry| !entry.reply.is_empty() && !principal.may_reply_to(run.reply(entry));
        let strip = |entry: &Entry| {
            if is_denied(entry) {
                Entry {
                    reply: Span::default(),
                    ..*entry
                }
            } else {
                *entry
            }
        };
        run.entries
            .iter()
            .any(is_denied)
            .then(|| run.entries.iter().map(strip).collect())
    }

    pub(crate) fn may_send_headers(&self, guards: &Guards, headers: &[u8]) -> bool {
        self.restrictions
            .borrow()
            .as_ref()
            .is_none_or(|restrictions| guards.permit_headers(&restrictions.principal, headers))
    }

    pub(crate) fn may_request(&self, guards: &Guards, subject: &[u8], reply: &[u8], payload: &[u8]) -> bool {
        let restrictions = self.restrictions.borrow();
        restrictions
            .as_ref()
            .is_none_or(|restrictions| guards.permit(&restrictions.principal, subject, reply, payload))
    }

    /// Whether the user may not read a stored message that the broker delivers to the inbox `route`.
    /// Frontends authorize their internal inboxes themselves.
    pub(crate) fn denies_stored(&self, route: &[u8], subject: &[u8]) -> bool {
        let restrictions = self.restrictions.borrow();
        restrictions.as_ref().is_some_and(|restrictions| {
            route != subject
                && !subject::is_internal(route)
                && !restrictions.principal.may_read_stored(subject)
        })
    }

    /// Whether any publish permissions apply to the connection.
    #[inline]
    pub fn restricts_publish(&self) -> bool {
        self.restrictions
            .borrow()
            .as_ref()
            .is_some_and(|restrictions| restrictions.permissions.restricts_publish())
    }

    /// Whether the connection may publish to `subject` now, by its permissions or as a response to a request.
    pub fn may_publish(&self, subject: &[u8]) -> bool {
        !subject::is_reserved(subject) && self.authorize_publish(subject, 0)
    }

    /// Like [`may_publish`](Self::may_publish), but also counts the message against `allow_responses`. For messages that bypass
    /// [`Publisher`](crate::Publisher).
    pub fn admit_publish(&self, subject: &[u8]) -> bool {
        !subject::is_reserved(subject) && self.authorize_publish(subject, 1)
    }

    /// Checks the permissions, and counts `messages` against `allow_responses`.
    pub(crate) fn authorize_publish(&self, subject: &[u8], messages: i64) -> bool {
        let mut restrictions = self.restrictions.borrow_mut();
        let Some(restrictions) = restrictions.as_deref_mut() else {
            return true;
        };
        if !restrictions.permissions.restricts_publish() {
            return true;
        }
        if restrictions.last_publish.0 != subject {
            restrictions.last_publish = (subject.to_vec(), restrictions.permissions.may_publish(subject));
        }
        restrictions.last_publish.1 || restrictions.use_reply(subject, messages)
    }

    /// Records the reply subjects of requests that were just delivered, for `allow_responses`.
    pub(crate) fn track_requests(&self, run: &Run<'_>) {
        self.expect_responses(|| run.entries.iter().map(|entry| run.reply(entry)));
    }

    /// Records reply subjects that the frontend decodes from stored requests. Calls `replies` only with `allow_responses`.
    pub fn expect_responses<I: IntoIterator<Item: AsRef<[u8]>>>(&self, replies: impl FnOnce() -> I) {
        let mut restrictions = self.restrictions.borrow_mut();
        let Some(restrictions) = restrictions.as_deref_mut() else {
            return;
        };
        let Some(bounds) = restrictions.permissions.responses() else {
            return;
        };
        for reply in replies() {
            let reply = reply.as_ref();
            let reply = subject::split_correlated(reply).map_or(reply, |(_, subject)| subject);
            if reply.is_empty() || restrictions.permissions.may_publish(reply) {
                continue;
            }
            if restrictions.replies.len() >= MAX_OPEN_REPLIES {
                restrictions.prune_replies(bounds);
            }
            restrictions.replies.insert(Box::from(reply), (0, Instant::now()));
        }
    }

    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        self.restrictions.borrow().is_some()
    }

    /// Whether the permissions forbid delivering a message on `subject` to this subscription.
    pub(crate) fn denies_delivery(&self, subscription: &Subscription, subject: &[u8]) -> bool {
        let restrictions: Ref<'_, _> = self.restrictions.borrow();
        restrictions.as_ref().is_some_and(|restrictions| {
            restrictions
                .permissions
                .needs_delivery_check(subscription.filter(), subscription.queue())
                && !subject::is_internal(subject)
                && restrictions
                    .permissions
                    .denies_delivery(subject, subscription.queue())
        })
    }

    pub(crate) fn io(&self) -> &dyn ConnIo {
        &*self.io
    }

    /// Discards the pending output.
    pub fn discard_pending(&self) {
        self.out.borrow_mut().clear();
        self.backlog.take();
    }

    /// Disconnects the client as a slow consumer, and frees its output at once.
    pub(crate) fn close_as_slow(&self) {
        let pending_bytes = self.pending_bytes();
        self.close();
        self.io
            .disconnect(DisconnectReason::PendingBytes { pending_bytes });
        self.discard_pending();
    }

    /// Marks the connection as closed, which stops deliveries to it.
    pub(crate) fn close(&self) {
        self.closed.set(true);
        self.wake_credit_requests();
        *self.stall.borrow_mut() = None;
    }

    #[inline]
    pub(crate) fn count_out(&self, msgs: u64, bytes: u64) {
        let mut traffic = self.traffic.get();
        traffic.out_msgs += msgs;
        traffic.out_bytes += bytes;
        self.traffic.set(traffic);
        if let Some(meter) = &*self.meter.borrow() {
            meter.count(|metered| {
                metered.core.out_msgs += msgs;
                metered.core.out_bytes += bytes;
            });
        }
    }

    #[inline]
    pub(crate) fn count_in(&self, msgs: u64, bytes: u64) {
        let mut traffic = self.traffic.get();
        traffic.in_msgs += msgs;
        traffic.in_bytes += bytes;
        self.traffic.set(traffic);
        if let Some(meter) = &*self.meter.borrow() {
            meter.count(|metered| {
                metered.core.in_msgs += msgs;
                metered.core.in_bytes += bytes;
            });
        }
    }
}

impl Restrictions {
    fn use_reply(&mut self, subject: &[u8], messages: i64) -> bool {
        let Some(bounds) = self.permissions.responses() else {
            return false;
        };
        let Some((responses, since)) = self.replies.get_mut(subject) else {
            return false;
        };
        let used_up = bounds.max_messages > 0 && *responses >= bounds.max_messages;
        *responses += messages;
        if used_up || is_expired(*since, bounds) || !self.permissions.may_respond(subject) {
            self.replies.remove(subject);
            return false;
        }
        true
    }

    fn prune_replies(&mut self, bounds: ResponsePermission) {
        self.replies.retain(|_, (responses, since)| {
            !(is_expired(*since, bounds) || bounds.max_messages > 0 && *responses >= bounds.max_messages)
        });
        if self.replies.len() >= MAX_OPEN_REPLIES {
            let mut times: Vec<Instant> = self.replies.values().map(|(_, since)| *since).collect();
            times.sort_unstable();
            let middle = times[times.len() / 2];
            self.replies.retain(|_, (_, since)| *since > middle);
        }
    }
}

fn is_expired(since: Instant, bounds: ResponsePermission) -> bool {
    u64::try_from(bounds.expires_ms)
        .is_ok_and(|expires_ms| expires_ms > 0 && since.elapsed() > Duration::from_millis(expires_ms))
}

//! Handles to streams and consumers, as held by frontends.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::without_added;
use mainstem_record::{Native, Record};
use send_sync::SendSync;

use crate::account::{AccountUsage, Reserve};
use crate::command::{ConsumerId, Publish, Storable, StreamId};
use crate::config::{Discard, Storage, StreamConfig, SubjectTransform};
use crate::delivery::EngineInbox;
use crate::error::Error;
use crate::ingress::{RedirectLock, StreamIngress};
use crate::kind::{StreamKind, TOPIC_KEY};
use crate::limits::{Headroom, account_limit, node_limit};
use crate::meta::StreamRecord;
use crate::proposer::ProposalQueue;
use crate::spans::CommitFilter;

/// Upper bound on what a command adds to the size of its payload, other than headers.
const MAX_COMMAND_OVERHEAD_BYTES: usize = 8 << 10;

/// Handle to a stream. Cheap to clone. It can outlive the stream, in which case publishes are refused.
#[derive(Clone)]
pub struct StreamRef(Arc<Handle>);

#[derive(SendSync)]
struct Handle {
    account: Arc<str>,
    name: Arc<str>,
    id: StreamId,
    location: ArcSwap<StreamLocation>,
    /// Copy of `location.group`, which is read for every message.
    group: AtomicU32,
    /// Whether the stream is moving to another group.
    moving: AtomicBool,
    storage: Storage,
    has_topic_key: AtomicBool,
    no_ack: AtomicBool,
    /// Whether direct gets are allowed.
    allows_direct: AtomicBool,
    /// Whether the discard policy is `New`.
    refuses_new: AtomicBool,
    holds_publishers: AtomicBool,
    transform: ArcSwapOption<SubjectTransform>,
    /// Whether `transform` is set. Avoids loading it for each message of a stream without one.
    has_transform: AtomicBool,
    is_transform_suspended: AtomicBool,
    allows_atomic: AtomicBool,
    allows_batched: AtomicBool,
    is_counter: AtomicBool,
    /// The configuration, if it allows per-message TTLs or schedules.
    timed: ArcSwapOption<StreamConfig>,
    is_timed: AtomicBool,
    /// The stream's `max_msg_size`, or `usize::MAX`.
    max_message_bytes: AtomicUsize,
    last_consumer_id: AtomicU64,
    usage: Arc<AccountUsage>,
    /// Usage of the whole node, across all accounts.
    node_usage: Arc<AccountUsage>,
    /// The queue that publishes are submitted to. After a move, it follows `location` only once earlier publishes have been
    /// transferred, which preserves each connection's order.
    ingress: StreamIngress,
    commit_filter: std::sync::OnceLock<CommitFilter>,
}

/// The data group that holds a stream, with its proposal queue and engine inbox.
pub(crate) struct StreamLocation {
    pub(crate) group: u32,
    pub(crate) proposals: Arc<ProposalQueue>,
    pub(crate) inbox: EngineInbox,
}

impl StreamRef {
    pub(crate) fn new(
        record: &StreamRecord,
        (account, usage): (Arc<str>, Arc<AccountUsage>),
        (node, redirect_lock): (Arc<AccountUsage>, Arc<RedirectLock>),
        proposals: Arc<ProposalQueue>,
        inbox: EngineInbox,
    ) -> Self {
        let stream = Self(Arc::new(Handle {
            account,
            name: Arc::from(&*record.config.name),
            id: record.id,
            location: ArcSwap::from_pointee(StreamLocation {
                group: record.group,
                proposals: Arc::clone(&proposals),
                inbox,
            }),
            group: AtomicU32::new(record.group),
            moving: AtomicBool::new(record.moves.target_group.is_some()),
            storage: record.config.storage,
            has_topic_key: AtomicBool::new(false),
            no_ack: AtomicBool::new(false),
            allows_direct: AtomicBool::new(false),
            refuses_new: AtomicBool::new(false),
            holds_publishers: AtomicBool::new(false),
            transform: ArcSwapOption::empty(),
            has_transform: AtomicBool::new(false),
            is_transform_suspended: AtomicBool::new(false),
            allows_atomic: AtomicBool::new(false),
            allows_batched: AtomicBool::new(false),
            is_counter: AtomicBool::new(false),
            timed: ArcSwapOption::empty(),
            is_timed: AtomicBool::new(false),
            max_message_bytes: AtomicUsize::new(usize::MAX),
            last_consumer_id: AtomicU64::new(0),
            usage,
            node_usage: node,
            ingress: StreamIngress::new(redirect_lock, proposals),
            commit_filter: std::sync::OnceLock::new(),
        }));
        stream.reconfigure(&record.config);
        stream
    }

    /// Lets `filter` decide which of the stream's successful commits have a span. Only the first call has an effect.
    pub fn set_commit_filter(&self, filter: CommitFilter) {
        self.0.commit_filter.get_or_init(|| filter);
    }

    pub(crate) fn commit_filter(&self) -> Option<&CommitFilter> {
        self.0.commit_filter.get()
    }

    pub fn account(&self) -> &Arc<str> {
        &self.0.account
    }

    pub fn name(&self) -> &Arc<str> {
        &self.0.name
    }

    pub fn id(&self) -> StreamId {
        self.0.id
    }

    pub(crate) fn kind(&self) -> StreamKind {
        StreamKind::classify(self.name(), self.0.has_topic_key.load(Ordering::Relaxed))
    }

    /// The data group that holds the stream.
    pub fn group(&self) -> u32 {
        self.0.group.load(Ordering::SeqCst)
    }

    /// The stream's group, with its proposal queue and engine inbox.
    pub(crate) fn location(&self) -> Arc<StreamLocation> {
        self.0.location.load_full()
    }

    /// Records that the stream moved to another group. New publishes are redirected once the earlier ones have been transferred.
    pub(crate) fn move_to(&self, location: StreamLocation) {
        let group = location.group;
        self.0.location.store(Arc::new(location));
        self.0.group.store(group, Ordering::SeqCst);
        self.ingress().proposals().mark_moved(self.id());
    }

    /// Whether this node knows the stream to be moving to another group.
    pub(crate) fn is_moving(&self) -> bool {
        self.0.moving.load(Ordering::Acquire)
    }

    pub(crate) fn set_moving(&self, moving: bool) {
        self.0.moving.store(moving, Ordering::Release);
    }

    /// Whether publish acknowledgements are disabled (`no_ack`).
    pub fn is_no_ack(&self) -> bool {
        self.0.no_ack.load(Ordering::Relaxed)
    }

    pub fn allows_atomic(&self) -> bool {
        self.0.allows_atomic.load(Ordering::Relaxed)
    }

    pub fn allows_batched(&self) -> bool {
        self.0.allows_batched.load(Ordering::Relaxed)
    }

    pub fn is_counter(&self) -> bool {
        self.0.is_counter.load(Ordering::Relaxed)
    }

    /// Whether the stream allows per-message TTLs or schedules.
    #[inline]
    pub fn is_timed(&self) -> bool {
        self.0.is_timed.load(Ordering::Acquire)
    }

    /// The configuration, if the stream [is timed](Self::is_timed).
    #[inline]
    pub fn timed_config(&self) -> Option<Arc<StreamConfig>> {
        self.is_timed().then(|| self.0.timed.load_full())?
    }

    /// Whether the stream refuses new messages when full, instead of discarding old ones.
    pub fn refuses_new(&self) -> bool {
        self.0.refuses_new.load(Ordering::Relaxed)
    }

    /// Whether publishers should pause, because the stream [is behind](Self::is_behind) or a check of its growth is overdue.
    pub fn is_full(&self) -> bool {
        self.is_behind() || self.awaits_growth_check()
    }

    /// Whether the proposal queue is full, or publishers are [held](Self::hold_publishers). Only this justifies dropping a message
    /// whose publisher cannot pause: another account's growth can make a check overdue.
    pub fn is_behind(&self) -> bool {
        self.0.holds_publishers.load(Ordering::Relaxed) || self.ingress().proposals().is_full()
    }

    /// See [`Streams::check_memory_growth`](crate::Streams::check_memory_growth).
    pub fn awaits_growth_check(&self) -> bool {
        self.0.storage == Storage::Memory
            && (self.0.usage.awaits_growth_check() || self.0.node_usage.awaits_growth_check())
            && self.kind() == StreamKind::Queue
    }

    /// Starts or ends backpressure on this node's publishers to the stream.
    pub fn hold_publishers(&self, holds: bool) {
        self.0.holds_publishers.store(holds, Ordering::Relaxed);
    }

    /// While the transform is suspended, the stream refuses messages. Returns the previous state.
    pub fn suspend_transform(&self, is_suspended: bool) -> bool {
        self.0
            .is_transform_suspended
            .swap(is_suspended, Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn has_transform(&self) -> bool {
        self.0.has_transform.load(Ordering::Relaxed)
    }

    /// The subject under which a publisher's message is stored, if the stream's transform renames it.
    pub fn transformed_subject(&self, subject: &[u8]) -> Option<Vec<u8>> {
        self.0.transform.load().as_ref()?.apply(subject)
    }

    /// Whether a message is larger than the stream's `max_msg_size`.
    #[inline]
    pub(crate) fn is_too_large(&self, message: &Native<'_>) -> bool {
        message.headers.len() + message.payload.len() > self.0.max_message_bytes.load(Ordering::Relaxed)
    }

    /// Appends the command that stores a publisher's message, under the stream's subject transform. One that is too large loses
    /// the trace context that the broker has added.
    #[inline]
    pub(crate) fn encode(&self, message: &(impl Storable + ?Sized), out: &mut Vec<u8>) {
        if let Some(publish) = message.as_publish()
            && let Record::Native(native) = &publish.record
            && self.is_too_large(native)
            && let Some(headers) = without_added(native.headers)
        {
            let record = Record::Native(Native {
                headers: &headers,
                ..*native
            });
            return self.encode_whole(&Publish { record, ..*publish }, out);
        }
        self.encode_whole(message, out);
    }

    #[inline]
    fn encode_whole(&self, message: &(impl Storable + ?Sized), out: &mut Vec<u8>) {
        if self.has_transform()
            && let Some(transform) = &*self.0.transform.load()
        {
            return message.encode_transformed(self.id(), transform, out);
        }
        message.encode_for(self.id(), out);
    }

    pub(crate) fn ingress(&self) -> &StreamIngress {
        &self.0.ingress
    }

    /// Calls `publish` with the stream's current proposal queue. `publish` must not block.
    pub(crate) fn with_proposals<R>(&self, publish: impl FnOnce(&ProposalQueue) -> R) -> R {
        self.0.ingress.with_proposals(publish)
    }

    /// Redirects publishes to the stream's current group, after those that `transfer` moves there. `transfer` must not block.
    pub(crate) fn redirect_publishes(&self, transfer: impl FnOnce(&ProposalQueue)) {
        let location = self.location();
        self.0.ingress.redirect(&location.proposals, transfer);
        location.proposals.refuse_if_ended();
        // The stream moved again meanwhile, and that move may have notified the old queue, so notify the new one.
        if self.group() != location.group {
            location.proposals.mark_moved(self.id());
        }
    }

    pub(crate) fn inbox(&self) -> EngineInbox {
        self.0.location.load().inbox.clone()
    }

    pub(crate) fn allows_direct(&self) -> bool {
        self.0.allows_direct.load(Ordering::Relaxed)
    }

    /// Whether the stream's account has streams enabled. Otherwise its messages are kept, but no client may get them.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.0.usage.is_enabled()
    }

    /// Returns the error for storing anything, if the account is disabled or the transform is suspended.
    #[inline]
    pub(crate) fn closed_error(&self) -> Option<Error> {
        if !self.is_enabled() {
            return Some(Error::AccountDisabled);
        }
        if self.has_transform() && self.0.is_transform_suspended.load(Ordering::Relaxed) {
            let reason = "the stream's subject transform is suspended: its owner lacks permission";
            return Some(Error::api(403, 10003, reason));
        }
        None
    }

    /// Returns the error for storing `extra_bytes` more, if the stream [stores nothing](Self::closed_error) or an account or node
    /// limit would be exceeded. The limit is reported, so the caller must refuse the write.
    pub(crate) fn limit_error(&self, extra_bytes: usize) -> Option<Error> {
        self.closed_error().or_else(|| self.quota_error(extra_bytes))
    }

    /// As [`limit_error`](Self::limit_error), for a write that another node has already transformed.
    pub(crate) fn quota_error(&self, extra_bytes: usize) -> Option<Error> {
        if !self.is_enabled() {
            return Some(Error::AccountDisabled);
        }
        if self.0.usage.would_exceed(self.0.storage, extra_bytes) {
            account_limit(self.0.storage).report_in(
                self.account(),
                format_args!("refused a write to stream {:?}", self.name()),
            );
            return Some(Error::AccountResourcesExceeded);
        }
        if self.0.node_usage.would_exceed(self.0.storage, extra_bytes) {
            node_limit(self.0.storage).report(format_args!(
                "refused a write to stream {:?} of account {:?}",
                self.name(),
                self.account()
            ));
            return Some(Error::InsufficientResources);
        }
        None
    }

    /// Whether a storage limit refuses `extra_bytes` more, but all limits still have the `reserve`.
    pub fn needs_reserve(&self, extra_bytes: usize, reserve: Reserve) -> bool {
        let storage = self.0.storage;
        let limited = [&self.0.usage, &self.0.node_usage];
        self.closed_error().is_none()
            && limited
                .iter()
                .any(|usage| usage.would_exceed(storage, extra_bytes))
            && limited.iter().all(|usage| usage.has_reserve(storage, reserve))
    }

    /// The room that the storage limits leave for this stream's messages; `None` without a limit.
    #[inline]
    pub fn headroom(&self) -> Option<Headroom> {
        Headroom::measure(&self.0.usage, &self.0.node_usage, self.0.storage)
    }

    /// Returns the storage limit because of which a write of `payload_bytes` failed with `error`, if any. A full disk has the same
    /// error as the node's limit, but ends without an operator when another node takes over.
    pub fn limit_behind(&self, error: &Error, payload_bytes: usize) -> Option<Limit> {
        let storage = self.0.storage;
        let bytes = payload_bytes + MAX_COMMAND_OVERHEAD_BYTES;
        match error {
            Error::AccountResourcesExceeded => Some(account_limit(storage)),
            Error::InsufficientResources if self.0.node_usage.would_exceed(storage, bytes) => {
                Some(node_limit(storage))
            }
            _ => None,
        }
    }

    /// Allocates a consumer ID above `highest`, the highest ID among the stream's existing consumers.
    pub(crate) fn new_consumer_id(&self, highest: u64) -> ConsumerId {
        self.0.last_consumer_id.fetch_max(highest, Ordering::Relaxed);
        ConsumerId(self.0.last_consumer_id.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Updates the settings that the handle caches.
    pub(crate) fn reconfigure(&self, config: &StreamConfig) {
        self.0
            .transform
            .store(config.subject_transform.clone().map(Arc::new));
        self.0
            .has_transform
            .store(config.subject_transform.is_some(), Ordering::Relaxed);
        self.0
            .timed
            .store(config.has_message_deadlines().then(|| Arc::new(config.clone())));
        self.0
            .is_timed
            .store(config.has_message_deadlines(), Ordering::Release);
        let has_topic_key = config.metadata.contains_key(TOPIC_KEY);
        self.0.has_topic_key.store(has_topic_key, Ordering::Relaxed);
        self.0.no_ack.store(config.no_ack, Ordering::Relaxed);
        self.0.allows_direct.store(config.allow_direct, Ordering::Relaxed);
        self.0.allows_atomic.store(config.allow_atomic, Ordering::Relaxed);
        self.0
            .allows_batched
            .store(config.allow_batched, Ordering::Relaxed);
        self.0
            .is_counter
            .store(config.allow_msg_counter, Ordering::Relaxed);
        let max_message_bytes = usize::try_from(config.max_msg_size).ok().filter(|max| *max > 0);
        self.0
            .max_message_bytes
            .store(max_message_bytes.unwrap_or(usize::MAX), Ordering::Relaxed);
        let refuses_new = config.discard == Discard::New;
        self.0.refuses_new.store(refuses_new, Ordering::Relaxed);
    }
}

impl fmt::Debug for StreamRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StreamRef({}/{})", self.0.account, self.0.name)
    }
}

/// Handle to a consumer, by stream and name. Cheap to clone.
#[derive(Clone)]
pub struct ConsumerRef(Arc<(StreamRef, Arc<str>)>);

impl ConsumerRef {
    pub(crate) fn new(stream: StreamRef, name: Arc<str>) -> Self {
        Self(Arc::new((stream, name)))
    }

    pub fn stream(&self) -> &StreamRef {
        &self.0.0
    }

    pub fn name(&self) -> &Arc<str> {
        &self.0.1
    }
}

impl fmt::Debug for ConsumerRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConsumerRef({:?}/{})", self.stream(), self.name())
    }
}

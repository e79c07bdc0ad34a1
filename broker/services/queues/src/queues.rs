//! Creates and finds queues, and routes commands to their leaders.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_exchanges::{Owners, Topologies};
use mainstem_routing::Router;
use mainstem_streams::command::StreamId;
use mainstem_streams::config::{AckPolicy, ConsumerConfig, Retention, StreamConfig};
use mainstem_streams::error::Error;
use mainstem_streams::{Action, CallResponse, OWNED_KEY, StreamRef, Streams};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::arguments::{ArgumentError, Arguments, Inequivalent, QUEUE_TYPE, QUORUM};
use crate::cleanup::{DECLARED_KEY, clock_us};
use crate::commands::{self, QueueCommand, QueueRequest};
use crate::dead_letters::{DeathCounts, InFlightPublishes};
use crate::ignored_arguments::{IgnoredArgumentLog, UnknownArguments};
use crate::lifetime::Lifetime;
use crate::limits::refine_limits;
use crate::names::{self, TOPIC_INFIX};
use crate::ownership::{CONSUMED, CONSUMED_KEY, is_marked_consumed};
use crate::pending_deletions::PendingDeletions;
use crate::permissions::Denied;
use crate::policies;
use crate::priorities::MAX_PRIORITY;
use crate::routes::QueueRoutes;
use crate::stream_queues;
use crate::suspension::{self, Suspensions};
use crate::sweep::SweepInbox;

/// The name of each queue stream's single consumer.
pub const CONSUMER: &str = "queue";

/// A message is redelivered if its reader neither acknowledges it nor reports progress for this long.
const ACK_WAIT_NS: i64 = 1_800_000_000_000;
/// Maximum pending pull requests per queue.
const MAX_WAITING_PULLS: i64 = 65_536;
/// Timeout for finding or creating a queue, and the delay between attempts.
const DECLARE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a command is retried while the queue's leadership changes.
const LEADER_CHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after a failure to recreate a queue's consumer.
const CONSUMER_RETRY_DELAY: Duration = Duration::from_secs(1);
const CONSUMER_LOCK_STRIPES: usize = 64;
/// The metadata key of [`QueueDeclaration::subscription`] (format 7).
const SUBSCRIPTION_KEY: &str = "mainstem.queue.subscription";
/// The metadata key of [`QueueDeclaration::has_implicit_priorities`] (format 7).
const IMPLICIT_PRIORITIES_KEY: &str = "mainstem.queue.implicit_priorities";

/// A client's request to find or create a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct QueueDeclaration {
    pub name: Box<str>,
    /// Creates the queue if it does not exist.
    pub create_if_missing: bool,
    /// Topic filters whose messages the queue collects. If empty, any existing queue matches.
    pub topics: Vec<Vec<u8>>,
    /// The lifetime of a newly created queue.
    pub lifetime: Lifetime,
    /// If `None`, any existing queue matches, and a new one has no arguments.
    pub arguments: Option<Arguments>,
    /// The broker has chosen `x-max-priority`, not the client, so later declarations may leave it out.
    pub has_implicit_priorities: bool,
    pub unknown_arguments: UnknownArguments,
    /// The exchange and binding key of the subscription that the queue serves.
    pub binding: Option<(Box<str>, Box<str>)>,
    /// What a named subscription selects. A new queue stores it for [`Queues::subscription_of`].
    pub subscription: Option<Box<str>>,
    /// The broker generated the name for a subscription, so publish and subscribe allow lists need not include it.
    pub is_implicit: bool,
    /// The client is about to consume from the queue; see [`Queues::record_consumer`].
    pub is_for_consumer: bool,
}

impl QueueDeclaration {
    /// Matches any existing queue with this name.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            ..Self::default()
        }
    }
}

/// Failure of a queue operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    #[error(transparent)]
    Streams(#[from] Error),
    #[error(transparent)]
    Inequivalent(Box<Inequivalent>),
    #[error("{0}, which is the virtual host's default type")]
    InvalidForDefaultType(ArgumentError),
    #[error("permission denied: {0}")]
    Denied(#[from] Denied),
    #[error(transparent)]
    Topology(#[from] mainstem_exchanges::Refusal),
    #[error(
        "queues and exchanges are unavailable: streams are disabled for the account \
         (see streams.accounts[].enabled, or in operator mode the JetStream limits in the account's JWT)"
    )]
    Disabled,
}

/// The subjects that the declared queue's stream captures.
fn stream_subjects(declaration: &QueueDeclaration) -> Vec<Box<str>> {
    let own = names::subject_of(&declaration.name);
    let copied = |filter: &Vec<u8>| format!("{own}{TOPIC_INFIX}{}", String::from_utf8_lossy(filter)).into();
    let copied = declaration.topics.iter().map(copied);
    copied.chain([own.clone().into()]).collect()
}

/// The services that a frontend with queues uses.
#[derive(Clone, SendSync)]
pub struct Backend {
    pub node: Arc<Node>,
    pub streams: Arc<Streams>,
    pub queues: Arc<Queues>,
    pub topologies: Arc<Topologies>,
    pub runtime: Handle,
}

/// A node's queue service.
#[derive(SendSync)]
pub struct Queues {
    streams: OnceLock<Weak<Streams>>,
    topologies: OnceLock<Weak<Topologies>>,
    pub(crate) suspensions: Arc<Suspensions>,
    pub(crate) routes: QueueRoutes,
    pub(crate) in_flight: InFlightPublishes,
    pub(crate) death_counts: DeathCounts,
    pub pending_deletions: Arc<PendingDeletions>,
    pub(crate) declared_at_us: Mutex<HashMap<StreamId, u64>>,
    /// The delay queues whose consumer this node has confirmed. A crash during a queue's creation leaves it without one, and
    /// its messages would never expire.
    pub(crate) confirmed_delay_queues: Mutex<HashSet<StreamId>>,
    pub(crate) sweep_inbox: SweepInbox,
    /// Set by [`Queues::begin_shutdown`].
    pub(crate) is_shutting_down: AtomicBool,
    pub(crate) default_consumer_timeout_ms: AtomicU64,
    ignored_argument_log: Mutex<IgnoredArgumentLog>,
    /// Serialize the updates of an auto-delete queue's consumer, by stream ID.
    consumer_locks: [tokio::sync::Mutex<()>; CONSUMER_LOCK_STRIPES],
    /// Serializes read-modify-write updates of stream configurations.
    pub(crate) config_update_lock: tokio::sync::Mutex<()>,
}

impl Queues {
    pub fn new(router: &Arc<Router>, node: &Arc<Node>, access: Arc<Access>) -> Self {
        Self {
            streams: OnceLock::new(),
            topologies: OnceLock::new(),
            suspensions: Arc::new(Suspensions::new(node, access)),
            routes: QueueRoutes::new(router),
            in_flight: InFlightPublishes::default(),
            death_counts: DeathCounts::default(),
            pending_deletions: Arc::default(),
            declared_at_us: Mutex::default(),
            confirmed_delay_queues: Mutex::default(),
            sweep_inbox: SweepInbox::default(),
            is_shutting_down: AtomicBool::default(),
            default_consumer_timeout_ms: AtomicU64::default(),
            ignored_argument_log: Mutex::default(),
            consumer_locks: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            config_update_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Called once the stream service has started.
    pub fn open(self: &Arc<Self>, streams: &Arc<Streams>, topologies: &Arc<Topologies>) {
        // Each start of the stream service creates a new `Queues`, so this is set only once.
        let _ = self.streams.set(Arc::downgrade(streams));
        topologies.set_authorizer(Arc::<Suspensions>::clone(&self.suspensions));
        let queues = Arc::downgrade(self);
        topologies.observe_topic(Box::new(move |account, changes| {
            if let Some(queues) = queues.upgrade() {
                queues.on_topic_bindings_changed(account, changes);
            }
        }));
        let node = Arc::clone(&self.suspensions.node);
        topologies.observe_deletions(Box::new(move |account, exchange| {
            node.accounts.get_or_create(account).exchanges.forget(exchange);
        }));
        let _ = self.topologies.set(Arc::downgrade(topologies));
        self.reauthorize_queues();
        self.load_bindings();
        self.routes.router.set_overflow(Arc::<Self>::downgrade(self));
    }

    pub(crate) fn topologies(&self) -> Result<Arc<Topologies>, Error> {
        self.topologies
            .get()
            .and_then(Weak::upgrade)
            .ok_or(Error::NotAvailable)
    }

    pub(crate) fn streams(&self) -> Result<Arc<Streams>, Error> {
        let streams = self.streams.get().and_then(Weak::upgrade);
        streams.ok_or(Error::NotAvailable)
    }

    /// Handles a request from another node. `None` makes the sender retry elsewhere.
    pub fn on_peer_request(self: &Arc<Self>, request: Bytes) -> CallResponse {
        let queues = Arc::clone(self);
        Box::pin(async move { queues.handle_peer_request(&request).await })
    }

    /// Finds or creates a queue without checking permissions. `user` owns a new one.
    ///
    /// # Errors
    /// The queue does not exist, has different arguments, or is unavailable.
    pub(crate) async fn get_or_create(
        &self,
        account: &str,
        declaration: &QueueDeclaration,
        user: Option<&str>,
    ) -> Result<StreamRef, QueueError> {
        let deadline = Instant::now() + DECLARE_TIMEOUT;
        let stream = names::stream_name_of(&declaration.name);
        loop {
            match self.try_get_or_create(account, &stream, declaration, user).await {
                // A new leader should be elected shortly.
                Err(QueueError::Streams(Error::NotAvailable | Error::OutcomeUnknown))
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                found => return found,
            }
        }
    }

    #[crate::boxed]
    async fn try_get_or_create(
        &self,
        account: &str,
        name: &str,
        declaration: &QueueDeclaration,
        user: Option<&str>,
    ) -> Result<StreamRef, QueueError> {
        let streams = self.streams()?;
        let stream = match streams.look_up(account, name).await {
            Err(Error::StreamNotFound) if declaration.create_if_missing => {
                self.unbind_if_missing(account, &declaration.name).await?;
                self.create(account, name, declaration, user).await?
            }
            found => found?,
        };
        if self.has_other_topics(account, declaration) {
            return Err(Error::StreamNameInUse.into());
        }
        let mut current = streams.metadata(account, name).unwrap_or_default();
        let requested_priorities = declaration
            .arguments
            .as_ref()
            .and_then(|arguments| arguments.get(MAX_PRIORITY));
        if requested_priorities.is_none() && current.contains_key(IMPLICIT_PRIORITIES_KEY) {
            current.remove(MAX_PRIORITY);
        }
        if let (Some(requested), Some(current)) = (&declaration.arguments, Arguments::from_metadata(&current))
        {
            // A declaration without a type matches a stream queue only where that is the default type.
            let checked = if current.is_stream()
                && let Ok(typed) = self.typed_arguments(account, declaration)
            {
                typed.check_equivalent(&declaration.name, &current)
            } else {
                requested.check_equivalent(&declaration.name, &current)
            };
            checked.map_err(|mismatch| QueueError::Inequivalent(Box::new(mismatch)))?;
        }
        if !current.is_empty() {
            self.ignored_argument_log
                .lock()
                .report(account, declaration, &current);
        }
        if self.is_stream_queue(&stream) {
            return Ok(stream);
        }
        let declared_marker = declaration
            .lifetime
            .is_auto_delete
            .then_some(&b"declared"[..])
            .filter(|_| declaration.create_if_missing);
        match self
            .call_with(&stream, QueueCommand::CreateConsumer, declared_marker.as_slice())
            .await
        {
            Ok(_) => Ok(stream),
            // The stream is in the metadata, but its data group has not created it yet.
            Err(Error::StreamNotFound) => Err(Error::NotAvailable.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the declaration subscribes to topics, but an existing queue of that name has different subjects.
    pub(crate) fn has_other_topics(&self, account: &str, declaration: &QueueDeclaration) -> bool {
        let streams = self.streams().ok().filter(|_| !declaration.topics.is_empty());
        let have =
            streams.and_then(|streams| streams.subjects(account, &names::stream_name_of(&declaration.name)));
        have.is_some_and(|have| {
            let want = stream_subjects(declaration);
            have.len() != want.len() || !want.iter().all(|subject| have.contains(subject))
        })
    }

    /// The [`QueueDeclaration::subscription`] with which the queue was created, according to this node's metadata.
    pub fn subscription_of(&self, stream: &StreamRef) -> Option<Box<str>> {
        let config = self.streams().ok()?.config(stream.account(), stream.name())?;
        config.metadata.get(SUBSCRIPTION_KEY).cloned()
    }

    /// Whether this is a stream queue, according to this node's metadata.
    pub fn is_stream_queue(&self, stream: &StreamRef) -> bool {
        self.is_stream_queue_by_name(stream.account(), stream.name())
    }

    /// Whether this was declared as a quorum queue, according to this node's metadata.
    pub fn is_quorum(&self, stream: &StreamRef) -> bool {
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(stream.account(), stream.name()));
        metadata.is_some_and(|metadata| metadata.get(QUEUE_TYPE).is_some_and(|kind| **kind == *QUORUM))
    }

    pub(crate) fn is_stream_queue_by_name(&self, account: &str, stream: &str) -> bool {
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(account, stream));
        metadata.is_some_and(|metadata| stream_queues::is_stream_queue(&metadata))
    }

    /// Implements [`QueueEvents::on_queue_unused`](mainstem_streams::QueueEvents::on_queue_unused): deletes the queue and its
    /// messages.
    pub fn on_unused(self: &Arc<Self>, stream: &StreamRef) {
        let queues = Arc::clone(self);
        let stream = stream.clone();
        tokio::spawn(async move {
            if let Err(error) = queues.expire(&stream).await {
                tracing::warn!("failed to delete unused queue {stream:?}: {error}");
            }
        });
    }

    async fn create(
        &self,
        account: &str,
        stream: &str,
        declaration: &QueueDeclaration,
        user: Option<&str>,
    ) -> Result<StreamRef, QueueError> {
        let arguments = self
            .typed_arguments(account, declaration)
            .map_err(QueueError::InvalidForDefaultType)?;
        let mut metadata = arguments.to_metadata();
        declaration.lifetime.add_to(&mut metadata);
        declaration.unknown_arguments.add_to(&mut metadata);
        if let Some(subscription) = &declaration.subscription {
            metadata.insert(SUBSCRIPTION_KEY.into(), subscription.clone());
        }
        if declaration.has_implicit_priorities {
            metadata.insert(IMPLICIT_PRIORITIES_KEY.into(), "true".into());
        }
        if arguments.text(QUEUE_TYPE).as_deref() == Some(QUORUM) {
            let (key, limit) = policies::DEFAULT_DELIVERY_LIMIT;
            metadata.insert(key.into(), limit.into());
        }
        suspension::set_owners(&mut metadata, &Owners::of(user));
        let mut config = StreamConfig {
            name: stream.into(),
            description: declaration.name.clone(),
            subjects: stream_subjects(declaration),
            retention: Retention::WorkQueue,
            storage: declaration.lifetime.storage(),
            metadata,
            ..StreamConfig::default()
        };
        arguments.apply_limits(&mut config);
        self.apply_policy_to_new(account, &declaration.name, &mut config);
        let streams = self.streams()?;
        refine_limits(&mut config, 1);
        let queue = streams.get_or_create(account, &config).await?;
        // A concurrent policy change may have missed the new queue.
        if self.apply_policy_to_new(account, &declaration.name, &mut config) {
            self.run_command(&queue, QueueCommand::ApplyPolicy).await?;
        }
        Ok(queue)
    }

    /// Recreates the queue's consumer after a reader found it missing. Returns false if the queue was deleted, or its account has
    /// lost streams.
    pub async fn restore_consumer(&self, stream: &StreamRef) -> bool {
        if !stream.is_enabled() {
            return false;
        }
        let found = async { self.streams()?.look_up(stream.account(), stream.name()).await };
        let exists = match found.await {
            Ok(now) => now.id() == stream.id(),
            Err(error) => error != Error::StreamNotFound,
        };
        if exists && let Err(error) = self.run_command(stream, QueueCommand::CreateConsumer).await {
            tracing::warn!("failed to create the consumer of {stream:?}: {error}");
            tokio::time::sleep(CONSUMER_RETRY_DELAY).await;
        }
        exists
    }

    /// Runs a command on the queue's leader and discards the response.
    pub(crate) async fn run_command(&self, stream: &StreamRef, command: QueueCommand) -> Result<(), Error> {
        self.call(stream, command).await.map(drop)
    }

    /// Runs a command on the queue's leader and returns the response.
    pub(crate) async fn call(&self, stream: &StreamRef, command: QueueCommand) -> Result<Bytes, Error> {
        self.call_with(stream, command, &[]).await
    }

    /// Runs a command with arguments on the queue's leader. All commands are idempotent, so it retries during a leader change.
    #[crate::boxed]
    pub(crate) async fn call_with(
        &self,
        stream: &StreamRef,
        command: QueueCommand,
        rest: &[&[u8]],
    ) -> Result<Bytes, Error> {
        let streams = self.streams()?;
        let deadline = Instant::now() + LEADER_CHANGE_TIMEOUT;
        let request = commands::encode_request(stream.account(), stream.name(), command, rest);
        loop {
            match self.call_leader_once(&streams, stream, request.clone()).await {
                Err(Error::NotAvailable | Error::OutcomeUnknown)
                    if streams.is_clustered() && Instant::now() < deadline =>
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                response => return response,
            }
            // Stop if the queue was deleted: the command must not reach a new queue with the same name.
            streams.by_id(stream.id()).ok_or(Error::StreamNotFound)?;
        }
    }

    async fn call_leader_once(
        &self,
        streams: &Streams,
        stream: &StreamRef,
        encoded: Bytes,
    ) -> Result<Bytes, Error> {
        match streams.cluster().call_leader(stream, encoded.clone()).await? {
            Some(response) => Ok(response),
            None => {
                self.execute(commands::decode_request(&encoded).map_err(|_| Error::BadRequest)?)
                    .await
            }
        }
    }

    #[crate::boxed]
    async fn execute<'a>(&'a self, request: QueueRequest<'a>) -> Result<Bytes, Error> {
        let account = request.account;
        let stream = request.stream;
        match request.command {
            QueueCommand::CreateConsumer if self.is_stream_queue_by_name(account, stream) => {}
            QueueCommand::CreateConsumer if request.name == Some(CONSUMED) => {
                self.create_consumer_on_leader(account, stream, Some(true))
                    .await?;
            }
            QueueCommand::CreateConsumer if request.name.is_some() => {
                let streams = self.streams()?;
                let queue = streams.find(account, stream)?;
                self.declaration_times()
                    .insert(queue.id(), clock_us(streams.clock()));
                self.pending_deletions.wait(account, Some(stream)).await;
                // Without consumers the queue counts as new, and awaits its first one.
                let is_consumed = (!self.has_live_consumer(&queue)).then_some(false);
                self.create_consumer_on_leader(account, stream, is_consumed)
                    .await?;
                streams.cancel_deletion(&queue).await?;
            }
            QueueCommand::CreateConsumer => self.create_consumer_on_leader(account, stream, None).await?,
            QueueCommand::Delete => {
                let [id, since_us] = [request.name, request.text].map(|text| text?.parse().ok());
                if !self.delete_on_leader(account, stream, id, since_us).await? {
                    // The declaration that keeps the queue may have arrived while the last consumer was still visible.
                    let queue = self.streams()?.find(account, stream)?;
                    if id == Some(queue.id().0) && !self.has_live_consumer(&queue) {
                        self.create_consumer_on_leader(account, stream, Some(false))
                            .await?;
                    }
                    return Ok(Bytes::from_static(b"kept"));
                }
            }
            QueueCommand::Count => return self.count_on_leader(account, stream).await,
            QueueCommand::Purge => return self.purge_on_leader(account, stream).await,
            QueueCommand::ApplyPolicy => self.apply_policy_on_leader(account, stream).await?,
            QueueCommand::AddOwner => self.add_owner_on_leader(account, stream, request.name).await?,
            QueueCommand::StorePolicy => {
                let policy = (request.name.ok_or(Error::BadRequest)?, request.text);
                self.store_policy_on_leader(account, stream, policy, None).await?;
            }
            QueueCommand::StorePolicyIf => {
                let mut parts = request.text.unwrap_or_default().splitn(2, ' ');
                let expected = parts
                    .next()
                    .and_then(|version| version.parse().ok())
                    .ok_or(Error::BadRequest)?;
                let policy = (request.name.ok_or(Error::BadRequest)?, parts.next());
                match self
                    .store_policy_on_leader(account, stream, policy, Some(expected))
                    .await
                {
                    // An error would reach another node only as a request to retry.
                    Err(error) if error == mainstem_streams::version::MODIFIED => {
                        return Ok(Bytes::from_static(b"modified"));
                    }
                    stored => stored?,
                }
            }
        }
        Ok(Bytes::new())
    }

    /// Creates or updates the queue's consumer. `is_consumed` sets or clears [`CONSUMED_KEY`]; `None` keeps it.
    async fn create_consumer_on_leader(
        &self,
        account: &str,
        stream: &str,
        is_consumed: Option<bool>,
    ) -> Result<(), Error> {
        let streams = self.streams()?;
        let queue = streams.look_up(account, stream).await?;
        let is_auto_delete = self.lifetime_of(&queue).is_auto_delete;
        let _updating = if is_auto_delete {
            let stripe = queue.id().0 as usize % CONSUMER_LOCK_STRIPES;
            Some(self.consumer_locks[stripe].lock().await)
        } else {
            None
        };
        let mut config = ConsumerConfig {
            durable: CONSUMER.into(),
            ack_policy: AckPolicy::Explicit,
            ack_wait_ns: ACK_WAIT_NS,
            max_deliver: -1,
            max_waiting: MAX_WAITING_PULLS,
            max_ack_pending: -1,
            metadata: [(OWNED_KEY.into(), "true".into())].into(),
            ..ConsumerConfig::default()
        };
        if is_auto_delete && is_consumed.unwrap_or_else(|| is_marked_consumed(&streams, &queue)) {
            config.metadata.insert(CONSUMED_KEY.into(), "true".into());
        }
        if streams.is_clustered()
            && let Some(declared_us) = self.last_declared(&streams, &queue)
        {
            config
                .metadata
                .insert(DECLARED_KEY.into(), declared_us.to_string().into());
        }
        let created = streams
            .consumers()
            .create(account, stream, config, Action::CreateOrUpdate, false)
            .await;
        created.map(drop)
    }

    async fn handle_peer_request(&self, encoded: &[u8]) -> Option<Bytes> {
        match commands::decode_request(encoded) {
            Ok(request)
                if names::is_queue_name(request.stream) || request.stream == policies::POLICY_STREAM =>
            {
                self.execute(request).await.ok()
            }
            _ => {
                tracing::warn!("cannot decode a request from another node");
                None
            }
        }
    }
}

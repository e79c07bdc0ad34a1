//! Creates and finds queues, and routes commands to their leaders.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::Node;
use mainstem_core::auth::Access;
use mainstem_exchanges::{Owners, Topologies};
use mainstem_routing::Router;
use mainstem_streams::command::StreamId;
use mainstem_streams::config::{AckPolicy, ConsumerConfig, Retention, StreamConfig};
use mainstem_streams::error::Error;
use mainstem_streams::{Action, Asked, Level2, OWNED_KEY, PublishBatch, Sharing, StreamRef, Streams};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::arguments::{Arguments, Inequivalent, QUEUE_TYPE, QUORUM};
use crate::cleanup::{DECLARED_KEY, clock_us};
use crate::dead_letters::{Toll, UnderWay};
use crate::departures::Departures;
use crate::life::Life;
use crate::logs;
use crate::names::{self, TOPICS};
use crate::orders::{self, Asked as Question, Order};
use crate::permissions::Denied;
use crate::policies;
use crate::policy::refine_limits;
use crate::routes::QueueRoutes;
use crate::suspension::{self, Suspensions};

/// The name of each queue stream's single consumer.
pub const CONSUMER: &str = "queue";

/// A message is redelivered if its reader has neither settled it nor renewed its claim for so long.
const ACK_WAIT_NS: i64 = 1_800_000_000_000;
/// Maximum pending pull requests per queue.
const MAX_WAITING: i64 = 65_536;
/// Timeout for finding or creating a queue, and the delay between attempts.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
/// How long a command is retried while the queue's leadership changes.
const HANDOVER: Duration = Duration::from_secs(3);
/// Delay after a failure to recreate a queue's consumer.
const NO_CONSUMER: Duration = Duration::from_secs(1);

/// A client's request to find or create a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Wish {
    pub name: Box<str>,
    /// Creates the queue if it does not exist.
    pub is_made: bool,
    /// Topic filters whose messages the queue collects. If empty, any existing queue matches.
    pub topics: Vec<Vec<u8>>,
    /// The lifetime of a newly created queue.
    pub life: Life,
    /// If `None`, any existing queue matches, and a new one has no arguments.
    pub arguments: Option<Arguments>,
    /// The exchange and binding key of the subscription that the queue serves.
    pub binding: Option<(Box<str>, Box<str>)>,
    /// The broker generated the name for a subscription, so publish and subscribe allow lists need not include it.
    pub is_implicit: bool,
}

impl Wish {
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
    #[error("permission denied: {0}")]
    Denied(#[from] Denied),
    #[error(transparent)]
    Topology(#[from] mainstem_exchanges::Refusal),
    #[error(
        "queues and exchanges are unavailable: streams are disabled for the account (streams.accounts[].enabled)"
    )]
    Disabled,
}

/// The subjects that the declared queue's stream captures.
fn subjects(wish: &Wish) -> Vec<Box<str>> {
    let own = names::subject_of(&wish.name);
    let copied = |filter: &Vec<u8>| format!("{own}{TOPICS}{}", String::from_utf8_lossy(filter)).into();
    let copied = wish.topics.iter().map(copied);
    copied.chain([own.clone().into()]).collect()
}

/// The services that a frontend with queues uses.
#[derive(Clone)]
pub struct Backend {
    pub node: Arc<Node>,
    pub streams: Arc<Streams>,
    pub queues: Arc<Queues>,
    pub topologies: Arc<Topologies>,
    pub runtime: Handle,
}

impl Backend {
    /// Starts a message that is written once for several queues. With an `id`, that requires format 4.
    pub fn share(&self, batch: &mut PublishBatch, level: Level2, id: &[u8]) -> Sharing {
        match (!id.is_empty()).then(|| self.streams.try_level_4()).flatten() {
            Some(level) => batch.share_conditional(level),
            None => batch.share(level),
        }
    }
}

/// A node's queue service.
pub struct Queues {
    streams: OnceLock<Weak<Streams>>,
    topologies: OnceLock<Weak<Topologies>>,
    pub(crate) suspensions: Arc<Suspensions>,
    pub(crate) routes: QueueRoutes,
    pub(crate) under_way: UnderWay,
    pub(crate) toll: Toll,
    pub departures: Arc<Departures>,
    pub(crate) declared: Mutex<HashMap<StreamId, u64>>,
    /// Serializes read-modify-write updates of stream configurations.
    pub(crate) update_turn: tokio::sync::Mutex<()>,
}

impl Queues {
    pub fn new(router: &Arc<Router>, node: &Arc<Node>, access: Arc<Access>) -> Self {
        Self {
            streams: OnceLock::new(),
            topologies: OnceLock::new(),
            suspensions: Arc::new(Suspensions::new(node, access)),
            routes: QueueRoutes::new(router),
            under_way: UnderWay::default(),
            toll: Toll::default(),
            departures: Arc::default(),
            declared: Mutex::default(),
            update_turn: tokio::sync::Mutex::default(),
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
                queues.topic_changed(account, changes);
            }
        }));
        let _ = self.topologies.set(Arc::downgrade(topologies));
        self.review_queues();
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
    pub fn asked(self: &Arc<Self>, question: Bytes) -> Asked {
        let queues = Arc::clone(self);
        Box::pin(async move { queues.answer(&question).await })
    }

    /// Finds or creates a queue without checking permissions. `user` owns a new one.
    ///
    /// # Errors
    /// The queue does not exist, has different arguments, or is unavailable.
    pub(crate) async fn provide(
        &self,
        account: &str,
        wish: &Wish,
        user: Option<&str>,
    ) -> Result<StreamRef, QueueError> {
        let until = Instant::now() + PATIENCE;
        let stream = names::stream_of(&wish.name);
        loop {
            match self.queue_once(account, &stream, wish, user).await {
                // A new leader should be elected shortly.
                Err(QueueError::Streams(Error::NotAvailable | Error::OutcomeUnknown))
                    if Instant::now() < until =>
                {
                    tokio::time::sleep(PAUSE).await
                }
                found => return found,
            }
        }
    }

    #[crate::boxed]
    async fn queue_once(
        &self,
        account: &str,
        name: &str,
        wish: &Wish,
        user: Option<&str>,
    ) -> Result<StreamRef, QueueError> {
        let streams = self.streams()?;
        let stream = match streams.look_up(account, name).await {
            Err(Error::StreamNotFound) if wish.is_made => self.make(account, name, wish, user).await,
            found => found,
        }?;
        if self.has_other_topics(account, wish) {
            return Err(Error::StreamNameInUse.into());
        }
        let current = streams.metadata(account, name).unwrap_or_default();
        if let (Some(asked), Some(current)) = (&wish.arguments, Arguments::of_metadata(&current)) {
            let checked = asked.check(&wish.name, &current);
            checked.map_err(|differs| QueueError::Inequivalent(Box::new(differs)))?;
        }
        if self.is_log(&stream) {
            return Ok(stream);
        }
        let declared = wish
            .life
            .is_auto_delete
            .then_some(&b"declared"[..])
            .filter(|_| wish.is_made);
        match self
            .ask_with(&stream, Order::MakeConsumer, declared.as_slice())
            .await
        {
            Ok(_) => Ok(stream),
            // The stream is in the metadata, but its data group has not created it yet.
            Err(Error::StreamNotFound) => Err(Error::NotAvailable.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the declaration subscribes to topics, but an existing queue of that name has different subjects.
    pub(crate) fn has_other_topics(&self, account: &str, wish: &Wish) -> bool {
        let streams = self.streams().ok().filter(|_| !wish.topics.is_empty());
        let have = streams.and_then(|streams| streams.subjects(account, &names::stream_of(&wish.name)));
        have.is_some_and(|have| {
            let want = subjects(wish);
            have.len() != want.len() || !want.iter().all(|subject| have.contains(subject))
        })
    }

    /// Whether this is a stream queue, according to this node's metadata.
    pub fn is_log(&self, stream: &StreamRef) -> bool {
        self.is_log_here(stream.account(), stream.name())
    }

    /// Whether this was declared as a quorum queue, according to this node's metadata.
    pub fn is_quorum(&self, stream: &StreamRef) -> bool {
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(stream.account(), stream.name()));
        metadata.is_some_and(|metadata| metadata.get(QUEUE_TYPE).is_some_and(|kind| **kind == *QUORUM))
    }

    pub(crate) fn is_log_here(&self, account: &str, stream: &str) -> bool {
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(account, stream));
        metadata.is_some_and(|metadata| logs::is_log(&metadata))
    }

    /// As [`Outlet::unused`](mainstem_streams::Outlet::unused): deletes the queue and its messages.
    pub fn unused(self: &Arc<Self>, stream: &StreamRef) {
        let (queues, stream) = (Arc::clone(self), stream.clone());
        tokio::spawn(async move {
            if let Err(error) = queues.expire(&stream).await {
                tracing::warn!("failed to delete unused queue {stream:?}: {error}");
            }
        });
    }

    async fn make(
        &self,
        account: &str,
        stream: &str,
        wish: &Wish,
        user: Option<&str>,
    ) -> Result<StreamRef, Error> {
        let arguments = wish.arguments.clone().unwrap_or_default();
        let mut metadata = arguments.to_metadata();
        wish.life.add_to(&mut metadata);
        if arguments.text(QUEUE_TYPE).as_deref() == Some(QUORUM) {
            let (key, limit) = policies::DEFAULT_DELIVERY_LIMIT;
            metadata.insert(key.into(), limit.into());
        }
        suspension::set_owners(&mut metadata, &Owners::of(user));
        let mut config = StreamConfig {
            name: stream.into(),
            description: wish.name.clone(),
            subjects: subjects(wish),
            retention: Retention::WorkQueue,
            storage: wish.life.storage(),
            metadata,
            ..StreamConfig::default()
        };
        arguments.limit(&mut config);
        self.govern_new(account, &wish.name, &mut config);
        let streams = self.streams()?;
        refine_limits(&streams, &mut config, 1).await?;
        let queue = streams.provide(account, &config).await?;
        // A concurrent policy change may have missed the new queue.
        if self.govern_new(account, &wish.name, &mut config) {
            self.order(&queue, Order::Govern).await?;
        }
        Ok(queue)
    }

    /// Recreates the queue's consumer after a reader found it missing. Returns false if the queue was deleted.
    pub async fn restore_consumer(&self, stream: &StreamRef) -> bool {
        let found = async { self.streams()?.look_up(stream.account(), stream.name()).await };
        let is_there = match found.await {
            Ok(now) => now.id() == stream.id(),
            Err(error) => error != Error::StreamNotFound,
        };
        if is_there && let Err(error) = self.order(stream, Order::MakeConsumer).await {
            tracing::warn!("failed to create the consumer of {stream:?}: {error}");
            tokio::time::sleep(NO_CONSUMER).await;
        }
        is_there
    }

    /// Runs a command on the queue's leader and discards the response.
    pub(crate) async fn order(&self, stream: &StreamRef, order: Order) -> Result<(), Error> {
        self.ask(stream, order).await.map(drop)
    }

    /// Runs a command on the queue's leader and returns the response.
    pub(crate) async fn ask(&self, stream: &StreamRef, order: Order) -> Result<Bytes, Error> {
        self.ask_with(stream, order, &[]).await
    }

    /// Runs a command with arguments on the queue's leader. All commands are idempotent, so it retries during a leader change.
    #[crate::boxed]
    pub(crate) async fn ask_with(
        &self,
        stream: &StreamRef,
        order: Order,
        rest: &[&[u8]],
    ) -> Result<Bytes, Error> {
        let (streams, until) = (self.streams()?, Instant::now() + HANDOVER);
        let question = orders::question(stream.account(), stream.name(), order, rest);
        loop {
            match self.ask_leader(&streams, stream, question.clone()).await {
                Err(Error::NotAvailable | Error::OutcomeUnknown)
                    if streams.is_clustered() && Instant::now() < until =>
                {
                    tokio::time::sleep(PAUSE).await;
                }
                answer => return answer,
            }
            // Stop if the queue was deleted: the command must not reach a new queue with the same name.
            streams.by_id(stream.id()).ok_or(Error::StreamNotFound)?;
        }
    }

    async fn ask_leader(
        &self,
        streams: &Streams,
        stream: &StreamRef,
        question: Bytes,
    ) -> Result<Bytes, Error> {
        match streams.ask_leader(stream, question.clone()).await? {
            Some(answer) => Ok(answer),
            None => {
                self.obey(orders::asked(&question).map_err(|_| Error::BadRequest)?)
                    .await
            }
        }
    }

    #[crate::boxed]
    async fn obey<'a>(&'a self, asked: Question<'a>) -> Result<Bytes, Error> {
        let (account, stream) = (asked.account, asked.stream);
        match asked.order {
            Order::MakeConsumer if self.is_log_here(account, stream) => {}
            Order::MakeConsumer if asked.name.is_some() => {
                let streams = self.streams()?;
                let queue = streams.find(account, stream)?;
                self.declared().insert(queue.id(), clock_us());
                self.departures.wait(account, Some(stream)).await;
                self.make_consumer_here(account, stream).await?;
                streams.cancel_deletion(&queue).await?;
            }
            Order::MakeConsumer => self.make_consumer_here(account, stream).await?,
            Order::Delete => {
                let [id, since_us] = [asked.name, asked.text].map(|text| text?.parse().ok());
                if !self.delete_here(account, stream, id, since_us).await? {
                    return Ok(Bytes::from_static(b"kept"));
                }
            }
            Order::Count => return self.count_here(account, stream).await,
            Order::Purge => return self.purge_here(account, stream).await,
            Order::Govern => self.govern_here(account, stream).await?,
            Order::AddOwner => self.add_owner_here(account, stream, asked.name).await?,
            Order::Policy => {
                let policy = (asked.name.ok_or(Error::BadRequest)?, asked.text);
                self.keep_policy_here(account, stream, policy).await?;
            }
        }
        Ok(Bytes::new())
    }

    async fn make_consumer_here(&self, account: &str, stream: &str) -> Result<(), Error> {
        let streams = self.streams()?;
        let mut config = ConsumerConfig {
            durable: CONSUMER.into(),
            ack_policy: AckPolicy::Explicit,
            ack_wait_ns: ACK_WAIT_NS,
            max_deliver: -1,
            max_waiting: MAX_WAITING,
            max_ack_pending: -1,
            metadata: [(OWNED_KEY.into(), "true".into())].into(),
            ..ConsumerConfig::default()
        };
        if streams.is_clustered()
            && let Some(declared_us) = self.last_declared(&streams, &streams.find(account, stream)?)
        {
            config
                .metadata
                .insert(DECLARED_KEY.into(), declared_us.to_string().into());
        }
        let made = streams
            .create_consumer(account, stream, config, Action::CreateOrUpdate, false)
            .await;
        made.map(drop)
    }

    async fn answer(&self, question: &[u8]) -> Option<Bytes> {
        match orders::asked(question) {
            Ok(asked) if names::is_queue_name(asked.stream) || asked.stream == policies::STREAM => {
                self.obey(asked).await.ok()
            }
            _ => {
                tracing::warn!("cannot decode a request from another node");
                None
            }
        }
    }
}

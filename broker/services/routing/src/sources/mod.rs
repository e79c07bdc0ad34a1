//! Mirrors and sources. As with `mainstem.to`, a task on the origin's leader (a *feed*) forwards committed messages, each
//! linked to its predecessor. The position is the destination's own mark or last sequence, so it is harmless if two nodes
//! forward at once. An origin behind a leaf link is read from the destination's leader instead (`remote`).

mod copier;
mod cycles;
mod external;
mod feed;
mod origin;
mod remote;
mod rewind;
mod rules;
mod status;
mod supervisor;

use std::sync::Arc;

use foldhash::HashMap;
use mainstem_auth::Access;
use mainstem_core::Node;
use mainstem_core::config::allowances::LEAF_SOURCES;
pub use mainstem_rpc::sources::{Problem, Status};
use mainstem_streams::command::StreamId;
use mainstem_streams::config::{Retention, StreamConfig, StreamSource};
use mainstem_streams::matching::Filters;
use mainstem_streams::{StreamRef, Streams};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::AbortHandle;

pub use self::external::{ACCOUNT_SEPARATOR, digest};
use self::feed::Feed;
use self::remote::RemoteFeed;
pub use self::rewind::rewind_added_sources;
pub(crate) use self::rules::{conditions, pseudo_source};
pub use self::rules::{filters, hold_name, imported_conditions, may_request, source_id};
pub(crate) use self::status::position;
use crate::failures::Failures;

/// Maximum batches in flight per node, of about 512 KiB each.
const MAX_NODE_BATCHES: usize = 128;

type Destination = (StreamRef, Arc<StreamConfig>);
/// A feed's destination and [`source_id`].
type FeedKey = (StreamId, StreamId);
type Feeds<F = Feed> = HashMap<FeedKey, Arc<F>>;

/// A node's mirrors and sources. It is created before the stream service starts, to learn of the existing ones.
pub struct Sources {
    node: Arc<Node>,
    access: Arc<Access>,
    destinations: Mutex<HashMap<StreamId, Destination>>,
    changed: Notify,
    holds_changed: Notify,
    feeds: watch::Sender<Feeds>,
    remote_feeds: watch::Sender<Feeds<RemoteFeed>>,
    batches: Semaphore,
    /// One permit for each byte that has arrived over a leaf link and is not stored yet.
    received: Arc<Semaphore>,
    skipped: Failures,
    running: Mutex<Option<(Arc<Service>, AbortHandle)>>,
}

/// The stream and subject under which a mirror or a source stores a message of its origin.
pub struct SourcedCopy {
    pub stream: StreamRef,
    pub source: StreamSource,
    pub is_mirror: bool,
    pub subject: Vec<u8>,
}

/// The part of [`Sources`] that exists only while the stream service runs.
struct Service {
    sources: Arc<Sources>,
    streams: Arc<Streams>,
}

impl Sources {
    pub fn new(node: &Arc<Node>, access: &Arc<Access>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            access: Arc::clone(access),
            destinations: Mutex::default(),
            changed: Notify::new(),
            holds_changed: Notify::new(),
            feeds: watch::Sender::default(),
            remote_feeds: watch::Sender::default(),
            batches: Semaphore::new(MAX_NODE_BATCHES),
            received: Arc::new(Semaphore::new(LEAF_SOURCES.limit())),
            skipped: Failures::default(),
            running: Mutex::default(),
        })
    }

    pub fn open(self: &Arc<Self>, streams: &Arc<Streams>, runtime: &Handle) {
        let service = Arc::new(Service {
            sources: Arc::clone(self),
            streams: Arc::clone(streams),
        });
        streams
            .cluster()
            .serve_call(&service, Service::handle_position_request);
        streams
            .cluster()
            .serve_call(&service, Service::handle_status_request);
        let task = runtime.spawn(Arc::clone(&service).run());
        *self.running.lock() = Some((service, task.abort_handle()));
    }

    pub fn close(&self) {
        if let Some((_, task)) = self.running.lock().take() {
            task.abort();
        }
        // Break a reference cycle: stream handles keep the event handler alive, which owns `self`.
        self.destinations.lock().clear();
        self.feeds.send_replace(Feeds::default());
        self.remote_feeds.send_replace(Feeds::default());
    }

    /// Updates the set of mirroring and sourcing streams after a stream was created, changed or deleted (`config` is `None`),
    /// and wakes the supervisor.
    pub fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        let mut destinations = self.destinations.lock();
        let before = match config.filter(|config| config.origins().next().is_some()) {
            Some(config) => destinations.insert(stream.id(), (stream.clone(), Arc::clone(config))),
            None => destinations.remove(&stream.id()),
        };
        if before.is_some() || !destinations.is_empty() {
            self.changed.notify_one();
        }
        // A restored stream may contain holding consumers, which keep its messages until a mirror or source has copied them.
        // Queues have none.
        let may_have_holds = config
            .is_some_and(|config| config.retention != Retention::Limits && !config.name.starts_with('$'));
        if before.is_some() || may_have_holds {
            self.holds_changed.notify_one();
        }
    }

    /// The names of a stream's mirrors, in order.
    pub fn mirrors(&self, account: &str, origin: &str) -> Vec<Box<str>> {
        let mut names: Vec<_> = self
            .destinations
            .lock()
            .values()
            .filter(|destination| mirror_of(destination, account, origin).is_some())
            .map(|(_, config)| config.name.clone())
            .collect();
        names.sort();
        names
    }

    /// The mirrors that may answer direct gets for a stream, those with all of its subjects first.
    pub fn direct_mirrors(&self, account: &str, origin: &str) -> Vec<StreamRef> {
        let candidate = |destination: &Destination| {
            let (stream, config) = destination;
            let mirror = mirror_of(destination, account, origin).filter(|_| config.mirror_direct)?;
            Some((!filters(mirror).is_empty(), stream.clone()))
        };
        let mut mirrors: Vec<_> = self.destinations.lock().values().filter_map(candidate).collect();
        mirrors.sort_by_key(|(is_partial, stream)| (*is_partial, stream.id()));
        mirrors.into_iter().map(|(_, stream)| stream).collect()
    }

    /// The copies of a message that `origin` stores under `subject`. [`status`](Self::status) reports whether copying is
    /// currently running.
    pub fn copies(&self, origin: &StreamRef, subject: &[u8]) -> Vec<SourcedCopy> {
        let selects = |source: &&StreamSource| {
            *source.name == **origin.name()
                && source.external.is_none()
                && Filters::new(filters(source)).matches(subject)
        };
        let destinations = self.destinations.lock();
        let mut copies = Vec::new();
        for (stream, config) in destinations
            .values()
            .filter(|(stream, _)| stream.account() == origin.account())
        {
            for source in config.origins().filter(selects) {
                copies.push(SourcedCopy {
                    stream: stream.clone(),
                    source: source.clone(),
                    is_mirror: config.mirror.is_some(),
                    subject: rules::transformed_subject(config, source, subject).into_owned(),
                });
            }
        }
        copies.sort_by_key(|copy| copy.stream.id());
        copies
    }

    /// Number of messages skipped since startup because their mirror or sourcing stream could never store them.
    pub fn skipped(&self) -> u64 {
        self.skipped.counts().map(|(_, count)| count).sum()
    }
}

/// The `mirror` setting of a destination, if it mirrors this origin.
fn mirror_of<'a>((stream, config): &'a Destination, account: &str, origin: &str) -> Option<&'a StreamSource> {
    let mirror = config.mirror.as_deref()?;
    (*mirror.name == *origin && mirror.external.is_none() && **stream.account() == *account).then_some(mirror)
}

//! A client-only node: a cluster node without stream storage. It tracks the subjects that other nodes' streams capture, and the
//! peer to forward requests to.

use std::collections::{BTreeMap, HashSet};

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mainstem_rpc::Call;
use mainstem_transport::{Answer, Handler, NodeId, Service, Transport};
use tokio::sync::{Mutex, Notify};
use tokio::time::timeout;

use super::codec::{Answered, Question, encode_answered};
use super::{Led, ask, calls, serve};
use crate::command::StreamId;
use crate::{Error, ROUTE_LEASE};

/// Streams per page of a listing.
pub(super) const PAGE: u64 = 1024;

const ANSWER: Duration = Duration::from_secs(2);

/// Interval between polls for changes. The next constant applies while no host is known.
const LOOK: Duration = Duration::from_secs(1);
const FIRST_LOOKS: Duration = Duration::from_millis(50);

/// After this time, a majority of nodes without streams is enough to conclude that the cluster has none.
const ABSENT_PEER_GRACE: Duration = Duration::from_secs(5);

/// The subjects that a stream on another node captures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Captured {
    pub stream: StreamId,
    pub account: Box<str>,
    /// Empty if the stream was deleted.
    pub subjects: Vec<Box<str>>,
}

/// One page of the captured subjects, ordered by stream ID.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Captures {
    /// The catalog's version, which increases with each change.
    pub(crate) version: u64,
    pub(crate) streams: Vec<Captured>,
}

/// Callback for each change in a stream's captured subjects.
pub type CapturesChanged = Box<dyn Fn(&Captured) + Send + Sync>;

/// The stream-related state of a node that stores no streams.
pub struct Guest {
    transport: Arc<Transport>,
    changed: CapturesChanged,
    /// The peer that requests are forwarded to; 0 if none is known.
    host: AtomicU64,
    found: Notify,
    /// Notified when a peer connects or disconnects.
    moved: Notify,
    /// The lock also serializes refreshes.
    known: Mutex<Known>,
    storage: ArcSwap<Storage>,
    configured_peers: usize,
    started: Instant,
    call: OnceLock<(u8, calls::Handler)>,
}

/// This node's knowledge of which accounts have streams on other nodes.
enum Storage {
    Unknown,
    /// No node has streams.
    Absent,
    Listed {
        accounts: HashSet<Box<str>>,
        at: Instant,
    },
}

#[derive(Default)]
struct Known {
    version: u64,
    streams: BTreeMap<StreamId, Captured>,
}

impl Guest {
    pub fn new(transport: &Arc<Transport>, configured_peers: usize, changed: CapturesChanged) -> Arc<Self> {
        Arc::new(Self {
            transport: Arc::clone(transport),
            changed,
            host: AtomicU64::new(0),
            found: Notify::new(),
            moved: Notify::new(),
            known: Mutex::default(),
            storage: ArcSwap::from_pointee(Storage::Unknown),
            configured_peers,
            started: Instant::now(),
            call: OnceLock::new(),
        })
    }

    /// Starts tracking the subjects that other nodes' streams capture, until `self` is dropped. Returns once a node with streams
    /// is found.
    pub async fn follow(self: &Arc<Self>) {
        let desk = Desk(Arc::downgrade(self));
        self.transport.serve(Service::Ask, Arc::new(desk));
        tokio::spawn(follow(Arc::downgrade(self)));
        self.found.notified().await;
    }

    /// The connected peer with streams that requests go to. It stays the same while it is reachable.
    pub fn host(&self) -> Option<NodeId> {
        let host = self.host.load(Ordering::Relaxed);
        (host != 0 && self.transport.is_connected(host, Service::Ask)).then_some(host)
    }

    /// Like [`Streams::serve_call`](crate::Streams::serve_call), for the one call that such a node answers.
    pub fn serve_call<C, T, F>(&self, owner: &Arc<T>, handler: fn(Arc<T>, C) -> F)
    where
        C: Call,
        T: Send + Sync + 'static,
        F: Future<Output = Option<C::Response>> + Send + 'static,
    {
        self.call
            .get_or_init(|| (C::NUMBER, calls::decoding(owner, handler)));
    }

    /// The format version that the host supports.
    pub fn host_level(&self) -> u32 {
        self.host().map_or(0, |host| self.transport.level(host))
    }

    /// Whether the account is known to have no durable destination, so that a message can be confirmed without being stored.
    pub fn is_live_only(&self, account: &str) -> bool {
        match &**self.storage.load() {
            Storage::Unknown => false,
            Storage::Absent => true,
            Storage::Listed { accounts, at } => at.elapsed() < ROUTE_LEASE && !accounts.contains(account),
        }
    }

    fn set_listed(&self, known: &Known, at: Instant) {
        let accounts = known
            .streams
            .values()
            .map(|stream| &*stream.account)
            .collect::<HashSet<_>>();
        let accounts = accounts.into_iter().map(Box::from).collect();
        self.storage.store(Arc::new(Storage::Listed { accounts, at }));
    }

    /// Refreshes the captured subjects from the host.
    async fn look(&self) -> Option<()> {
        let mut known = self.known.lock().await;
        let host = match self.host() {
            Some(host) => host,
            None => self.turn_from(None).await?,
        };
        let asked_at = Instant::now();
        let now = match self.list(host, known.version).await {
            Some(now) => now,
            None => {
                // The host is unresponsive, or its streams are disabled.
                let other = self.turn_from(Some(host)).await?;
                self.list(other, known.version).await?
            }
        };
        if now.version != known.version {
            self.take(&mut known, now);
        }
        self.set_listed(&known, asked_at);
        Some(())
    }

    /// Selects a host other than `host`: the first peer that reports having streams. While the metadata group has no leader,
    /// that peer cannot list them yet, and holds requests until it can.
    async fn turn_from(&self, host: Option<NodeId>) -> Option<NodeId> {
        let others = self.transport.peers().into_iter().map(|peer| peer.id);
        let mut asked: FuturesUnordered<_> = others
            .filter(|node| Some(*node) != host)
            .map(async |node| {
                let led = ask::<Vec<Led>>(&self.transport, node, &Question::Led, ANSWER).await;
                (node, led)
            })
            .collect();
        // The configured peers may include this node.
        let nodes = (asked.len() + 1)
            .max(self.configured_peers)
            .max(self.configured_peers.min(1) + 1);
        let mut without_streams = 1;
        while let Some((node, led)) = asked.next().await {
            match led {
                Answered::Done(_) => {
                    self.storage.store(Arc::new(Storage::Unknown));
                    self.host.store(node, Ordering::Relaxed);
                    self.found.notify_one();
                    return Some(node);
                }
                Answered::Refused(Error::StreamNotFound) => without_streams += 1,
                // Before format 5, a node without streams responded like this.
                Answered::NotLeader
                    if self.transport.level(node) < 5 && self.transport.is_connected(node, Service::Ask) =>
                {
                    without_streams += 1
                }
                _ => {}
            }
        }
        let is_conclusive = match self.started.elapsed() < ABSENT_PEER_GRACE {
            true => nodes > 1 && without_streams == nodes,
            false => 2 * without_streams > nodes,
        };
        if is_conclusive && self.host.load(Ordering::Relaxed) == 0 {
            self.storage.store(Arc::new(Storage::Absent));
        }
        None
    }

    /// Lists all captured subjects from `node`; `None` if it does not respond. The list is empty if its catalog is still at
    /// `version`.
    async fn list(&self, node: NodeId, version: u64) -> Option<Known> {
        let mut listed = Known::default();
        let mut after = StreamId(0);
        loop {
            let page = self.ask(node, version, after, PAGE).await?;
            if after == StreamId(0) {
                listed.version = page.version;
            }
            let is_last = (page.streams.len() as u64) < PAGE;
            after = page.streams.last().map_or(after, |last| last.stream);
            let streams = page.streams.into_iter();
            listed.streams.extend(streams.map(|of| (of.stream, of)));
            if is_last {
                return Some(listed);
            }
        }
    }

    async fn ask(&self, node: NodeId, version: u64, after: StreamId, most: u64) -> Option<Captures> {
        let question = Question::Captured {
            version: if after == StreamId(0) { version } else { 0 },
            after,
            most,
        };
        match ask(&self.transport, node, &question, ANSWER).await {
            Answered::Done(captures) => Some(captures),
            _ => None,
        }
    }

    fn take(&self, known: &mut Known, now: Known) {
        for (id, before) in &known.streams {
            if !now.streams.contains_key(id) {
                self.tell_gone(before);
            }
        }
        for (id, captured) in &now.streams {
            if known.streams.get(id) != Some(captured) {
                (self.changed)(captured);
            }
        }
        *known = now;
    }

    fn tell_gone(&self, before: &Captured) {
        (self.changed)(&Captured {
            subjects: Vec::new(),
            ..before.clone()
        });
    }

    /// Refreshes streams that `node` has just created, updated or deleted. It waits for this before responding to its client,
    /// whose next request may come to this node.
    async fn look_at(&self, node: NodeId, streams: &[StreamId]) -> Option<()> {
        let mut known = self.known.lock().await;
        for id in streams {
            let before = StreamId(id.0.checked_sub(1)?);
            let page = self.ask(node, 0, before, 1).await?;
            match page.streams.into_iter().find(|captured| captured.stream == *id) {
                Some(captured) => {
                    (self.changed)(&captured);
                    known.streams.insert(*id, captured);
                    match **self.storage.load() {
                        Storage::Listed { at, .. } => self.set_listed(&known, at),
                        _ => self.storage.store(Arc::new(Storage::Unknown)),
                    }
                }
                None => {
                    if let Some(before) = known.streams.remove(id) {
                        self.tell_gone(&before);
                    }
                }
            }
        }
        Some(())
    }
}

async fn follow(guest: Weak<Guest>) {
    while let Some(now) = guest.upgrade() {
        now.look().await;
        let pause = if now.host().is_some() { LOOK } else { FIRST_LOOKS };
        // Wake early if a peer disconnects, since requests sent to a lost host fail with no responders.
        let _ = timeout(pause, now.moved.notified()).await;
    }
}

/// Handles requests from nodes that have streams.
struct Desk(Weak<Guest>);

impl Desk {
    fn moved(&self) {
        if let Some(guest) = self.0.upgrade() {
            guest.moved.notify_one();
        }
    }
}

impl Handler for Desk {
    fn message(&self, _from: NodeId, _body: Bytes) {}

    fn up(&self, _peer: NodeId) {
        self.moved();
    }

    fn down(&self, _peer: NodeId) {
        self.moved();
    }

    fn request(&self, from: NodeId, body: Bytes, answer: Answer) {
        let question = Question::decode(&body);
        if let Ok(Question::Led) = question {
            // Unlike a node whose store is still opening, this one has no streams at all.
            return serve::send::<u64>(answer, &Answered::Refused(Error::StreamNotFound));
        }
        if let (Some(guest), Ok(Question::Front(request))) = (self.0.upgrade(), &question)
            && let Some((number, handler)) = guest.call.get()
            && request.first() == Some(number)
            && let Some(response) = handler(request.clone())
        {
            tokio::spawn(async move {
                serve::send::<Bytes>(
                    answer,
                    &response.await.map_or(Answered::NotLeader, Answered::Done),
                )
            });
            return;
        }
        let (Some(guest), Ok(Question::Named(streams))) = (self.0.upgrade(), question) else {
            return serve::send::<u64>(answer, &Answered::NotLeader);
        };
        tokio::spawn(async move {
            let known = guest.look_at(from, &streams).await;
            let answered = known.map_or(Answered::NotLeader, |()| Answered::Done(streams));
            answer.send(encode_answered(&answered));
        });
    }
}

//! The link to one peer: its lifecycle, its send loop and its incoming traffic.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mainstem_core::{Peer, PeerError};
use mainstem_transport::{Answer, NodeId, Service};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use crate::cluster::Shared;
use crate::codec::{Packer, Request, Status, opened};
use crate::inbound::{Found, Inbound};
use crate::outgoing::{End, Outgoing};
use crate::snapshot::PeerSnapshot;
use crate::urls::ClientUrls;

/// Interval between keepalive fences, which confirm that the peer is processing messages.
const BEAT: Duration = Duration::from_secs(1);
/// Initial and maximum delay before reopening a failed link.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(1));

type OwnUrls = watch::Receiver<Arc<ClientUrls>>;

/// Both directions of the connection to one peer.
pub(crate) struct Link {
    id: NodeId,
    /// The peer's handle in the core, once it is registered.
    peer: OnceLock<Peer>,
    inbound: Mutex<Inbound>,
    /// Whether the transport's stream to the peer is connected.
    up: watch::Sender<bool>,
    /// The outgoing link is open, so messages for the peer are sent.
    is_open: AtomicBool,
    /// Notified when the peer reports that it lacks this node's interest.
    asked: Notify,
    task: Mutex<Option<AbortHandle>>,
    rtt_us: AtomicU64,
    unanswered_bytes: AtomicUsize,
    facts: Mutex<Facts>,
}

/// A peer's details, for monitoring and client discovery.
#[derive(Default)]
struct Facts {
    address: String,
    name: String,
    urls: ClientUrls,
    /// The times at which the link opened and the peer last responded.
    since: Option<SystemTime>,
    heard: Option<SystemTime>,
}

impl Link {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            peer: OnceLock::new(),
            inbound: Mutex::default(),
            up: watch::Sender::new(false),
            is_open: AtomicBool::new(false),
            asked: Notify::new(),
            task: Mutex::default(),
            rtt_us: AtomicU64::new(0),
            unanswered_bytes: AtomicUsize::new(0),
            facts: Mutex::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn set_address(&self, address: String) {
        self.facts().address = address;
    }

    pub(crate) fn urls(&self) -> ClientUrls {
        self.facts().urls.clone()
    }

    pub(crate) fn set_up(&self, is_up: bool) {
        self.up.send_replace(is_up);
    }

    pub(crate) fn set_task(&self, task: AbortHandle) {
        *self.task.lock() = Some(task);
    }

    /// Stops the link permanently.
    pub(crate) fn stop(&self) {
        let task = self.task.lock().take();
        task.iter().for_each(AbortHandle::abort);
    }

    pub(crate) fn set_rtt(&self, rtt: Duration) {
        self.rtt_us.store(rtt.as_micros() as u64, Ordering::Relaxed);
        self.facts().heard = Some(SystemTime::now());
    }

    pub(crate) fn set_unanswered(&self, bytes: usize) {
        self.unanswered_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the link is open in both directions, so that interest is exchanged and messages flow.
    pub(crate) fn is_linked(&self) -> bool {
        self.is_open.load(Ordering::Acquire) && self.inbound().is_open()
    }

    pub(crate) fn inbound(&self) -> MutexGuard<'_, Inbound> {
        self.inbound.lock()
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock()
    }

    pub(crate) fn snapshot(&self) -> PeerSnapshot {
        let facts = self.facts();
        PeerSnapshot {
            id: self.id,
            name: facts.name.clone(),
            address: facts.address.clone(),
            is_up: self.is_open.load(Ordering::Relaxed),
            since: facts.since,
            heard: facts.heard,
            traffic: self.peer.get().map(Peer::traffic).unwrap_or_default(),
            unanswered_bytes: self.unanswered_bytes.load(Ordering::Relaxed),
            rtt_us: self.rtt_us.load(Ordering::Relaxed),
        }
    }

    /// Handles a message from the peer.
    pub(crate) fn take(&self, message: &Bytes, shared: &Shared) {
        let Some(peer) = self.peer.get() else { return };
        let mut is_changed = false;
        let taken = self.inbound().take(peer, message, &mut |found| {
            is_changed = true;
            let urls = &mut self.facts().urls;
            match found {
                Found::Tcp(found) => urls.tcp = found,
                Found::Websocket(found) => urls.websocket = found,
            }
        });
        if let Err(error) = taken {
            tracing::warn!(
                peer = self.id,
                "invalid message from peer, closing the link: {error}"
            );
        }
        if is_changed {
            shared.urls_changed();
        }
    }

    /// Handles a control request from the peer.
    pub(crate) fn answer(&self, request: &[u8], answer: Answer) {
        // The peer is not registered with the core yet. Dropping the request makes it retry.
        let Some(peer) = self.peer.get() else { return };
        match Request::decode(request) {
            Ok(Request::Open { .. }) if !*self.up.borrow() => answer.send(Status::Unready.encode()),
            Ok(Request::Open { name, asks }) => {
                self.facts().name = name;
                self.inbound().open(peer);
                answer.send(opened());
                if asks {
                    self.asked.notify_one();
                }
            }
            Ok(Request::Fence { count }) => self.inbound().fence(count, answer),
            Err(error) => {
                tracing::warn!(
                    peer = self.id,
                    "invalid request from peer, closing the link: {error}"
                );
                answer.send(Status::Refused.encode());
            }
        }
    }

    /// Keeps the link open, reopening it after failures, until the task is aborted.
    pub(crate) async fn keep(self: Arc<Self>, shared: Arc<Shared>) {
        let peer = self.take_place(&shared).await;
        if shared.transport.is_connected(self.id, Service::Live) {
            self.set_up(true);
        }
        let mut up = self.up.subscribe();
        let mut pause = PAUSE.0;
        let mut was_linked = false;
        let mut is_said = false;
        while up.wait_for(|up| *up).await.is_ok() {
            let (end, is_linked) = self.once(peer, &shared, was_linked).await;
            was_linked = is_linked && matches!(end, End::Again(_));
            if is_linked {
                (pause, is_said) = (PAUSE.0, false);
            }
            if was_linked {
                tracing::debug!(peer = self.id, "peer link: {end}");
                continue;
            }
            if !std::mem::replace(&mut is_said, true) {
                tracing::info!(peer = self.id, "peer link is down: {end}");
            }
            self.give_up(peer, &shared);
            tokio::time::sleep(PAUSE.0).await;
            // Retry early if the peer contacts this node, because it is then probably reachable.
            let _ = tokio::time::timeout(pause - PAUSE.0, self.asked.notified()).await;
            pause = (pause * 2).min(PAUSE.1);
        }
    }

    /// Opens the link and runs it until it fails. Returns the reason, and whether it had opened.
    async fn once(&self, peer: &Peer, shared: &Shared, was_linked: bool) -> (End, bool) {
        let mut outgoing = match Outgoing::open(self, shared).await {
            Ok(outgoing) => outgoing,
            Err(end) => return (end, false),
        };
        if !was_linked {
            tracing::info!(peer = self.id, "peer link established");
        }
        (self.run(&mut outgoing, peer, shared).await, true)
    }

    /// Registers the peer with the core, retrying because a link that was just removed may still hold the slot.
    async fn take_place(&self, shared: &Shared) -> &Peer {
        let mut is_said = false;
        loop {
            match shared.node.add_peer(self.id) {
                Ok(peer) => return self.peer.get_or_init(|| peer),
                Err(error @ PeerError::TooMany) if !is_said => {
                    is_said = true;
                    tracing::error!(peer = self.id, "cannot add peer: {error}");
                }
                Err(_) => {}
            }
            tokio::time::sleep(PAUSE.0).await;
        }
    }

    /// Drops the queue, interest and URLs of an unreachable peer.
    fn give_up(&self, peer: &Peer, shared: &Shared) {
        peer.close();
        self.inbound().forget(peer);
        self.facts().urls = ClientUrls::default();
        self.set_unanswered(0);
        shared.urls_changed();
    }

    /// Sends this node's full interest and then queued messages, until the link ends.
    async fn run(&self, outgoing: &mut Outgoing<'_>, peer: &Peer, shared: &Shared) -> End {
        peer.open();
        self.is_open.store(true, Ordering::Release);
        self.facts().since = Some(SystemTime::now());
        let mut urls = shared.urls.subscribe();
        let end = match self.tell_all(outgoing, peer, &mut urls).await {
            Ok(()) => self.carry(outgoing, peer, urls).await,
            Err(end) => Err(end),
        };
        self.is_open.store(false, Ordering::Release);
        end.err().unwrap_or(End::Down)
    }

    async fn tell_all(
        &self,
        outgoing: &mut Outgoing<'_>,
        peer: &Peer,
        urls: &mut OwnUrls,
    ) -> Result<(), End> {
        let mut packer = Packer::default();
        packer.urls(&urls.borrow_and_update(), outgoing.takes_websocket_urls());
        peer.visit_own(&mut |wanted| packer.wanted(wanted));
        packer.whole();
        outgoing.send_all(&mut packer).await?;
        outgoing.fence();
        Ok(())
    }

    async fn carry(&self, outgoing: &mut Outgoing<'_>, peer: &Peer, mut urls: OwnUrls) -> Result<(), End> {
        let mut up = self.up.subscribe();
        let mut beat = tokio::time::interval(BEAT);
        let mut packer = Packer::default();
        loop {
            tokio::select! {
                () = has_ended(&mut up) => return Err(End::Down),
                // The fence's response shows whether the peer really needs a resync.
                () = self.asked.notified() => outgoing.fence(),
                answered = outgoing.answered(), if outgoing.has_fence() => answered?,
                _ = urls.changed() => {
                    packer.urls(&urls.borrow_and_update(), outgoing.takes_websocket_urls());
                    outgoing.send_all(&mut packer).await?;
                }
                _ = beat.tick() => {
                    if !outgoing.has_fence() {
                        outgoing.fence();
                    }
                }
                () = poll_fn(|cx| peer.poll_take(cx, &mut |message| packer.message(message))),
                    if outgoing.has_room() =>
                {
                    while !packer.is_full() && peer.take(&mut |message| packer.message(message)) {}
                    if peer.is_lost() {
                        return Err(End::Again("too many pending subscription changes"));
                    }
                    outgoing.send_all(&mut packer).await?;
                    // The queue may never drain on a busy node, so yield to other tasks.
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
    }
}

async fn has_ended(up: &mut watch::Receiver<bool>) {
    // The link owns the sender, so this cannot fail.
    let _ = up.wait_for(|up| !up).await.is_err();
}

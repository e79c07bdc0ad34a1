//! The link to one peer: its lifecycle, its send loop and its incoming traffic.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mainstem_core::retry::Backoff;
use mainstem_core::{Peer, PeerError};
use mainstem_transport::{NodeId, Responder, Service};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

use crate::cluster::Shared;
use crate::codec::{Packer, Request, Status};
use crate::inbound::{Inbound, UrlUpdate};
use crate::outgoing::{LinkEnd, Outgoing};
use crate::snapshot::PeerSnapshot;
use crate::urls::ClientUrls;

/// Interval between keepalive fences, which confirm that the peer is processing messages.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Initial and maximum delay before reopening a failed link.
const MIN_REOPEN_DELAY: Duration = Duration::from_millis(5);
const MAX_REOPEN_DELAY: Duration = Duration::from_secs(1);

type OwnUrls = watch::Receiver<Arc<ClientUrls>>;

/// Both directions of the connection to one peer.
pub(crate) struct Link {
    id: NodeId,
    /// The peer's handle in the core, once it is registered.
    peer: OnceLock<Peer>,
    inbound: Mutex<Inbound>,
    /// Whether the transport's stream to the peer is connected.
    connected: watch::Sender<bool>,
    /// The outgoing link is open, so messages for the peer are sent.
    is_open: AtomicBool,
    /// Notified when the peer reports that it lacks this node's interest.
    interest_requested: Notify,
    task: Mutex<Option<AbortHandle>>,
    rtt_us: AtomicU64,
    unacked_bytes: AtomicUsize,
    info: Mutex<PeerInfo>,
}

/// A peer's details, for monitoring and client discovery.
#[derive(Default)]
struct PeerInfo {
    address: String,
    name: String,
    urls: ClientUrls,
    /// The times at which the link opened and the peer last responded.
    opened_at: Option<SystemTime>,
    last_response_at: Option<SystemTime>,
}

impl Link {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            peer: OnceLock::new(),
            inbound: Mutex::default(),
            connected: watch::Sender::new(false),
            is_open: AtomicBool::new(false),
            interest_requested: Notify::new(),
            task: Mutex::default(),
            rtt_us: AtomicU64::new(0),
            unacked_bytes: AtomicUsize::new(0),
            info: Mutex::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn set_address(&self, address: String) {
        self.info().address = address;
    }

    pub(crate) fn urls(&self) -> ClientUrls {
        self.info().urls.clone()
    }

    pub(crate) fn set_connected(&self, is_connected: bool) {
        self.connected.send_replace(is_connected);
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
        self.info().last_response_at = Some(SystemTime::now());
    }

    pub(crate) fn set_unacked_bytes(&self, bytes: usize) {
        self.unacked_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the link is open in both directions, so that interest is exchanged and messages flow.
    pub(crate) fn is_linked(&self) -> bool {
        self.is_open.load(Ordering::Acquire) && self.inbound().is_open()
    }

    pub(crate) fn inbound(&self) -> MutexGuard<'_, Inbound> {
        self.inbound.lock()
    }

    fn info(&self) -> MutexGuard<'_, PeerInfo> {
        self.info.lock()
    }

    pub(crate) fn snapshot(&self) -> PeerSnapshot {
        let info = self.info();
        PeerSnapshot {
            id: self.id,
            name: info.name.clone(),
            address: info.address.clone(),
            is_up: self.is_open.load(Ordering::Relaxed),
            opened_at: info.opened_at,
            last_response_at: info.last_response_at,
            traffic: self.peer.get().map(Peer::traffic).unwrap_or_default(),
            unacked_bytes: self.unacked_bytes.load(Ordering::Relaxed),
            rtt_us: self.rtt_us.load(Ordering::Relaxed),
        }
    }

    /// Handles a message from the peer.
    pub(crate) fn on_message(&self, message: &Bytes, shared: &Shared) {
        let Some(peer) = self.peer.get() else { return };
        peer.set_grants_credit(shared.all_support_format(8));
        let mut is_changed = false;
        let result = self.inbound().on_message(peer, message, &mut |update| {
            is_changed = true;
            let urls = &mut self.info().urls;
            match update {
                UrlUpdate::Tcp(update) => urls.tcp = update,
                UrlUpdate::Websocket(update) => urls.websocket = update,
                UrlUpdate::Leaf(update) => urls.leaf = update,
            }
        });
        if let Err(error) = result {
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
    pub(crate) fn on_request(&self, request: &[u8], responder: Responder) {
        // The peer is not registered with the core yet. Dropping the request makes it retry.
        let Some(peer) = self.peer.get() else { return };
        match Request::decode(request) {
            Ok(Request::Open { .. }) if !*self.connected.borrow() => {
                responder.send(Status::NotReady.encode())
            }
            Ok(Request::Open { name, needs_interest }) => {
                self.info().name = name;
                self.inbound().open(peer);
                responder.send(Status::Accepted.encode());
                if needs_interest {
                    self.interest_requested.notify_one();
                }
            }
            Ok(Request::Fence { count }) => self.inbound().on_fence(count, responder),
            Err(error) => {
                tracing::warn!(
                    peer = self.id,
                    "invalid request from peer, closing the link: {error}"
                );
                responder.send(Status::Refused.encode());
            }
        }
    }

    /// Keeps the link open, reopening it after failures, until the task is aborted.
    pub(crate) async fn maintain(self: Arc<Self>, shared: Arc<Shared>) {
        let peer = self.register_peer(&shared).await;
        if shared.transport.is_connected(self.id, Service::Live) {
            self.set_connected(true);
        }
        let mut connected = self.connected.subscribe();
        let mut backoff = Backoff::new(MIN_REOPEN_DELAY, MAX_REOPEN_DELAY);
        let mut was_linked = false;
        let mut is_logged = false;
        while connected.wait_for(|connected| *connected).await.is_ok() {
            let (end, is_linked) = self.open_and_run(peer, &shared, was_linked).await;
            was_linked = is_linked && matches!(end, LinkEnd::Resync(_));
            if is_linked {
                backoff.reset();
                is_logged = false;
            }
            if was_linked {
                tracing::debug!(peer = self.id, "peer link: {end}");
                continue;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(peer = self.id, "peer link is down: {end}");
            }
            if is_linked && self.is_silent() {
                peer.report_timeout();
            }
            self.on_unreachable(peer, &shared);
            tokio::time::sleep(MIN_REOPEN_DELAY).await;
            // Retry early if the peer contacts this node, because it is then probably reachable.
            let rest = backoff.next_delay() - MIN_REOPEN_DELAY;
            let _ = tokio::time::timeout(rest, self.interest_requested.notified()).await;
        }
    }

    /// Whether the peer has missed a keepalive.
    fn is_silent(&self) -> bool {
        let silence = self.info().last_response_at.and_then(|at| at.elapsed().ok());
        silence.is_none_or(|silence| silence > 2 * KEEPALIVE_INTERVAL)
    }

    /// Opens the link and runs it until it fails. Returns the reason, and whether it had opened.
    async fn open_and_run(&self, peer: &Peer, shared: &Shared, was_linked: bool) -> (LinkEnd, bool) {
        let mut outgoing = match Outgoing::open(self, shared).await {
            Ok(outgoing) => outgoing,
            Err(end) => return (end, false),
        };
        if !was_linked {
            tracing::info!(peer = self.id, "peer link established");
            peer.report_reconnect();
        }
        (self.run(&mut outgoing, peer, shared).await, true)
    }

    /// Registers the peer with the core, retrying because a link that was just removed may still hold the slot.
    async fn register_peer(&self, shared: &Shared) -> &Peer {
        let mut is_logged = false;
        loop {
            match shared.node.add_peer(self.id) {
                Ok(peer) => return self.peer.get_or_init(|| peer),
                Err(error @ PeerError::TooMany) if !is_logged => {
                    is_logged = true;
                    tracing::error!(peer = self.id, "cannot add peer: {error}");
                }
                Err(_) => {}
            }
            tokio::time::sleep(MIN_REOPEN_DELAY).await;
        }
    }

    /// Drops the queue, interest and URLs of an unreachable peer.
    fn on_unreachable(&self, peer: &Peer, shared: &Shared) {
        peer.close();
        self.inbound().forget(peer);
        self.info().urls = ClientUrls::default();
        self.set_unacked_bytes(0);
        shared.urls_changed();
    }

    /// Sends this node's full interest and then queued messages, until the link ends.
    async fn run(&self, outgoing: &mut Outgoing<'_>, peer: &Peer, shared: &Shared) -> LinkEnd {
        peer.open();
        self.is_open.store(true, Ordering::Release);
        self.info().opened_at = Some(SystemTime::now());
        let mut urls = shared.urls.subscribe();
        let end = match self.send_initial_state(outgoing, peer, &mut urls).await {
            Ok(()) => self.send_loop(outgoing, peer, urls).await,
            Err(end) => Err(end),
        };
        self.is_open.store(false, Ordering::Release);
        end.err().unwrap_or(LinkEnd::Disconnected)
    }

    async fn send_initial_state(
        &self,
        outgoing: &mut Outgoing<'_>,
        peer: &Peer,
        urls: &mut OwnUrls,
    ) -> Result<(), LinkEnd> {
        let mut packer = Packer::default();
        packer.urls(&urls.borrow_and_update());
        peer.visit_local_interest(&mut |interest| packer.interest(interest));
        packer.interest_complete();
        outgoing.send_all(&mut packer).await?;
        outgoing.send_fence();
        Ok(())
    }

    async fn send_loop(
        &self,
        outgoing: &mut Outgoing<'_>,
        peer: &Peer,
        mut urls: OwnUrls,
    ) -> Result<(), LinkEnd> {
        let mut connected = self.connected.subscribe();
        let mut keepalive = tokio::time::interval(KEEPALIVE_INTERVAL);
        let mut packer = Packer::default();
        loop {
            tokio::select! {
                () = disconnected(&mut connected) => return Err(LinkEnd::Disconnected),
                // The fence's response shows whether the peer really needs a resync.
                () = self.interest_requested.notified() => outgoing.send_fence(),
                answered = outgoing.wait_for_ack(), if outgoing.has_pending_fence() => answered?,
                _ = urls.changed() => {
                    packer.urls(&urls.borrow_and_update());
                    outgoing.send_all(&mut packer).await?;
                }
                _ = keepalive.tick() => {
                    peer.tick();
                    if !outgoing.has_pending_fence() {
                        outgoing.send_fence();
                    }
                }
                () = poll_fn(|cx| peer.poll_take(cx, &mut |message| packer.message(message))),
                    if outgoing.has_capacity() =>
                {
                    while !packer.is_full() && peer.take(&mut |message| packer.message(message)) {}
                    if peer.needs_resync() {
                        return Err(LinkEnd::Resync("too many pending subscription changes"));
                    }
                    outgoing.send_all(&mut packer).await?;
                    // The queue may never drain on a busy node, so yield to other tasks.
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
    }
}

async fn disconnected(connected: &mut watch::Receiver<bool>) {
    // The link owns the sender, so this cannot fail.
    let _ = connected.wait_for(|connected| !connected).await.is_err();
}

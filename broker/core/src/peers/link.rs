//! The interface through which a link exchanges messages and interest with one peer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use parking_lot::Mutex;

use super::inbound::InboundBatch;
use super::message::{PeerInterest, PeerMessage, PeerOrigin, PeerRun, PeerTraffic};
use super::slot::{PeerItem, PeerSlot};
use crate::account::{Account, AccountId};
use crate::credit::CREDIT_CHANNEL;
use crate::interest::{Destinations, InterestChange, MAX_WORKERS};
use crate::message::{Batch, Origin};
use crate::node::Node;
use crate::retry::LogThrottle;

/// A handle to a peer, from [`Node::add_peer`]. Dropping it removes the peer and all its interest.
///
/// One task drains the outgoing queue ([`Peer::poll_take`]), and one task at a time submits incoming messages
/// ([`Peer::inbound_batch`]).
pub struct Peer {
    pub(super) node: Arc<Node>,
    pub(super) destination: usize,
    id: u64,
    /// Limits the warnings about deliveries from this peer that are withheld from a client.
    pub(super) withheld_log: Mutex<LogThrottle>,
}

impl Peer {
    pub(super) fn new(node: Arc<Node>, destination: usize, id: u64) -> Self {
        Self {
            node,
            destination,
            id,
            withheld_log: Mutex::default(),
        }
    }

    /// Returns the peer's node ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn slot(&self) -> &PeerSlot {
        self.node.peers.slot(self.destination)
    }

    /// Starts queueing for the peer. The link must send the full interest ([`Peer::visit_own`]) before it drains the queue,
    /// which collects the changes made meanwhile. Reopening keeps the queue, unless interest changes were dropped.
    pub fn open(&self) {
        if self.needs_resync() {
            self.close();
        }
        let bit: Destinations = 1 << self.destination;
        self.node.peers.up.fetch_or(bit, Ordering::AcqRel);
        self.node.reset_peer_credit(self.destination);
        self.node.peers.links_opened.fetch_add(1, Ordering::Relaxed);
        if let Some(callback) = self.node.peers.on_link_opened.get() {
            callback();
        }
    }

    /// Stops queueing for the peer, and drops the queue's contents.
    pub fn close(&self) {
        let bit: Destinations = 1 << self.destination;
        self.node.peers.up.fetch_and(!bit, Ordering::AcqRel);
        self.slot().clear(self.destination);
    }

    /// Whether interest changes were dropped, so that the link must reopen and resend the full interest.
    pub fn needs_resync(&self) -> bool {
        self.slot().needs_resync()
    }

    /// Visits all of this node's interest. It works on a snapshot of one shard at a time, so subscribers are not blocked.
    pub fn visit_local_interest(&self, visit: &mut dyn FnMut(&PeerInterest<'_>)) {
        for account in self.node.accounts.all_synchronized().iter() {
            account.interest.visit_own(&mut |change: InterestChange<'_>| {
                visit(&PeerInterest {
                    account: &account.name,
                    filter: change.filter,
                    queue: change.queue,
                    count: change.count,
                });
            });
        }
    }

    /// Polls for the next queued item, and passes its zero or more messages to `take`.
    pub fn poll_take(&self, cx: &mut Context<'_>, take: &mut dyn FnMut(&PeerMessage<'_>)) -> Poll<()> {
        self.slot().queue.poll_recv(cx).map(|item| self.emit(&item, take))
    }

    /// Like [`poll_take`](Self::poll_take), but returns false if the queue is empty.
    pub fn take(&self, take: &mut dyn FnMut(&PeerMessage<'_>)) -> bool {
        let item = self.slot().queue.try_recv();
        item.inspect(|item| self.emit(item, take)).is_some()
    }

    /// Sets whether stored messages take [credit](crate::credit) from the peer's connections. Format 8.
    pub fn set_grants_credit(&self, grants: bool) {
        self.node.set_peer_grants_credit(self.destination, grants);
    }

    /// Starts a batch of messages received from the peer.
    pub fn inbound_batch(&self) -> InboundBatch<'_> {
        InboundBatch::new(self)
    }

    /// Reports that the peer has fallen silent, and so may still be running. Call it before clearing its interest.
    pub fn report_timeout(&self) {
        self.node.peers.election.on_peer_timeout();
    }

    /// Reports that the peer is reachable again. Call it before sending it this node's interest.
    pub fn report_reconnect(&self) {
        self.node.peers.election.on_peer_reconnect();
    }

    /// Removes all of the peer's interest.
    pub fn clear_interest(&self) {
        // First, so that a leaf link never acts for the majority on what is left of its knowledge.
        self.node.set_peer_known(self.destination, false);
        self.retain_interest(&|_| false);
        self.node.reset_peer_credit(self.destination);
    }

    /// Reports that all of the peer's interest has arrived.
    pub fn interest_complete(&self) {
        self.node.set_peer_known(self.destination, true);
        self.node.reset_peer_credit(self.destination);
    }

    /// Call it every second while the link is open. A gap shows that the process was suspended.
    pub fn tick(&self) {
        self.node.peers.election.tick();
    }

    /// Removes the peer's interest, except the entries that `keep` accepts. The `count` field of the entries passed to `keep` is
    /// not meaningful.
    pub fn retain_interest(&self, keep: &dyn Fn(&PeerInterest<'_>) -> bool) {
        if self.traffic().interest_entries == 0 {
            // Avoid scanning all filters of this node.
            return;
        }
        for account in self.node.accounts.all_synchronized().iter() {
            let removed = account.interest.remove_peer(self.destination, &|change| {
                keep(&PeerInterest {
                    account: &account.name,
                    filter: change.filter,
                    queue: change.queue,
                    count: change.count,
                })
            });
            self.slot().count_interest(-(removed as isize));
            self.node.review_votes(account);
        }
    }

    pub fn traffic(&self) -> PeerTraffic {
        self.slot().traffic()
    }

    fn emit(&self, item: &PeerItem, take: &mut dyn FnMut(&PeerMessage<'_>)) {
        self.slot().record_progress();
        match item {
            PeerItem::Batch(batch) => self.emit_batch(batch, take),
            PeerItem::Forward(channel, batch) => self.emit_forwarded(*channel, batch, take),
            PeerItem::Interest(changed) => {
                changed.mark_dequeued(self.destination);
                let queue = changed.queue.as_ref().map(|(name, _)| &**name);
                self.with_account(changed.account, &mut |account| {
                    take(&PeerMessage::Interest(PeerInterest {
                        account: &account.name,
                        filter: &changed.filter,
                        queue,
                        count: account.interest.own_count(&changed.filter, queue),
                    }));
                });
            }
            PeerItem::NoResponders {
                origin,
                subject,
                reply,
            } => take(&PeerMessage::NoResponders {
                origin: to_peer_origin(*origin),
                subject,
                reply,
            }),
            PeerItem::Resync => {}
        }
    }

    fn emit_batch(&self, batch: &Batch, take: &mut dyn FnMut(&PeerMessage<'_>)) {
        let bit = 1 << self.destination;
        for batch_run in batch.runs.iter().filter(|run| run.destinations & bit != 0) {
            let run = batch.run(batch_run);
            self.slot().count_out(run.entries.len() as u64, run.body_bytes());
            let route = batch.route(batch_run);
            self.with_account(batch_run.account, &mut |account| {
                take(&PeerMessage::Run(PeerRun {
                    account: &account.name,
                    route: (route != run.subject).then_some(route),
                    queue: batch.queue(batch_run),
                    sole: batch_run.sole,
                    tapped: batch_run.tapped,
                    is_returned: batch_run.from_peer.is_some(),
                    is_last_offer: batch_run.is_last_offer,
                    declined_peers: (batch_run.declined >> MAX_WORKERS) as u16,
                    origin: batch_run.origin.map(to_peer_origin),
                    run,
                }));
            });
        }
    }

    fn emit_forwarded(&self, channel: u8, batch: &Batch, take: &mut dyn FnMut(&PeerMessage<'_>)) {
        for batch_run in &batch.runs {
            let run = batch.run(batch_run);
            if channel != CREDIT_CHANNEL {
                self.slot().count_out(run.entries.len() as u64, run.body_bytes());
            }
            self.with_account(batch_run.account, &mut |account| {
                take(&PeerMessage::Forward {
                    channel,
                    account: &account.name,
                    origin: batch_run.origin.map(to_peer_origin),
                    run,
                });
            });
        }
    }

    fn with_account(&self, id: AccountId, with: &mut dyn FnMut(&Account)) {
        if let Some(account) = self.node.accounts.get(id) {
            with(&account);
        }
    }
}

fn to_peer_origin(origin: Origin) -> PeerOrigin {
    PeerOrigin {
        worker: origin.worker as u32,
        conn: origin.conn,
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.close();
        self.clear_interest();
        self.slot().release();
        self.node.set_peer_known(self.destination, false);
    }
}

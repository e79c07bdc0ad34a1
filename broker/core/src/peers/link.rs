//! The interface through which a link exchanges messages and interest with one peer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use super::arrival::Arrival;
use super::message::{PeerMessage, PeerOrigin, PeerRun, PeerTraffic, Wanted};
use super::seat::{Item, Seat};
use crate::account::{Account, AccountId};
use crate::interest::{Change, Places};
use crate::message::{Batch, Origin};
use crate::node::Node;

/// A handle to a peer, from [`Node::add_peer`]. Dropping it removes the peer and all its interest.
///
/// One task drains the outgoing queue ([`Peer::poll_take`]), and one task at a time submits incoming messages
/// ([`Peer::inbound_batch`]).
pub struct Peer {
    pub(super) node: Arc<Node>,
    pub(super) place: usize,
    id: u64,
}

impl Peer {
    pub(super) fn new(node: Arc<Node>, place: usize, id: u64) -> Self {
        Self { node, place, id }
    }

    /// Returns the peer's node ID.
    pub fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn seat(&self) -> &Seat {
        self.node.peers.seat(self.place)
    }

    /// Starts queueing for the peer. The link must send the full interest ([`Peer::visit_own`]) before it drains the queue,
    /// which collects the changes made meanwhile. Reopening keeps the queue, unless interest changes were dropped.
    pub fn open(&self) {
        if self.is_lost() {
            self.close();
        }
        let bit: Places = 1 << self.place;
        self.node.peers.up.fetch_or(bit, Ordering::AcqRel);
        self.node.peers.links_opened.fetch_add(1, Ordering::Relaxed);
    }

    /// Stops queueing for the peer, and drops the queue's contents.
    pub fn close(&self) {
        let bit: Places = 1 << self.place;
        self.node.peers.up.fetch_and(!bit, Ordering::AcqRel);
        self.seat().clear(self.place);
    }

    /// Whether interest changes were dropped, so that the link must reopen and resend the full interest.
    pub fn is_lost(&self) -> bool {
        self.seat().is_lost()
    }

    /// Visits all of this node's interest. It works on a snapshot of one shard at a time, so subscribers are not blocked.
    pub fn visit_own(&self, visit: &mut dyn FnMut(&Wanted<'_>)) {
        for account in self.node.accounts.all_settled().iter() {
            account.interest.visit_own(&mut |change: Change<'_>| {
                visit(&Wanted {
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
        self.seat().queue.poll_recv(cx).map(|item| self.hand(&item, take))
    }

    /// Like [`poll_take`](Self::poll_take), but returns false if the queue is empty.
    pub fn take(&self, take: &mut dyn FnMut(&PeerMessage<'_>)) -> bool {
        let item = self.seat().queue.try_recv();
        item.inspect(|item| self.hand(item, take)).is_some()
    }

    /// Starts a batch of messages received from the peer.
    pub fn arrival(&self) -> Arrival<'_> {
        Arrival::new(self)
    }

    /// Removes all of the peer's interest.
    pub fn forget_wanted(&self) {
        self.retain_wanted(&|_| false);
    }

    /// Removes the peer's interest, except the entries that `keep` accepts. Their counts are not meaningful.
    pub fn retain_wanted(&self, keep: &dyn Fn(&Wanted<'_>) -> bool) {
        if self.traffic().wanted == 0 {
            // Avoid scanning all filters of this node.
            return;
        }
        for account in self.node.accounts.all_settled().iter() {
            let removed = account.interest.remove_peer(self.place, &|change| {
                keep(&Wanted {
                    account: &account.name,
                    filter: change.filter,
                    queue: change.queue,
                    count: change.count,
                })
            });
            self.seat().count_wanted(-(removed as isize));
        }
    }

    pub fn traffic(&self) -> PeerTraffic {
        self.seat().traffic()
    }

    fn hand(&self, item: &Item, take: &mut dyn FnMut(&PeerMessage<'_>)) {
        self.seat().touch();
        match item {
            Item::Batch(batch) => self.hand_batch(batch, take),
            Item::Forward(channel, batch) => self.hand_forwarded(*channel, batch, take),
            Item::Changed(changed) => {
                changed.is_telling(self.place);
                let queue = changed.queue.as_ref().map(|(name, _)| &**name);
                self.with_account(changed.account, &mut |account| {
                    take(&PeerMessage::Wanted(Wanted {
                        account: &account.name,
                        filter: &changed.filter,
                        queue,
                        count: account.interest.own_count(&changed.filter, queue),
                    }));
                });
            }
            Item::Nobody {
                origin,
                subject,
                reply,
            } => take(&PeerMessage::Nobody {
                origin: public(*origin),
                subject,
                reply,
            }),
            Item::Lost => {}
        }
    }

    fn hand_batch(&self, batch: &Batch, take: &mut dyn FnMut(&PeerMessage<'_>)) {
        let bit = 1 << self.place;
        for batch_run in batch.runs.iter().filter(|run| run.places & bit != 0) {
            let run = batch.run(batch_run);
            self.seat().count_out(run.entries.len() as u64, run.body_bytes());
            let route = batch.route(batch_run);
            self.with_account(batch_run.account, &mut |account| {
                take(&PeerMessage::Run(PeerRun {
                    account: &account.name,
                    route: (route != run.subject).then_some(route),
                    queue: batch.queue(batch_run),
                    sole: batch_run.sole,
                    tapped: batch_run.tapped,
                    origin: batch_run.origin.map(public),
                    run,
                }));
            });
        }
    }

    fn hand_forwarded(&self, channel: u8, batch: &Batch, take: &mut dyn FnMut(&PeerMessage<'_>)) {
        for batch_run in &batch.runs {
            let run = batch.run(batch_run);
            self.seat().count_out(run.entries.len() as u64, run.body_bytes());
            self.with_account(batch_run.account, &mut |account| {
                take(&PeerMessage::Forward {
                    channel,
                    account: &account.name,
                    origin: batch_run.origin.map(public),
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

fn public(origin: Origin) -> PeerOrigin {
    PeerOrigin {
        worker: origin.worker as u32,
        conn: origin.conn,
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.close();
        self.forget_wanted();
        self.seat().give_back();
    }
}

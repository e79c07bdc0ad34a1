//! Incoming traffic from a peer: its interest, and messages for this node's subscriptions.

use std::sync::Arc;
use std::time::Duration;

use super::link::Peer;
use super::message::{PeerInterest, PeerMessage, PeerOrigin, PeerRun};
use crate::account::Account;
use crate::credit::{CREDIT_CHANNEL, ReceivedFrame};
use crate::imports::Departures;
use crate::inject::random;
use crate::interest::destinations::{Destinations, MAX_WORKERS, WORKER_MASK, is_worker};
use crate::interest::{Interest, InterestChange};
use crate::leaf;
use crate::message::{Batch, Origin, Run, RunAddress};
use crate::subject;
use crate::tap::{self, Source, Tap};

/// Minimum time between two warnings about one peer's dropped deliveries.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Collects the messages received from a peer in one read. [`InboundBatch::finish`] sends their runs to the workers, after the
/// interest changes among them have been applied.
pub struct InboundBatch<'p> {
    peer: &'p Peer,
    /// The account of the last message, since most consecutive ones share it.
    account: Option<Arc<Account>>,
    pending_interest: Vec<PendingInterest>,
    batch: Batch,
    destinations: Destinations,
    /// Responses to this node's requests to imported services.
    responses: Option<Departures>,
    credit_frames: Vec<ReceivedFrame>,
}

/// An interest change that is not applied yet. It belongs to the batch's current account.
struct PendingInterest {
    filter: Box<[u8]>,
    queue: Option<Box<[u8]>>,
    count: u32,
}

/// Whether only a mirror or source may get these deliveries. A peer of format 7 sends them to any subscriber of their inbox. This
/// node's mirrors and sources have a [`leaf::private_inbox`], so the subscriber is a client, which must not see them.
fn is_for_copies_only(message: &PeerRun<'_>) -> bool {
    let mut replies = message.run.entries.iter().map(|entry| message.run.reply(entry));
    message.route.is_some_and(leaf::is_copy_inbox)
        && message.queue.is_none()
        && replies.any(leaf::is_copy_only)
}

impl<'p> InboundBatch<'p> {
    pub(super) fn new(peer: &'p Peer) -> Self {
        Self {
            peer,
            account: None,
            pending_interest: Vec::new(),
            batch: Batch::default(),
            destinations: 0,
            responses: None,
            credit_frames: Vec::new(),
        }
    }

    /// Processes one message. A run's bodies are copied unless they are in a shared buffer.
    pub fn push(&mut self, message: &PeerMessage<'_>) {
        match message {
            PeerMessage::Interest(interest) => self.on_interest(interest),
            PeerMessage::Run(run) => self.on_run(run),
            PeerMessage::Forward {
                channel,
                account,
                origin,
                run,
            } => self.on_forwarded(*channel, account, *origin, run),
            PeerMessage::NoResponders {
                origin,
                subject,
                reply,
            } => self.on_no_responders(*origin, subject, reply),
        }
    }

    /// Sends the runs to the workers. `receipt` is dropped when all of them have processed theirs.
    pub fn finish(mut self, receipt: impl Send + Sync + 'static) {
        self.apply_interest();
        match self.responses.take() {
            None => self.send_runs(receipt),
            Some(responses) => {
                let receipt = Arc::new(receipt);
                self.send_runs(Arc::clone(&receipt));
                responses.send(&self.peer.node, Some(receipt));
            }
        }
        for frame in &self.credit_frames {
            self.peer.node.on_credit_frame(self.peer.destination, frame);
        }
    }

    fn send_runs(&mut self, receipt: impl Send + Sync + 'static) {
        if self.destinations != 0 {
            let mut batch = std::mem::take(&mut self.batch);
            batch.receipt = Some(Box::new(receipt));
            self.peer.node.send_batch(batch, self.destinations);
        }
    }

    fn on_interest(&mut self, interest: &PeerInterest<'_>) {
        if !subject::is_insertable(interest.filter) {
            return;
        }
        self.switch_account(interest.account);
        self.pending_interest.push(PendingInterest {
            filter: Box::from(interest.filter),
            queue: interest.queue.map(Box::from),
            count: interest.count,
        });
    }

    /// Applies the pending interest changes.
    fn apply_interest(&mut self) {
        let Some(account) = self
            .account
            .as_ref()
            .filter(|_| !self.pending_interest.is_empty())
        else {
            return;
        };
        let changes: Vec<_> = self
            .pending_interest
            .iter()
            .map(|interest| InterestChange {
                filter: &interest.filter,
                queue: interest.queue.as_deref(),
                count: interest.count,
            })
            .collect();
        let delta = account.interest.set_peer(self.peer.destination, &changes);
        self.peer.slot().count_interest(delta);
        for change in &changes {
            self.peer.node.vote_on(account, change.filter);
            account.observe_domain_claims(change.filter);
        }
        self.pending_interest.clear();
    }

    /// Switches to the named account, creating it if it is unknown here, since its users may connect later.
    fn switch_account(&mut self, name: &str) -> Arc<Account> {
        if let Some(account) = self.account.as_ref().filter(|account| account.name == name) {
            return Arc::clone(account);
        }
        self.apply_interest();
        let account = self.peer.node.accounts.get_or_create(name);
        self.account = Some(Arc::clone(&account));
        account
    }

    fn on_run(&mut self, message: &PeerRun<'_>) {
        if is_for_copies_only(message) {
            if self.peer.withheld_log.lock().should_log(LOG_INTERVAL) {
                tracing::warn!(
                    peer = self.peer.id(),
                    account = message.account,
                    "dropping stored messages that a leaf link may deliver only to a mirror or source: \
                     the subscriber of {:?} is neither",
                    String::from_utf8_lossy(message.route.unwrap_or_default())
                );
            }
            return;
        }
        let run = &message.run;
        let account = self.switch_account(message.account);
        self.count_in(run);
        let mut declined = Destinations::from(message.declined_peers) << MAX_WORKERS;
        let from_peer = if message.is_returned {
            declined |= 1 << self.peer.destination;
            None
        } else {
            Some(self.peer.destination)
        };
        let origin = message.origin.and_then(|origin| self.origin(origin, from_peer));
        let route = message.route.unwrap_or(run.subject);
        if account.imports.is_used() && message.queue.is_none() && account.is_own_reply(route) {
            self.apply_interest();
            let responses = self.responses.get_or_insert_default();
            responses.add_responses(&self.peer.node, &account, route, run, origin.is_none());
        }
        let address = message.queue.filter(|name| leaf::is_for_links(name));
        let recipients = match address {
            Some(_) => Recipients::default(),
            None => Recipients::new(&account, message),
        };
        let destinations = match address {
            Some(address) => leaf::workers_of(address, self.peer.node.worker_count()),
            // Without a member on this node, any worker passes the message on.
            None if recipients.workers == 0 && message.queue.is_some() => {
                1 << (random() % self.peer.node.worker_count() as u64)
            }
            None => recipients.workers,
        };
        let tapped = !recipients.taps.is_empty();
        if tapped {
            // Apply pending interest first, because a tap may respond at once.
            self.apply_interest();
            let source = self.source(&account, message.origin);
            tap::deliver(&recipients.taps, source, None, run);
        }
        let sole = message.sole && !tapped;
        if destinations == 0 {
            if let Some(origin) = origin.filter(|_| sole) {
                self.peer.node.report_undelivered(origin, run);
            }
            return;
        }
        let address = RunAddress {
            account: account.id,
            destinations,
            queue: message.queue,
            declined,
            is_last_offer: message.is_last_offer,
            sole: sole && destinations.is_power_of_two(),
            origin,
            from_peer: from_peer.map(|peer| peer as u8),
            tapped: false,
            route: message.route,
        };
        self.destinations |= destinations;
        self.batch.push(address, run);
    }

    fn on_forwarded(&mut self, channel: u8, account: &str, origin: Option<PeerOrigin>, run: &Run<'_>) {
        let account = self.switch_account(account);
        if channel == CREDIT_CHANNEL {
            return self.credit_frames.extend(ReceivedFrame::decode(account, run));
        }
        self.apply_interest();
        self.count_in(run);
        if let Some(receiver) = self.peer.node.peers.forward_receiver.get() {
            receiver.take(self.source(&account, origin), channel, run);
        }
    }

    fn on_no_responders(&self, origin: PeerOrigin, subject: &[u8], reply: &[u8]) {
        if let Some(origin) = self.origin(origin, None) {
            self.peer.node.send_no_responders(origin, subject, reply);
        }
    }

    fn count_in(&self, run: &Run<'_>) {
        self.peer
            .slot()
            .count_in(run.entries.len() as u64, run.body_bytes());
    }

    /// Converts the ID of a publishing connection on `peer`, or else on this node, to an [`Origin`], to which "no responders"
    /// notices can be sent. Returns `None` if this node has no such worker.
    fn origin(&self, origin: PeerOrigin, peer: Option<usize>) -> Option<Origin> {
        let worker = origin.worker as usize;
        if peer.is_none() && worker >= self.peer.node.worker_count() {
            return None;
        }
        Some(Origin {
            peer,
            worker,
            conn: origin.conn,
        })
    }

    fn source(&self, account: &Account, origin: Option<PeerOrigin>) -> Source {
        Source {
            account: account.id,
            node: self.peer.id(),
            worker: origin.map_or(0, |origin| origin.worker as usize),
            conn: origin.map_or(0, |origin| origin.conn),
        }
    }
}

/// The local recipients of a run from a peer.
#[derive(Default)]
struct Recipients {
    /// The workers with plain subscriptions, or one worker with a member of the target queue group.
    workers: Destinations,
    /// The number of the group's members that `workers` was chosen from.
    member_count: u64,
    taps: Vec<Arc<dyn Tap>>,
}

impl Recipients {
    fn new(account: &Account, message: &PeerRun<'_>) -> Self {
        let mut recipients = Self::default();
        let subject = message.route.unwrap_or(message.run.subject);
        if subject::tokens(subject).any(<[u8]>::is_empty) {
            return recipients;
        }
        account.interest.visit(subject, |interest| match message.queue {
            Some(name) => recipients.add_members(interest, name),
            None => {
                recipients.workers |= interest.plain & WORKER_MASK;
                if message.tapped {
                    tap::add_once(&mut recipients.taps, &interest.taps);
                }
            }
        });
        recipients.taps.retain(|tap| tap.is_shared());
        recipients
    }

    /// Adds a queue group's members on one filter to the choice. Each worker replaces the chosen one with the probability of its
    /// share of the members so far (reservoir sampling), so that no list of them is allocated for each message.
    fn add_members(&mut self, interest: &Interest, name: &[u8]) {
        let queues = interest.queues.iter().filter(|queue| *queue.name == *name);
        for (destination, members) in queues.flat_map(|queue| &queue.members) {
            let count = u64::from(members.count());
            if count > 0 && is_worker(*destination) {
                self.member_count += count;
                if random() % self.member_count < count {
                    self.workers = 1 << destination;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{CoreLimits, GLOBAL_ACCOUNT};
    use crate::{Entry, Node};

    #[test]
    fn a_copy_only_delivery_is_dropped_with_a_warning() {
        let node = Node::new(CoreLimits::default());
        for (id, reply, is_dropped) in [(2, "$JS.ACK.$NONE._.S.C", true), (3, "$JS.ACK.S.C", false)] {
            let peer = node.add_peer(id).unwrap();
            let reply = reply.as_bytes();
            let entry = Entry::within(reply, reply, 0, b"");
            peer.inbound_batch().push(&PeerMessage::Run(PeerRun {
                account: GLOBAL_ACCOUNT,
                route: Some(b"$JS.M.inbox"),
                queue: None,
                sole: false,
                tapped: false,
                is_returned: false,
                is_last_offer: false,
                declined_peers: 0,
                origin: None,
                run: Run::of_one(b"stored", reply, &entry),
            }));
            let has_warned = !peer.withheld_log.lock().should_log(LOG_INTERVAL);
            assert_eq!(
                (peer.traffic().in_msgs == 0, has_warned),
                (is_dropped, is_dropped)
            );
        }
    }
}

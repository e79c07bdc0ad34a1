//! Incoming traffic from a peer: its interest, and messages for this node's subscriptions.

use std::sync::Arc;

use super::link::Peer;
use super::message::{PeerMessage, PeerOrigin, PeerRun, Wanted};
use crate::account::Account;
use crate::inject::pick_worker;
use crate::interest::places::{Places, WORKERS};
use crate::interest::{Change, Interest, QueueInterest};
use crate::message::{Address, Batch, Origin, Run};
use crate::subject;
use crate::tap::{self, Source, Tap};

/// Collects the messages received from a peer in one read. [`InboundBatch::finish`] sends their runs to the workers, after the
/// interest changes among them have been applied.
pub struct Arrival<'p> {
    peer: &'p Peer,
    /// The account of the last message, since most consecutive ones share it.
    account: Option<Arc<Account>>,
    wanted: Vec<WantedThere>,
    batch: Batch,
    places: Places,
}

/// An interest change that is not applied yet. It belongs to the batch's current account.
struct WantedThere {
    filter: Box<[u8]>,
    queue: Option<Box<[u8]>>,
    count: u32,
}

impl<'p> Arrival<'p> {
    pub(super) fn new(peer: &'p Peer) -> Self {
        Self {
            peer,
            account: None,
            wanted: Vec::new(),
            batch: Batch::default(),
            places: 0,
        }
    }

    /// Processes one message. A run's bodies are copied unless they are in a shared buffer.
    pub fn take(&mut self, message: &PeerMessage<'_>) {
        match message {
            PeerMessage::Wanted(wanted) => self.take_wanted(wanted),
            PeerMessage::Run(run) => self.take_run(run),
            PeerMessage::Forward {
                channel,
                account,
                origin,
                run,
            } => self.take_forwarded(*channel, account, *origin, run),
            PeerMessage::Nobody {
                origin,
                subject,
                reply,
            } => self.take_nobody(*origin, subject, reply),
        }
    }

    /// Sends the runs to the workers. `receipt` is dropped when all of them have processed theirs.
    pub fn finish(mut self, receipt: impl Send + Sync + 'static) {
        self.settle();
        if self.places != 0 {
            let mut batch = std::mem::take(&mut self.batch);
            batch.receipt = Some(Box::new(receipt));
            self.peer.node.send_batch(batch, self.places);
        }
    }

    fn take_wanted(&mut self, wanted: &Wanted<'_>) {
        if !subject::is_insertable(wanted.filter) {
            return;
        }
        self.account(wanted.account);
        self.wanted.push(WantedThere {
            filter: Box::from(wanted.filter),
            queue: wanted.queue.map(Box::from),
            count: wanted.count,
        });
    }

    /// Applies the pending interest changes.
    fn settle(&mut self) {
        let Some(account) = self.account.as_ref().filter(|_| !self.wanted.is_empty()) else {
            return;
        };
        let changes: Vec<_> = self
            .wanted
            .iter()
            .map(|wanted| Change {
                filter: &wanted.filter,
                queue: wanted.queue.as_deref(),
                count: wanted.count,
            })
            .collect();
        let grown = account.interest.set_peer(self.peer.place, &changes);
        self.peer.seat().count_wanted(grown);
        self.wanted.clear();
    }

    /// Switches to the named account, creating it if it is unknown here, since its users may connect later.
    fn account(&mut self, name: &str) -> Arc<Account> {
        if let Some(account) = self.account.as_ref().filter(|account| account.name == name) {
            return Arc::clone(account);
        }
        self.settle();
        let account = self.peer.node.accounts.get_or_create(name);
        self.account = Some(Arc::clone(&account));
        account
    }

    fn take_run(&mut self, message: &PeerRun<'_>) {
        let run = &message.run;
        let account = self.account(message.account);
        self.count_in(run);
        let origin = message.origin.map(|origin| self.origin(origin));
        let found = Found::new(&account, message);
        let places = found.places();
        let tapped = !found.taps.is_empty();
        if tapped {
            // Apply pending interest first, because a tap may respond at once.
            self.settle();
            let source = self.source(&account, message.origin);
            tap::give(&found.taps, source, run);
        }
        let sole = message.sole && !tapped;
        if places == 0 {
            if let Some(origin) = origin.filter(|_| sole) {
                self.peer.node.tell_origin(origin, run);
            }
            return;
        }
        let address = Address {
            account: account.id,
            places,
            queue: message.queue,
            redirected: false,
            sole: sole && places.is_power_of_two(),
            origin,
            from_peer: true,
            tapped: false,
            route: message.route,
        };
        self.places |= places;
        self.batch.push(address, run);
    }

    fn take_forwarded(&mut self, channel: u8, account: &str, origin: Option<PeerOrigin>, run: &Run<'_>) {
        let account = self.account(account);
        self.settle();
        self.count_in(run);
        if let Some(receiver) = self.peer.node.peers.forwarded.get() {
            receiver.take(self.source(&account, origin), channel, run);
        }
    }

    fn take_nobody(&self, origin: PeerOrigin, subject: &[u8], reply: &[u8]) {
        let worker = origin.worker as usize;
        if worker < self.peer.node.worker_count() {
            let origin = Origin {
                peer: None,
                worker,
                conn: origin.conn,
            };
            self.peer.node.tell_nobody(origin, subject, reply);
        }
    }

    fn count_in(&self, run: &Run<'_>) {
        self.peer
            .seat()
            .count_in(run.entries.len() as u64, run.body_bytes());
    }

    /// Identifies the peer's connection, for "no responders" notices.
    fn origin(&self, origin: PeerOrigin) -> Origin {
        Origin {
            peer: Some(self.peer.place),
            worker: origin.worker as usize,
            conn: origin.conn,
        }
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
struct Found {
    plain: Places,
    /// The target queue group, merged across all matching filters.
    queue: Option<QueueInterest>,
    taps: Vec<Arc<dyn Tap>>,
}

impl Found {
    fn new(account: &Account, message: &PeerRun<'_>) -> Self {
        let mut found = Self::default();
        let subject = message.route.unwrap_or(message.run.subject);
        if subject::tokens(subject).any(<[u8]>::is_empty) {
            return found;
        }
        account.interest.visit(subject, |interest| match message.queue {
            Some(name) => found.add_members(interest, name),
            None => {
                found.plain |= interest.plain & WORKERS;
                if message.tapped {
                    tap::add_once(&mut found.taps, &interest.taps);
                }
            }
        });
        found.taps.retain(|tap| tap.is_shared());
        found
    }

    fn add_members(&mut self, interest: &Interest, name: &[u8]) {
        for queue in interest.queues.iter().filter(|queue| *queue.name == *name) {
            match &mut self.queue {
                Some(found) => found.members.extend_from_slice(&queue.members),
                None => self.queue = Some(queue.clone()),
            }
        }
    }

    /// Returns the workers with plain subscriptions, or one worker with a member of the queue group.
    fn places(&self) -> Places {
        match &self.queue {
            Some(queue) => pick_worker(queue).map_or(0, |worker| 1 << worker),
            None => self.plain,
        }
    }
}

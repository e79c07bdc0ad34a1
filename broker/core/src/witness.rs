//! Message tracing. A traced message is routed on its own, and a [`MessageTracer`] is notified of each recipient. A dry run only
//! reports, and delivers nothing. This is a slow path, separate from normal delivery.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::account::{Account, AccountId};
use crate::conn::Conn;
use crate::deliver::tell_no_responders;
use crate::inject::{join, pick_worker};
use crate::interest::QueueInterest;
use crate::interest::places::{self, Places, WORKERS, is_worker};
use crate::message::{Address, Entry, Origin, Run, Span};
use crate::node::{Node, WorkerMessage};
use crate::route::{Pick, QueueRoute};
use crate::subscription::Subscription;
use crate::tap::Tap;
use crate::worker::{LocalAccount, Worker};

/// Receives the routing events of one message, on the threads where they occur. It is dropped after the last.
pub trait Witness: Send + Sync + 'static {
    /// Whether the message is only traced, and not delivered.
    fn is_rehearsal(&self) -> bool;
    /// Reports a matching subscription, and whether it gets the message.
    fn subscription(&self, subscription: &Subscription, outcome: Result<(), Missed>);
    /// Reports a matching tap.
    fn tap(&self, tap: &dyn Tap);
    /// Reports that another node gets the message, for its plain subscriptions or a queue group. A dry run sends nothing there.
    fn peer(&self, node: u64, queue: Option<&[u8]>);
}

/// The reason why a matching subscription does not get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missed {
    /// Its connection published the message, and has echo disabled.
    Echo,
    /// The subscription has ended.
    Ended,
    /// The subscription has reached its delivery limit.
    UsedUp,
}

/// An owned copy of a traced message, for sending to another worker.
struct Held {
    account: AccountId,
    subject: Box<[u8]>,
    /// Reply subject, headers and payload.
    bytes: Bytes,
    entry: Entry,
}

impl Held {
    fn new(account: AccountId, run: &Run<'_>) -> Arc<Self> {
        let (reply, body, header_len) = match run.entries {
            [entry, ..] => (run.reply(entry), run.body(entry), entry.header_len),
            [] => (&b""[..], &b""[..], 0),
        };
        Arc::new(Self {
            account,
            subject: Box::from(run.subject),
            bytes: [reply, body].concat().into(),
            entry: Entry {
                reply: Span::new(0, reply.len()),
                body: Span::new(reply.len(), body.len()),
                header_len,
            },
        })
    }

    fn run(&self) -> Run<'_> {
        Run {
            subject: &self.subject,
            buffer: &self.bytes,
            names: &self.bytes,
            entries: std::slice::from_ref(&self.entry),
            shared: Some(&self.bytes),
        }
    }
}

/// A traced message that is being published on this worker.
pub(crate) struct Watched<'a> {
    pub(crate) worker: &'a Worker,
    pub(crate) publisher: &'a Rc<Conn>,
    pub(crate) local: &'a LocalAccount,
    /// Has exactly one message.
    pub(crate) run: &'a Run<'a>,
    pub(crate) witness: &'a Arc<dyn Witness>,
}

impl Watched<'_> {
    pub(crate) fn publish(&self) {
        // Send earlier publishes first, to keep them in order.
        self.worker.send_outgoing();
        let route = self.worker.route(self.local, self.run.subject);
        let is_real = !self.witness.is_rehearsal();
        let mut reached = route.places != 0;
        for target in &route.plain {
            reached |= self.offer(target);
        }
        for tap in &route.taps {
            self.witness.tap(&**tap);
            reached |= (is_real && tap.responds(self.run)) || tap.name().is_some();
        }
        if is_real {
            self.worker.tap(&route, self.publisher, self.run);
        }
        self.send(route.places, None);
        for queue in &route.queues {
            reached |= self.offer_to_group(queue);
        }
        if !reached {
            tell_no_responders(self.publisher, self.run);
        }
    }

    fn offer(&self, target: &Rc<Subscription>) -> bool {
        self.worker
            .offer(target, self.run, Some(self.publisher), self.witness)
    }

    /// Offers the message to a queue group. Returns whether a member gets it.
    fn offer_to_group(&self, queue: &QueueRoute) -> bool {
        let place = match queue.pick(self.worker.random()) {
            None => return false,
            Some(Pick::Place(place)) => Some(place),
            Some(Pick::Member(first)) => {
                match in_turn(&queue.members, first).any(|member| self.offer(member)) {
                    true => return true,
                    false => queue.elsewhere(true),
                }
            }
        };
        self.send(place.map_or(0, |place| 1 << place), Some(&queue.name));
        place.is_some()
    }

    /// Sends the message to other workers and peers.
    fn send(&self, places: Places, queue: Option<&[u8]>) {
        if places == 0 {
            return;
        }
        let held = Held::new(self.local.account.id, self.run);
        for place in places::each(places) {
            self.worker.node.show(place, &held, queue, self.witness);
        }
        let peers = places & !WORKERS;
        if peers == 0 || self.witness.is_rehearsal() {
            return;
        }
        let address = Address {
            account: self.local.account.id,
            places: peers,
            queue,
            redirected: false,
            sole: false,
            origin: Some(Origin {
                peer: None,
                worker: self.worker.index,
                conn: self.publisher.id(),
            }),
            from_peer: false,
            tapped: queue.is_none(),
            route: None,
        };
        self.worker.outgoing.borrow_mut().push(address, self.run);
    }
}

/// Iterates over all members of a group, starting at index `first`.
fn in_turn(members: &[Rc<Subscription>], first: usize) -> impl Iterator<Item = &Rc<Subscription>> {
    members[first..].iter().chain(&members[..first])
}

impl Worker {
    /// Delivers a traced message to one subscription, and reports the outcome. Returns whether it gets the message, or would in
    /// a dry run.
    fn offer(
        &self,
        target: &Rc<Subscription>,
        run: &Run<'_>,
        publisher: Option<&Rc<Conn>>,
        witness: &Arc<dyn Witness>,
    ) -> bool {
        let conn = target.conn();
        let is_own = publisher.is_some_and(|publisher| Rc::ptr_eq(publisher, conn));
        let outcome = if is_own && !conn.echo() {
            Err(Missed::Echo)
        } else if target.is_closed() {
            Err(Missed::Ended)
        } else if witness.is_rehearsal()
            || self.deliver_plain(std::slice::from_ref(target), run, publisher) > 0
        {
            Ok(())
        } else {
            Err(Missed::UsedUp)
        };
        witness.subscription(target, outcome);
        outcome.is_ok()
    }

    /// Handles a traced message from another worker, for plain subscriptions or for one member of a queue group.
    fn take_watched(&self, held: &Held, queue: Option<&[u8]>, witness: &Arc<dyn Witness>) {
        let Some(local) = self.account(held.account) else {
            return;
        };
        let (route, run) = (self.route(&local, &held.subject), held.run());
        match queue {
            None => {
                for target in &route.plain {
                    self.offer(target, &run, None, witness);
                }
            }
            Some(name) => {
                let queue = route.queues.iter().find(|queue| *queue.name == *name);
                let members = queue.map_or(&[][..], |queue| &queue.members);
                let first = self.random().checked_rem(members.len() as u64).unwrap_or(0);
                in_turn(members, first as usize).any(|member| self.offer(member, &run, None, witness));
            }
        }
        self.finish_batch();
    }
}

impl Node {
    /// Traces a dry run from another node through this one: to plain subscriptions if `plain` is set, and to one member of each
    /// of `queues`.
    pub fn rehearse(
        &self,
        account: &Account,
        subject: &[u8],
        plain: bool,
        queues: &[impl AsRef<[u8]>],
        witness: &Arc<dyn Witness>,
    ) {
        let (mut workers, mut found) = (0, Vec::<QueueInterest>::new());
        account.interest.visit(subject, |interest| {
            workers |= interest.plain & WORKERS;
            let is_asked = |queue: &&QueueInterest| queues.iter().any(|name| *name.as_ref() == *queue.name);
            interest
                .queues
                .iter()
                .filter(is_asked)
                .for_each(|queue| join(&mut found, queue));
        });
        let held = Held::new(
            account.id,
            &Run {
                subject,
                buffer: b"",
                names: b"",
                entries: &[],
                shared: None,
            },
        );
        for worker in places::each(workers).filter(|_| plain) {
            self.show(worker, &held, None, witness);
        }
        for queue in &found {
            if let Some(worker) = pick_worker(queue) {
                self.show(worker, &held, Some(&queue.name), witness);
            }
        }
    }

    /// Sends a traced message to another worker, or reports to the tracer which peer gets it.
    fn show(&self, place: usize, held: &Arc<Held>, queue: Option<&[u8]>, witness: &Arc<dyn Witness>) {
        if !is_worker(place) {
            return witness.peer(self.peers.id_of(place), queue);
        }
        let (held, witness) = (Arc::clone(held), Arc::clone(witness));
        let queue = queue.map(Box::<[u8]>::from);
        let bytes = held.bytes.len();
        let call =
            Box::new(move |worker: &Rc<Worker>| worker.take_watched(&held, queue.as_deref(), &witness));
        self.send(place, WorkerMessage::Call(call), bytes);
    }
}

//! Message tracing. A traced message is routed on its own, and a [`MessageTracer`] is notified of each recipient. A dry run only
//! reports, and delivers nothing. This is a slow path, separate from normal delivery.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::account::{Account, AccountId};
use crate::conn::Conn;
use crate::deliver::report_local_no_responders;
use crate::imports::Exits;
use crate::inject::{merge_queue, pick_worker};
use crate::interest::QueueInterest;
use crate::interest::destinations::{self, Destinations, WORKER_MASK, is_worker};
use crate::leaf::Sender;
use crate::message::{Entry, Origin, Run, RunAddress, Span};
use crate::node::{Node, WorkerMessage};
use crate::route::{Pick, QueueRoute};
use crate::subscription::Subscription;
use crate::tap::Tap;
use crate::worker::{LocalAccount, Worker};

/// Receives the routing events of one message, on the threads where they occur. It is dropped after the last.
pub trait MessageTracer: Send + Sync + 'static {
    /// Whether the message is only traced, and not delivered.
    fn is_dry_run(&self) -> bool;
    /// Reports the subject that a mapping gave the message, before any recipient.
    fn mapping(&self, _subject: &[u8]) {}
    /// Reports a matching subscription, and whether it gets the message.
    fn subscription(&self, subscription: &Subscription, outcome: Result<(), SkipReason>);
    /// Reports a matching tap.
    fn tap(&self, tap: &dyn Tap);
    /// Reports that another node gets the message, for its plain subscriptions or a queue group. A dry run sends nothing there.
    fn peer(&self, node: u64, queue: Option<&[u8]>);
}

/// The reason why a matching subscription does not get a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// Its connection published the message, and has echo disabled.
    Echo,
    /// The subscription has ended.
    Ended,
    /// The subscription has reached its delivery limit.
    LimitReached,
}

/// An owned copy of a traced message, for sending to another worker.
struct OwnedMessage {
    account: AccountId,
    subject: Box<[u8]>,
    /// Reply subject, headers and payload.
    bytes: Bytes,
    entry: Entry,
}

impl OwnedMessage {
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
            reply_buffer: &self.bytes,
            entries: std::slice::from_ref(&self.entry),
            shared: Some(&self.bytes),
        }
    }
}

/// A traced message that is being published on this worker.
pub(crate) struct TracedPublish<'a> {
    pub(crate) worker: &'a Worker,
    pub(crate) publisher: &'a Rc<Conn>,
    pub(crate) local: &'a LocalAccount,
    /// The traced message, as a run with exactly one entry.
    pub(crate) run: &'a Run<'a>,
    pub(crate) tracer: &'a Arc<dyn MessageTracer>,
}

impl TracedPublish<'_> {
    pub(crate) fn publish(&self) {
        // Send earlier publishes first, to keep them in order.
        self.worker.send_outgoing();
        let route = self.worker.route(self.local, self.run.subject);
        let is_real = !self.tracer.is_dry_run();
        let has_crossed = route.exits.as_ref().is_some_and(|exits| self.cross(exits));
        let mut reached = has_crossed || route.destinations != 0;
        for target in &route.plain {
            reached |= self.offer(target);
        }
        for tap in &route.taps {
            self.tracer.tap(&**tap);
            reached |= (is_real && tap.responds(self.run)) || tap.name().is_some();
        }
        if is_real {
            self.worker.feed_taps(&route, self.publisher, self.run);
        }
        self.send(route.destinations, None);
        let served: Vec<_> = route
            .queues
            .iter()
            .filter(|queue| self.offer_to_group(queue))
            .collect();
        reached |= !served.is_empty();
        if let Some(links) = &route.links {
            let sender = Sender {
                origin: self.origin(),
                cluster: None,
                sole: false,
            };
            let is_wanted = |name: &[u8]| !served.iter().any(|queue| *queue.name == *name);
            reached |= !is_real
                || self
                    .worker
                    .send_to_links(links, self.local, self.run, sender, &is_wanted);
        }
        if !reached {
            report_local_no_responders(self.publisher, self.run);
        }
    }

    /// Delivers the message in other accounts, where it is not traced. Returns whether it has a recipient there.
    fn cross(&self, exits: &Exits) -> bool {
        if self.tracer.is_dry_run() {
            return true;
        }
        let is_received = self
            .worker
            .cross_one_way(exits, self.publisher, self.local, self.run);
        let reached = self.worker.cross_services(exits, self.publisher, self.run, false);
        is_received || reached.is_some_and(|reached| reached.contains(&true))
    }

    fn origin(&self) -> Origin {
        Origin {
            peer: None,
            worker: self.worker.index,
            conn: self.publisher.id(),
        }
    }

    fn offer(&self, target: &Rc<Subscription>) -> bool {
        self.worker
            .offer(target, self.run, Some(self.publisher), self.tracer)
    }

    /// Offers the message to a queue group. Returns whether a member gets it.
    fn offer_to_group(&self, queue: &QueueRoute) -> bool {
        let destination = match queue.pick(self.worker.random()) {
            None => return false,
            Some(Pick::Remote(destination)) => Some(destination),
            Some(Pick::Member(first)) => {
                if members_from(&queue.members, first).any(|member| self.offer(member)) {
                    return true;
                } else {
                    queue.pick_other(self.worker.random())
                }
            }
        };
        self.send(
            destination.map_or(0, |destination| 1 << destination),
            Some(&queue.name),
        );
        destination.is_some()
    }

    /// Sends the message to other workers and peers.
    fn send(&self, destinations: Destinations, queue: Option<&[u8]>) {
        if destinations == 0 {
            return;
        }
        let message = OwnedMessage::new(self.local.account.id, self.run);
        for destination in destinations::each(destinations) {
            self.worker
                .node
                .send_traced(destination, &message, queue, self.tracer);
        }
        let peers = destinations & !WORKER_MASK;
        if peers == 0 || self.tracer.is_dry_run() {
            return;
        }
        let address = RunAddress {
            account: self.local.account.id,
            destinations: peers,
            queue,
            declined: 0,
            is_last_offer: false,
            sole: false,
            origin: Some(self.origin()),
            from_peer: None,
            tapped: queue.is_none() && self.publisher.may_ask_peers(self.run),
            route: None,
        };
        self.worker.outgoing.borrow_mut().push(address, self.run);
    }
}

/// Iterates over all members of a group, starting at index `first`.
fn members_from(members: &[Rc<Subscription>], first: usize) -> impl Iterator<Item = &Rc<Subscription>> {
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
        tracer: &Arc<dyn MessageTracer>,
    ) -> bool {
        let conn = target.conn();
        let is_own = publisher.is_some_and(|publisher| Rc::ptr_eq(publisher, conn));
        let outcome = if is_own && !conn.echo() {
            Err(SkipReason::Echo)
        } else if target.is_closed() {
            Err(SkipReason::Ended)
        } else if tracer.is_dry_run() || self.deliver_plain(std::slice::from_ref(target), run, publisher) > 0
        {
            Ok(())
        } else {
            Err(SkipReason::LimitReached)
        };
        tracer.subscription(target, outcome);
        outcome.is_ok()
    }

    /// Handles a traced message from another worker, for plain subscriptions or for one member of a queue group.
    fn receive_traced(&self, message: &OwnedMessage, queue: Option<&[u8]>, tracer: &Arc<dyn MessageTracer>) {
        let Some(local) = self.account(message.account) else {
            return;
        };
        let route = self.route(&local, &message.subject);
        let run = message.run();
        match queue {
            None => {
                for target in &route.plain {
                    self.offer(target, &run, None, tracer);
                }
            }
            Some(name) => {
                let queue = route.queues.iter().find(|queue| *queue.name == *name);
                let members = queue.map_or(&[][..], |queue| &queue.members);
                let first = self.random().checked_rem(members.len() as u64).unwrap_or(0);
                members_from(members, first as usize).any(|member| self.offer(member, &run, None, tracer));
            }
        }
        self.finish_batch();
    }
}

impl Node {
    /// Traces a dry run from another node through this one: to plain subscriptions if `plain` is set, and to one member of each
    /// of `queues`.
    pub fn trace_dry_run(
        &self,
        account: &Account,
        subject: &[u8],
        plain: bool,
        queues: &[impl AsRef<[u8]>],
        tracer: &Arc<dyn MessageTracer>,
    ) {
        let mut workers = 0;
        let mut found = Vec::<QueueInterest>::new();
        account.interest.visit(subject, |interest| {
            workers |= interest.plain & WORKER_MASK;
            let is_listed = |queue: &&QueueInterest| queues.iter().any(|name| *name.as_ref() == *queue.name);
            interest
                .queues
                .iter()
                .filter(is_listed)
                .for_each(|queue| merge_queue(&mut found, queue));
        });
        let message = OwnedMessage::new(
            account.id,
            &Run {
                subject,
                buffer: b"",
                reply_buffer: b"",
                entries: &[],
                shared: None,
            },
        );
        for worker in destinations::each(workers).filter(|_| plain) {
            self.send_traced(worker, &message, None, tracer);
        }
        for queue in &found {
            if let Some(worker) = pick_worker(queue) {
                self.send_traced(worker, &message, Some(&queue.name), tracer);
            }
        }
    }

    /// Sends a traced message to another worker, or reports to the tracer which peer gets it.
    fn send_traced(
        &self,
        destination: usize,
        message: &Arc<OwnedMessage>,
        queue: Option<&[u8]>,
        tracer: &Arc<dyn MessageTracer>,
    ) {
        if !is_worker(destination) {
            return tracer.peer(self.peers.id_of(destination), queue);
        }
        let message = Arc::clone(message);
        let tracer = Arc::clone(tracer);
        let queue = queue.map(Box::<[u8]>::from);
        let bytes = message.bytes.len();
        let call =
            Box::new(move |worker: &Rc<Worker>| worker.receive_traced(&message, queue.as_deref(), &tracer));
        self.send(destination, WorkerMessage::Call(call), bytes);
    }
}

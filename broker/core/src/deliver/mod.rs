//! Delivery from a publisher to its recipients: runs, queue groups, and batches from other workers and nodes.

mod encoded_run;
mod publisher;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use self::encoded_run::EncodedRun;
pub use self::publisher::{Forbidden, Publisher};
use crate::conn::{Conn, LONG_SUBJECT_BYTES, MAX_STALL, RunSelection, Stall};
use crate::inject::MatchCache;
use crate::message::{Batch, BatchRun, Origin, Run, RunAddress};
use crate::node::{Node, WorkerMessage};
use crate::route::{Pick, QueueRoute, Route};
use crate::subscription::Subscription;
use crate::tap::Source;
use crate::worker::{LocalAccount, Worker};

/// Pending output at which a recipient is flushed at once, while the data is still in the CPU cache.
const EAGER_FLUSH_BYTES: usize = 64 << 10;

impl Worker {
    fn publish_run(&self, publisher: &Rc<Conn>, local: &LocalAccount, run: &Run<'_>) {
        self.send_run(publisher, local, run);
        if let Some(recipient) = self.slow_recipient.take() {
            *publisher.stall.borrow_mut() = Some(Stall::Recipient(recipient, Instant::now()));
        }
    }

    fn send_run(&self, publisher: &Rc<Conn>, local: &LocalAccount, run: &Run<'_>) {
        let route = self.route(local, run.subject);
        let origin = Origin {
            peer: None,
            worker: self.index,
            conn: publisher.id(),
        };
        let mut delivered = self.deliver_plain(&route.plain, run, Some(publisher));
        if !route.taps.is_empty() {
            if delivered < run.entries.len() && route.taps.iter().any(|tap| tap.responds(run)) {
                delivered = run.entries.len();
            }
            self.feed_taps(&route, publisher, run);
        }
        if route.destinations != 0 {
            let address = RunAddress {
                account: local.account.id,
                destinations: route.destinations,
                queue: None,
                redirected: false,
                sole: delivered == 0 && route.queues.is_empty() && route.destinations.is_power_of_two(),
                origin: Some(origin),
                from_peer: false,
                tapped: true,
                route: None,
            };
            delivered = run.entries.len();
            self.outgoing.borrow_mut().push(address, run);
        }
        if route.queues.is_empty() {
            report_local_no_responders(publisher, &run.skip_first(delivered));
            return;
        }
        for index in 0..run.entries.len() {
            let single = run.single(index);
            let mut taken = index < delivered;
            for queue in &route.queues {
                let sole = !taken && route.queues.len() == 1;
                taken |= self.deliver_queue(queue, &single, local, (origin, sole), Some(publisher));
            }
            if !taken {
                report_local_no_responders(publisher, &single);
            }
        }
    }

    /// Passes a run to the taps of its route.
    pub(crate) fn feed_taps(&self, route: &Route, publisher: &Rc<Conn>, run: &Run<'_>) {
        let source = Source {
            account: publisher.account(),
            node: 0,
            worker: self.index,
            conn: publisher.id(),
        };
        // All taps must see the same reply subjects, by which they decide which of them routes a message.
        let stripped = if publisher.restricts_publish() && route.taps.iter().any(|tap| tap.sends_replies()) {
            publisher.without_denied_replies(run)
        } else {
            None
        };
        let run = &Run {
            entries: stripped.as_deref().unwrap_or(run.entries),
            ..*run
        };
        let skips_storing_taps = self.skips_storing_taps.get();
        for tap in &route.taps {
            if skips_storing_taps && tap.stores() {
                continue;
            }
            let collector = tap.collector();
            if collector.is_some() || !tap.is_observer() {
                self.switch_collector(collector);
            }
            tap.take(source, run);
            if tap.is_full() {
                *publisher.stall.borrow_mut() = Some(Stall::Tap(Arc::clone(tap)));
            }
        }
    }

    /// Delivers one message to one member of a queue group. Returns false if it has none. `sole` means that the message has no
    /// other recipient.
    fn deliver_queue(
        &self,
        queue: &QueueRoute,
        run: &Run<'_>,
        local: &LocalAccount,
        (origin, sole): (Origin, bool),
        publisher: Option<&Rc<Conn>>,
    ) -> bool {
        match queue.pick(self.random()) {
            None => false,
            Some(Pick::Remote(destination)) => {
                self.redirect(queue, run, local, QueueGroupHop::first(origin, sole, destination));
                true
            }
            Some(Pick::Member(first)) => {
                if self.deliver_to_member(queue, (run.subject, run), first, publisher) {
                    return true;
                }
                // All local members declined (no echo, or message limit reached), so try another worker or peer.
                let Some(destination) = queue.fallback(true) else {
                    return false;
                };
                self.redirect(queue, run, local, QueueGroupHop::first(origin, sole, destination));
                true
            }
        }
    }

    /// Tries this worker's members in turn, starting at index `first`. Returns whether one accepted.
    fn deliver_to_member(
        &self,
        queue: &QueueRoute,
        (route, run): (&[u8], &Run<'_>),
        first: usize,
        publisher: Option<&Rc<Conn>>,
    ) -> bool {
        let members = queue.members[first..].iter().chain(&queue.members[..first]);
        for member in members.filter(|member| !member.conn().denies_stored(route, protected_subject(run))) {
            if self.deliver_plain(std::slice::from_ref(member), run, publisher) > 0 {
                return true;
            }
        }
        false
    }

    fn redirect(&self, queue: &QueueRoute, run: &Run<'_>, local: &LocalAccount, hop: QueueGroupHop<'_>) {
        let address = RunAddress {
            account: local.account.id,
            destinations: 1 << hop.destination,
            queue: Some(&queue.name),
            redirected: hop.redirected,
            sole: hop.is_sole_recipient,
            origin: hop.origin,
            from_peer: hop.from_peer,
            tapped: false,
            route: hop.route,
        };
        self.outgoing.borrow_mut().push(address, run);
    }

    /// Delivers a run to subscriptions of this worker. Returns the number of leading messages that had a recipient.
    pub(crate) fn deliver_plain(
        &self,
        targets: &[Rc<Subscription>],
        run: &Run<'_>,
        publisher: Option<&Rc<Conn>>,
    ) -> usize {
        let mut delivered = 0;
        let mut encoded = EncodedRun::new(self, targets.len());
        let is_long = run.subject.len() > LONG_SUBJECT_BYTES;
        for target in targets {
            let conn = target.conn();
            let own = publisher.is_some_and(|publisher| Rc::ptr_eq(publisher, conn));
            if target.is_closed() || (own && !conn.echo()) {
                continue;
            }
            if is_long && !conn.encoder().supports_subject_len(run.subject.len()) {
                continue;
            }
            let taken = target.take(run.entries.len());
            let selection = if conn.filters_runs() {
                self.select(&run.first(taken), target, own)
            } else {
                RunSelection::All
            };
            match selection {
                RunSelection::All if taken > 0 => {
                    delivered = delivered.max(taken);
                    let run = run.first(taken);
                    encoded.append(&run, target);
                    self.after_append(conn, &run);
                }
                RunSelection::Written(written) if written > 0 => {
                    delivered = delivered.max(taken);
                    self.after_append(conn, &run.first(written.min(taken)));
                }
                _ => {}
            }
            if target.is_exhausted() {
                self.unsubscribe(target);
            }
        }
        delivered
    }

    /// Asks a subscription's frontend which messages of the run it accepts.
    fn select(&self, run: &Run<'_>, target: &Subscription, own: bool) -> RunSelection {
        let conn = target.conn();
        let mut selection = RunSelection::All;
        let mut out = conn.out.borrow_mut();
        out.append(&mut self.pool.borrow_mut(), |out| {
            selection = conn.io().select(run, target.id(), own, out);
        });
        selection
    }

    /// Updates counters after a run was appended, flushes if much is pending, and enforces the pending limit.
    #[inline]
    fn after_append(&self, conn: &Rc<Conn>, run: &Run<'_>) {
        conn.count_out(run.entries.len() as u64, run.body_bytes());
        if conn.is_restricted() {
            conn.track_requests(run);
        }
        self.mark_dirty(conn);
        let pending = conn.pending_bytes();
        if pending < EAGER_FLUSH_BYTES {
            return;
        }
        // Send batches first: the pending output may include the publisher's PONG, which promises that other workers have its
        // messages.
        self.send_outgoing();
        self.flush(conn);
        let pending = conn.pending_bytes();
        if pending > self.node.limits.max_pending_bytes / 2 {
            *self.slow_recipient.borrow_mut() = Some(Rc::clone(conn));
            self.enforce_pending_limit(conn);
        }
    }

    /// Delivers a batch from another worker or a peer.
    pub(crate) fn deliver_batch(&self, batch: &Batch) {
        let mut matched = MatchCache::new(self);
        for batch_run in batch
            .runs
            .iter()
            .filter(|run| run.destinations & (1 << self.index) != 0)
        {
            let Some(local) = self.account(batch_run.account) else {
                continue;
            };
            let run = batch.run(batch_run);
            match batch.queue(batch_run) {
                Some(name) => self.deliver_routed_to_queue(&local, name, &run, batch, batch_run),
                None if batch_run.origin.is_none() => {
                    self.deliver_plain(
                        matched.targets(&local, batch.route(batch_run), protected_subject(&run)),
                        &run,
                        None,
                    );
                }
                None => {
                    let route = self.route(&local, run.subject);
                    let delivered = self.deliver_plain(&route.plain, &run, None);
                    if batch_run.sole {
                        self.report_undelivered(batch_run.origin, &run.skip_first(delivered));
                    }
                }
            }
            if self.slow_recipient.take().is_some() {
                self.stall_publisher(batch_run.origin, batch);
            }
        }
    }

    /// Delivers a message that was routed here for a queue group. The local members may have unsubscribed since.
    fn deliver_routed_to_queue(
        &self,
        local: &LocalAccount,
        name: &[u8],
        run: &Run<'_>,
        batch: &Batch,
        batch_run: &BatchRun,
    ) {
        let subject = batch.route(batch_run);
        let route = self.route(local, subject);
        let queue = route.queues.iter().find(|queue| *queue.name == *name);
        if let Some(queue) = queue {
            let members = queue.members.len() as u64;
            if members > 0
                && self.deliver_to_member(queue, (subject, run), (self.random() % members) as usize, None)
            {
                return;
            }
            if let Some(destination) = queue.fallback(!batch_run.from_peer)
                && !batch_run.redirected
            {
                let hop = QueueGroupHop {
                    destination,
                    redirected: true,
                    is_sole_recipient: batch_run.sole,
                    origin: batch_run.origin,
                    from_peer: batch_run.from_peer,
                    route: Some(subject),
                };
                return self.redirect(queue, run, local, hop);
            }
        }
        if batch_run.sole {
            self.report_undelivered(batch_run.origin, run);
        }
    }

    fn report_undelivered(&self, origin: Option<Origin>, run: &Run<'_>) {
        if let Some(origin) = origin {
            self.node.report_undelivered(origin, run);
        }
    }

    fn stall_publisher(&self, origin: Option<Origin>, batch: &Batch) {
        let Some(origin) = origin else {
            return batch.gate.iter().for_each(|gate| gate.close_for(MAX_STALL));
        };
        if origin.peer.is_some() {
            // Backpressure does not cross nodes. A recipient that stays behind is disconnected.
            return;
        }
        let end = Instant::now() + MAX_STALL;
        let call = Box::new(move |worker: &Rc<Worker>| {
            if let Some(conn) = worker.conn(origin.conn) {
                *conn.stall.borrow_mut() = Some(Stall::Until(end));
            }
        });
        self.node.send(origin.worker, WorkerMessage::Call(call), 0);
    }
}

impl Node {
    /// Reports "no responders" to the publisher for each request in the run.
    pub(crate) fn report_undelivered(&self, origin: Origin, run: &Run<'_>) {
        for entry in run.entries.iter().filter(|entry| !entry.reply.is_empty()) {
            self.send_no_responders(origin, run.subject, run.reply(entry));
        }
    }

    /// Reports "no responders" to the publisher of a request, on this node or another.
    pub fn report_no_responders(&self, source: Source, subject: &[u8], reply: &[u8]) {
        let peer = match source.node {
            0 => None,
            node => match self.peers.destination_of(node) {
                Some(destination) => Some(destination),
                // The publisher's node is no longer a peer.
                None => return,
            },
        };
        let origin = Origin {
            peer,
            worker: source.worker,
            conn: source.conn,
        };
        self.send_no_responders(origin, subject, reply);
    }

    /// Reports "no responders" for one request.
    pub(crate) fn send_no_responders(&self, origin: Origin, subject: &[u8], reply: &[u8]) {
        if let Some(peer) = origin.peer {
            return self.peers.send_no_responders(peer, origin, subject, reply);
        }
        let subject = subject.to_vec();
        let reply = reply.to_vec();
        let call = Box::new(move |worker: &Rc<Worker>| {
            if let Some(conn) = worker.conn(origin.conn) {
                conn.io().no_responders(&subject, &reply);
                worker.finish_batch();
            }
        });
        self.send(origin.worker, WorkerMessage::Call(call), 0);
    }
}

/// Returns the subject that permissions apply to. Rows of Kafka's internal streams have ordinary subjects, so only the
/// acknowledgement subject identifies them.
#[inline]
fn protected_subject<'a>(run: &Run<'a>) -> &'a [u8] {
    match run.entries.first() {
        Some(entry) if run.reply(entry).starts_with(b"$JS.ACK.$KAFKA_") => b"$KAFKA",
        _ => run.subject,
    }
}

pub(crate) fn report_local_no_responders(publisher: &Rc<Conn>, run: &Run<'_>) {
    for entry in run.entries.iter().filter(|entry| !entry.reply.is_empty()) {
        publisher.io().no_responders(run.subject, run.reply(entry));
    }
}

/// The forwarding of a queue group message to another worker or peer.
struct QueueGroupHop<'a> {
    destination: usize,
    /// Whether this is the message's second hop between workers or nodes. There is never a third.
    redirected: bool,
    /// The message has no other recipient.
    is_sole_recipient: bool,
    origin: Option<Origin>,
    from_peer: bool,
    route: Option<&'a [u8]>,
}

impl QueueGroupHop<'_> {
    fn first(origin: Origin, is_sole_recipient: bool, destination: usize) -> Self {
        Self {
            destination,
            redirected: false,
            is_sole_recipient,
            origin: Some(origin),
            from_peer: false,
            route: None,
        }
    }
}

//! Delivery from a publisher to its recipients: runs, queue groups, and batches from other workers and nodes.

mod encoded_run;
mod inspect;
mod observe;
mod publisher;
mod queue;

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use self::encoded_run::EncodedRun;
pub use self::publisher::{Forbidden, Publisher};
use crate::conn::{Conn, LONG_SUBJECT_BYTES, MAX_STALL, RunSelection, Stall};
use crate::inject::MatchCache;
use crate::leaf;
use crate::message::{Batch, BatchRun, Origin, Run, RunAddress};
use crate::node::{Node, WorkerMessage};
use crate::route::Route;
use crate::subscription::Subscription;
use crate::tap::{ImportContext, Source, Tap};
use crate::worker::{LocalAccount, Worker};

/// Pending output at which a recipient is flushed at once, while the data is still in the CPU cache.
pub(crate) const EAGER_FLUSH_BYTES: usize = 64 << 10;

/// What is known about a run that goes on to other workers, peers and queue groups.
#[derive(Clone, Copy)]
pub(crate) struct Onward {
    /// The number of leading messages that have a recipient already.
    pub(crate) delivered: usize,
    /// The others have no recipient outside this route.
    pub(crate) may_be_sole: bool,
    /// Whether peers pass the run to their shared taps.
    pub(crate) tapped: bool,
}

impl Worker {
    fn publish_run(&self, publisher: &Rc<Conn>, local: &LocalAccount, run: &Run<'_>) {
        self.send_run(publisher, local, run);
        if let Some(recipient) = self.slow_recipient.take() {
            *publisher.stall.borrow_mut() = Some(Stall::Recipient(recipient, Instant::now()));
        }
    }

    fn send_run(&self, publisher: &Rc<Conn>, local: &LocalAccount, run: &Run<'_>) {
        let route = self.route(local, run.subject);
        match &route.exits {
            None => self.send_within(&route, publisher, local, run, false),
            Some(exits) => self.send_across(&route, exits, publisher, local, run),
        }
    }

    /// Delivers a run in its publisher's account. `has_crossed` means that it has a recipient in another.
    #[inline]
    pub(crate) fn send_within(
        &self,
        route: &Route,
        publisher: &Rc<Conn>,
        local: &LocalAccount,
        run: &Run<'_>,
        has_crossed: bool,
    ) {
        let mut delivered = self.deliver_plain(&route.plain, run, Some(publisher));
        if has_crossed {
            delivered = run.entries.len();
        }
        if !route.taps.is_empty() && !self.links.skips_taps.get() {
            if delivered < run.entries.len() && route.taps.iter().any(|tap| tap.responds(run)) {
                delivered = run.entries.len();
            }
            self.feed_taps(route, publisher, run);
        }
        let onward = Onward {
            delivered,
            may_be_sole: true,
            tapped: publisher.may_ask_peers(run),
        };
        self.send_onward(route, publisher, local, run, onward, |undelivered| {
            report_local_no_responders(
                publisher,
                &run.first(undelivered.end).skip_first(undelivered.start),
            );
        });
    }

    /// Sends a run to other workers, peers and queue groups, and passes the indexes of the messages without any recipient to
    /// `undelivered`.
    #[inline]
    pub(crate) fn send_onward(
        &self,
        route: &Route,
        publisher: &Rc<Conn>,
        local: &LocalAccount,
        run: &Run<'_>,
        onward: Onward,
        mut undelivered: impl FnMut(Range<usize>),
    ) {
        let mut delivered = onward.delivered;
        let origin = Origin {
            peer: None,
            worker: self.index,
            conn: publisher.id(),
        };
        if route.destinations != 0 {
            let is_only_destination =
                route.queues.is_empty() && route.links.is_none() && route.destinations.is_power_of_two();
            let address = RunAddress {
                account: local.account.id,
                destinations: route.destinations,
                queue: None,
                declined: 0,
                is_last_offer: false,
                sole: onward.may_be_sole && delivered == 0 && is_only_destination,
                origin: Some(origin),
                from_peer: None,
                tapped: onward.tapped,
                route: None,
            };
            delivered = run.entries.len();
            self.outgoing.borrow_mut().push(address, run);
        }
        if route.links.is_some() || (!route.queues.is_empty() && self.links.is_publishing(publisher)) {
            let onward = Onward { delivered, ..onward };
            return self.send_with_links(route, publisher, local, run, onward, &mut undelivered);
        }
        if route.queues.is_empty() {
            return undelivered(delivered..run.entries.len());
        }
        for index in 0..run.entries.len() {
            let single = run.single(index);
            let mut taken = index < delivered;
            for queue in &route.queues {
                let sole = onward.may_be_sole && !taken && route.queues.len() == 1;
                taken |= self.deliver_queue(queue, &single, local, (origin, sole), Some(publisher));
            }
            if !taken {
                undelivered(index..index + 1);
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
            self.feed_tap(&**tap, source, None, run);
            if tap.is_full() {
                *publisher.stall.borrow_mut() = Some(Stall::Tap(Arc::clone(tap)));
            }
        }
    }

    #[inline]
    pub(crate) fn feed_tap(
        &self,
        tap: &dyn Tap,
        source: Source,
        import: Option<&ImportContext<'_>>,
        run: &Run<'_>,
    ) {
        let collector = tap.collector();
        if collector.is_some() || !tap.is_observer() {
            self.switch_collector(collector);
        }
        tap.take(source, import, run);
    }

    /// Implements [`deliver_plain`](Self::deliver_plain), and passes each subscription that got a message to `on_delivered`.
    fn deliver_each(
        &self,
        targets: &[Rc<Subscription>],
        run: &Run<'_>,
        publisher: Option<&Rc<Conn>>,
        mut on_delivered: impl FnMut(&Subscription),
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
                    on_delivered(target);
                    self.after_append(conn, &run);
                }
                RunSelection::Written(written) if written > 0 => {
                    delivered = delivered.max(taken);
                    on_delivered(target);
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
        if self.is_behind(conn) {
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
                Some(name) if leaf::is_for_links(name) => self.deliver_to_links(name, batch, batch_run),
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
                self.stall_publisher(batch_run, batch);
            }
        }
    }

    fn report_undelivered(&self, origin: Option<Origin>, run: &Run<'_>) {
        if let Some(origin) = origin {
            self.node.report_undelivered(origin, run);
        }
    }

    fn stall_publisher(&self, batch_run: &BatchRun, batch: &Batch) {
        let Some(origin) = batch_run.origin else {
            return batch.gate.iter().for_each(|gate| gate.close_for(MAX_STALL));
        };
        if origin.peer.is_some() {
            // Backpressure does not cross nodes. A recipient that stays behind is disconnected.
            return;
        }
        let end = Instant::now() + MAX_STALL;
        let account = batch_run.account;
        let call = Box::new(move |worker: &Rc<Worker>| {
            // A slow subscriber does not stall a publisher of another account.
            if let Some(conn) = worker.conn(origin.conn).filter(|conn| conn.account() == account) {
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
        let (subject, reply) = match self.accounts.abandon_request(reply) {
            Some(request) => (request.subject, request.inbox),
            None => (subject.into(), reply.into()),
        };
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
pub(crate) fn protected_subject<'a>(run: &Run<'a>) -> &'a [u8] {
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

//! Routes a connection's messages to leaf links, and writes messages to the leaf links of this worker.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;

use super::route::{Selection, links_of};
use super::{LeafLink, LinkRoute};
use crate::conn::Conn;
use crate::deliver::{EAGER_FLUSH_BYTES, Onward, protected_subject};
use crate::domain;
use crate::imports::DropReason;
use crate::message::{Batch, BatchRun, Entry, Origin, Run, RunAddress, Span};
use crate::route::Route;
use crate::subject;
use crate::telemetry;
use crate::worker::{LocalAccount, Worker};

pub(super) const ACK_PREFIX: &[u8] = b"$JS.ACK.";
/// The number of tokens in an acknowledgement subject without a domain.
const ACK_TOKENS: usize = 9;
/// An upper bound on the bytes that a frame adds to a message's subjects and body.
const FRAME_BYTES: usize = 40;

/// The leaf links that one worker owns.
#[derive(Default)]
pub(crate) struct LocalLinks {
    by_id: RefCell<HashMap<u64, Rc<LeafLink>, foldhash::fast::RandomState>>,
    /// Maps a connection's ID to the ID of its leaf link.
    ids: RefCell<HashMap<u64, u64, foldhash::fast::RandomState>>,
    /// The origin, subject and queue groups of the messages that a leaf link is currently publishing.
    pub(super) ingress: RefCell<Ingress>,
    /// Whether the messages that a leaf link is currently publishing must bypass this server's taps (internal subscribers).
    pub(crate) skips_taps: Cell<bool>,
    selection: RefCell<Selection>,
    deliveries: Cell<DeliveryBuffers>,
}

/// Reusable buffers for rewriting the reply subjects of a consumer's deliveries.
#[derive(Default)]
struct DeliveryBuffers {
    replies: Vec<u8>,
    entries: Vec<Entry>,
}

impl LocalLinks {
    pub(super) fn add(&self, link: &Rc<LeafLink>) {
        self.by_id.borrow_mut().insert(link.key.id, Rc::clone(link));
        self.ids.borrow_mut().insert(link.conn.id(), link.key.id);
    }

    pub(super) fn get(&self, id: u64) -> Option<Rc<LeafLink>> {
        self.by_id.borrow().get(&id).cloned()
    }

    /// Returns the connections of this worker's links among `links`.
    pub(crate) fn conns(&self, links: &super::LinkList) -> impl Iterator<Item = Rc<Conn>> {
        links
            .iter()
            .filter_map(|link| Some(Rc::clone(&self.get(link.key.id)?.conn)))
    }

    /// Whether `conn` is the leaf link whose incoming messages are currently being published.
    #[inline]
    pub(crate) fn is_publishing(&self, conn: &Conn) -> bool {
        self.ingress.borrow().conn == Some(conn.id())
    }
}

/// The origin, subject and queue groups of messages that have arrived over a leaf link.
#[derive(Clone, Default)]
pub(crate) struct Ingress {
    pub(super) conn: Option<u64>,
    pub(super) origin: u64,
    pub(super) subject: Vec<u8>,
    /// The queue groups that the remote side asks this server to deliver to, separated by whitespace.
    pub(super) groups: Vec<u8>,
    /// Whether the messages go only to the links whose filter is exactly their inbox.
    pub(crate) is_for_remote_copy: bool,
}

impl Ingress {
    pub(crate) fn names(&self, group: &[u8]) -> bool {
        names_in(&self.groups).any(|name| name == group)
    }
}

fn names_in(groups: &[u8]) -> impl Iterator<Item = &[u8]> {
    groups
        .split(u8::is_ascii_whitespace)
        .filter(|name| !name.is_empty())
}

/// The publisher of a run that is sent to leaf links.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub(crate) origin: Origin,
    /// The remote cluster that the run came from, if any. The run is not sent back there.
    pub(crate) cluster: Option<u64>,
    /// Whether leaf links are the run's only recipients.
    pub(crate) sole: bool,
}

impl Worker {
    /// Closes the connection's leaf link, if it has one.
    pub(crate) fn close_link(&self, conn: &Conn) {
        let id = self.links.ids.borrow_mut().remove(&conn.id());
        let link = id.and_then(|id| self.links.by_id.borrow_mut().remove(&id));
        if let Some(link) = link {
            link.close(self);
        }
    }

    /// Continues [`send_onward`](Self::send_onward) for messages that come from or go to leaf links. A link serves a queue group
    /// only if no member in this cluster takes the message.
    #[inline(never)]
    pub(crate) fn send_with_links(
        &self,
        route: &Route,
        publisher: &Rc<Conn>,
        local: &LocalAccount,
        run: &Run<'_>,
        onward: Onward,
        undelivered: &mut dyn FnMut(Range<usize>),
    ) {
        let origin = Origin {
            peer: None,
            worker: self.index,
            conn: publisher.id(),
        };
        let ingress = self.links.ingress.borrow();
        let ingress = Some(&*ingress).filter(|ingress| ingress.conn == Some(publisher.id()));
        // A message from a leaf link goes only to the queue groups that its frame names. After a mapping or an import it goes to
        // all groups, because the remote side cannot know them.
        let limit = ingress
            .filter(|ingress| local.account.id == publisher.account() && ingress.subject == run.subject);
        let is_named = |name: &[u8]| limit.is_none_or(|limit| limit.names(name));
        let links = route.links.as_deref();
        let send = |run: &Run<'_>, is_taken: bool, is_wanted: &dyn Fn(&[u8]) -> bool| {
            let sender = Sender {
                origin,
                cluster: ingress.map(|ingress| ingress.origin),
                sole: onward.may_be_sole && !is_taken,
            };
            links.is_some_and(|links| self.send_to_links(links, local, run, sender, is_wanted))
        };
        let queues = || route.queues.iter().filter(|queue| is_named(&queue.name));
        // Without queue groups, all of the messages go to the same leaf links.
        if queues().next().is_none() && !links.is_some_and(|links| links.has_group(is_named)) {
            if !send(run, onward.delivered > 0, &|_| false) {
                undelivered(onward.delivered..run.entries.len());
            }
            return;
        }
        // Offer each message to this cluster's queue members first, and leave the remaining groups to the links.
        let mut declined: Vec<&[u8]> = Vec::new();
        for index in 0..run.entries.len() {
            let single = run.single(index);
            let mut is_taken = index < onward.delivered;
            declined.clear();
            for queue in queues() {
                let sole = onward.may_be_sole && !is_taken && route.queues.len() == 1 && links.is_none();
                if self.deliver_queue(queue, &single, local, (origin, sole), Some(publisher)) {
                    is_taken = true;
                } else {
                    declined.push(&queue.name);
                }
            }
            let is_wanted = |name: &[u8]| {
                is_named(name) && (declined.contains(&name) || !queues().any(|queue| *queue.name == *name))
            };
            if !(send(&single, is_taken, &is_wanted) || is_taken) {
                undelivered(index..index + 1);
            }
        }
    }

    /// Sends messages to the leaf links with non-queue subscribers, and to one link for each queue group that `is_wanted`
    /// accepts. Returns whether they were sent to any link.
    pub(crate) fn send_to_links(
        &self,
        links: &LinkRoute,
        local: &LocalAccount,
        run: &Run<'_>,
        sender: Sender,
        is_wanted: &dyn Fn(&[u8]) -> bool,
    ) -> bool {
        let mut is_sent = false;
        let mut send = |destination: usize, address: &[u8], is_only: bool| {
            if destination == self.index {
                is_sent |= self.write_to_links(address, run);
                return;
            }
            let address = RunAddress {
                destinations: 1 << destination,
                queue: Some(address),
                sole: sender.sole && is_only,
                origin: Some(sender.origin),
                ..RunAddress::unrouted(local.account.id)
            };
            self.outgoing.borrow_mut().push(address, run);
            is_sent = true;
        };
        if let Some(addresses) = links.fixed(sender.cluster) {
            for address in addresses {
                send(address.destination, &address.bytes, links.has_one_plain_link());
            }
        } else {
            let selection = &mut self.links.selection.borrow_mut();
            links.select(sender.cluster, is_wanted, selection, send);
        }
        is_sent
    }

    /// Delivers messages that another thread or node has routed to this worker's leaf links.
    pub(crate) fn deliver_to_links(&self, address: &[u8], batch: &Batch, batch_run: &BatchRun) {
        let run = batch.run(batch_run);
        let route = batch.route(batch_run);
        let is_sent = if std::ptr::eq(route, run.subject) || route == run.subject {
            self.write_to_links(address, &run)
        } else {
            self.write_deliveries(address, route, &run)
        };
        if let Some(origin) = batch_run.origin
            && batch_run.sole
            && !is_sent
        {
            self.node.report_undelivered(origin, &run);
        }
    }

    /// Returns this worker's open leaf links among those encoded in `address`, each with the queue groups that it must serve.
    fn addressed<'a>(&'a self, address: &'a [u8]) -> impl Iterator<Item = (Rc<LeafLink>, &'a [u8])> {
        let links = links_of(address).filter_map(|(id, groups)| Some((self.links.get(id)?, groups)));
        links.filter(|(link, _)| !link.conn.is_closed())
    }

    /// Writes messages to this worker's leaf links that `address` lists. Returns whether any link's rules permitted them.
    fn write_to_links(&self, address: &[u8], run: &Run<'_>) -> bool {
        let mut is_sent = false;
        for (link, groups) in self.addressed(address) {
            is_sent |= link.send(self, run, groups);
        }
        is_sent
    }

    /// As [`write_to_links`](Self::write_to_links), for a consumer's deliveries to the inbox `route`.
    fn write_deliveries(&self, address: &[u8], route: &[u8], run: &Run<'_>) -> bool {
        let mut buffers = self.links.deliveries.take();
        let framed = under_route(route, run, &mut buffers);
        let mut is_sent = false;
        for (link, groups) in self.addressed(address) {
            if !link.policy.borrow().sends_stored(protected_subject(run)) {
                if !groups.is_empty() || link.policy.borrow().sends(route, None) {
                    link.log_denial("sending a stored message on", run.subject);
                    link.count_dropped(DropReason::LeafDenied, &framed);
                }
                continue;
            }
            is_sent |= link.send(self, &framed, groups);
        }
        self.links.deliveries.set(buffers);
        is_sent
    }

    /// The number of pending bytes above which a link drops messages. The rest of the connection's buffer is reserved for
    /// interest and pings.
    fn link_limit(&self) -> usize {
        self.node.limits.max_pending_bytes / 2
    }
}

/// Rewrites a consumer's deliveries for a leaf link: the inbox becomes the subject, and `@STORED_SUBJECT` is
/// appended to the reply.
fn under_route<'a>(
    route: &'a [u8],
    run: &Run<'a>,
    DeliveryBuffers { replies, entries }: &'a mut DeliveryBuffers,
) -> Run<'a> {
    replies.clear();
    entries.clear();
    let has_subject = subject::is_valid_filter(run.subject);
    for entry in run.entries {
        let start = replies.len();
        replies.extend_from_slice(run.reply(entry));
        if has_subject && run.reply(entry).starts_with(ACK_PREFIX) {
            replies.push(b'@');
            replies.extend_from_slice(run.subject);
        }
        entries.push(Entry {
            reply: Span::new(start, replies.len() - start),
            ..*entry
        });
    }
    Run {
        subject: route,
        reply_buffer: replies,
        entries,
        ..*run
    }
}

impl LeafLink {
    /// Writes a run to this link, for its plain subscribers and for `groups`. Returns whether the link's rules permit the run.
    fn send(&self, worker: &Worker, run: &Run<'_>, groups: &[u8]) -> bool {
        let policy = self.policy.borrow();
        // Remove the queue groups that may not receive this subject.
        let is_permitted = |name: &[u8]| policy.sends(run.subject, Some(name));
        let permitted: Vec<u8>;
        let groups = if groups.is_empty() || names_in(groups).all(is_permitted) {
            groups
        } else {
            self.count_dropped(DropReason::LeafDenied, run);
            let names: Vec<_> = names_in(groups).filter(|name| is_permitted(name)).collect();
            permitted = names.join(&b' ');
            &permitted
        };
        if groups.is_empty() && !policy.sends_plain(run.subject) {
            // Permissions routinely narrow a wildcard subscription, but a lost acknowledgement causes a redelivery.
            if domain::reply_domain(run.subject).is_some()
                && policy.may_leave(run.subject)
                && self.subscribes_by_name(run.subject)
            {
                self.log_denial("sending", run.subject);
            }
            return false;
        }
        drop(policy);
        // Announce pending interest first, so that a request never overtakes the subscription to its reply subject.
        self.refresh(worker);
        if run
            .entries
            .iter()
            .all(|entry| entry.body.len() <= self.max_payload)
        {
            self.write(worker, run, groups);
            return true;
        }
        // Some messages exceed the remote side's limit. Such a message may still fit without the trace headers that the broker
        // added.
        for (index, entry) in run.entries.iter().enumerate() {
            if entry.body.len() <= self.max_payload {
                self.write(worker, &run.single(index), groups);
            } else if let (headers, payload) = run.parts(entry)
                && let Some(headers) = telemetry::without_added(headers)
                && headers.len() + payload.len() <= self.max_payload
            {
                let reply = run.reply(entry);
                let buffer = [reply, &headers, payload].concat();
                let (reply, body) = buffer.split_at(reply.len());
                let entry = Entry::within(&buffer, reply, headers.len(), body);
                self.write(worker, &Run::of_one(run.subject, &buffer, &entry), groups);
            } else {
                self.count_dropped(DropReason::LeafPayload, &run.single(index));
            }
        }
        true
    }

    fn write(&self, worker: &Worker, run: &Run<'_>, groups: &[u8]) {
        let conn = &self.conn;
        let body_bytes = run.body_bytes();
        let bytes =
            body_bytes as usize + run.entries.len() * (FRAME_BYTES + run.subject.len() + groups.len());
        if conn.pending_bytes() > 0 && conn.pending_bytes() + bytes > worker.link_limit() {
            return self.count_dropped(DropReason::LeafFull, run);
        }
        let encode = |out: &mut Vec<u8>| conn.encoder().run(out, run, groups);
        conn.out
            .borrow_mut()
            .append(&mut worker.pool.borrow_mut(), encode);
        conn.count_out(run.entries.len() as u64, body_bytes);
        if conn.is_restricted() {
            conn.track_requests(run);
        }
        if telemetry::is_enabled() {
            worker.record_link_deliveries(conn, groups, run);
        }
        worker.mark_dirty(conn);
        if conn.pending_bytes() >= EAGER_FLUSH_BYTES {
            worker.flush(conn);
        }
    }

    fn count_dropped(&self, reason: DropReason, run: &Run<'_>) {
        self.dropped.set(self.dropped.get() + run.entries.len() as u64);
        if matches!(reason, DropReason::LeafFull | DropReason::LeafPayload) {
            self.account.trace_drops(reason, run);
        }
        self.account.report_drop(reason, run.subject, run.entries.len());
    }
}

/// Splits a delivery's reply subject into the acknowledgement subject and the stored subject. Names may contain `@` too.
pub(crate) fn split_delivery(reply: &[u8]) -> Option<(&[u8], &[u8])> {
    reply.strip_prefix(ACK_PREFIX)?;
    let last_token = memchr::memchr_iter(subject::SEPARATOR, reply).nth(ACK_TOKENS - 2)?;
    let at = last_token + memchr::memchr(b'@', &reply[last_token..])?;
    Some((&reply[..at], &reply[at + 1..]))
}

//! Sends a connection's runs to links, and writes runs to the links of this worker.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ops::Range;
use std::rc::Rc;

use super::route::{Selection, links_of};
use super::{LeafLink, LinkRoute};
use crate::conn::{Conn, MAX_STALL};
use crate::crossing::DropReason;
use crate::deliver::{EAGER_FLUSH_BYTES, Onward, protected_subject};
use crate::inject::BackpressureGate;
use crate::message::{Batch, BatchRun, Entry, Origin, Run, RunAddress, Span};
use crate::route::Route;
use crate::subject;
use crate::telemetry;
use crate::worker::{LocalAccount, Worker};

const ACK_PREFIX: &[u8] = b"$JS.ACK.";
/// The tokens of an acknowledgement subject in its short form.
const ACK_TOKENS: usize = 9;
/// A frame's size beyond its subjects and body, at most.
const FRAME_BYTES: usize = 40;

/// One worker's links.
#[derive(Default)]
pub(crate) struct LocalLinks {
    by_id: RefCell<HashMap<u64, Rc<LeafLink>, foldhash::fast::RandomState>>,
    /// The links' IDs by those of their connections.
    ids: RefCell<HashMap<u64, u64, foldhash::fast::RandomState>>,
    /// Describes the run that a link is publishing.
    pub(super) ingress: RefCell<Ingress>,
    /// That run is not for this side's taps.
    pub(crate) skips_taps: Cell<bool>,
    selection: RefCell<Selection>,
    /// Buffers for the reply subjects and entries of a consumer's deliveries.
    deliveries: Cell<(Vec<u8>, Vec<Entry>)>,
}

impl LocalLinks {
    pub(super) fn add(&self, link: &Rc<LeafLink>) {
        self.by_id.borrow_mut().insert(link.key.id, Rc::clone(link));
        self.ids.borrow_mut().insert(link.conn.id(), link.key.id);
    }

    pub(super) fn get(&self, id: u64) -> Option<Rc<LeafLink>> {
        self.by_id.borrow().get(&id).cloned()
    }

    /// Whether the connection is a link that is publishing.
    #[inline]
    pub(crate) fn is_publishing(&self, conn: &Conn) -> bool {
        self.ingress.borrow().conn == Some(conn.id())
    }
}

/// The arrival of a run by a link.
#[derive(Clone, Default)]
pub(crate) struct Ingress {
    pub(super) conn: Option<u64>,
    pub(super) origin: u64,
    pub(super) subject: Vec<u8>,
    /// The queue groups that the remote side has left to this one.
    pub(super) groups: Vec<u8>,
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

/// The publisher of a run for links.
#[derive(Clone, Copy)]
pub(crate) struct Sender {
    pub(crate) origin: Origin,
    /// The origin of the link that the run arrived by.
    pub(crate) cluster: Option<u64>,
    /// The run has no recipient but links.
    pub(crate) sole: bool,
}

impl Worker {
    /// Closes the connection's link, if it is one.
    pub(crate) fn close_link(&self, conn: &Conn) {
        let id = self.links.ids.borrow_mut().remove(&conn.id());
        let link = id.and_then(|id| self.links.by_id.borrow_mut().remove(&id));
        if let Some(link) = link {
            link.close(self);
        }
    }

    /// Continues [`send_onward`](Self::send_onward) for a run that has arrived by a link, or that links are interested in. A
    /// link serves a queue group only if no member on this side takes the message.
    #[inline(never)]
    pub(crate) fn send_with_links(
        &self,
        route: &Route,
        (publisher, origin): (&Rc<Conn>, Origin),
        local: &LocalAccount,
        run: &Run<'_>,
        onward: Onward,
        undelivered: &mut dyn FnMut(Range<usize>),
    ) {
        let ingress = self.links.ingress.borrow();
        let ingress = Some(&*ingress).filter(|ingress| ingress.conn == Some(publisher.id()));
        // The remote side knows no queue group behind a mapping or an import.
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
        if queues().next().is_none() && !links.is_some_and(|links| links.has_group(is_named)) {
            if !send(run, onward.delivered > 0, &|_| false) {
                undelivered(onward.delivered..run.entries.len());
            }
            return;
        }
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

    /// Sends a run to the links with plain interest, and to one link of each queue group that `is_wanted` accepts. Returns
    /// whether there was any.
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
        if let Some((addresses, is_only)) = links.fixed(sender.cluster) {
            for (destination, address) in addresses {
                send(*destination, address, is_only);
            }
        } else {
            let selection = &mut self.links.selection.borrow_mut();
            links.select(sender.cluster, is_wanted, selection, send);
        }
        is_sent
    }

    /// Delivers a run that another thread or node has addressed to links.
    pub(crate) fn deliver_to_links(&self, address: &[u8], batch: &Batch, batch_run: &BatchRun) {
        let run = batch.run(batch_run);
        let route = batch.route(batch_run);
        let is_sent = if std::ptr::eq(route, run.subject) || route == run.subject {
            self.write_to_links(address, &run)
        } else {
            self.write_deliveries(address, route, &run, batch.gate.as_deref())
        };
        if let Some(origin) = batch_run.origin.filter(|_| batch_run.sole && !is_sent) {
            self.node.report_undelivered(origin, &run);
        }
    }

    /// The open links of an address on this worker, each with its queue groups.
    fn addressed<'a>(&'a self, address: &'a [u8]) -> impl Iterator<Item = (Rc<LeafLink>, &'a [u8])> {
        let links = links_of(address).filter_map(|(id, groups)| Some((self.links.get(id)?, groups)));
        links.filter(|(link, _)| !link.conn.is_closed())
    }

    /// Returns whether the rules of any of this worker's links let the run pass.
    fn write_to_links(&self, address: &[u8], run: &Run<'_>) -> bool {
        let links = self.addressed(address);
        links.fold(false, |is_sent, (link, groups)| {
            is_sent | link.send(self, run, groups)
        })
    }

    /// As [`write_to_links`](Self::write_to_links), for a consumer's deliveries to the inbox `route`.
    fn write_deliveries(
        &self,
        address: &[u8],
        route: &[u8],
        run: &Run<'_>,
        gate: Option<&BackpressureGate>,
    ) -> bool {
        let mut buffers = self.links.deliveries.take();
        let framed = under_route(route, run, &mut buffers);
        let mut is_sent = false;
        for (link, groups) in self.addressed(address) {
            if !link.policy.borrow().sends_stored(protected_subject(run)) {
                if !groups.is_empty() || link.policy.borrow().sends(route, None) {
                    link.count_dropped(DropReason::LeafDenied, &framed);
                }
                continue;
            }
            is_sent |= link.send(self, &framed, groups);
            // A slow link holds back the consumers that it reads from, and nothing else.
            if let Some(gate) = gate.filter(|_| link.conn.pending_bytes() > self.link_limit() / 2) {
                gate.close_for(MAX_STALL);
            }
        }
        self.links.deliveries.set(buffers);
        is_sent
    }

    /// The pending bytes from which a link loses messages. The rest of a connection's limit is for interest and pings.
    fn link_limit(&self) -> usize {
        self.node.limits.max_pending_bytes / 2
    }
}

/// Returns a consumer's deliveries as a link carries them: under the inbox, with the stored subject behind the reply subject.
fn under_route<'a>(
    route: &'a [u8],
    run: &Run<'a>,
    (replies, entries): &'a mut (Vec<u8>, Vec<Entry>),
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
    /// Returns whether the rules let the run pass.
    fn send(&self, worker: &Worker, run: &Run<'_>, groups: &[u8]) -> bool {
        let policy = self.policy.borrow();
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
            return false;
        }
        drop(policy);
        self.refresh(worker);
        if run
            .entries
            .iter()
            .all(|entry| entry.body.len() <= self.max_payload)
        {
            self.write(worker, run, groups);
            return true;
        }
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

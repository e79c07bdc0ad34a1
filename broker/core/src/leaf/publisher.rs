//! Publishes the messages that arrive over a leaf link.

use std::time::Instant;

use bytes::Bytes;

use super::LeafLink;
use super::admission::{Audience, DENIAL_NOTICE, mark_copy_only};
use super::deliver::split_delivery;
use super::feed::Scope;
use crate::conn::{MAX_STALL, Stall};
use crate::deliver::Publisher;
use crate::imports::{DropReason, without_request_info};
use crate::inject::Injection;
use crate::subject;
use crate::telemetry::{self, TraceContext};
use crate::worker::Worker;

/// The start of `_GR_.CLUSTER.SERVER.`, which a hub with gateways puts before reply subjects. Clients may not publish to such
/// subjects, so the prefix is removed.
const GATEWAY_PREFIX: &[u8] = b"_GR_.";
const GATEWAY_PREFIX_BYTES: usize = 19;

/// Batches a leaf link's messages from one read, as [`Publisher`] does for a client. Denied messages are dropped and counted.
pub struct LinkPublisher<'a> {
    worker: &'a Worker,
    link: &'a LeafLink,
    scope: Scope,
    publisher: Publisher<'a>,
    /// The subject of the current run, as the remote side sent it.
    subject: &'a [u8],
    groups: &'a [u8],
    /// The reason why the current run is dropped, if it is.
    refusal: Option<DropReason>,
    /// The subject under which the current run is published, after resolving its JetStream domain.
    resolved: &'a [u8],
    /// The deliveries and statuses from the remote side's consumers that have not been sent on yet.
    deliveries: Option<Injection>,
    /// Whether `deliveries` are for an [`Audience::RemoteCopy`].
    is_for_remote_copy: bool,
}

impl<'a> LinkPublisher<'a> {
    /// Creates a publisher whose messages must be slices of `buffer`. `shared` is the same buffer, if it is reference-counted.
    pub fn new(worker: &'a Worker, link: &'a LeafLink, buffer: &'a [u8], shared: Option<&'a Bytes>) -> Self {
        link.refresh(worker);
        let election = &worker.node.peers.election;
        let scope = if link.key.is_spoke && election.may_duplicate(link.scope(), link.takeover_at_ms.get()) {
            Scope::Nothing
        } else {
            link.scope()
        };
        Self {
            worker,
            link,
            scope,
            publisher: Publisher::new(worker, &link.conn, buffer, shared)
                .for_link(scope == Scope::Everything),
            subject: b"",
            groups: b"",
            resolved: b"",
            refusal: Some(DropReason::LeafDenied),
            deliveries: None,
            is_for_remote_copy: false,
        }
    }

    /// Publishes one message, to plain subscribers and to the queue groups in `groups`, which are separated by whitespace.
    #[inline]
    pub fn publish(
        &mut self,
        subject: &'a [u8],
        reply: &[u8],
        groups: &'a [u8],
        header_len: usize,
        body: &[u8],
    ) {
        // A new subject or list of groups starts a new run. Lengths are checked first, because comparing two empty slices is
        // slow.
        if subject != self.subject
            || groups.len() != self.groups.len()
            || (!groups.is_empty() && groups != self.groups)
        {
            self.begin_run(subject, groups);
        }
        if let Some(reason) = self.refusal
            && !self.admit_response(reason)
        {
            self.link.conn.count_in(1, body.len() as u64);
            return self.refuse(reason);
        }
        if header_len > 0
            || !reply.is_empty()
            || self.deliveries.is_some()
            || self.resolved.len() != subject.len()
        {
            return self.publish_inspected(reply, header_len, body);
        }
        if self.publisher.publish(subject, reply, header_len, body).is_err() {
            self.refuse(DropReason::LeafDenied);
        }
    }

    /// Whether `allow_responses` permits a message that the link's rules denied. If so, it counts as one of
    /// the allowed responses.
    #[cold]
    fn admit_response(&self, refusal: DropReason) -> bool {
        refusal == DropReason::LeafDenied
            && self.link.policy.borrow().accepts_responses(self.subject)
            && self.link.conn.authorize_publish(self.subject, 1)
    }

    /// Delivers the messages that have been collected for the current subject.
    pub fn end_run(&mut self) {
        self.publisher.end_run();
        if self.deliveries.is_some() {
            self.send_deliveries();
        }
    }

    fn begin_run(&mut self, subject: &'a [u8], groups: &'a [u8]) {
        self.end_run();
        (self.subject, self.groups) = (subject, groups);
        self.refusal = if self.scope == Scope::Nothing {
            Some(DropReason::LeafStandby)
        } else if self.link.policy.borrow().accepts(subject) {
            None
        } else {
            Some(DropReason::LeafDenied)
        };
        let domain = &self.worker.node.domain;
        let is_api = subject.first() == Some(&b'$');
        self.resolved = if is_api { domain.resolve(subject) } else { subject };
        self.worker
            .links
            .skips_taps
            .set(is_api && !domain.may_tap(subject));
        let mut ingress = self.worker.links.ingress.borrow_mut();
        ingress.conn = Some(self.link.conn.id());
        ingress.origin = self.link.key.origin;
        ingress.subject.clear();
        ingress.subject.extend_from_slice(subject);
        ingress.groups.clear();
        if !groups.is_empty() {
            ingress.groups.extend_from_slice(groups);
        }
    }

    fn publish_inspected(&mut self, mut reply: &[u8], header_len: usize, body: &[u8]) {
        while reply.starts_with(GATEWAY_PREFIX) {
            reply = reply.get(GATEWAY_PREFIX_BYTES..).unwrap_or_default();
        }
        let (headers, payload) = body.split_at(header_len);
        let delivery = split_delivery(reply);
        // An answer to a withheld reply subject would acknowledge a message of the leaf that holds the domain.
        if self
            .link
            .policy
            .borrow()
            .is_withheld(delivery.map_or(reply, |(ack, _)| ack))
        {
            self.link.conn.count_in(1, body.len() as u64);
            return self.count_refused(DropReason::LeafDenied);
        }
        if let Some((reply, stored)) = delivery {
            return self.add_delivery(stored, reply, headers, payload);
        }
        if payload.is_empty() && is_status(headers) {
            return self.add_delivery(self.subject, reply, headers, payload);
        }
        self.send_deliveries();
        if !self.link.accepts_reply(reply) {
            self.link.log_denial("the reply subject", reply);
            return self.refuse(DropReason::LeafDenied);
        }
        // `Publisher` authorizes only the resolved subject, so a request that names a domain is also checked as it was sent.
        let guards = &self.worker.node.guards;
        if self.resolved.len() != self.subject.len()
            && !self.link.conn.may_request(guards, self.subject, reply, payload)
        {
            return self.refuse(DropReason::LeafDenied);
        }
        // Only a hub that this server has dialed may set `Nats-Request-Info`. Even then, `Publisher` removes the header from
        // messages to this account's exported services.
        let cleaned = if self.link.is_trusted {
            None
        } else {
            without_request_info(headers)
        };
        let result = match cleaned {
            None => self.publisher.publish(self.resolved, reply, header_len, body),
            Some(headers) => {
                self.publisher.end_run();
                let copy = [reply, &headers, payload].concat();
                let (reply, body) = copy.split_at(reply.len());
                Publisher::new(self.worker, &self.link.conn, &copy, None)
                    .for_link(self.scope == Scope::Everything)
                    .publish(self.resolved, reply, headers.len(), body)
            }
        };
        if result.is_err() {
            self.refuse(DropReason::LeafDenied);
        }
    }

    /// Queues a delivery or status from a remote JetStream consumer. As with local consumers, it goes only to subscribers, and is
    /// not mapped or stored.
    fn add_delivery(&mut self, stored: &[u8], reply: &[u8], headers: &[u8], payload: &[u8]) {
        let LeafLink { account, conn, .. } = self.link;
        conn.count_in(1, (headers.len() + payload.len()) as u64);
        // Deliveries bypass `Publisher`, so their subjects and headers are authorized here.
        let is_valid = subject::is_insertable(self.subject)
            && !stored.is_empty()
            && !subject::is_reserved(reply)
            && (headers.is_empty()
                || stored != self.subject
                || conn.may_send_headers(&self.worker.node.guards, headers));
        if !is_valid {
            return self.refuse(DropReason::LeafDenied);
        }
        let audience = self.link.audience(self.subject, stored, reply);
        let route = match &audience {
            Audience::Subscribers | Audience::RemoteCopy => self.subject,
            Audience::Copy(private) => private.as_slice(),
            Audience::Nobody => {
                if let Some(private) = self.link.find_copy(self.subject) {
                    self.open_deliveries(false)
                        .push(&private, stored, DENIAL_NOTICE, b"", b"");
                }
                return self.refuse(DropReason::LeafDenied);
            }
        };
        if telemetry::is_enabled()
            && let Some(context) = TraceContext::sampled(headers)
        {
            telemetry::stored::note_relayed(&context, reply);
        }
        let is_exported = account.exports_service(self.subject);
        let cleaned = if is_exported {
            without_request_info(headers)
        } else {
            None
        };
        let is_for_remote_copy = matches!(audience, Audience::RemoteCopy);
        let replaced = is_for_remote_copy.then(|| mark_copy_only(reply));
        let reply = replaced.as_deref().unwrap_or(reply);
        let deliveries = self.open_deliveries(is_for_remote_copy);
        deliveries.push(
            route,
            stored,
            reply,
            cleaned.as_deref().unwrap_or(headers),
            payload,
        );
    }

    /// Returns the batch for the next delivery, after sending the earlier messages that cannot share it.
    fn open_deliveries(&mut self, is_for_remote_copy: bool) -> &mut Injection {
        if std::mem::replace(&mut self.is_for_remote_copy, is_for_remote_copy) != is_for_remote_copy {
            self.send_deliveries();
        }
        self.deliveries.get_or_insert_with(|| {
            self.publisher.end_run();
            let mut ingress = self.worker.links.ingress.borrow().clone();
            ingress.is_for_remote_copy = is_for_remote_copy;
            Injection::new(&self.link.account).arrived_by(ingress)
        })
    }

    fn send_deliveries(&mut self) {
        let Some(deliveries) = self.deliveries.take() else {
            return;
        };
        let node = &self.worker.node;
        if node.inject_on(deliveries, Some(self.worker)).is_queue_full {
            let is_full = |worker: &usize| node.waiting_bytes(*worker) > node.limits.worker_queue_bytes;
            let full = (0..node.worker_count()).find(is_full);
            let stall = full.map_or_else(|| Stall::Until(Instant::now() + MAX_STALL), Stall::Worker);
            *self.link.conn.stall.borrow_mut() = Some(stall);
        }
    }

    #[cold]
    fn refuse(&self, reason: DropReason) {
        if reason == DropReason::LeafDenied && self.link.policy.borrow().is_shared(self.subject) {
            self.link.log_denial("receiving", self.subject);
        }
        self.count_refused(reason);
    }

    fn count_refused(&self, reason: DropReason) {
        self.link.refused.set(self.link.refused.get() + 1);
        self.link.account.report_drop(reason, self.subject, 1);
    }
}

impl Drop for LinkPublisher<'_> {
    fn drop(&mut self) {
        self.end_run();
        self.worker.links.ingress.borrow_mut().conn = None;
        self.worker.links.skips_taps.set(false);
    }
}

fn is_status(headers: &[u8]) -> bool {
    let code = headers.strip_prefix(b"NATS/1.0 ");
    code.is_some_and(|code| code.first().is_some_and(u8::is_ascii_digit))
}

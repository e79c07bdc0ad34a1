//! Collects a connection's publishes into runs.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::inspect::Inspection;
use super::observe::Observation;
use crate::auth::API_PREFIX;
use crate::conn::Conn;
use crate::message::{Entry, Run};
use crate::subject;
use crate::telemetry::{Arrival, Receive};
use crate::trace::{MessageTracer, TracedPublish};
use crate::worker::{LocalAccount, Worker};

/// Collects one connection's publishes from one read. Consecutive messages with the same subject form a run, which is delivered
/// when the subject changes, on [`end_run`](Self::end_run), and on drop.
///
/// The caller must end the run before it handles any other command, and call [`Worker::finish_batch`] after the last.
pub struct Publisher<'a> {
    pub(super) worker: &'a Worker,
    pub(super) conn: &'a Rc<Conn>,
    pub(super) local: Option<Rc<LocalAccount>>,
    pub(super) buffer: &'a [u8],
    shared: Option<&'a Bytes>,
    pub(super) subject: &'a [u8],
    pub(super) entries: Vec<Entry>,
    pub(super) bytes: u64,
    restricted: bool,
    skips_storing_taps: bool,
    is_delegated: bool,
    /// The caller has applied the permissions, before the mappings.
    pub(super) is_link: bool,
    /// The caller has applied the mappings.
    pub(super) is_mapped: bool,
    pub(super) inspection: Option<Inspection>,
    pub(super) observation: Observation<'a>,
    /// Messages with shorter headers need neither inspection nor observation.
    min_header_len: usize,
}

/// The user lacks permission for a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forbidden;

/// Maximum messages per run (consecutive publishes to one subject), so that the run's entries fit in the L1 cache.
pub(super) const MAX_RUN_MESSAGES: usize = 1024;

impl<'a> Publisher<'a> {
    /// All messages must be slices of `buffer`. `shared` is the same buffer, if it is reference-counted.
    pub fn new(worker: &'a Worker, conn: &'a Rc<Conn>, buffer: &'a [u8], shared: Option<&'a Bytes>) -> Self {
        let local = worker.account(conn.account());
        let mut publisher = Self {
            worker,
            conn,
            inspection: Inspection::new(worker, local.as_deref()),
            observation: Observation::Off,
            min_header_len: 0,
            is_mapped: false,
            local,
            buffer,
            shared,
            subject: b"",
            entries: worker.entries.take(),
            bytes: 0,
            restricted: conn.is_restricted(),
            skips_storing_taps: false,
            is_delegated: false,
            is_link: false,
        };
        publisher.observe(Observation::new(publisher.local.as_deref()));
        publisher
    }

    #[inline]
    fn observe(&mut self, observation: Observation<'a>) {
        self.observation = observation;
        self.min_header_len = match self.inspection {
            Some(_) => 0,
            None => observation.min_header_len(),
        };
    }

    /// Makes no `receive` spans and adds no contexts, because the caller [has](crate::telemetry::Receive).
    #[must_use]
    pub fn already_received(mut self) -> Self {
        self.observe(Observation::Off);
        self
    }

    /// Skips the taps that [store](crate::Tap::stores) messages, because the caller stores them itself. It also
    /// [maps](crate::account::Account::map) them, and sends them to [imported services](crate::account::Account::service_hops).
    #[must_use]
    pub fn skip_storing_taps(mut self) -> Self {
        self.skips_storing_taps = true;
        self.already_mapped().already_received()
    }

    /// Skips the account's mappings, because the caller has applied them.
    #[must_use]
    pub fn already_mapped(mut self) -> Self {
        self.is_mapped = true;
        self
    }

    /// Skips the connection's permissions, for messages that are forwarded under another user's rights.
    #[must_use]
    pub fn delegated(mut self, is_delegated: bool) -> Self {
        self.is_delegated = is_delegated;
        self
    }

    /// For a leaf link. Unless it `stores`, its messages reach neither storing taps nor imported services.
    #[must_use]
    pub(crate) fn for_link(mut self, stores: bool) -> Self {
        self.is_link = true;
        self.skips_storing_taps = !stores;
        self
    }

    /// Must be called after the connection's account or permissions change.
    pub fn identity_changed(&mut self) {
        self.end_run();
        self.local = self.worker.account(self.conn.account());
        self.restricted = self.conn.is_restricted();
        self.inspection = Inspection::new(self.worker, self.local.as_deref());
        self.observe(Observation::new(self.local.as_deref()));
    }

    /// Publishes one message. All slices are of the publisher's buffer.
    ///
    /// # Errors
    /// The user may not publish to this subject.
    #[inline]
    pub fn publish(
        &mut self,
        subject: &'a [u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
    ) -> Result<(), Forbidden> {
        if header_len >= self.min_header_len && !self.skips(header_len) {
            return self.publish_observed(subject, reply, header_len, body);
        }
        self.publish_plain(subject, reply, header_len, body)
    }

    #[inline]
    pub(super) fn publish_unobserved(
        &mut self,
        subject: &'a [u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
    ) -> Result<(), Forbidden> {
        if self.inspection.is_some() {
            return self.publish_inspected(subject, reply, header_len, body);
        }
        self.publish_plain(subject, reply, header_len, body)
    }

    /// Publishes a message with other headers than it has in the buffer, after all earlier ones.
    #[cold]
    pub(super) fn publish_copy(
        &mut self,
        receive: &mut Receive,
        subject: &[u8],
        reply: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Result<(), Forbidden> {
        self.end_run();
        let buffer = [reply, headers, payload].concat();
        let (reply, body) = buffer.split_at(reply.len());
        let mut single = Publisher {
            buffer: &buffer,
            shared: None,
            local: self.local.clone(),
            entries: std::mem::take(&mut self.entries),
            inspection: self.inspection.take(),
            ..*self
        };
        let result = single.publish_received(receive, subject, reply, headers.len(), body);
        single.end_run();
        self.entries = std::mem::take(&mut single.entries);
        self.inspection = single.inspection.take();
        result
    }

    #[inline(always)]
    fn publish_plain(
        &mut self,
        mut subject: &'a [u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
    ) -> Result<(), Forbidden> {
        self.bytes += body.len() as u64;
        if self.needs_check(subject, reply) {
            subject = self.resolve_domain(subject);
            if !self.authorize(subject, reply, body.split_at(header_len)) {
                self.conn.count_in(1, body.len() as u64);
                self.bytes -= body.len() as u64;
                return Err(Forbidden);
            }
        }
        if subject != self.subject || self.entries.len() >= MAX_RUN_MESSAGES {
            let bytes = std::mem::take(&mut self.bytes) - body.len() as u64;
            self.deliver(bytes);
            self.bytes = body.len() as u64;
            self.subject = subject;
        }
        self.entries
            .push(Entry::within(self.buffer, reply, header_len, body));
        Ok(())
    }

    /// Publishes one message after all earlier ones, and reports its recipients to `tracer`.
    ///
    /// # Errors
    /// The user may not publish to this subject.
    pub fn publish_traced(
        &mut self,
        subject: &[u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
        tracer: &Arc<dyn MessageTracer>,
    ) -> Result<(), Forbidden> {
        self.end_run();
        self.conn.count_in(1, body.len() as u64);
        let (headers, payload) = body.split_at(header_len);
        let dropped = self.map(subject, reply, headers);
        // The next message starts a run of its own.
        self.end_run();
        let mapped = self.checked_subject(subject);
        if mapped != subject {
            tracer.mapping(mapped);
        }
        let checked = self.check(dropped, mapped, reply, (headers, payload));
        let mut receive = self.receive_in_context(subject, Arrival::new(headers, payload));
        receive.authorize(checked.is_ok());
        checked?;
        if dropped.is_some() {
            return Ok(());
        }
        let entry = Entry::within(self.buffer, reply, header_len, body);
        let cleaned = self.without_forgery(reply, headers, payload);
        let run = match &cleaned {
            Some((buffer, entry)) => Run::of_one(mapped, buffer, entry),
            None => Run {
                shared: self.shared,
                ..Run::of_one(mapped, self.buffer, &entry)
            },
        };
        if let Some(local) = &self.local {
            let traced = TracedPublish {
                worker: self.worker,
                publisher: self.conn,
                local,
                run: &run,
                tracer,
            };
            traced.publish();
        }
        Ok(())
    }

    /// The subject that permissions were applied to when `subject` was just published: the result of its mapping.
    #[inline]
    pub fn checked_subject<'s>(&'s self, subject: &'s [u8]) -> &'s [u8] {
        self.inspection
            .as_ref()
            .map_or(subject, |inspection| &inspection.subject)
    }

    /// See [`Domain::resolve`](crate::domain::Domain::resolve). It counts as a mapping.
    #[inline]
    pub(super) fn resolve_domain<'s>(&self, subject: &'s [u8]) -> &'s [u8] {
        if self.is_mapped {
            subject
        } else {
            self.worker.node.domain.resolve(subject)
        }
    }

    #[inline]
    pub(super) fn needs_check(&self, subject: &[u8], reply: &[u8]) -> bool {
        self.restricted || subject.first() == Some(&b'$') || reply.first() == Some(&b'$')
    }

    pub(super) fn authorize(&self, subject: &[u8], reply: &[u8], (headers, payload): (&[u8], &[u8])) -> bool {
        if self.is_delegated {
            return !subject.starts_with(b"$") && !subject::is_reserved(reply);
        }
        (!subject::is_reserved(subject) || (!self.restricted && subject::is_private_upload(subject)))
            && !subject::is_reserved(reply)
            && (headers.is_empty() || self.conn.may_send_headers(&self.worker.node.guards, headers))
            && (self.is_link || self.conn.authorize_publish(subject, 1))
            && (!subject.starts_with(API_PREFIX)
                || self
                    .conn
                    .may_request(&self.worker.node.guards, subject, reply, payload))
    }

    /// Delivers the current run.
    pub fn end_run(&mut self) {
        self.deliver_all();
        self.subject = b"";
        if let Some(inspection) = &mut self.inspection {
            inspection.is_stable = false;
        }
    }

    pub(super) fn deliver_all(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        self.deliver(bytes);
    }

    fn deliver(&mut self, bytes: u64) {
        if self.entries.is_empty() {
            return;
        }
        self.conn.count_in(self.entries.len() as u64, bytes);
        self.send(&Run {
            subject: self.checked_subject(self.subject),
            buffer: self.buffer,
            reply_buffer: self.buffer,
            entries: &self.entries,
            shared: self.shared,
        });
        self.entries.clear();
    }

    #[inline]
    pub(super) fn send(&self, run: &Run<'_>) {
        if let Some(local) = &self.local {
            self.worker.skips_storing_taps.set(self.skips_storing_taps);
            self.worker.publish_run(self.conn, local, run);
            self.worker.skips_storing_taps.set(false);
            if self.is_link && !self.skips_storing_taps {
                self.worker.feed_link_tap(self.conn, &local.account, run);
            }
        }
    }
}

impl Drop for Publisher<'_> {
    fn drop(&mut self) {
        self.end_run();
        self.worker.entries.set(std::mem::take(&mut self.entries));
        if let Some(inspection) = self.inspection.take() {
            inspection.finish(self.worker);
        }
    }
}

//! The publish path of an account with mappings or service exports.

use std::sync::Arc;

use super::publisher::{Forbidden, MAX_RUN_MESSAGES, Publisher};
use crate::imports::{DropReason, Outcome, Seed, Table, seed_of_message, without_request_info};
use crate::message::{Entry, Run, Span};
use crate::worker::{LocalAccount, Worker};

/// A publisher's state for applying its account's subject mappings and service exports.
pub(super) struct Inspection {
    table: Arc<Table>,
    /// The subject of the current run, after mapping.
    pub(super) subject: Vec<u8>,
    /// A reusable buffer for the next message's mapped subject.
    next: Vec<u8>,
    /// Whether the last mapping involved no random choice or drop, so that the next message on that subject can reuse its result.
    pub(super) is_stable: bool,
    /// Whether the last mapping dropped its message.
    pub(super) is_dropped: bool,
    /// Whether the current subject belongs to an exported service.
    is_exported: bool,
}

impl Inspection {
    #[inline]
    pub(super) fn new(worker: &Worker, local: Option<&LocalAccount>) -> Option<Self> {
        let table = local?
            .account
            .imports
            .table()
            .filter(|table| table.inspects_publishes())?;
        let [subject, next] = worker.subjects.take();
        Some(Self {
            table,
            subject,
            next,
            is_stable: false,
            is_dropped: false,
            is_exported: false,
        })
    }

    /// Returns the subject buffers to the worker for reuse.
    pub(super) fn finish(self, worker: &Worker) {
        worker.subjects.set([self.subject, self.next]);
    }
}

impl<'a> Publisher<'a> {
    /// Like [`publish`](Self::publish), but applies subject mappings and removes a forged `Nats-Request-Info` header.
    #[inline(never)]
    pub(super) fn publish_inspected(
        &mut self,
        subject: &'a [u8],
        reply: &[u8],
        header_len: usize,
        body: &[u8],
    ) -> Result<(), Forbidden> {
        let subject = self.resolve_domain(subject);
        let (headers, payload) = body.split_at(header_len);
        let is_known =
            subject == self.subject && self.inspection.as_ref().is_some_and(|known| known.is_stable);
        let dropped = if is_known {
            None
        } else {
            self.map(subject, reply, headers)
        };
        self.subject = subject;
        let checked = self.check(dropped, self.checked_subject(subject), reply, (headers, payload));
        if checked.is_err() || dropped.is_some() {
            self.conn.count_in(1, body.len() as u64);
            return checked;
        }
        let cleaned = self.without_forgery(reply, headers, payload);
        if cleaned.is_some() || self.entries.len() >= MAX_RUN_MESSAGES {
            self.deliver_all();
        }
        match cleaned {
            Some((buffer, entry)) => {
                self.conn.count_in(1, body.len() as u64);
                self.send(&Run::of_one(self.checked_subject(subject), &buffer, &entry));
            }
            None => {
                self.bytes += body.len() as u64;
                self.entries
                    .push(Entry::within(self.buffer, reply, header_len, body));
            }
        }
        Ok(())
    }

    /// Maps a message's subject, and starts a new run if the result differs from the current run's subject. If the mapping drops
    /// the message, returns the reason and keeps the original subject.
    pub(super) fn map(&mut self, subject: &[u8], reply: &[u8], headers: &[u8]) -> Option<DropReason> {
        let account = &self.local.as_ref()?.account;
        let inspection = self.inspection.as_mut()?;
        let find_seed = || seed_of_message(reply, headers);
        let seed = Seed::new(&find_seed);
        let outcome = if self.is_mapped {
            Outcome::Same
        } else {
            account.map_with(&inspection.table, subject, &seed, &mut inspection.next)
        };
        if outcome != Outcome::Written {
            subject.clone_into(&mut inspection.next);
        }
        let dropped = match outcome {
            Outcome::Dropped(reason) => Some(reason),
            Outcome::Same | Outcome::Written => None,
        };
        if inspection.next != inspection.subject {
            self.deliver_all();
        }
        let inspection = self.inspection.as_mut()?;
        std::mem::swap(&mut inspection.subject, &mut inspection.next);
        inspection.is_stable = !seed.is_used() && dropped.is_none();
        inspection.is_dropped = dropped.is_some();
        inspection.is_exported = inspection.table.exports_service(&inspection.subject);
        dropped
    }

    /// Checks the publisher's permission for a message's subject after mapping.
    pub(super) fn check(
        &self,
        dropped: Option<DropReason>,
        subject: &[u8],
        reply: &[u8],
        parts: (&[u8], &[u8]),
    ) -> Result<(), Forbidden> {
        let is_valid = matches!(dropped, None | Some(DropReason::MappingLoss));
        let is_allowed =
            is_valid && (!self.needs_check(subject, reply) || self.authorize(subject, reply, parts));
        is_allowed.then_some(()).ok_or(Forbidden)
    }

    /// Returns a copy of a message without `Nats-Request-Info`, if it has that header and a service would trust it.
    pub(super) fn without_forgery(
        &self,
        reply: &[u8],
        headers: &[u8],
        payload: &[u8],
    ) -> Option<(Vec<u8>, Entry)> {
        self.inspection
            .as_ref()
            .filter(|inspection| inspection.is_exported)?;
        let headers = without_request_info(headers)?;
        let entry = Entry {
            reply: Span::new(0, reply.len()),
            body: Span::new(reply.len(), headers.len() + payload.len()),
            header_len: headers.len() as u32,
        };
        Some(([reply, &headers, payload].concat(), entry))
    }
}

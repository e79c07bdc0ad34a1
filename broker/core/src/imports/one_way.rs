//! Delivers stream imports and service responses. Such messages have no rights in the account that they enter, and their
//! publisher never waits for that account.

use std::sync::Arc;
use std::time::Instant;

use super::headers::Passage;
use super::import::Link;
use super::replies::Pending;
use super::{DropReason, NodeImports};
use crate::account::Account;
use crate::deliver::protected_subject;
use crate::message::{Entry, Run, Span};
use crate::subject;
use crate::tap::Tap;

const ACK_PREFIX: &[u8] = b"$JS.ACK.";

/// Messages with one subject that are about to be delivered in another account.
pub(super) struct Arrival<'a> {
    pub(super) account: &'a Arc<Account>,
    /// The subject that is matched against filters. For a consumer's delivery, this is the inbox rather than the stored
    /// subject.
    pub(super) route: &'a [u8],
    pub(super) run: &'a Run<'a>,
    pub(super) link: &'a Arc<Link>,
    /// Whether the messages are a JetStream consumer's deliveries or statuses, which go to subscribers but not to taps.
    pub(super) skips_taps: bool,
}

/// Whether the subject is a JetStream or system API request, which the broker would execute rather than store.
pub(super) fn is_command(subject: &[u8]) -> bool {
    (subject.starts_with(b"$JS.") && !subject.starts_with(b"$JS.EVENT.")) || subject.starts_with(b"$SYS.REQ.")
}

/// Whether a tap (internal subscriber) gets a message from another account. Such a message must not run as an API request.
pub(super) fn reaches(tap: &dyn Tap, subject: &[u8]) -> bool {
    tap.stores() || tap.is_observer() || !is_command(subject)
}

/// An owned buffer in which a run (consecutive messages with one subject) is built message by message.
#[derive(Default)]
pub(super) struct RunBuffer {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

impl RunBuffer {
    pub(super) fn push(&mut self, reply: &[u8], headers: &[u8], payload: &[u8]) {
        let start = self.bytes.len();
        for part in [reply, headers, payload] {
            self.bytes.extend_from_slice(part);
        }
        self.entries.push(Entry {
            reply: Span::new(start, reply.len()),
            body: Span::new(start + reply.len(), headers.len() + payload.len()),
            header_len: headers.len() as u32,
        });
    }

    pub(super) fn run<'a>(&'a self, subject: &'a [u8]) -> Run<'a> {
        Run {
            subject,
            buffer: &self.bytes,
            reply_buffer: &self.bytes,
            entries: &self.entries,
            shared: None,
        }
    }
}

/// Buffers that a thread reuses, so that forwarding messages through a stream import does not allocate.
#[derive(Default)]
pub(crate) struct Scratch {
    subject: Vec<u8>,
    entries: Vec<Entry>,
}

/// Messages with one subject that may be forwarded to other accounts, through stream imports or as service responses.
pub(super) struct Departure<'a> {
    pub(super) account: &'a Account,
    /// The subject that is matched against filters. For a consumer's delivery, this is the inbox rather than the stored
    /// subject.
    pub(super) route: &'a [u8],
    pub(super) run: &'a Run<'a>,
    pub(super) is_from_broker: bool,
}

impl Departure<'_> {
    fn node(&self) -> &NodeImports {
        &self.account.imports.node
    }

    /// Whether the run is a consumer's delivery, which keeps its stored subject and headers in the other account.
    fn is_delivery(&self) -> bool {
        let has_ack = |entry: &Entry| self.run.reply(entry).starts_with(ACK_PREFIX);
        self.is_from_broker
            && (self.route != self.run.subject || self.run.entries.first().is_some_and(has_ack))
    }

    fn is_status(&self) -> bool {
        let is_status = |entry: &Entry| self.run.parts(entry).0.starts_with(b"NATS/1.0 ");
        self.is_from_broker && self.run.entries.first().is_some_and(is_status)
    }

    /// Whether a reply subject enters the other account unchanged. A consumer's acknowledgement and flow control subjects do,
    /// since the other account imports them as services.
    fn keeps_reply(&self, reply: &[u8]) -> bool {
        self.is_from_broker && (reply.starts_with(ACK_PREFIX) || reply.starts_with(b"$JS.FC."))
    }

    /// Whether the messages are a consumer's deliveries from one of the broker's internal streams.
    fn is_internal_delivery(&self) -> bool {
        self.is_delivery() && subject::is_internal(protected_subject(self.run))
    }

    /// Calls `deliver` for each stream import that may carry the messages. Returns whether any call reported a recipient.
    pub(super) fn export(
        &self,
        links: &[Arc<Link>],
        scratch: &mut Scratch,
        mut deliver: impl FnMut(&Arrival<'_>) -> bool,
    ) -> bool {
        if !links.iter().any(|link| link.takes(self.route)) || self.is_internal_delivery() {
            return false;
        }
        let is_delivery = self.is_delivery();
        // Prepare the run once for all importers: remove the headers and reply subjects that are valid only in this account.
        let rewritten = if is_delivery {
            None
        } else {
            self.with_rewritten_headers()
        };
        let run = rewritten
            .as_ref()
            .map_or(*self.run, |copy| copy.run(self.run.subject));
        let loses_reply = |entry: &Entry| !entry.reply.is_empty() && !self.keeps_reply(run.reply(entry));
        let entries = if run.entries.iter().any(loses_reply) {
            scratch.entries.clear();
            scratch.entries.extend(run.entries.iter().map(|entry| Entry {
                reply: if loses_reply(entry) {
                    Span::default()
                } else {
                    entry.reply
                },
                ..*entry
            }));
            &scratch.entries
        } else {
            run.entries
        };
        let mut is_received = false;
        // Deliver the messages to each importing account, under that account's name for the subject.
        for link in links.iter().filter(|link| link.takes(self.route)) {
            let Some(route) = link.rename(self.route, &mut scratch.subject) else {
                link.report_drop(DropReason::InvalidSubject, self.route, entries.len());
                continue;
            };
            let run = Run {
                subject: if is_delivery { run.subject } else { route },
                entries,
                ..run
            };
            let arrival = Arrival {
                account: &link.importer,
                route,
                run: &run,
                link,
                skips_taps: is_delivery || self.is_status(),
            };
            if deliver(&arrival) {
                link.count(entries.len(), run.body_bytes());
                is_received = true;
            }
        }
        is_received
    }

    /// Returns a copy of the run with its headers rewritten for another account, or `None` if no header changes.
    fn with_rewritten_headers(&self) -> Option<RunBuffer> {
        let run = self.run;
        let rewrite = |entry: &Entry| self.node().rewrite(run.parts(entry).0, Passage::Stream);
        run.entries.iter().find_map(rewrite)?;
        let mut copy = RunBuffer::default();
        for entry in run.entries {
            let (headers, payload) = run.parts(entry);
            copy.push(
                run.reply(entry),
                rewrite(entry).as_deref().unwrap_or(headers),
                payload,
            );
        }
        Some(copy)
    }

    /// Calls `deliver` for each message that responds to a pending request. Returns whether any call reported a recipient.
    pub(super) fn respond(&self, mut deliver: impl FnMut(&Arrival<'_>) -> bool) -> bool {
        if self.is_internal_delivery() {
            self.account.report_drop(
                DropReason::InvalidSubject,
                self.run.subject,
                self.run.entries.len(),
            );
            return false;
        }
        let is_delivery = self.is_delivery();
        let mut is_received = false;
        for (index, entry) in self.run.entries.iter().enumerate() {
            // An empty message ends a series of responses.
            let is_last = entry.body.is_empty() && !is_delivery;
            let Some((requester, pending)) = self.account.accept_response(self.route, is_last) else {
                continue;
            };
            let (headers, payload) = self.run.parts(entry);
            let rewritten = if is_delivery {
                None
            } else {
                self.node().rewrite(headers, Passage::Stream)
            };
            let reply = self.run.reply(entry);
            // A response with a reply subject is itself a request, in the opposite direction.
            let new_reply = (!reply.is_empty() && !self.keeps_reply(reply)).then(|| {
                self.account.await_reply(Pending {
                    responder: requester.id,
                    subject: self.route.into(),
                    inbox: reply.into(),
                    since: Instant::now(),
                    ..pending.clone()
                })
            });
            let subject = if is_delivery {
                self.run.subject
            } else {
                &pending.inbox
            };
            let mut copy = RunBuffer::default();
            // Copy the message only if its headers or reply subject have changed.
            let run = if rewritten.is_some() || new_reply.is_some() {
                let headers = rewritten.as_deref().unwrap_or(headers);
                copy.push(new_reply.as_deref().unwrap_or(reply), headers, payload);
                copy.run(subject)
            } else {
                Run {
                    subject,
                    ..self.run.single(index)
                }
            };
            is_received |= deliver(&Arrival {
                account: &requester,
                route: &pending.inbox,
                run: &run,
                link: &pending.link,
                skips_taps: is_delivery || self.is_status(),
            });
        }
        is_received
    }
}

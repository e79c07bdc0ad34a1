//! Turns a message into one command per destination. A thread's commands are submitted together, one chunk per Raft group.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use mainstem_core::Collector;
use mainstem_core::imports::DropReason;
use mainstem_core::telemetry::{Operation, SpanBuilder, Text, trace_drop};
use mainstem_record::{Native, Origin, Record};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::{
    DeadLetter, DeadLetterCause, Error, FrontId, PublishBatch, Published, commit_parent, error_type,
};

use crate::forward::Chains;
use crate::outcomes::{SUCCESS, Waiter, copy_ticket};
use crate::pressure::LocalClient;
use crate::{Committed, Copies, Message, Routes, Target, is_permanent};

/// Upper bound on a stream's storage overhead per message.
const RECORD_OVERHEAD_BYTES: usize = 34;

thread_local! {
    static BATCH: RefCell<PublishBatch> = RefCell::new(PublishBatch::for_front(FrontId::ROUTER));
}

/// Runs `publish` on this thread's batch. Outcomes may be reported while it is borrowed, so their handlers must not publish.
pub(crate) fn with_batch<R>(publish: impl FnOnce(&mut PublishBatch) -> R) -> R {
    BATCH.with_borrow_mut(publish)
}

pub(crate) fn flush() {
    with_batch(PublishBatch::send);
}

struct BatchFlusher;

impl Collector for BatchFlusher {
    fn flush(&self) {
        flush();
    }
}

/// Flushes a worker's batch at the end of a read.
pub(crate) fn collector() -> &'static Arc<dyn Collector> {
    static COLLECTOR: LazyLock<Arc<dyn Collector>> = LazyLock::new(|| Arc::new(BatchFlusher));
    &COLLECTOR
}

impl Routes {
    /// Adds the message's copies to this thread's batch. Returns the waiter, for the caller to complete, if there are no copies.
    pub(crate) fn dispatch<'w>(
        &self,
        message: &Message<'_>,
        waiter: Waiter<'w>,
        client: Option<LocalClient>,
        mut chains: Option<&mut Chains>,
    ) -> Option<Waiter<'w>> {
        let committed = match message.copies.map(Copies::committed).unwrap_or_default() {
            Committed::Streams(streams) => streams,
            Committed::All => return Some(waiter),
        };
        let (mut targets, resolved) = self.table.load().resolve(message);
        targets.retain(|target| committed.binary_search(&target.stream.id()).is_err());
        let refusal = resolved
            .clone()
            .err()
            .filter(|error| message.may_quarantine && is_permanent(error) && !targets.is_empty());
        if let (Err(error), None) = (resolved, &refusal) {
            // A task, such as a forwarder, would retry an invalid message forever.
            let is_skipped = waiter.is_task() && error == Error::SchemaViolation;
            if waiter.is_some() && !is_skipped {
                self.refuse(message, waiter, error);
                return None;
            }
            // The message will not be retried, so the other destinations still get it.
            if !chains.as_ref().is_some_and(|chains| chains.is_repeating()) {
                self.refuse(message, Waiter::None, error);
            }
        }
        if let Some(chains) = &mut chains {
            targets.retain(|target| chains.admit(message, &target.stream));
        }
        // Another account's publisher that cannot be paused must leave room for the publishers that can.
        if message.skips_full_streams {
            for _ in targets.extract_if(.., |target| target.stream.is_behind()) {
                self.account
                    .report_drop(DropReason::ImporterFull, message.subject, 1);
                trace_drop(
                    &self.account.name,
                    message.subject,
                    message.headers,
                    message.payload,
                    DropReason::ImporterFull.name(),
                );
            }
        }
        if targets.is_empty() {
            return Some(waiter);
        }
        self.append(message, &targets, refusal, waiter, chains);
        if let Some(client) = client
            && let Some(full) = targets.into_iter().find(|target| target.stream.is_full())
        {
            client.pause_while_full(&self.shared.node, full.stream);
        }
        None
    }

    pub(crate) fn dispatch_or_complete(
        &self,
        message: &Message<'_>,
        waiter: Waiter<'_>,
        client: Option<LocalClient>,
        chains: Option<&mut Chains>,
    ) {
        if let Some(waiter) = self.dispatch(message, waiter, client, chains) {
            self.shared.complete(&self.account.name, waiter, Ok(SUCCESS));
        }
    }

    /// Fails a message that was sent to no destination.
    pub(crate) fn refuse(&self, message: &Message<'_>, waiter: Waiter<'_>, error: Error) {
        if let Some(pipeline) = message.pipeline {
            pipeline.fail(&error);
        }
        self.trace_refusal(message, &error);
        self.shared.failures.record(&self.account.name, None, &error);
        self.shared.complete(&self.account.name, waiter, Err(error));
    }

    /// Makes the failed commit span of a sampled message that was refused before a stream was chosen.
    fn trace_refusal(&self, message: &Message<'_>, error: &Error) {
        if let Some(parent) = commit_parent(message.headers, message.payload)
            && let Some(span) = SpanBuilder::start(Operation::Commit, &self.account.name, &parent)
        {
            span.text(Text::Subject, message.subject)
                .error(&error_type(error))
                .finish();
        }
    }

    fn append(
        &self,
        message: &Message<'_>,
        targets: &[Target],
        refusal: Option<Error>,
        waiter: Waiter<'_>,
        mut chains: Option<&mut Chains>,
    ) {
        let is_retried =
            message.is_retry || waiter.is_task() || (waiter.is_client() && message.may_quarantine);
        let mut payload = None;
        let ticket = self.shared.ticket(
            waiter,
            targets.len() + usize::from(refusal.is_some()),
            message.copies,
        );
        if let Some(error) = refusal {
            self.trace_refusal(message, &error);
            self.fail_copy(&ticket, "", error);
        }
        with_batch(|batch| {
            for group in targets.chunk_by(|one, other| one.headers == other.headers) {
                let sharing = (group.len() > 1).then(|| batch.share());
                for target in group {
                    let native = self.build_record(message, target);
                    if message.may_quarantine
                        && target.stream.refuses_new()
                        && self.exceeds_capacity(target, &native)
                    {
                        self.refuse_copy(&ticket, target, &native, Error::MessageTooLarge);
                        continue;
                    }
                    let per_copy_ticket = message
                        .copies
                        .and_then(|_| copy_ticket(&ticket, target.stream.id()));
                    let ticket = per_copy_ticket
                        .as_ref()
                        .map_or(&ticket[..], |per_copy_ticket| &per_copy_ticket[..]);
                    let overflowing = (!is_retried && target.stream.refuses_new())
                        .then(|| self.overflow_ticket(ticket, target, &native, &mut payload))
                        .flatten();
                    let ticket = overflowing.as_deref().unwrap_or(ticket);
                    let conditions = match chains.as_mut() {
                        Some(chains) => chains.conditions(message, &target.stream),
                        None => Conditions {
                            msg_id: message.id,
                            ..Conditions::default()
                        },
                    };
                    let publish = Publish {
                        conditions,
                        record: Record::Native(native),
                    };
                    match batch.to_pipelined(
                        &target.stream,
                        message.pipeline,
                        1,
                        native.subject.len() + native.headers.len() + native.payload.len(),
                    ) {
                        Ok(mut publishing) => publishing.push_shared(sharing, &publish, ticket),
                        Err(error) => self.refuse_copy(ticket, target, &native, error),
                    }
                }
            }
        });
    }

    /// Whether the copy would not fit even if its stream were empty. The stream itself would only report that it is full.
    fn exceeds_capacity(&self, target: &Target, copy: &Native<'_>) -> bool {
        let bytes = copy.subject.len() + copy.headers.len() + copy.payload.len() + RECORD_OVERHEAD_BYTES;
        let config = self
            .shared
            .streams()
            .and_then(|streams| streams.config(&self.account.name, target.stream.name()));
        config.is_some_and(|config| config.max_bytes > 0 && bytes as i64 > config.max_bytes)
    }

    /// Returns a ticket that turns the copy into a dead letter if its queue is full, or `None` if the queue does not dead-letter
    /// refusals. All such dead letters share `payload`.
    fn overflow_ticket(
        &self,
        ticket: &[u8],
        target: &Target,
        copy: &Native<'_>,
        payload: &mut Option<Bytes>,
    ) -> Option<Vec<u8>> {
        self.shared
            .overflow()
            .filter(|overflow| overflow.dead_letters_refusals(&target.stream))?;
        let letter = DeadLetter {
            seq: 0,
            cause: DeadLetterCause::MaxLength,
            annotations: None,
            origin: copy.origin,
            subject: Bytes::copy_from_slice(copy.subject),
            headers: Bytes::copy_from_slice(copy.headers),
            properties: Bytes::copy_from_slice(copy.properties),
            payload: payload
                .get_or_insert_with(|| Bytes::copy_from_slice(copy.payload))
                .clone(),
        };
        Some(self.shared.register_overflow(ticket, &target.stream, letter))
    }

    fn refuse_copy(&self, ticket: &[u8], target: &Target, copy: &Native<'_>, error: Error) {
        target.stream.trace_refusal(copy.headers, copy.payload, &error);
        self.fail_copy(ticket, target.stream.name(), error);
    }

    /// Reports a copy that was not submitted as if its stream had refused it.
    pub(crate) fn fail_copy(&self, ticket: &[u8], stream: &str, error: Error) {
        let outcome = Published {
            ticket,
            stream,
            result: Err(error),
            total: "",
        };
        self.shared
            .published(&self.account.name, &mut std::iter::once(outcome));
    }

    fn build_record<'a>(&self, message: &Message<'a>, target: &'a Target) -> Native<'a> {
        let headers = target.headers.as_deref().unwrap_or(message.headers);
        let has_long_headers = headers.len() > usize::from(u16::MAX) && message.origin == Origin::AMQP;
        Native {
            origin: message.origin,
            subject: &target.subject,
            headers,
            properties: if has_long_headers {
                Native::LONG_HEADERS
            } else {
                b""
            },
            payload: message.payload,
        }
    }
}

//! Storing several JetStream publishes with one outcome, for atomic batches and fast ingest.

use std::sync::Arc;

use mainstem_core::account::Account;
use mainstem_record::headers;
use mainstem_streams::command::{Conditions, PublishGroup};
use mainstem_streams::timed::{self, PreparedHeaders};
use mainstem_streams::{Error, Stored, StreamRef};

use crate::backlog::BufferedMessage;
use crate::capture::{AckPath, publish_command};
use crate::dispatch::with_batch;
use crate::outcomes::member_ticket;
use crate::{Message, Routes};

/// A stream, as the destination of the NATS messages that it captures.
#[derive(Clone)]
pub struct Ingest {
    pub(crate) routes: Arc<Routes>,
    pub(crate) stream: StreamRef,
    /// The publishing user, set for streams with TTLs or schedules. The broker's own messages cannot create schedules.
    pub(crate) user: Option<Box<str>>,
}

/// The effect of a refused message on the rest of its batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnRefusal {
    Continue,
    Stop,
    /// Nothing is stored. Only the last message is guaranteed a receipt.
    Abort,
}

/// A message's outcome in all destinations.
pub type Receipt = Result<Stored, Error>;

/// The receipts collected so far for one batch.
pub(crate) struct ReceiptCollector {
    pub(crate) receipts: Vec<Receipt>,
    pub(crate) remaining: usize,
    pub(crate) done: Box<dyn FnOnce(Vec<Receipt>) + Send>,
}

/// An owned copy of a message, kept until its batch is complete. Publishers pause while their account holds too many.
pub struct HeldMessage(BufferedMessage);

impl HeldMessage {
    pub fn message(&self) -> Message<'_> {
        self.0.message.as_message()
    }
}

impl Ingest {
    pub fn stream(&self) -> &StreamRef {
        &self.stream
    }

    pub fn account(&self) -> &Arc<Account> {
        &self.routes.account
    }

    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.routes.shared.runtime
    }

    /// Copies a message into the account's buffer.
    ///
    /// # Errors
    /// The account's buffer is full.
    pub fn hold(&self, message: &Message<'_>) -> Result<HeldMessage, Error> {
        self.routes.buffer(message, None, false).map(HeldMessage)
    }

    /// Validates the TTL and scheduling headers, if the stream allows either.
    ///
    /// # Errors
    /// See [`timed::prepare`].
    #[inline]
    pub fn prepare(&self, message: &Message<'_>) -> Result<Option<PreparedHeaders>, Error> {
        let Some(config) = (!message.headers.is_empty())
            .then(|| self.stream.timed_config())
            .flatten()
        else {
            return Ok(None);
        };
        let now_ns = self.routes.shared.clock.wall_ns();
        timed::prepare(
            &config,
            message.subject,
            message.headers,
            self.user.as_deref(),
            now_ns,
        )
    }

    /// Stores a non-empty batch in the stream, and then in the other destinations. `done` must not publish. The stream must
    /// allow batches.
    ///
    /// # Errors
    /// Nothing is stored, and `done` is not called.
    pub fn store(
        &self,
        messages: &[(Message<'_>, Conditions<'_>)],
        on_refusal: OnRefusal,
        done: impl FnOnce(Vec<Receipt>) + Send + 'static,
    ) -> Result<(), Error> {
        self.submit(messages, on_refusal, done).inspect_err(|error| {
            for (message, _) in messages {
                self.stream.trace_refusal(message.headers, message.payload, error);
            }
        })
    }

    fn submit(
        &self,
        messages: &[(Message<'_>, Conditions<'_>)],
        on_refusal: OnRefusal,
        done: impl FnOnce(Vec<Receipt>) + Send + 'static,
    ) -> Result<(), Error> {
        let shared = &self.routes.shared;
        let count = messages.len();
        let timed = messages.iter().take_while(|_| self.stream.is_timed());
        let prepared = timed
            .map(|(message, _)| self.prepare(message))
            .collect::<Result<Vec<_>, _>>()?;
        let mut paths = messages
            .chunk_by(|one, other| one.0.subject == other.0.subject)
            .map(|same| self.ack_path(same[0].0.subject));
        let staged = match paths.find(|path| *path != AckPath::Plain) {
            Some(path) => messages
                .iter()
                .map(|(message, conditions)| self.stage_message(message, conditions, path, None))
                .collect::<Result<_, _>>()?,
            None => Vec::new(),
        };
        let awaited = if on_refusal == OnRefusal::Abort && staged.is_empty() {
            1
        } else {
            count
        };
        with_batch(|batch| {
            let bytes = messages.iter().map(|(message, _)| message.bytes()).sum();
            let mut publishing = batch.to(&self.stream, count, bytes)?;
            let id = shared.in_flight.lock().add_collector(ReceiptCollector {
                receipts: vec![Err(Error::OutcomeUnknown); awaited],
                remaining: awaited,
                done: Box::new(done),
            });
            if on_refusal != OnRefusal::Continue {
                publishing.push(
                    &PublishGroup {
                        count: count as u32,
                        is_atomic: on_refusal == OnRefusal::Abort,
                    },
                    b"",
                );
            }
            let mut staged = staged.into_iter();
            for (at, (message, conditions)) in messages.iter().enumerate() {
                let mut ticket = at
                    .checked_sub(count - awaited)
                    .map(|at| member_ticket(id, at as u32))
                    .unwrap_or_default();
                if let Some(mut staged) = staged.next() {
                    staged.reply = ticket;
                    ticket = shared.stage(staged);
                }
                publishing.push(
                    &publish_command(message, *conditions, prepared.get(at).and_then(Option::as_ref)),
                    &ticket,
                );
            }
            batch.send();
            Ok(())
        })
    }
}

impl Routes {
    /// Whether a NATS message belongs to an atomic batch. It is then a JetStream publish even without a reply subject.
    pub fn is_batched(&self, subject: &[u8], block: &[u8]) -> bool {
        let mut found = false;
        if headers::value(block, "Nats-Batch-Id").is_some() {
            self.table.load().streams.visit(subject, &mut |streams| {
                found |= streams.0.iter().any(StreamRef::allows_atomic);
            });
        }
        found
    }
}

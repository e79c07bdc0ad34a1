//! The taps through which NATS messages enter routing. A subject without a route has no tap, and so costs nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstem_core::imports::without_request_info;
use mainstem_core::{Collector, Entry, ImportContext, Run, Source, Tap};
use mainstem_record::headers::without_status;
use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Publish, Rollup};
use mainstem_streams::timed::PreparedHeaders;
use mainstem_streams::{Error, StreamPublisher, StreamRef};

use crate::dispatch::{collector, with_batch};
use crate::outcomes::{Staged, Waiter};
use crate::pressure::LocalClient;
use crate::{Ingest, Message, Routes};

/// Interprets the `Nats-*` headers of a NATS message for the stream that captures it.
pub trait Admission: Send + Sync + 'static {
    /// Returns `None` if the message is refused; the publisher has then already been sent the error.
    fn admit<'a>(&self, stream: &StreamRef, reply: &[u8], headers: &'a [u8]) -> Option<Conditions<'a>>;

    /// The user of the publishing connection, or empty if it is not on this worker.
    fn user(&self, source: Source) -> Box<str>;

    /// Consumes the message if it belongs to a batch, and returns whether it did.
    fn take_batched(&self, to: &Ingest, message: &Message<'_>, reply: &[u8]) -> bool;
}

pub(crate) fn message_of_entry<'a>(run: &Run<'a>, entry: &Entry) -> Message<'a> {
    let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
    Message {
        subject: run.subject,
        headers,
        payload,
        ..Message::default()
    }
}

#[inline]
pub(crate) fn publish_command<'a>(
    message: &Message<'a>,
    mut conditions: Conditions<'a>,
    prepared: Option<&'a PreparedHeaders>,
) -> Publish<'a> {
    let Message {
        subject,
        headers,
        payload,
        ..
    } = *message;
    let mut native = Native {
        subject,
        headers,
        payload,
        ..Native::default()
    };
    if let Some(prepared) = prepared {
        native.headers = &prepared.headers;
        native.properties = &prepared.properties;
        if prepared.is_schedule {
            conditions.rollup = Rollup::Subject;
        }
    }
    Publish {
        conditions,
        record: Record::Native(native),
    }
}

/// The headers that a capturing stream stores, if they differ. As in nats-server, its readers do not learn about a requester in
/// another account.
#[inline]
fn stored_headers(source: Source, headers: &[u8]) -> Option<Vec<u8>> {
    let stripped = without_status(headers);
    if source.conn != 0 {
        return stripped;
    }
    without_request_info(stripped.as_deref().unwrap_or(headers)).or(stripped)
}

fn has_replies(run: &Run<'_>) -> bool {
    run.entries.iter().any(|entry| !entry.reply.is_empty())
}

/// Stores what a stream captures. A message with a reply subject is a JetStream publish.
pub(crate) struct StreamTap {
    ingest: Ingest,
    /// Whether the last run's messages were buffered for other destinations or for a batch, so that the account's backpressure
    /// applies.
    is_staging: AtomicBool,
}

/// The acknowledgement path of a run's JetStream publishes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AckPath {
    /// Acknowledged once their stream has stored them.
    Plain,
    /// Acknowledged once their other destinations have stored them too.
    Staged,
    /// As `Staged`, but because the routing table is not current, so the other destinations are not known yet.
    Early,
}

impl StreamTap {
    pub(crate) fn new(routes: &Arc<Routes>, stream: &StreamRef) -> Self {
        Self {
            ingest: Ingest {
                user: None,
                routes: Arc::clone(routes),
                stream: stream.clone(),
            },
            is_staging: AtomicBool::new(false),
        }
    }
}

impl Ingest {
    pub(crate) fn ack_path(&self, subject: &[u8]) -> AckPath {
        let is_current = self.routes.is_current();
        let table = self.routes.table.load();
        if !is_current {
            AckPath::Early
        } else if table.has_other_destinations(subject)
            || self.routes.early_publishes.load(Ordering::Relaxed) > 0
        {
            // A plain PubAck must not overtake those of publishes that were staged while the routing table was not current.

            AckPath::Staged
        } else {
            AckPath::Plain
        }
    }

    fn push(
        &self,
        publishing: &mut Result<StreamPublisher<'_>, Error>,
        message: &Message<'_>,
        reply: &[u8],
        path: AckPath,
        source: Source,
        import: Option<&ImportContext<'_>>,
    ) -> Result<(), Error> {
        let Some(conditions) = self
            .routes
            .shared
            .admission
            .admit(&self.stream, reply, message.headers)
        else {
            if reply.is_empty() {
                return Err(Error::BadRequest);
            }
            self.stream
                .trace_refusal(message.headers, message.payload, &Error::BadRequest);
            return Ok(());
        };
        let publishing = publishing.as_mut().map_err(|error| error.clone())?;
        let prepared = self.prepare(message)?;
        let publish = publish_command(message, conditions, prepared.as_ref());
        if reply.is_empty() && import.is_some() {
            // This ticket only has a refusal counted and logged.
            publishing.push(&publish, &self.routes.shared.ticket(Waiter::None, 1, None));
            return Ok(());
        }
        if path == AckPath::Plain || reply.is_empty() {
            publishing.push(&publish, if self.stream.is_no_ack() { b"" } else { reply });
            return Ok(());
        }
        let staged = Staged {
            reply: reply.to_vec(),
            ..self.stage_message(
                message,
                &conditions,
                path,
                LocalClient::from_source(source, import),
            )?
        };
        publishing.push(&publish, &self.routes.shared.stage(staged));
        Ok(())
    }

    /// Buffers a message until its capturing stream has stored it, for delivery to its other destinations. The caller sets the
    /// reply subject.
    pub(crate) fn stage_message(
        &self,
        message: &Message<'_>,
        conditions: &Conditions<'_>,
        path: AckPath,
        client: Option<LocalClient>,
    ) -> Result<Staged, Error> {
        let message = Message {
            at_least_once: true,
            exclude: &[self.stream.id()],
            ..*message
        };
        Ok(Staged {
            buffered: self.routes.buffer(&message, client, path == AckPath::Early)?,
            stream: self.stream.clone(),
            reply: Vec::new(),
            is_idempotent: !conditions.msg_id.is_empty(),
        })
    }

    fn append(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>, path: AckPath) {
        let count = run.entries.len();
        with_batch(|batch| {
            let mut publishing = batch.to(
                &self.stream,
                count,
                run.body_bytes() as usize + count * run.subject.len(),
            );
            for entry in run.entries {
                let message = message_of_entry(run, entry);
                let reply = run.reply(entry);
                let stripped = stored_headers(source, message.headers);
                let message = Message {
                    headers: stripped.as_deref().unwrap_or(message.headers),
                    ..message
                };
                let pushed = self.push(&mut publishing, &message, reply, path, source, import);
                match pushed
                    .inspect_err(|error| self.stream.trace_refusal(message.headers, message.payload, error))
                {
                    Err(error) if !reply.is_empty() && !self.stream.is_no_ack() => {
                        self.routes.fail_copy(reply, self.stream.name(), error);
                    }
                    Err(error) if import.is_some() => {
                        let failures = &self.routes.shared.failures;
                        failures.record(self.stream.account(), Some(&**self.stream.name()), &error);
                    }
                    _ => {}
                }
            }
        });
    }
}

impl Tap for StreamTap {
    fn sends_replies(&self) -> bool {
        true
    }

    fn take(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let allows_batches = self.ingest.stream.allows_atomic() || self.ingest.stream.allows_batched();
        let is_timed = self.ingest.stream.is_timed()
            && (allows_batches || run.entries.iter().any(|entry| entry.header_len > 0));
        let needs_user = is_timed && (source.conn != 0 || import.is_some());
        let attributed = needs_user.then(|| Ingest {
            user: Some(match import {
                Some(import) => import.principal.owner().unwrap_or_default().into(),
                None => self.ingest.routes.shared.admission.user(source),
            }),
            ..self.ingest.clone()
        });
        let ingest = attributed.as_ref().unwrap_or(&self.ingest);
        let path = if has_replies(run) {
            ingest.ack_path(run.subject)
        } else {
            AckPath::Plain
        };

        let is_staging = path != AckPath::Plain || allows_batches;
        if self.is_staging.load(Ordering::Relaxed) != is_staging {
            self.is_staging.store(is_staging, Ordering::Relaxed);
        }
        if !allows_batches {
            return ingest.append(source, import, run, path);
        }
        for entry in run.entries {
            let message = message_of_entry(run, entry);
            let stripped = stored_headers(source, message.headers);
            let message = Message {
                headers: stripped.as_deref().unwrap_or(message.headers),
                ..message
            };
            if !ingest
                .routes
                .shared
                .admission
                .take_batched(ingest, &message, run.reply(entry))
            {
                ingest.append(
                    source,
                    import,
                    &Run {
                        entries: std::slice::from_ref(entry),
                        ..*run
                    },
                    path,
                );
            }
        }
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(collector())
    }

    fn name(&self) -> Option<&str> {
        Some(self.ingest.stream.name())
    }

    fn stores(&self) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        self.is_behind() || self.ingest.stream.awaits_growth_check()
    }

    fn is_behind(&self) -> bool {
        self.ingest.stream.is_behind()
            || (self.is_staging.load(Ordering::Relaxed) && self.ingest.routes.is_congested())
    }
}

/// Copies unacknowledged messages to the destinations other than capturing streams.
pub(crate) struct RouteTap(pub(crate) Arc<Routes>);

impl Tap for RouteTap {
    fn take(&self, source: Source, import: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let is_captured = has_replies(run) && self.0.is_captured(run.subject);
        for entry in run.entries {
            let message = message_of_entry(run, entry);
            let headers = match run.reply(entry) {
                [] if self.0.is_batched(run.subject, message.headers) => continue,
                [] => message.headers.into(),
                // A JetStream publish goes to its stream first.
                _ if is_captured => continue,
                reply => mainstem_message::with_reply(message.headers, reply),
            };
            self.0.submit(
                &Message {
                    headers: &headers,
                    skips_full_streams: import.is_some_and(|import| import.requester.is_none()),
                    ..message
                },
                Waiter::None,
                LocalClient::from_source(source, import),
            );
        }
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(collector())
    }

    fn responds(&self, run: &Run<'_>) -> bool {
        run.entries
            .iter()
            .filter(|entry| !entry.reply.is_empty())
            .any(|entry| {
                let table = self.0.table.load();
                let request = message_of_entry(run, entry);
                table
                    .destinations(run.subject)
                    .iter()
                    .any(|destination| destination.has_responder(&self.0.account, &request))
            })
    }

    fn stores(&self) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        self.0.held.is_active() && self.0.is_congested()
    }
}

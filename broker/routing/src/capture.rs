//! The taps through which NATS messages enter, so that a subject without a route costs the core nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstem_core::{Collector, Entry, Run, Source, Tap};
use mainstem_record::headers::without_status;
use mainstem_record::{Native, Record};
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::{Error, Publishing, StreamRef};

use crate::dispatch::{collector, with_batch};
use crate::outcomes::{Staged, Waiter};
use crate::pressure::Client;
use crate::{Message, Routes};

/// Interprets the `Nats-*` headers of a NATS message for the stream that captures it.
pub trait Admission: Send + Sync + 'static {
    /// `None` if the message is refused, which its publisher has then been told.
    fn admit<'a>(&self, stream: &StreamRef, reply: &[u8], headers: &'a [u8]) -> Option<Conditions<'a>>;
}

fn message<'a>(run: &Run<'a>, entry: &Entry) -> Message<'a> {
    let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
    Message {
        subject: run.subject,
        headers,
        payload,
        ..Message::default()
    }
}

fn has_replies(run: &Run<'_>) -> bool {
    run.entries.iter().any(|entry| !entry.reply.is_empty())
}

/// Stores what a stream captures. A message with a reply subject is a JetStream publish.
pub(crate) struct StreamTap {
    routes: Arc<Routes>,
    stream: StreamRef,
    /// The last run was staged, so the account's backpressure applies.
    is_staging: AtomicBool,
}

/// How the JetStream publishes of a run are acknowledged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path {
    /// By their stream alone.
    Plain,
    /// After their other destinations.
    Staged,
    /// Staged because the table is not current.
    Early,
}

impl StreamTap {
    pub(crate) fn new(routes: &Arc<Routes>, stream: &StreamRef) -> Self {
        Self {
            routes: Arc::clone(routes),
            stream: stream.clone(),
            is_staging: AtomicBool::new(false),
        }
    }

    fn path(&self, subject: &[u8]) -> Path {
        let is_current = self.routes.is_current();
        let table = self.routes.table.load();
        match is_current {
            false => Path::Early,
            // A plain PubAck must not overtake those of early publishes.
            true if table.has_others(subject) || self.routes.early.load(Ordering::Relaxed) > 0 => {
                Path::Staged
            }
            true => Path::Plain,
        }
    }

    fn push(
        &self,
        publishing: &mut Result<Publishing<'_>, Error>,
        message: &Message<'_>,
        reply: &[u8],
        path: Path,
        source: Source,
    ) -> Result<(), Error> {
        let Message {
            subject,
            headers,
            payload,
            ..
        } = *message;
        let Some(conditions) = self.routes.shared.admission.admit(&self.stream, reply, headers) else {
            return Ok(());
        };
        let publishing = publishing.as_mut().map_err(|error| error.clone())?;
        let record = Record::Native(Native {
            subject,
            headers,
            payload,
            ..Native::default()
        });
        let publish = Publish { conditions, record };
        if path == Path::Plain || reply.is_empty() {
            publishing.push(&publish, if self.stream.is_silent() { b"" } else { reply });
            return Ok(());
        }
        let message = Message {
            at_least_once: true,
            exclude: &[self.stream.id()],
            ..*message
        };
        let staged = Staged {
            buffered: self
                .routes
                .buffer(&message, Client::of(source), path == Path::Early)?,
            stream: self.stream.clone(),
            reply: reply.to_vec(),
            may_repeat: !conditions.msg_id.is_empty(),
        };
        publishing.push(&publish, &self.routes.shared.stage(staged));
        Ok(())
    }
}

impl Tap for StreamTap {
    fn sends_replies(&self) -> bool {
        true
    }

    fn take(&self, source: Source, run: &Run<'_>) {
        let path = if has_replies(run) {
            self.path(run.subject)
        } else {
            Path::Plain
        };
        if self.is_staging.load(Ordering::Relaxed) != (path != Path::Plain) {
            self.is_staging.store(path != Path::Plain, Ordering::Relaxed);
        }
        let count = run.entries.len();
        with_batch(|batch| {
            let mut publishing = batch.to(
                &self.stream,
                count,
                run.body_bytes() as usize + count * run.subject.len(),
            );
            for entry in run.entries {
                let (message, reply) = (message(run, entry), run.reply(entry));
                let stripped = without_status(message.headers);
                let message = Message {
                    headers: stripped.as_deref().unwrap_or(message.headers),
                    ..message
                };
                if let Err(error) = self.push(&mut publishing, &message, reply, path, source)
                    && !reply.is_empty()
                    && !self.stream.is_silent()
                {
                    self.routes.fail(reply, self.stream.name(), error);
                }
            }
        });
    }

    fn collector(&self) -> Option<&Arc<dyn Collector>> {
        Some(collector())
    }

    fn name(&self) -> Option<&str> {
        Some(self.stream.name())
    }

    fn stores(&self) -> bool {
        true
    }

    fn is_full(&self) -> bool {
        self.stream.is_full() || (self.is_staging.load(Ordering::Relaxed) && self.routes.is_congested())
    }
}

/// Copies unacknowledged messages to the destinations other than capturing streams.
pub(crate) struct RouteTap(pub(crate) Arc<Routes>);

impl Tap for RouteTap {
    fn take(&self, source: Source, run: &Run<'_>) {
        let is_captured = has_replies(run) && self.0.is_captured(run.subject);
        for entry in run.entries {
            let message = message(run, entry);
            let headers = match run.reply(entry) {
                [] => message.headers.into(),
                // A JetStream publish goes to its stream first.
                _ if is_captured => continue,
                reply => mainstem_message::with_reply(message.headers, reply),
            };
            self.0.submit(
                &Message {
                    headers: &headers,
                    ..message
                },
                Waiter::None,
                Client::of(source),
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
                let (table, request) = (self.0.table.load(), message(run, entry));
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

//! Collects one thread's publishes into chunks, and submits them to their groups.

use std::sync::Arc;

use mainstem_core::telemetry;
use mainstem_record::Record;

use super::Pipeline;
use super::chunk::Chunk;
use super::proposal_queue::ProposalQueue;
use super::tickets::{Publishers, Tickets};
use crate::command::{Publish, Share, Storable};
use crate::error::Error;
use crate::events::FrontId;
use crate::handle::StreamRef;
use crate::ingress::RedirectEpoch;

/// Estimated encoding overhead of a publish command.
const COMMAND_ENCODING_BYTES: usize = 32;

/// One thread's publishes, to any streams. Nothing is stored until the batch is [sent](PublishBatch::send).
#[derive(Default)]
pub struct PublishBatch {
    front: FrontId,
    /// The chunks being built, each for one proposal queue and account.
    chunks: Vec<OpenChunk>,
    /// The redirect epoch in which the chunks' proposal queues were looked up.
    epoch: Option<RedirectEpoch>,
    /// Counter that assigns IDs to shared messages.
    last_sharing_id: u64,
}

struct OpenChunk {
    proposals: Arc<ProposalQueue>,
    frees_space: bool,
    commands: Vec<u8>,
    ends: Vec<u32>,
    tickets: Tickets,
    /// The last command's message, if the next command can share it.
    shared: Option<SharedMessage>,
}

#[derive(Clone, Copy)]
struct SharedMessage {
    sharing_id: u64,
    /// The ordinal of the command that contains the message.
    ordinal: usize,
}

/// Identifies one message that is published to several streams.
#[derive(Clone, Copy, Debug)]
pub struct Sharing {
    id: u64,
}

impl PublishBatch {
    /// Starts a message that is [written once](StreamPublisher::push_shared) for all of its streams in the same group.
    pub fn share(&mut self) -> Sharing {
        self.last_sharing_id += 1;
        Sharing {
            id: self.last_sharing_id,
        }
    }

    /// Creates a batch whose outcomes are reported to `front`.
    pub fn for_front(front: FrontId) -> Self {
        Self {
            front,
            ..Self::default()
        }
    }

    /// Starts publishing to a stream. `messages` and `bytes` are estimates of the count and total size.
    ///
    /// # Errors
    /// Fails if `bytes` would exceed the storage limit of the stream's account or the node.
    pub fn to<'a>(
        &'a mut self,
        stream: &'a StreamRef,
        messages: usize,
        bytes: usize,
    ) -> Result<StreamPublisher<'a>, Error> {
        self.to_pipelined(stream, None, messages, bytes)
    }

    /// Like [`to`](Self::to), for publishes that may belong to a [`Pipeline`].
    ///
    /// # Errors
    /// As [`to`](Self::to).
    pub fn to_pipelined<'a>(
        &'a mut self,
        stream: &'a StreamRef,
        pipeline: Option<&Pipeline>,
        messages: usize,
        bytes: usize,
    ) -> Result<StreamPublisher<'a>, Error> {
        match stream.limit_error(bytes) {
            Some(error) => Err(error),
            None => Ok(self.begin(stream, false, pipeline, messages, bytes)),
        }
    }

    /// Like [`to`](Self::to), for a message for which the caller has just found [headroom](StreamRef::headroom). A second check
    /// could refuse it because another write was applied in between.
    ///
    /// # Errors
    /// The stream's account is disabled, or its transform is suspended.
    pub fn to_admitted<'a>(
        &'a mut self,
        stream: &'a StreamRef,
        bytes: usize,
    ) -> Result<StreamPublisher<'a>, Error> {
        if let Some(error) = stream.closed_error() {
            return Err(error);
        }
        Ok(self.begin(stream, false, None, 1, bytes))
    }

    /// Like [`to`](Self::to), for a record that allows messages to be removed. It bypasses limits and the disk-full check, since
    /// space could otherwise never be freed.
    pub fn to_free_space<'a>(&'a mut self, stream: &'a StreamRef, bytes: usize) -> StreamPublisher<'a> {
        self.begin(stream, true, None, 1, bytes)
    }

    fn begin<'a>(
        &'a mut self,
        stream: &'a StreamRef,
        frees_space: bool,
        pipeline: Option<&Pipeline>,
        messages: usize,
        bytes: usize,
    ) -> StreamPublisher<'a> {
        let (proposals, epoch) = stream.ingress().lookup();
        // After a redirect, the stream may have a different queue. Send the collected publishes first, so that new ones cannot
        // overtake them.
        if !self.epoch.as_ref().is_some_and(|current| current.is_same(&epoch)) {
            self.send();
            self.epoch = Some(epoch.into_owned());
        }
        let account = stream.account();
        let is_match = |open: &OpenChunk| {
            Arc::ptr_eq(&open.proposals, &proposals)
                && Arc::ptr_eq(open.tickets.account(), account)
                && open.frees_space == frees_space
        };
        // Only the queue's last chunk may grow, which preserves the order of all publishes.
        let last = self.chunks.iter().rposition(is_match);
        let last = last.filter(|at| self.chunks[*at].tickets.pipeline.as_ref() == pipeline);
        let at = last.unwrap_or_else(|| {
            let mut tickets = Tickets::new(self.front, Arc::clone(account));
            tickets.pipeline = pipeline.cloned();
            self.chunks.push(OpenChunk {
                proposals: Arc::clone(&proposals),
                frees_space,
                commands: Vec::new(),
                ends: Vec::new(),
                tickets,
                shared: None,
            });
            self.chunks.len() - 1
        });
        let open = &mut self.chunks[at];
        open.commands.reserve(bytes + messages * COMMAND_ENCODING_BYTES);
        StreamPublisher { stream, chunk: open }
    }

    /// Submits all publishes. Outcomes are reported through [`StreamEvents::published`](crate::StreamEvents::published),
    /// immediately for any that cannot be queued.
    pub fn send(&mut self) {
        let Some(epoch) = self.epoch.take() else {
            return;
        };
        let _guard = epoch.block_redirects();
        let is_current = epoch.is_current();
        for open in self.chunks.drain(..) {
            if open.ends.is_empty() {
                continue;
            }
            let chunk = Chunk::from_publishers(open.commands, open.ends, Publishers::new(open.tickets));
            let chunk = if open.frees_space {
                chunk.freeing_space()
            } else {
                chunk
            };
            if is_current {
                open.proposals.admit(chunk)
            } else {
                // A stream was redirected after the lookup, so the queues must be looked up again.
                open.proposals.admit_by_stream(chunk)
            }
        }
    }
}

/// Adds publishes for one stream to a batch.
pub struct StreamPublisher<'a> {
    stream: &'a StreamRef,
    chunk: &'a mut OpenChunk,
}

impl StreamPublisher<'_> {
    /// Adds a message. The `ticket` is opaque, and is returned with the outcome; if it is empty, no outcome is reported.
    pub fn push(&mut self, message: &(impl Storable + ?Sized), ticket: &[u8]) {
        self.stream.encode(message, &mut self.chunk.commands);
        self.chunk.shared = None;
        self.end(ticket);
    }

    /// Like [`push`](Self::push), but stores the message's content only once in the log entry for all calls with the same
    /// `sharing`. Their messages must be equal except for their subjects and conditions.
    pub fn push_shared(&mut self, sharing: Option<Sharing>, message: &Publish<'_>, ticket: &[u8]) {
        let (Some(sharing), Record::Native(native)) = (sharing, &message.record) else {
            return self.push(message, ticket);
        };
        if self.stream.has_transform() || self.stream.is_too_large(native) {
            // This copy may be transformed, or stored with fewer headers than the others.
            return self.push(message, ticket);
        }
        let ordinal = self.chunk.ends.len();
        match self.chunk.shared {
            Some(shared) if shared.sharing_id == sharing.id => {
                let mut conditions = Vec::new();
                if !message.conditions.is_none() {
                    message.conditions.encode(&mut conditions);
                }
                let share = Share {
                    conditions: &conditions,
                    distance: ordinal - shared.ordinal,
                    subject: native.subject,
                };
                share.encode(self.stream.id(), &mut self.chunk.commands);
                self.end(ticket);
            }
            _ => {
                self.push(message, ticket);
                self.chunk.shared = Some(SharedMessage {
                    sharing_id: sharing.id,
                    ordinal,
                });
            }
        }
    }

    /// Records the end offset and the ticket of the command that was just encoded.
    fn end(&mut self, ticket: &[u8]) {
        let stream = self.stream;
        let chunk = &mut *self.chunk;
        chunk.ends.push(chunk.commands.len() as u32);
        if telemetry::is_enabled() {
            let commands = (&chunk.commands[..], &chunk.ends[..]);
            chunk.tickets.commits.add(stream, commands, chunk.ends.len() - 1);
        }
        let is_silent = stream.is_no_ack() && !chunk.tickets.front().wants_all_outcomes();
        let ticket = if is_silent { b"" } else { ticket };
        chunk.tickets.push(stream.id(), stream.name(), ticket);
    }
}

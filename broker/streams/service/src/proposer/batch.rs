//! Collects one thread's publishes into chunks, and submits them to their groups.

use std::sync::Arc;

use mainstem_record::Record;

use super::Pipeline;
use super::chunk::Chunk;
use super::door::Door;
use super::tickets::{Publishers, Tickets};
use crate::command::{Publish, Share, Storable};
use crate::entrance::Moment;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::outlet::FrontId;
use crate::{Level2, Level4};

/// Estimated encoding overhead of a publish command.
const OVERHEAD_BYTES: usize = 32;

/// One thread's publishes, to any streams. Nothing is stored until the batch is [sent](PublishBatch::send).
#[derive(Default)]
pub struct PublishBatch {
    front: FrontId,
    /// The chunks being built, each for one proposal queue and account.
    begun: Vec<Begun>,
    /// The redirect epoch in which the chunks' proposal queues were looked up.
    moment: Option<Moment>,
    /// Counter that assigns IDs to shared messages.
    shared: u64,
}

struct Begun {
    door: Arc<Door>,
    makes_room: bool,
    commands: Vec<u8>,
    ends: Vec<u32>,
    tickets: Tickets,
    /// If the last command's message can be shared: its sharing ID, and the ordinal of the command that contains it.
    shared: Option<(u64, usize)>,
}

/// Identifies one message that is published to several streams.
#[derive(Clone, Copy, Debug)]
pub struct Sharing {
    number: u64,
    allows_conditions: bool,
}

impl PublishBatch {
    /// Starts a message that is [written once](Publishing::push_shared) for all of its streams in the same group.
    pub fn share(&mut self, _: Level2) -> Sharing {
        self.shared += 1;
        Sharing {
            number: self.shared,
            allows_conditions: false,
        }
    }

    /// Like [`share`](Self::share), but each stream's copy may have its own conditions.
    pub fn share_conditional(&mut self, _: Level4) -> Sharing {
        self.shared += 1;
        Sharing {
            number: self.shared,
            allows_conditions: true,
        }
    }

    /// Creates a batch whose outcomes are reported to `front`.
    pub fn of(front: FrontId) -> Self {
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
    ) -> Result<Publishing<'a>, Error> {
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
    ) -> Result<Publishing<'a>, Error> {
        match stream.is_over(bytes) {
            Some(error) => Err(error),
            None => Ok(self.begin((stream, false), pipeline, messages, bytes)),
        }
    }

    /// Like [`to`](Self::to), for a record that allows messages to be removed. It bypasses limits and the disk-full check, since
    /// space could otherwise never be freed.
    pub fn to_make_room<'a>(&'a mut self, stream: &'a StreamRef, bytes: usize) -> Publishing<'a> {
        self.begin((stream, true), None, 1, bytes)
    }

    fn begin<'a>(
        &'a mut self,
        (stream, makes_room): (&'a StreamRef, bool),
        pipeline: Option<&Pipeline>,
        messages: usize,
        bytes: usize,
    ) -> Publishing<'a> {
        let (door, moment) = stream.entrance().look();
        // After a redirect, the stream may have a different queue. Send the collected publishes first, so that new ones cannot
        // overtake them.
        if !self.moment.as_ref().is_some_and(|of| of.is_same(&moment)) {
            self.send();
            self.moment = Some(moment.keep());
        }
        let account = stream.account();
        let is_its = |begun: &Begun| {
            Arc::ptr_eq(&begun.door, &door)
                && Arc::ptr_eq(begun.tickets.account(), account)
                && begun.makes_room == makes_room
        };
        // Only the queue's last chunk may grow, which preserves the order of all publishes.
        let last = self.begun.iter().rposition(is_its);
        let last = last.filter(|at| self.begun[*at].tickets.pipeline.as_ref() == pipeline);
        let at = last.unwrap_or_else(|| {
            let mut tickets = Tickets::new(self.front, Arc::clone(account));
            tickets.pipeline = pipeline.cloned();
            self.begun.push(Begun {
                door: Arc::clone(&door),
                makes_room,
                commands: Vec::new(),
                ends: Vec::new(),
                tickets,
                shared: None,
            });
            self.begun.len() - 1
        });
        let begun = &mut self.begun[at];
        begun.commands.reserve(bytes + messages * OVERHEAD_BYTES);
        Publishing { stream, begun }
    }

    /// Submits all publishes. Outcomes are reported through [`StreamEvents::published`](crate::StreamEvents::published),
    /// immediately for any that cannot be queued.
    pub fn send(&mut self) {
        let Some(moment) = self.moment.take() else {
            return;
        };
        let _passing = moment.pass();
        let is_as_it_was = moment.is_now();
        for begun in self.begun.drain(..) {
            if begun.ends.is_empty() {
                continue;
            }
            let chunk = Chunk::of_publishers(begun.commands, begun.ends, Publishers::new(begun.tickets));
            let chunk = if begun.makes_room {
                chunk.making_room()
            } else {
                chunk
            };
            match is_as_it_was {
                true => begun.door.take_in(chunk),
                false => begun.door.take_in_where_it_belongs(chunk),
            }
        }
    }
}

/// Adds publishes for one stream to a batch.
pub struct Publishing<'a> {
    stream: &'a StreamRef,
    begun: &'a mut Begun,
}

impl Publishing<'_> {
    /// Adds a message. The `ticket` is opaque, and is returned with the outcome; if it is empty, no outcome is reported.
    pub fn push(&mut self, message: &(impl Storable + ?Sized), ticket: &[u8]) {
        self.stream.encode(message, &mut self.begun.commands);
        self.begun.shared = None;
        self.end(ticket);
    }

    /// Like [`push`](Self::push), but writes the message only once per `sharing`. All messages of a `sharing` must be equal
    /// except for their subjects.
    pub fn push_shared(&mut self, sharing: Option<Sharing>, message: &Publish<'_>, ticket: &[u8]) {
        let sharing = sharing.filter(|_| !self.stream.transforms());
        let (Some(sharing), Record::Native(native)) = (sharing, &message.record) else {
            return self.push(message, ticket);
        };
        let ordinal = self.begun.ends.len();
        match self.begun.shared {
            Some((last, first))
                if last == sharing.number && (sharing.allows_conditions || message.conditions.is_none()) =>
            {
                let mut conditions = Vec::new();
                if !message.conditions.is_none() {
                    message.conditions.encode(&mut conditions);
                }
                let share = Share {
                    conditions: &conditions,
                    distance: ordinal - first,
                    subject: native.subject,
                };
                share.encode(self.stream.id(), &mut self.begun.commands);
                self.end(ticket);
            }
            _ => {
                self.push(message, ticket);
                self.begun.shared = Some((sharing.number, ordinal));
            }
        }
    }

    fn end(&mut self, ticket: &[u8]) {
        let (stream, begun) = (self.stream, &mut *self.begun);
        begun.ends.push(begun.commands.len() as u32);
        let is_silent = stream.is_silent() && !begun.tickets.front().wants_every_answer();
        let ticket = if is_silent { b"" } else { ticket };
        begun.tickets.push((stream.id(), stream.name()), ticket);
    }
}

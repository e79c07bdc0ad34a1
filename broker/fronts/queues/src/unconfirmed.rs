//! What was said of messages and is not known to be stored yet.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_queues::Held;
use mainstem_streams::command::StreamId;
use mainstem_streams::{AckKind, StreamRef, Streams};

use crate::reader::Reader;

/// How long a confirmation may take before the same is said again, and before the client is told that nobody knows.
const PAUSE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(30);

/// What was said of a message.
struct Said {
    /// Who waits for it.
    frame: u64,
    stream: StreamRef,
    held: Held,
    kind: AckKind,
    /// Where it is confirmed.
    reply: Bytes,
    since: Instant,
    /// When it was said last.
    last: Instant,
}

/// All of a connection's, by the numbers of the confirmations.
#[derive(Default)]
pub struct Unconfirmed {
    said: BTreeMap<u64, Said>,
    /// The messages among them that were acknowledged.
    acknowledged: HashSet<(StreamId, u64), foldhash::fast::RandomState>,
    last: u64,
}

impl Unconfirmed {
    /// Says it for a frame, whose number [`confirmed`](Self::confirmed) gives back.
    pub fn say(&mut self, streams: &Streams, reader: &Reader, (held, kind): (Held, AckKind), frame: u64) {
        self.last += 1;
        // Below the inbox of who has the message.
        let reply: Bytes = [&reader.inbox()[..], format!(".{}", self.last).as_bytes()]
            .concat()
            .into();
        reader.say(streams, held, kind.clone(), Some(reply.clone()));
        if kind == AckKind::Ack {
            self.acknowledged.insert((reader.stream().id(), held.seq));
        }
        let now = Instant::now();
        let said = Said {
            frame,
            stream: reader.stream().clone(),
            held,
            kind,
            reply,
            since: now,
            last: now,
        };
        self.said.insert(self.last, said);
    }

    pub fn is_empty(&self) -> bool {
        self.said.is_empty()
    }

    /// The frame that said it.
    pub fn confirmed(&mut self, number: u64) -> Option<u64> {
        let said = self.said.remove(&number)?;
        self.acknowledged.remove(&(said.stream.id(), said.held.seq));
        Some(said.frame)
    }

    /// A message was acknowledged, and that is not confirmed.
    pub fn has(&self, stream: &StreamRef, seq: u64) -> bool {
        self.acknowledged.contains(&(stream.id(), seq))
    }

    /// The confirmations that will never come and need not: their queues are deleted, with the messages.
    pub fn of_deleted(&self, streams: &Streams) -> Vec<u64> {
        let said = self.said.iter();
        let gone = said.filter(|(_, said)| streams.by_id(said.stream.id()).is_none());
        gone.map(|(&number, _)| number).collect()
    }

    /// The leader that was told may be gone, or somebody else may have a message meanwhile: the same is said again. Gives the
    /// frame that this has been no use to for too long.
    pub fn say_again(&mut self, streams: &Streams) -> Option<u64> {
        for said in self.said.values_mut() {
            if said.since.elapsed() >= PATIENCE {
                return Some(said.frame);
            }
            if said.last.elapsed() >= PAUSE {
                said.last = Instant::now();
                let reply = Some(said.reply.clone());
                said.held.say(streams, &said.stream, said.kind.clone(), reply);
            }
        }
        None
    }
}

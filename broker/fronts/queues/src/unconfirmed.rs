//! A connection's acknowledgements that are not yet confirmed as committed.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstem_queues::Held;
use mainstem_streams::command::StreamId;
use mainstem_streams::{AckKind, StreamRef, Streams};

use crate::reader::Reader;

/// An unconfirmed acknowledgement is resent at this interval, and its outcome is reported as unknown after the timeout.
const PAUSE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(30);

/// An acknowledgement that awaits confirmation.
struct Said {
    /// The client frame that waits for the confirmation.
    frame: u64,
    stream: StreamRef,
    held: Held,
    kind: AckKind,
    /// The subject on which the confirmation arrives.
    reply: Bytes,
    since: Instant,
    /// The time of the last send.
    last: Instant,
}

/// A connection's pending acknowledgements, by confirmation number.
#[derive(Default)]
pub struct Unconfirmed {
    said: BTreeMap<u64, Said>,
    /// The messages whose pending acknowledgement is a positive one.
    acknowledged: HashSet<(StreamId, u64), foldhash::fast::RandomState>,
    last: u64,
}

impl Unconfirmed {
    /// Sends an acknowledgement for `frame`, which [`confirmed`](Self::confirmed) later returns.
    pub fn say(&mut self, streams: &Streams, reader: &Reader, (held, kind): (Held, AckKind), frame: u64) {
        self.last += 1;
        // The reply subject extends the inbox of the reader that has the message.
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

    /// Removes a confirmed acknowledgement and returns its frame.
    pub fn confirmed(&mut self, number: u64) -> Option<u64> {
        let said = self.said.remove(&number)?;
        self.acknowledged.remove(&(said.stream.id(), said.held.seq));
        Some(said.frame)
    }

    /// Whether the message has an unconfirmed positive acknowledgement.
    pub fn has(&self, stream: &StreamRef, seq: u64) -> bool {
        self.acknowledged.contains(&(stream.id(), seq))
    }

    /// The confirmation numbers whose queues were deleted. They will never be confirmed, and need not be.
    pub fn of_deleted(&self, streams: &Streams) -> Vec<u64> {
        let said = self.said.iter();
        let gone = said.filter(|(_, said)| streams.by_id(said.stream.id()).is_none());
        gone.map(|(&number, _)| number).collect()
    }

    /// Resends overdue acknowledgements, since the leader may have changed or redelivered the message. Returns the frame of one
    /// that has timed out, if any.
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

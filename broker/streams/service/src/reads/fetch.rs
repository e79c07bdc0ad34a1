//! Reading records whole, as they were stored: for who keeps positions of its own, and takes many messages at once.

use bytes::Bytes;
use mainstem_record::Origin;
use tokio::sync::watch;

use super::heights::Height;
use super::messages::LOOKS;
use crate::error::Error;
use crate::machine::{Span, View};
use crate::replicas::lane::Read;
use crate::unpack::{Found, find};
use crate::{Streams, from_storage};

/// Records that are looked up at once.
const MOST: usize = 1024;

/// What is read before it is asked for, at most: a small part of the log's cache.
const AHEAD_BYTES: u64 = 1 << 20;

/// A record, as it was stored. Its parts are slices of the log's entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The sequences that it takes.
    pub first_seq: u64,
    pub last_seq: u64,
    /// When it was stored, nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
    /// Those of its sequences whose messages were removed, in order: nobody is to see them again.
    pub gone: Vec<u64>,
    pub kept: Kept,
}

/// What a record holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kept {
    Message {
        subject: Bytes,
        headers: Bytes,
        payload: Bytes,
    },
    /// Many messages, as their origin wrote them.
    Batch {
        origin: Origin,
        subject: Bytes,
        data: Bytes,
    },
}

/// Where a stream begins and ends, and what it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ends {
    /// Who reads from here on has missed nothing. It is the next one, where all was removed.
    pub start_seq: u64,
    /// The last one before any message of an open transaction.
    pub stable_seq: u64,
    pub last_seq: u64,
    pub msgs: u64,
    pub bytes: u64,
}

/// Waits for a stream to grow, as far as this node's replica knows.
pub struct Growth(watch::Receiver<Height>);

impl Streams {
    /// Records from the one on that holds `from`, or the first behind it, from this node's replica as it is: at least one, if there
    /// is one, and up to the one that makes it `bytes` in all, or fewer.
    ///
    /// # Errors
    /// [`Error::StreamNotFound`]. [`Error::NotAvailable`]: this node has no whole replica.
    #[crate::boxed]
    pub async fn fetch(
        &self,
        account: &str,
        stream: &str,
        from: u64,
        bytes: u64,
    ) -> Result<Vec<Fetched>, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        for _ in 0..LOOKS {
            let look = |view: &mut View| {
                view.records(placed.id, from, (MOST, bytes.max(1)))
                    .map_err(from_storage)
            };
            let spans: Vec<Span> = lane.look(look).await?;
            if spans.is_empty() {
                return Ok(Vec::new());
            }
            let indexes = spans.iter().map(|span| span.position.index).collect();
            let entries = lane.many_entries(indexes).await?;
            let found = fetched(spans, &entries)?;
            // What was removed between looking and reading is not there when it is looked again.
            if !found.is_empty() {
                return Ok(found);
            }
        }
        // To say that there are none would have the reader pass over them.
        Err(Error::NotAvailable)
    }

    /// Brings what such a [`fetch`](Streams::fetch) will need into the log's cache, unless others read the disk: they would push it out
    /// again.
    pub async fn read_ahead(&self, account: &str, stream: &str, from: u64, bytes: u64) {
        let located = self.locate_whole(account, stream);
        if located.is_ok_and(|(_, lane)| lane.readers.are_idle()) {
            // Who asks for it is told what is wrong.
            let _ = self.fetch(account, stream, from, bytes.min(AHEAD_BYTES)).await;
        }
    }

    /// Decompresses a large batch off the async threads. A node does so for one batch at a time.
    ///
    /// # Errors
    /// The node is stopping or overloaded.
    pub async fn decompress<R: Send + 'static>(
        &self,
        work: impl FnOnce() -> R + Send + 'static,
    ) -> Result<R, Error> {
        self.readers.decompress(work).await
    }

    /// What this node's replica has of a stream.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub fn ends(&self, account: &str, stream: &str) -> Result<Ends, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        let ends = |view: &mut View| {
            let stream = view.stream(placed.id)?;
            Some(Ends {
                start_seq: stream.start_seq(),
                stable_seq: stream.stable_seq(),
                last_seq: stream.last_seq,
                msgs: stream.msgs,
                bytes: stream.bytes,
            })
        };
        lane.machine.with(ends).ok_or(Error::NotAvailable)
    }

    /// The first message that was stored at or after a time; the next one, if there is none.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub async fn seq_at(&self, account: &str, stream: &str, at_ns: u64) -> Result<u64, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        lane.look(|view| view.seq_at_time(placed.id, at_ns).map_err(from_storage))
            .await
    }

    /// Waits for a stream to grow. What is there already has to be looked up after this.
    ///
    /// # Errors
    /// As [`fetch`](Streams::fetch).
    pub fn growth(&self, account: &str, stream: &str) -> Result<Growth, Error> {
        let (placed, lane) = self.locate_whole(account, stream)?;
        lane.heights
            .follow(placed.id)
            .map(Growth)
            .ok_or(Error::NotAvailable)
    }
}

impl Growth {
    /// Returns when the stream has come to this sequence, or comes no further here: it was deleted, or is elsewhere. Cancel safe.
    pub async fn reaches(&mut self, seq: u64) {
        let is_due = |height: &Height| match height {
            Height::At(last_seq) => *last_seq >= seq,
            Height::Ended => true,
        };
        // Where nobody tells any more, nothing comes.
        let _ = self.0.wait_for(is_due).await;
    }
}

/// The records that these entries hold, up to the first that was not read.
fn fetched(spans: Vec<Span>, entries: &[Read]) -> Result<Vec<Fetched>, Error> {
    let mut entries = entries.iter().peekable();
    let mut all = Vec::with_capacity(spans.len());
    for span in spans {
        while entries
            .next_if(|(index, _)| *index != span.position.index)
            .is_some()
        {}
        let Some((_, entry)) = entries.peek() else { break };
        let Some(entry) = entry else { continue };
        let kept = match find(entry, span.position.ordinal as usize).map_err(from_storage)? {
            Found::Message(native) => Kept::Message {
                subject: entry.slice_ref(native.subject),
                headers: entry.slice_ref(native.headers),
                payload: entry.slice_ref(native.payload),
            },
            Found::Batch(batch) => Kept::Batch {
                origin: batch.origin,
                subject: entry.slice_ref(batch.subject),
                data: entry.slice_ref(batch.data),
            },
            Found::Nothing => continue,
        };
        all.push(Fetched {
            first_seq: span.first_seq,
            last_seq: span.last_seq,
            timestamp_ns: span.position.timestamp_ns,
            gone: span.gone,
            kept,
        });
    }
    Ok(all)
}

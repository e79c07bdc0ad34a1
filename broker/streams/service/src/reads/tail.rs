//! Follows a stream in the local replica, without a consumer.

use std::sync::{Arc, Weak};

use tokio::sync::watch;

use super::messages::LOOKUP_ATTEMPTS;
use super::watermarks::HighWatermark;
use crate::command::StreamId;
use crate::error::Error;
use crate::machine::{Position, View};
use crate::matching::Filters;
use crate::meta::MetaMachine;
use crate::replica_manager::replica::{Loaded, OnDamage, Replica};
use crate::types::StoredMessage;
use crate::{Reads, from_storage};

/// Maximum messages per lookup: about one full entry's worth.
const LOOKUP_BATCH: usize = 1024;

/// A cursor that reads a stream and waits for new messages. Any number can follow the same stream independently.
///
/// On the leader, a message is readable when its publisher is acknowledged. Followers learn of a commit with the next entry or
/// after 2 ms, which puts them 3 to 4 ms behind on one host. To read an acknowledged write on a follower at once, call
/// [`catch_up`](crate::Reads::catch_up) first.
pub struct Tail {
    /// Weak, so that a forgotten tail does not keep a retired replica or its store open.
    replica: Weak<Replica>,
    meta: Weak<MetaMachine>,
    stream: StreamId,
    watermark: watch::Receiver<HighWatermark>,
    filters: Arc<Filters>,
    on_damage: OnDamage,
    next_seq: u64,
    /// The stream's last sequence at the last lookup. An open transaction ends only with a later sequence.
    last_seen_seq: u64,
}

impl Reads<'_> {
    /// Starts following the local replica of a stream at `seq`.
    ///
    /// # Errors
    /// [`Error::StreamNotFound`], or [`Error::NotAvailable`] if this node has no complete replica.
    pub fn tail(self, account: &str, stream: &str, seq: u64) -> Result<Tail, Error> {
        let (record, replica) = self.streams.locate_complete(account, stream)?;
        let watermark = replica.watermarks.watch(record.id).ok_or(Error::NotAvailable)?;
        Ok(Tail {
            replica: Arc::downgrade(&replica),
            meta: Arc::downgrade(&self.streams.meta),
            stream: record.id,
            watermark,
            filters: Arc::default(),
            on_damage: OnDamage::Fail,
            next_seq: seq.max(1),
            last_seen_seq: 0,
        })
    }
}

impl Tail {
    /// Restricts the tail to messages that match `filters`.
    #[must_use]
    pub fn matching(self, filters: Arc<Filters>) -> Self {
        Self { filters, ..self }
    }

    /// Sets what reads do at a damaged message. By default they fail.
    #[must_use]
    pub fn on_damage(self, on_damage: OnDamage) -> Self {
        Self { on_damage, ..self }
    }

    /// Whether a message can be read now.
    pub async fn has_next(&mut self) -> Result<bool, Error> {
        let replica = self.replica()?;
        Ok(!self.find(&replica, 1).await?.is_empty())
    }

    /// Waits for a message without loading it. Cancel safe.
    #[crate::boxed]
    pub async fn readable(&mut self) -> Result<(), Error> {
        while !self.has_next().await? {
            self.wait_for_growth().await?;
        }
        Ok(())
    }

    /// Like [`next`](Tail::next), but returns no messages instead of waiting.
    pub async fn try_next(&mut self, limit: usize) -> Result<Vec<StoredMessage>, Error> {
        self.next_or_past(limit, 0).await
    }

    /// Waits for the next messages, and returns between one and `limit` of them, up to about 512 KiB. Removed messages are
    /// skipped. Cancel safe.
    ///
    /// # Errors
    /// - [`Error::NotAvailable`]: the stream moved, the replica was retired, or the node is stopping. Start a new tail at
    ///   [`position`](Tail::position).
    /// - [`Error::StreamNotFound`]: the stream was deleted.
    /// - [`Error::TooManyRequests`]: too many disk reads are queued. The call can be retried.
    pub async fn next(&mut self, limit: usize) -> Result<Vec<StoredMessage>, Error> {
        self.next_or_past(limit, u64::MAX).await
    }

    /// Like [`next`](Tail::next), but returns no messages instead of waiting if the position is past `seq`.
    #[crate::boxed]
    pub(crate) async fn next_or_past(&mut self, limit: usize, seq: u64) -> Result<Vec<StoredMessage>, Error> {
        let mut tries = 0;
        loop {
            let replica = self.replica()?;
            let found = self.find(&replica, limit.clamp(1, LOOKUP_BATCH)).await?;
            if found.is_empty() {
                if self.next_seq > seq {
                    return Ok(Vec::new());
                }
                // Do not keep the replica alive while waiting.
                drop(replica);
                self.wait_for_growth().await?;
                continue;
            }
            let loaded = replica.load_with(&found, self.on_damage).await?;
            let before = self.next_seq;
            let mut messages = Vec::with_capacity(loaded.len());
            for (position, loaded) in found.iter().zip(loaded) {
                match loaded {
                    Loaded::Message(message) => messages.push(message),
                    Loaded::Unreadable => {}
                    Loaded::Deleted => break,
                }
                self.next_seq = position.seq + 1;
            }
            if !messages.is_empty() {
                return Ok(messages);
            }
            if self.next_seq > before {
                continue;
            }
            // Either the message was removed since the lookup, which the next one will see, or a snapshot is replacing the log.
            tries += 1;
            if tries == LOOKUP_ATTEMPTS {
                return Err(Error::NotAvailable);
            }
        }
    }

    /// Returns the next sequence to read. Every earlier message has been returned or skipped.
    pub fn position(&self) -> u64 {
        self.next_seq
    }

    /// Returns the replica's last applied sequence, or the last one read if the replica is gone.
    pub fn last_seq(&self) -> u64 {
        let last_seq = |live: Arc<Replica>| {
            let state = |view: &mut View| view.stream(self.stream).map(|stream| stream.last_seq);
            live.machine.with(state)
        };
        let replica = self.replica.upgrade();
        replica.and_then(last_seq).unwrap_or(self.next_seq - 1)
    }

    fn replica(&self) -> Result<Arc<Replica>, Error> {
        let is_here = *self.watermark.borrow() != HighWatermark::Ended;
        let replica = self.replica.upgrade().filter(|_| is_here);
        replica.ok_or_else(|| self.end_error())
    }

    /// Looks up the positions of the next messages. The result is empty at the end of the stream.
    async fn find(&mut self, replica: &Replica, limit: usize) -> Result<Vec<Position>, Error> {
        let stream = self.stream;
        let from = self.next_seq;
        let filters = &*self.filters;
        let query = |view: &mut View| {
            let Some(last_seq) = view.stream(stream).map(|stream| stream.last_seq) else {
                return Ok(None);
            };
            let mut found = Vec::new();
            view.next_matches(stream, filters, from, limit, &mut found)
                .map_err(from_storage)?;
            let stable_seq = view.stable_seq(stream);
            found.retain(|position| position.seq <= stable_seq);
            Ok(Some((found, stable_seq, last_seq)))
        };
        let (found, stable_seq, last_seq) = replica.lookup(query).await?.ok_or_else(|| self.end_error())?;
        self.last_seen_seq = last_seq;
        if found.is_empty() {
            self.next_seq = from.max(stable_seq + 1);
        }
        Ok(found)
    }

    /// Waits until there may be a message to read.
    async fn wait_for_growth(&mut self) -> Result<(), Error> {
        let next_seq = self.next_seq.max(self.last_seen_seq + 1);
        let is_due = |watermark: &HighWatermark| match watermark {
            HighWatermark::At(last_seq) => *last_seq >= next_seq,
            HighWatermark::Ended => true,
        };
        let grown = self.watermark.wait_for(is_due).await.map(|watermark| *watermark);
        match grown {
            Ok(HighWatermark::At(_)) => Ok(()),
            Ok(HighWatermark::Ended) | Err(_) => Err(self.end_error()),
        }
    }

    /// Distinguishes deletion from a move or shutdown. A stream's metadata record is deleted before its data.
    fn end_error(&self) -> Error {
        let is_deleted = |meta: Arc<MetaMachine>| meta.with(|catalog| catalog.get(self.stream).is_none());
        if self.meta.upgrade().is_some_and(is_deleted) {
            Error::StreamNotFound
        } else {
            Error::NotAvailable
        }
    }
}

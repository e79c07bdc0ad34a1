//! Message and consumer counts of a queue, purging, and lookups of its settings.

use std::collections::HashSet;

use bytes::Bytes;
use mainstem_core::auth::Principal;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::error::Error;
use mainstem_streams::{ConsumerInfo, InfoOptions, PurgeOptions, StreamRef, TrustedClock};

use crate::cleanup::clock_us;
use crate::commands::QueueCommand;
use crate::inboxes::is_consumer_inbox;
use crate::lifetime::Lifetime;
use crate::queues::{CONSUMER, QueueError, Queues};
use crate::{names, permissions, policies};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages that are waiting for delivery.
    pub ready: u64,
    /// Consumers with a pending request or unacknowledged messages.
    pub readers: u64,
    /// Messages that are delivered but not acknowledged.
    pub unacked: u64,
    /// Messages still in the queue that were delivered more than once.
    pub redelivered: u64,
    /// The leader's clock when it responded, in Unix microseconds; 0 if unknown.
    pub clock_us: u64,
    /// The leader's node ID; 0 if unknown.
    pub leader: u64,
}

impl Counts {
    pub fn from_consumer_info(info: &ConsumerInfo, clock: &TrustedClock) -> Self {
        let readers: HashSet<&Bytes> = info
            .readers
            .iter()
            .filter(|inbox| is_consumer_inbox(inbox))
            .collect();
        Self {
            ready: info.num_pending + info.num_returned as u64,
            readers: readers.len() as u64,
            unacked: info.num_ack_pending.saturating_sub(info.num_returned) as u64,
            redelivered: info.num_redelivered as u64,
            clock_us: clock_us(clock),
            leader: 0,
        }
    }

    pub fn add(&mut self, other: Self) {
        self.ready += other.ready;
        self.readers += other.readers;
        self.unacked += other.unacked;
        self.redelivered += other.redelivered;
    }

    fn encode(self) -> Bytes {
        let mut out = Vec::new();
        out.put_varint(self.ready);
        out.put_varint(self.readers);
        out.put_varint(self.unacked);
        out.put_varint(self.redelivered);
        out.put_varint(self.clock_us);
        out.put_varint(self.leader);
        out.into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Truncated> {
        let mut reader = Reader::new(bytes);
        Ok(Self {
            ready: reader.varint()?,
            readers: reader.varint()?,
            unacked: reader.varint()?,
            redelivered: reader.varint()?,
            clock_us: reader.varint()?,
            leader: reader.varint()?,
        })
    }
}

impl Queues {
    /// Requests the counts from the queue's leader.
    ///
    /// # Errors
    /// The queue was deleted or has no leader.
    pub async fn counts(&self, stream: &StreamRef) -> Result<Counts, Error> {
        let response = self.call(stream, QueueCommand::Count).await?;
        Counts::decode(&response).map_err(|_| Error::NotAvailable)
    }

    /// Returns the counts of a queue that this node leads, without activating its consumer.
    ///
    /// # Errors
    /// The queue was deleted, or another node leads it.
    pub async fn local_counts(&self, stream: &StreamRef) -> Result<Counts, Error> {
        let account = stream.account();
        let name = stream.name();
        let streams = self.streams()?;
        let consumers = streams.consumers().local_list(account, name, 0, 1).await?;
        let consumer = consumers.items.first();
        Ok(consumer.map_or_else(Counts::default, |info| {
            Counts::from_consumer_info(info, streams.clock())
        }))
    }

    /// Removes all ready and delayed messages and returns their number.
    ///
    /// # Errors
    /// As [`Queues::counts`].
    pub async fn purge(&self, principal: &Principal, stream: &StreamRef) -> Result<u64, QueueError> {
        permissions::read_queue(principal, &names::name_of(stream))?;
        let response = self.call(stream, QueueCommand::Purge).await?;
        let before = Counts::decode(&response).map_err(|_| Error::NotAvailable)?;
        Ok(before.ready)
    }

    /// The queue's lifetime, from this node's metadata.
    pub fn lifetime_of(&self, stream: &StreamRef) -> Lifetime {
        let streams = self.streams().ok();
        let metadata = streams.and_then(|streams| streams.metadata(stream.account(), stream.name()));
        metadata.map_or_else(Lifetime::default, |metadata| Lifetime::from_metadata(&metadata))
    }

    /// The name of the queue's policy, from this node's metadata.
    pub fn policy_of(&self, stream: &StreamRef) -> Option<Box<str>> {
        let metadata = self.streams().ok()?.metadata(stream.account(), stream.name())?;
        policies::applied_policy_name(&metadata)
    }

    pub(crate) async fn count_on_leader(&self, account: &str, stream: &str) -> Result<Bytes, Error> {
        let streams = self.streams()?;
        if self.is_stream_queue_by_name(account, stream) {
            let info = streams
                .stream_info(account, stream, &InfoOptions::default())
                .await?;
            let counts = Counts {
                ready: info.state.msgs,
                clock_us: clock_us(streams.clock()),
                ..Counts::default()
            };
            return Ok(counts.encode());
        }
        let info = streams.consumers().info(account, stream, CONSUMER).await?;
        let counts = Counts {
            leader: streams.cluster().node_id(),
            ..Counts::from_consumer_info(&info, streams.clock())
        };
        Ok(counts.encode())
    }

    pub(crate) async fn purge_on_leader(&self, account: &str, stream: &str) -> Result<Bytes, Error> {
        let streams = self.streams()?;
        let info = streams.consumers().info(account, stream, CONSUMER).await?;
        let mut counts = Counts::from_consumer_info(&info, streams.clock());
        counts.ready += info.num_delayed as u64;
        // With no readers and nothing unacknowledged, the whole stream can be purged at once.
        if info.readers.is_empty() && info.num_ack_pending == info.num_returned + info.num_delayed {
            streams.purge(account, stream, PurgeOptions::default()).await?;
        } else {
            streams
                .consumers()
                .purge_ready(account, stream, CONSUMER, counts.ready)
                .await?;
        }
        Ok(counts.encode())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_round_trip() {
        let counts = Counts {
            ready: 300,
            readers: 2,
            unacked: 7,
            redelivered: 1,
            clock_us: 9,
            leader: 3,
        };
        assert_eq!(Counts::decode(&counts.encode()), Ok(counts));
        assert!(Counts::decode(&counts.encode()[..3]).is_err());
        assert!(Counts::decode(b"").is_err());
    }
}

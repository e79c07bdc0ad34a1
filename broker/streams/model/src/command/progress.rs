//! How far a consumer has come.

use mainstem_record::{Reader, Writer};

use super::{ConsumerId, InvalidCommand, PROGRESS, StreamId, begin};

/// A sequence of a consumer, and the stream's sequence of the message that had it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeqPair {
    pub consumer: u64,
    pub stream: u64,
}

/// A message that was delivered and is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    pub stream_seq: u64,
    /// Of its first delivery.
    pub consumer_seq: u64,
    /// When it was delivered last, nanoseconds since the Unix epoch.
    pub delivered_ns: u64,
    /// How often it was delivered.
    pub count: u32,
}

/// How far a consumer has come since the last time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub stream: StreamId,
    pub consumer: ConsumerId,
    /// The last delivery.
    pub delivered: SeqPair,
    /// Messages up to here may have been delivered when the leader is gone.
    pub reserved: u64,
    /// Delivered for the first time, or again.
    pub pending: Vec<Pending>,
    /// Acknowledged, or terminated by the client: first and last stream sequence of each range. Messages that were not
    /// delivered to the consumer may be in them, if they do not match its filters.
    pub done: Vec<(u64, u64)>,
    /// Delivered as often as allowed without being acknowledged, or no longer there.
    pub given_up: Vec<u64>,
}

impl Progress {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        begin(out, PROGRESS, self.stream);
        out.put_varint(self.consumer.0);
        out.put_varint(self.delivered.consumer);
        out.put_varint(self.delivered.stream);
        out.put_varint(self.reserved);
        out.put_varint(self.pending.len() as u64);
        for pending in &self.pending {
            pending.encode(out);
        }
        out.put_varint(self.done.len() as u64);
        for (first, last) in &self.done {
            out.put_varint(*first);
            out.put_varint(last.saturating_sub(*first));
        }
        out.put_varint(self.given_up.len() as u64);
        for seq in &self.given_up {
            out.put_varint(*seq);
        }
    }

    pub(super) fn decode(stream: StreamId, reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            stream,
            consumer: ConsumerId(reader.varint()?),
            delivered: SeqPair {
                consumer: reader.varint()?,
                stream: reader.varint()?,
            },
            reserved: reader.varint()?,
            pending: {
                let count = reader.varint()?;
                (0..count)
                    .map(|_| Pending::decode(reader))
                    .collect::<Result<_, _>>()?
            },
            done: {
                let count = reader.varint()?;
                (0..count)
                    .map(|_| {
                        let first = reader.varint()?;
                        Ok((first, first.saturating_add(reader.varint()?)))
                    })
                    .collect::<Result<_, InvalidCommand>>()?
            },
            given_up: {
                let count = reader.varint()?;
                (0..count).map(|_| reader.varint()).collect::<Result<_, _>>()?
            },
        })
    }
}

impl Pending {
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_varint(self.stream_seq);
        out.put_varint(self.consumer_seq);
        out.put_varint(self.delivered_ns);
        out.put_varint(u64::from(self.count));
    }

    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            stream_seq: reader.varint()?,
            consumer_seq: reader.varint()?,
            delivered_ns: reader.varint()?,
            count: u32::try_from(reader.varint()?).map_err(|_| InvalidCommand::Value)?,
        })
    }
}

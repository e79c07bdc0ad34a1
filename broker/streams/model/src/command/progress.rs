//! The command that commits a consumer's deliveries and acknowledgements.

use std::sync::Arc;

use mainstem_record::{Reader, Writer};

use super::{ConsumerId, InvalidCommand, PROGRESS, StreamId, put_header};

/// The consumer sequence of a delivery, and the stream sequence of its message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeqPair {
    pub consumer: u64,
    pub stream: u64,
}

/// A message that was delivered and is not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    pub stream_seq: u64,
    /// Consumer sequence of the first delivery.
    pub consumer_seq: u64,
    /// Time of the last delivery, in nanoseconds since the Unix epoch.
    pub delivered_ns: u64,
    pub delivery_count: u32,
    /// Set if a queue's reader has released or annotated the message (format 7).
    pub annotations: Option<Arc<[u8]>>,
}

/// Set in the encoded delivery count of a [`Pending`] that continues with annotations.
const HAS_ANNOTATIONS: u64 = 1 << 32;

/// Changes to a consumer's delivery state since its previous `Progress` command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub stream: StreamId,
    pub consumer: ConsumerId,
    /// The last delivery.
    pub delivered: SeqPair,
    /// Delivery reservation: a new leader must assume that messages up to this stream sequence were delivered.
    pub reserved: u64,
    /// Messages that were delivered or redelivered.
    pub pending: Vec<Pending>,
    /// Inclusive ranges of stream sequences that were acknowledged, terminated or deleted. A range may span messages that do not
    /// match the consumer's filters and were never delivered.
    pub acked: Vec<(u64, u64)>,
    /// Messages that reached the delivery limit unacknowledged, or could not be found.
    pub abandoned: Vec<u64>,
}

impl Progress {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_header(out, PROGRESS, self.stream);
        out.put_varint(self.consumer.0);
        out.put_varint(self.delivered.consumer);
        out.put_varint(self.delivered.stream);
        out.put_varint(self.reserved);
        out.put_varint(self.pending.len() as u64);
        for pending in &self.pending {
            pending.encode(out);
        }
        out.put_varint(self.acked.len() as u64);
        for (first, last) in &self.acked {
            out.put_varint(*first);
            out.put_varint(last.saturating_sub(*first));
        }
        out.put_varint(self.abandoned.len() as u64);
        for seq in &self.abandoned {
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
            acked: {
                let count = reader.varint()?;
                (0..count)
                    .map(|_| {
                        let first = reader.varint()?;
                        Ok((first, first.saturating_add(reader.varint()?)))
                    })
                    .collect::<Result<_, InvalidCommand>>()?
            },
            abandoned: {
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
        let count = u64::from(self.delivery_count);
        match &self.annotations {
            None => out.put_varint(count),
            Some(annotations) => {
                out.put_varint(count | HAS_ANNOTATIONS);
                out.put_bytes(annotations);
            }
        }
    }

    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        let stream_seq = reader.varint()?;
        let consumer_seq = reader.varint()?;
        let delivered_ns = reader.varint()?;
        let count = reader.varint()?;
        let mut annotations = None;
        if count & HAS_ANNOTATIONS != 0 {
            annotations = Some(reader.bytes()?.into());
        }
        Ok(Self {
            stream_seq,
            consumer_seq,
            delivered_ns,
            delivery_count: u32::try_from(count & !HAS_ANNOTATIONS).map_err(|_| InvalidCommand::Value)?,
            annotations,
        })
    }
}

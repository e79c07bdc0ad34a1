//! Commands of idempotent and transactional producers (writers).

use mainstem_record::{Reader, Writer as _};

use super::{InvalidCommand, Publish, Storable, StreamId, put_header};
use crate::config::SubjectTransform;

/// A producer's identity. A higher epoch fences all lower ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writer {
    pub id: u64,
    pub epoch: u16,
}

/// A record's producer sequence in one stream, used to detect retries and gaps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSequence {
    pub writer: Writer,
    /// Producer sequence of the record's first message. Sequences have 31 bits and start at 0 in each epoch.
    pub first: u32,
    /// Whether the record belongs to the writer's open transaction.
    pub is_transactional: bool,
}

/// A publish with producer metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// Producer timestamp of the record's newest message, in milliseconds since the Unix epoch.
    pub produced_ms: i64,
    pub numbering: Option<ProducerSequence>,
    /// The Kafka leader epoch. Present from format version 5 on; 0 if the epoch is unknown.
    pub leader_epoch: Option<u32>,
    /// With a `numbering`, the message ID is checked only if the writer is still unknown, and is not recorded: IDs deduplicated
    /// numbered records before format 2. Without one, the publish has an ID only from format 5 on, and is deduplicated as usual.
    pub publish: Publish<'a>,
}

/// A transaction marker: begins, commits or aborts a writer's transaction in one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub writer: Writer,
    /// The writer's transaction counter, starting at 1. Keeps a late or duplicate marker from affecting another transaction.
    pub number: u64,
    pub kind: MarkerKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MarkerKind {
    Begin = 0,
    Commit = 1,
    /// Removes the transaction's messages.
    Abort = 2,
}

const UNNUMBERED: u8 = 0;
const NUMBERED: u8 = 1;
const TRANSACTIONAL: u8 = 2;
/// Tag for a leader epoch. The epoch follows, and then the kind of numbering.
const LEADER_EPOCH: u8 = 3;

impl Writer {
    fn encode(self, out: &mut Vec<u8>) {
        out.put_u64(self.id);
        out.put_varint(self.epoch.into());
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            id: reader.u64()?,
            epoch: reader.varint()?.try_into().map_err(|_| InvalidCommand::Value)?,
        })
    }
}

impl Storable for Write<'_> {
    fn encode_transformed(&self, stream: StreamId, transform: &SubjectTransform, out: &mut Vec<u8>) {
        self.publish.with_transformed_subject(transform, |publish| {
            Write { publish, ..*self }.encode_for(stream, out);
        });
    }

    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>) {
        put_header(out, super::WRITE, stream);
        out.put_signed(self.produced_ms);
        if let Some(epoch) = self.leader_epoch {
            out.put_u8(LEADER_EPOCH);
            out.put_u32(epoch);
        }
        match self.numbering {
            None => out.put_u8(UNNUMBERED),
            Some(numbering) => {
                out.put_u8(if numbering.is_transactional {
                    TRANSACTIONAL
                } else {
                    NUMBERED
                });
                numbering.writer.encode(out);
                out.put_u32(numbering.first);
            }
        }
        self.publish.encode_body(out);
    }
}

impl<'a> Write<'a> {
    /// Decodes the command's body, which follows the kind byte.
    pub(super) fn decode(body: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        let produced_ms = reader.signed()?;
        let (leader_epoch, kind) = match reader.u8()? {
            LEADER_EPOCH => (Some(reader.u32()?), reader.u8()?),
            kind => (None, kind),
        };
        let numbering = match kind {
            UNNUMBERED => None,
            NUMBERED | TRANSACTIONAL => Some(ProducerSequence {
                writer: Writer::decode(&mut reader)?,
                first: reader.u32()?,
                is_transactional: kind == TRANSACTIONAL,
            }),
            _ => return Err(InvalidCommand::Value),
        };
        let publish = Publish::decode_body(reader)?;
        Ok((
            stream,
            Self {
                produced_ms,
                numbering,
                leader_epoch,
                publish,
            },
        ))
    }
}

impl Marker {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        self.writer.encode(out);
        out.put_varint(self.number);
        out.put_u8(self.kind as u8);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        let kinds = [MarkerKind::Begin, MarkerKind::Commit, MarkerKind::Abort];
        Ok(Self {
            writer: Writer::decode(reader)?,
            number: reader.varint()?,
            kind: *kinds
                .get(usize::from(reader.u8()?))
                .ok_or(InvalidCommand::Value)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::{Batch, Record};
    use proptest::prelude::*;

    use super::*;
    use crate::command::{Command, Conditions, Decoded, publish_target};

    proptest! {
        #[test]
        fn round_trip(produced_ms: i64, id: u64, epoch: u16, numbered: Option<(u32, bool)>, number: u64, data: Vec<u8>) {
            let stream = StreamId(number);
            let writer = Writer { id, epoch };
            let write = Write {
                leader_epoch: u32::try_from(produced_ms >> 32).ok(),
                produced_ms,
                numbering: numbered.map(|(first, is_transactional)| ProducerSequence { writer, first, is_transactional }),
                publish: Publish {
                    conditions: Conditions { msg_id: &data, ..Conditions::default() },
                    record: Record::Batch(Batch { data: &data, ..Batch::default() }),
                },
            };
            let mut bytes = Vec::new();
            write.encode_for(stream, &mut bytes);
            prop_assert_eq!(Decoded::decode(&bytes), Ok(Decoded::Write(stream, Box::new(write))));
            prop_assert_eq!(publish_target(&bytes), Some(stream));
            let mark = |kind| Command::TransactionMarker { stream, marker: Marker { writer, number, kind } };
            let compact = Command::Compact { stream, ranges: vec![(id, number)], note: data.clone().into() };
            for command in [mark(MarkerKind::Begin), mark(MarkerKind::Commit), mark(MarkerKind::Abort), compact] {
                let mut bytes = Vec::new();
                command.encode(&mut bytes);
                prop_assert_eq!(Command::decode(&bytes), Ok(command));
            }
        }
    }
}

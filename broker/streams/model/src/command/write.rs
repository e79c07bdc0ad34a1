//! Messages whose writers number them, or make them part of a transaction. Level 2.

use mainstem_record::{Reader, Writer as _};

use super::{InvalidCommand, Publish, Storable, StreamId, begin};
use crate::config::SubjectTransform;

/// Who writes. One of a higher epoch shuts out those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writer {
    pub id: u64,
    pub epoch: u16,
}

/// The place of a record among all that its writer sends to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbering {
    pub writer: Writer,
    /// The number of its first message. Numbers have 31 bits, and begin with 0 in each epoch.
    pub first: u32,
    /// It belongs to the transaction that the writer has open.
    pub is_transactional: bool,
}

/// A publish with what its writer says of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// When the newest of its messages was made by the writer's clock, milliseconds since the Unix epoch.
    pub made_ms: i64,
    pub numbering: Option<Numbering>,
    /// Present from format 5 on; 0 if the epoch is unknown.
    pub leader_epoch: Option<u32>,
    /// Its id is looked for only where the writer is not known yet, and is not noted: before level 2, ids told numbered records apart.
    /// Without a numbering it has an ID only from format 5 on, and is deduplicated like any publish.
    pub publish: Publish<'a>,
}

/// What a stream is told of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    pub writer: Writer,
    /// Grows with each transaction of the writer, from 1: a marker that comes late or twice does nothing to another one.
    pub number: u64,
    pub kind: MarkerKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum MarkerKind {
    Begin = 0,
    Commit = 1,
    /// Its messages are removed.
    Abort = 2,
}

const UNNUMBERED: u8 = 0;
const NUMBERED: u8 = 1;
const TRANSACTIONAL: u8 = 2;
/// Precedes the kind of numbering, followed by the epoch.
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
        self.publish.transformed(transform, |publish| {
            Write { publish, ..*self }.encode_for(stream, out);
        });
    }

    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>) {
        begin(out, super::WRITE, stream);
        out.put_signed(self.made_ms);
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
    /// Reads the command's body, behind its kind.
    pub(super) fn decode(body: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        let made_ms = reader.signed()?;
        let (leader_epoch, kind) = match reader.u8()? {
            LEADER_EPOCH => (Some(reader.u32()?), reader.u8()?),
            kind => (None, kind),
        };
        let numbering = match kind {
            UNNUMBERED => None,
            NUMBERED | TRANSACTIONAL => Some(Numbering {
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
                made_ms,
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
    use crate::command::{Command, Conditions, Decoded, published_to};

    proptest! {
        #[test]
        fn round_trip(made_ms: i64, id: u64, epoch: u16, numbered: Option<(u32, bool)>, number: u64, data: Vec<u8>) {
            let (stream, writer) = (StreamId(number), Writer { id, epoch });
            let write = Write {
                leader_epoch: u32::try_from(made_ms >> 32).ok(),
                made_ms,
                numbering: numbered.map(|(first, is_transactional)| Numbering { writer, first, is_transactional }),
                publish: Publish {
                    conditions: Conditions { msg_id: &data, ..Conditions::default() },
                    record: Record::Batch(Batch { data: &data, ..Batch::default() }),
                },
            };
            let mut bytes = Vec::new();
            write.encode_for(stream, &mut bytes);
            prop_assert_eq!(Decoded::decode(&bytes), Ok(Decoded::Write(stream, Box::new(write))));
            prop_assert_eq!(published_to(&bytes), Some(stream));
            let mark = |kind| Command::Mark { stream, marker: Marker { writer, number, kind } };
            let compact = Command::Compact { stream, ranges: vec![(id, number)], note: data.clone().into() };
            for command in [mark(MarkerKind::Begin), mark(MarkerKind::Commit), mark(MarkerKind::Abort), compact] {
                let mut bytes = Vec::new();
                command.encode(&mut bytes);
                prop_assert_eq!(Command::decode(&bytes), Ok(command));
            }
        }
    }
}

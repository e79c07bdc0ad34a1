//! The row with a writer's deduplication and transaction state, keyed by stream and writer ID. Format 2.

use mainstem_record::Writer;

use super::ledger::list;
use super::{InvalidRow, Kind, number_at_end, of_stream, read_value, value, with_number};
use crate::command::StreamId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriterRow {
    pub(crate) epoch: u16,
    /// Number of the writer's last committed or aborted transaction.
    pub(crate) ended: u64,
    /// Time of the writer's last activity, in nanoseconds since the Unix epoch.
    pub(crate) heard_ns: u64,
    /// The writer's last records in this epoch, oldest first.
    pub(crate) written: Vec<Written>,
}

/// A stored record's first producer sequence, message count and last stream sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) first: u32,
    pub(crate) count: u32,
    pub(crate) last_seq: u64,
}

pub(crate) fn key(group: u32, stream: StreamId, writer: u64) -> Vec<u8> {
    with_number(of_stream(group, Kind::Writer, stream), writer)
}

pub(crate) fn writer_of(key: &[u8]) -> u64 {
    number_at_end(key).unwrap_or_default()
}

impl WriterRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = value();
        out.put_varint(self.epoch.into());
        out.put_varint(self.ended);
        out.put_varint(self.heard_ns);
        out.put_varint(self.written.len() as u64);
        for written in &self.written {
            out.put_u32(written.first);
            out.put_u32(written.count);
            out.put_varint(written.last_seq);
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let reader = &mut read_value(value)?;
        Ok(Self {
            epoch: reader.varint()?.try_into().map_err(|_| InvalidRow::Value)?,
            ended: reader.varint()?,
            heard_ns: reader.varint()?,
            written: list(reader, |reader| {
                Ok(Written {
                    first: reader.u32()?,
                    count: reader.u32()?,
                    last_seq: reader.varint()?,
                })
            })?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(epoch: u16, ended: u64, heard_ns: u64, written: Vec<(u32, u32, u64)>) {
            let written = written.into_iter().map(|(first, count, last_seq)| Written { first, count, last_seq });
            let row = WriterRow { epoch, ended, heard_ns, written: written.collect() };
            prop_assert_eq!(WriterRow::decode(&row.encode()), Ok(row));
            prop_assert_eq!(writer_of(&key(7, StreamId(heard_ns), ended)), ended);
        }
    }
}

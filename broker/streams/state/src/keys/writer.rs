//! The row with a writer's deduplication and transaction state, keyed by stream and writer ID. Format 2.

use mainstem_record::Writer;

use super::transaction_state::read_list;
use super::{InvalidRow, Kind, new_value, number_at_end, read_value, stream_prefix, with_number};
use crate::command::StreamId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WriterRow {
    pub(crate) epoch: u16,
    /// Number of the writer's last committed or aborted transaction.
    pub(crate) last_ended_txn: u64,
    /// Time of the writer's last activity, in nanoseconds since the Unix epoch.
    pub(crate) last_active_ns: u64,
    /// The writer's last records in this epoch, oldest first.
    pub(crate) recent_records: Vec<RecentRecord>,
}

/// A stored record's first producer sequence, message count and last stream sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecentRecord {
    pub(crate) first: u32,
    pub(crate) count: u32,
    pub(crate) last_seq: u64,
}

pub(crate) fn key(group: u32, stream: StreamId, writer: u64) -> Vec<u8> {
    with_number(stream_prefix(group, Kind::Writer, stream), writer)
}

pub(crate) fn writer_of(key: &[u8]) -> u64 {
    number_at_end(key).unwrap_or_default()
}

impl WriterRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.epoch.into());
        out.put_varint(self.last_ended_txn);
        out.put_varint(self.last_active_ns);
        out.put_varint(self.recent_records.len() as u64);
        for record in &self.recent_records {
            out.put_u32(record.first);
            out.put_u32(record.count);
            out.put_varint(record.last_seq);
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let reader = &mut read_value(value)?;
        Ok(Self {
            epoch: reader.varint()?.try_into().map_err(|_| InvalidRow::Value)?,
            last_ended_txn: reader.varint()?,
            last_active_ns: reader.varint()?,
            recent_records: read_list(reader, |reader| {
                Ok(RecentRecord {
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
            let written = written.into_iter().map(|(first, count, last_seq)| RecentRecord { first, count, last_seq });
            let row = WriterRow { epoch, last_ended_txn: ended, last_active_ns: heard_ns, recent_records: written.collect() };
            prop_assert_eq!(WriterRow::decode(&row.encode()), Ok(row));
            prop_assert_eq!(writer_of(&key(7, StreamId(heard_ns), ended)), ended);
        }
    }
}

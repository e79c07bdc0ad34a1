//! Records that wait to be republished, by stream and last sequence. Sequence 0 holds the totals. Format 5.

use mainstem_record::{Record, Writer as _};

use super::{InvalidRow, Kind, new_value, number_at_end, read_value, stream_prefix, with_number};
use crate::command::StreamId;

pub fn key(group: u32, stream: StreamId, seq: u64) -> Vec<u8> {
    with_number(stream_prefix(group, Kind::Outbox, stream), seq)
}

pub(crate) fn seq_of(key: &[u8]) -> u64 {
    number_at_end(key).unwrap_or_default()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutboxTotals {
    /// Everything up to this sequence has been republished. Scans start here, to avoid tombstones.
    pub floor: u64,
    pub bytes: u64,
}

impl OutboxTotals {
    pub fn encode(self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.floor);
        out.put_varint(self.bytes);
        out
    }

    pub fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        Ok(Self {
            floor: reader.varint()?,
            bytes: reader.varint()?,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutboxRow<'a> {
    pub timestamp_ns: u64,
    /// The sequence of the previous message on the record's subject, or 0.
    pub previous_seq: u64,
    pub headers_only: bool,
    pub destination: &'a [u8],
    pub record: Record<'a>,
}

impl<'a> OutboxRow<'a> {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.timestamp_ns);
        out.put_varint(self.previous_seq);
        out.put_u8(self.headers_only.into());
        out.put_bytes(self.destination);
        self.record.encode(&mut out);
        out
    }

    pub fn decode(value: &'a [u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        Ok(Self {
            timestamp_ns: reader.varint()?,
            previous_seq: reader.varint()?,
            headers_only: reader.u8()? != 0,
            destination: reader.bytes()?,
            record: Record::decode(reader.rest()).map_err(|_| InvalidRow::Value)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use mainstem_record::Native;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn rows_round_trip(one: u64, other: u64, headers_only: bool, payload: Vec<u8>) {
            let record = Record::Native(Native { subject: b"a", payload: &payload, ..Native::default() });
            let row = OutboxRow { timestamp_ns: one, previous_seq: other, headers_only, destination: b"b", record };
            let encoded = row.encode();
            let totals = OutboxTotals { floor: one, bytes: other };
            prop_assert_eq!(OutboxRow::decode(&encoded), Ok(row));
            prop_assert_eq!(OutboxTotals::decode(&totals.encode()), Ok(totals));
        }
    }
}

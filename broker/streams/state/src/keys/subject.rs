//! The row of one subject in a stream: its message count, first and last message, and newest postings.

use mainstem_record::Writer;

use super::posting::{self, Posting};
use super::{InvalidRow, Kind, STREAM_PREFIX_BYTES, new_value, read_value, stream_prefix};
use crate::command::StreamId;
use crate::machine::Position;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SubjectRow {
    pub(crate) count: u64,
    pub(crate) first: u64,
    pub(crate) last: Position,
    /// Number of posting blocks that precede `tail`.
    pub(crate) blocks: u64,
    pub(crate) tail: Vec<Posting>,
}

pub(crate) fn key(group: u32, stream: StreamId, subject: &[u8]) -> Vec<u8> {
    let mut key = stream_prefix(group, Kind::Subject, stream);
    key.extend_from_slice(subject);
    key
}

/// Extracts the subject from a key.
pub(crate) fn subject_of(key: &[u8]) -> &[u8] {
    key.get(STREAM_PREFIX_BYTES..).unwrap_or_default()
}

impl SubjectRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.count);
        out.put_varint(self.first);
        let last = &self.last;
        out.put_varint(last.seq);
        out.put_varint(last.index);
        out.put_varint(u64::from(last.ordinal));
        out.put_varint(u64::from(last.part));
        out.put_varint(u64::from(last.size));
        out.put_varint(last.timestamp_ns);
        out.put_varint(self.blocks);
        posting::encode_into(&mut out, &self.tail);
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        let narrow = |value: u64| u32::try_from(value).map_err(|_| InvalidRow::Value);
        Ok(Self {
            count: reader.varint()?,
            first: reader.varint()?,
            last: Position {
                seq: reader.varint()?,
                index: reader.varint()?,
                ordinal: narrow(reader.varint()?)?,
                part: narrow(reader.varint()?)?,
                size: narrow(reader.varint()?)?,
                timestamp_ns: reader.varint()?,
            },
            blocks: reader.varint()?,
            tail: posting::decode_from(&mut reader)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(
            group: u32, stream: u64, subject: Vec<u8>, count: u64, first: u64, last: (u64, u64, u32, u32, u32, u64),
            blocks: u64, tail in posting::tests::postings(),
        ) {
            let (seq, index, ordinal, part, size, timestamp_ns) = last;
            let last = Position { seq, index, ordinal, part, size, timestamp_ns };
            let row = SubjectRow { count, first, last, blocks, tail };
            prop_assert_eq!(SubjectRow::decode(&row.encode()), Ok(row));
            let key = key(group, StreamId(stream), &subject);
            prop_assert_eq!(subject_of(&key), &subject[..]);
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = SubjectRow::decode(&bytes);
        }
    }
}

//! Deduplication rows, keyed by stream, time bucket and message ID.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, STREAM_PREFIX_BYTES, new_value, read_value, stream_prefix, with_number};
use crate::command::StreamId;

/// Sequence and timestamp of the message that was stored with an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MsgIdRow {
    pub(crate) seq: u64,
    pub(crate) timestamp_ns: u64,
}

/// Key prefix of the IDs in one time bucket.
pub(crate) fn bucket_prefix(group: u32, stream: StreamId, bucket: u64) -> Vec<u8> {
    with_number(stream_prefix(group, Kind::MsgId, stream), bucket)
}

pub(crate) fn key(group: u32, stream: StreamId, bucket: u64, id: &[u8]) -> Vec<u8> {
    let mut key = bucket_prefix(group, stream, bucket);
    key.extend_from_slice(id);
    key
}

/// Extracts the bucket and message ID from a key.
pub(crate) fn bucket_and_id(key: &[u8]) -> Option<(u64, &[u8])> {
    let (bucket, id) = key.get(STREAM_PREFIX_BYTES..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*bucket), id))
}

impl MsgIdRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.seq);
        out.put_varint(self.timestamp_ns);
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        Ok(Self {
            seq: reader.varint()?,
            timestamp_ns: reader.varint()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(seq: u64, timestamp_ns: u64) {
            let seen = MsgIdRow { seq, timestamp_ns };
            prop_assert_eq!(MsgIdRow::decode(&seen.encode()), Ok(seen));
        }

        #[test]
        fn key_round_trips(group: u32, stream: u64, bucket: u64, id: Vec<u8>) {
            let key = key(group, StreamId(stream), bucket, &id);
            prop_assert_eq!(bucket_and_id(&key), Some((bucket, &id[..])));
        }
    }
}

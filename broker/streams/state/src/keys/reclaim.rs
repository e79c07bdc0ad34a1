//! The messages of a purged or deleted stream whose log space is not released yet: the sequences from the row's value up to the
//! key's end sequence. The row belongs to the group, so it outlives the stream and does not move with it. Format 6.

use super::{Kind, number_at_end, stream_prefix, with_number};
pub(crate) use super::{decode_number as decode, encode_number as encode};
use crate::command::StreamId;

pub(crate) fn key(group: u32, stream: StreamId, end_seq: u64) -> Vec<u8> {
    with_number(stream_prefix(group, Kind::Reclaim, stream), end_seq)
}

pub(crate) fn end_of(key: &[u8]) -> u64 {
    number_at_end(key).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::keys::stream_in;

    proptest! {
        #[test]
        fn round_trips(stream: u64, from_seq: u64, end_seq: u64) {
            let key = key(1, StreamId(stream), end_seq);
            prop_assert_eq!((stream_in(&key), end_of(&key)), (Some(StreamId(stream)), end_seq));
            prop_assert_eq!(decode(&encode(from_seq)), Ok(from_seq));
        }
    }
}

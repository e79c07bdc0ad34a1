//! The last sequence that was forwarded to a stream, by stream and source. Format 4.

use super::{InvalidRow, Kind, new_value, number_at_end, read_value, stream_prefix, with_number};
use crate::command::{SourceSeq, StreamId};

pub(crate) fn key(group: u32, stream: StreamId, source: StreamId) -> Vec<u8> {
    with_number(stream_prefix(group, Kind::Mark, stream), source.0)
}

pub(crate) fn source_of(key: &[u8]) -> StreamId {
    StreamId(number_at_end(key).unwrap_or_default())
}

pub(crate) fn encode(seq: SourceSeq) -> Vec<u8> {
    let mut out = new_value();
    seq.encode(&mut out);
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<SourceSeq, InvalidRow> {
    Ok(SourceSeq::decode(&mut read_value(value)?)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trip(source: u64, seq: u64, stored_ns: u64) {
            let seq = SourceSeq { seq, stored_ns };
            prop_assert_eq!(source_of(&key(1, StreamId(2), StreamId(source))), StreamId(source));
            prop_assert_eq!(decode(&encode(seq)), Ok(seq));
        }
    }
}

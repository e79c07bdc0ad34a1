//! The last sequence that was forwarded to a stream, by stream and source. Format 4.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, number_at_end, of_stream, read_value, value, with_number};
use crate::command::StreamId;

pub(crate) fn key(group: u32, stream: StreamId, source: StreamId) -> Vec<u8> {
    with_number(of_stream(group, Kind::Mark, stream), source.0)
}

pub(crate) fn source_of(key: &[u8]) -> StreamId {
    StreamId(number_at_end(key).unwrap_or_default())
}

pub(crate) fn encode(seq: u64) -> Vec<u8> {
    let mut out = value();
    out.put_varint(seq);
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, InvalidRow> {
    Ok(read_value(value)?.varint()?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn round_trip(source: u64, seq: u64) {
            prop_assert_eq!(source_of(&key(1, StreamId(2), StreamId(source))), StreamId(source));
            prop_assert_eq!(decode(&encode(seq)), Ok(seq));
        }
    }
}

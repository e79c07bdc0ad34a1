//! The row that counts the live bytes in a bucket of 64 consecutive log entries.

use mainstem_record::Writer;

use super::{InvalidRow, Kind, kind_prefix, new_value, number_at_end, read_value, with_number};

pub(crate) const ENTRIES_PER_BUCKET: u64 = 64;

pub(crate) fn key(group: u32, bucket: u64) -> Vec<u8> {
    with_number(kind_prefix(group, Kind::Bucket), bucket)
}

pub(crate) fn bucket_of(key: &[u8]) -> Option<u64> {
    number_at_end(key)
}

pub(crate) fn encode(bytes: u64) -> Vec<u8> {
    let mut out = new_value();
    out.put_varint(bytes);
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<u64, InvalidRow> {
    Ok(read_value(value)?.varint()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(group: u32, bucket: u64, bytes: u64) {
            prop_assert_eq!(bucket_of(&key(group, bucket)), Some(bucket));
            prop_assert_eq!(decode(&encode(bytes)), Ok(bytes));
        }
    }
}

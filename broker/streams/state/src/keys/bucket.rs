//! The row that counts the live bytes in a bucket of 64 consecutive log entries.

use super::{Kind, kind_prefix, number_at_end, with_number};
pub(crate) use super::{decode_number as decode, encode_number as encode};

pub(crate) const ENTRIES_PER_BUCKET: u64 = 64;

pub(crate) fn key(group: u32, bucket: u64) -> Vec<u8> {
    with_number(kind_prefix(group, Kind::Bucket), bucket)
}

pub(crate) fn bucket_of(key: &[u8]) -> Option<u64> {
    number_at_end(key)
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

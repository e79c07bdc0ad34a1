//! The rows of a group's latest secure deletions, numbered from 1. Each row has the index of the log entry to rewrite.

use super::{Kind, kind_prefix, number_at_end, with_number};
pub(crate) use super::{decode_number as decode, encode_number as encode};

pub(crate) fn key(group: u32, number: u64) -> Vec<u8> {
    with_number(kind_prefix(group, Kind::Erasure), number)
}

pub(crate) fn number_of(key: &[u8]) -> Option<u64> {
    number_at_end(key)
}

//! Rows of the log's `meta` column family: notes, purge points, and the index of closed segments.
//!
//! ```text
//! 'n' group u32 BE, note u8          a note
//! 'f' group u32 BE                   first index that is not purged, u64
//! 'a'                                the active segment, u64
//! 'b' segment u64 BE                 the length of the segment's blob up to which its pointers are durable, u64
//! 'd' segment u64 BE, group u32 BE   version u8 = 1, then (first u64, last u64, bytes u64) for each run     (little-endian)
//! ```

use crate::log::{GroupId, Note};
use crate::segment_index::Run;

const VERSION: u8 = 1;

pub const NOTE_TAG: u8 = b'n';
pub const FIRST_INDEX_TAG: u8 = b'f';
pub const ACTIVE_SEGMENT_TAG: u8 = b'a';
pub const BLOB_LENGTH_TAG: u8 = b'b';
pub const SEGMENT_INDEX_TAG: u8 = b'd';

pub fn note_key(group: GroupId, note: Note) -> [u8; 6] {
    let [a, b, c, d] = group.0.to_be_bytes();
    [NOTE_TAG, a, b, c, d, note as u8]
}

pub fn first_key(group: GroupId) -> [u8; 5] {
    let [a, b, c, d] = group.0.to_be_bytes();
    [FIRST_INDEX_TAG, a, b, c, d]
}

pub fn blob_length_key(segment: u64) -> [u8; 9] {
    let mut key = [BLOB_LENGTH_TAG; 9];
    key[1..].copy_from_slice(&segment.to_be_bytes());
    key
}

pub fn segment_index_key(segment: u64, group: GroupId) -> [u8; 13] {
    let mut key = [SEGMENT_INDEX_TAG; 13];
    key[1..9].copy_from_slice(&segment.to_be_bytes());
    key[9..].copy_from_slice(&group.0.to_be_bytes());
    key
}

pub fn encode_runs<'a>(runs: impl IntoIterator<Item = &'a Run>) -> Vec<u8> {
    let mut row = vec![VERSION];
    for run in runs {
        for field in [run.first, run.last, run.bytes] {
            row.extend_from_slice(&field.to_le_bytes());
        }
    }
    row
}

/// Decodes a segment index row. Returns `None` if it is malformed.
pub fn decode_runs(segment: u64, row: &[u8]) -> Option<Vec<Run>> {
    let (&VERSION, fields) = row.split_first()? else {
        return None;
    };
    let (runs, []) = fields.as_chunks() else {
        return None;
    };
    let run = |fields: &[u8; 24]| {
        let field = |at: usize| u64::from_le_bytes(fields[at..at + 8].try_into().unwrap_or_default());
        let run = Run {
            first: field(0),
            last: field(8),
            bytes: field(16),
            segment,
        };
        (run.first <= run.last && run.last < u64::MAX).then_some(run)
    };
    runs.iter().map(run).collect()
}

/// A parsed row of the `meta` column family.
#[derive(Debug, PartialEq, Eq)]
pub enum MetaRow<'a> {
    Note(GroupId, u8, &'a [u8]),
    First(GroupId, u64),
    Active(u64),
    BlobLength { segment: u64, length: u64 },
    SegmentIndex(GroupId, Vec<Run>),
}

/// Parses a row. Returns `None` if it is malformed.
pub fn parse<'a>(key: &[u8], value: &'a [u8]) -> Option<MetaRow<'a>> {
    let (kind, key) = key.split_first()?;
    let number = || Some(u64::from_le_bytes(value.try_into().ok()?));
    let group = |key: &[u8]| Some(GroupId(u32::from_be_bytes(key.try_into().ok()?)));
    match (*kind, key.len()) {
        (NOTE_TAG, 5) => Some(MetaRow::Note(group(&key[..4])?, key[4], value)),
        (FIRST_INDEX_TAG, 4) => Some(MetaRow::First(group(key)?, number()?)),
        (ACTIVE_SEGMENT_TAG, 0) => Some(MetaRow::Active(number()?)),
        (BLOB_LENGTH_TAG, 8) => Some(MetaRow::BlobLength {
            segment: u64::from_be_bytes(key.try_into().ok()?),
            length: number()?,
        }),
        (SEGMENT_INDEX_TAG, 12) => {
            let segment = u64::from_be_bytes(key[..8].try_into().ok()?);
            Some(MetaRow::SegmentIndex(
                group(&key[8..])?,
                decode_runs(segment, value)?,
            ))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn segment_index_rows_round_trip(
            segment: u64,
            group: u32,
            fields in prop::collection::vec((0..u64::MAX / 2, 0..u64::MAX / 4, any::<u64>()), 0..5),
        ) {
            let runs: Vec<Run> = fields
                .into_iter()
                .map(|(first, more, bytes)| Run { first, last: first + more, segment, bytes })
                .collect();
            let key = segment_index_key(segment, GroupId(group));
            let row = encode_runs(&runs);
            prop_assert_eq!(parse(&key, &row), Some(MetaRow::SegmentIndex(GroupId(group), runs)));
        }

        #[test]
        fn small_rows_round_trip(group: u32, index: u64, value: Vec<u8>) {
            let group = GroupId(group);
            let note = parse(&note_key(group, Note::Vote), &value);
            prop_assert_eq!(note, Some(MetaRow::Note(group, Note::Vote as u8, &value)));
            let bytes = index.to_le_bytes();
            prop_assert_eq!(parse(&first_key(group), &bytes), Some(MetaRow::First(group, index)));
            prop_assert_eq!(parse(&[ACTIVE_SEGMENT_TAG], &bytes), Some(MetaRow::Active(index)));
            let row = MetaRow::BlobLength { segment: !index, length: index };
            prop_assert_eq!(parse(&blob_length_key(!index), &bytes), Some(row));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(key: Vec<u8>, value: Vec<u8>) {
            let _ = parse(&key, &value);
        }
    }
}

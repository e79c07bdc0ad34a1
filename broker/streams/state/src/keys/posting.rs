//! Posting lists: the sequences of a subject's messages, as runs. The newest runs are in the subject's own row, and older ones
//! in blocks.

use mainstem_record::{Reader, Writer};

use super::{InvalidRow, Kind, new_value, read_value, stream_prefix, with_number};
use crate::command::StreamId;

/// Runs per block. Small in tests, so that they span many blocks.
pub(crate) const RUNS_PER_BLOCK: usize = if cfg!(test) { 3 } else { 256 };

/// A run of consecutive sequences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Posting {
    pub(crate) first: u64,
    pub(crate) len: u64,
}

impl Posting {
    pub(crate) fn end(&self) -> u64 {
        self.first + self.len
    }
}

/// Key prefix of a subject's blocks.
pub(crate) fn subject_prefix(group: u32, stream: StreamId, subject: &[u8]) -> Vec<u8> {
    let mut key = stream_prefix(group, Kind::Posting, stream);
    key.extend_from_slice(&(subject.len() as u32).to_be_bytes());
    key.extend_from_slice(subject);
    key
}

/// Key of the block that starts at `first_seq`.
pub(crate) fn key(group: u32, stream: StreamId, subject: &[u8], first_seq: u64) -> Vec<u8> {
    with_number(subject_prefix(group, stream, subject), first_seq)
}

/// Extracts the first sequence from a block's key.
pub(crate) fn first_of(key: &[u8]) -> u64 {
    super::number_at_end(key).unwrap_or_default()
}

pub(crate) fn encode(postings: &[Posting]) -> Vec<u8> {
    let mut out = new_value();
    encode_into(&mut out, postings);
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<Vec<Posting>, InvalidRow> {
    decode_from(&mut read_value(value)?)
}

pub(super) fn encode_into(out: &mut Vec<u8>, postings: &[Posting]) {
    out.put_varint(postings.len() as u64);
    let mut end = 0;
    for posting in postings {
        out.put_varint(posting.first - end);
        out.put_varint(posting.len);
        end = posting.end();
    }
}

pub(super) fn decode_from(reader: &mut Reader<'_>) -> Result<Vec<Posting>, InvalidRow> {
    let count = usize::try_from(reader.varint()?).map_err(|_| InvalidRow::Value)?;
    let mut postings = Vec::with_capacity(count.min(RUNS_PER_BLOCK));
    let mut end = 0_u64;
    for _ in 0..count {
        let first = end.checked_add(reader.varint()?).ok_or(InvalidRow::Value)?;
        let len = reader.varint()?;
        end = first.checked_add(len).ok_or(InvalidRow::Value)?;
        postings.push(Posting { first, len });
    }
    Ok(postings)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn postings() -> impl Strategy<Value = Vec<Posting>> {
        prop::collection::vec(any::<(u32, u16)>(), 0..64).prop_map(|steps| {
            let mut end = 0;
            steps
                .into_iter()
                .map(|(gap, len)| {
                    let posting = Posting {
                        first: end + 1 + u64::from(gap),
                        len: u64::from(len) + 1,
                    };
                    end = posting.end();
                    posting
                })
                .collect()
        })
    }

    proptest! {
        #[test]
        fn round_trip(postings in postings()) {
            prop_assert_eq!(decode(&encode(&postings)), Ok(postings));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }
    }
}

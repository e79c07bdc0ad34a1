//! Encodings of a data group's state rows, with one file per kind of row. Every value begins with a version byte.
//!
//! A key consists of the group ID, the kind, the stream ID and a kind-specific suffix. Numbers are big-endian, so that keys sort
//! numerically.

pub(crate) mod bucket;
pub mod consumer;
pub mod deadline;
pub(crate) mod deleted;
pub(crate) mod erasure;
pub(crate) mod group;
pub(crate) mod job;
pub(crate) mod mark;
pub(crate) mod move_state;
pub(crate) mod msg_id;
pub mod outbox;
pub(crate) mod posting;
pub(crate) mod reclaim;
pub(crate) mod run;
pub(crate) mod sender;
pub mod stream;
pub(crate) mod subject;
pub mod tier;
pub mod transaction_state;
pub(crate) mod writer;

use mainstem_record::{Reader, Truncated, Writer};

use crate::command::{InvalidCommand, StreamId};
use crate::config::InvalidConfig;

/// The row version that this build writes.
const VERSION: u8 = 1;

/// Kinds of rows. 0 is reserved for rows that do not belong to the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Group = 1,
    Stream = 2,
    State = 3,
    Runs = 4,
    Subject = 5,
    Posting = 6,
    Deleted = 7,
    MsgId = 8,
    Consumer = 9,
    Bucket = 10,
    MoveState = 11,
    TransactionState = 12,
    Writer = 13,
    Mark = 14,
    Outbox = 50,
    Deadline = 60,
    Job = 80,
    Reclaim = 81,
    Erasure = 100,
    Sender = 110,
    Tier = 120,
    TierObject = 121,
}

/// The kinds of rows that belong to a stream.
pub const STREAM_KINDS: [Kind; 17] = [
    Kind::Stream,
    Kind::State,
    Kind::Runs,
    Kind::Subject,
    Kind::Posting,
    Kind::Deleted,
    Kind::MsgId,
    Kind::Consumer,
    Kind::MoveState,
    Kind::TransactionState,
    Kind::Writer,
    Kind::Mark,
    Kind::Outbox,
    Kind::Deadline,
    Kind::Job,
    Kind::Tier,
    Kind::TierObject,
];

/// Error from decoding a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRow {
    #[error("unknown row version {0}")]
    Version(u8),
    #[error("unknown value in row")]
    Value,
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error(transparent)]
    Truncated(#[from] Truncated),
}

impl From<InvalidCommand> for InvalidRow {
    fn from(error: InvalidCommand) -> Self {
        match error {
            InvalidCommand::Truncated(error) => Self::Truncated(error),
            _ => Self::Value,
        }
    }
}

/// Key prefix of a group's rows of one kind.
pub fn kind_prefix(group: u32, kind: Kind) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    key.extend_from_slice(&group.to_be_bytes());
    key.push(kind as u8);
    key
}

/// Key prefix of a stream's rows of one kind.
pub fn stream_prefix(group: u32, kind: Kind, stream: StreamId) -> Vec<u8> {
    let mut key = kind_prefix(group, kind);
    key.extend_from_slice(&stream.0.to_be_bytes());
    key
}

/// Length of a [`stream_prefix`].
pub(crate) const STREAM_PREFIX_BYTES: usize = 13;

/// The stream of a key that begins with a [`stream_prefix`].
pub(crate) fn stream_in(key: &[u8]) -> Option<StreamId> {
    number_at_end(key.get(..STREAM_PREFIX_BYTES)?).map(StreamId)
}

/// The exclusive upper bound of all keys that start with `prefix`.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

/// The smallest key that is greater than `key`.
pub(crate) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

fn with_number(mut key: Vec<u8>, number: u64) -> Vec<u8> {
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// Decodes the big-endian number in a key's last eight bytes.
fn number_at_end(key: &[u8]) -> Option<u64> {
    key.last_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

fn new_value() -> Vec<u8> {
    vec![VERSION]
}

fn read_value(value: &[u8]) -> Result<Reader<'_>, InvalidRow> {
    let mut reader = Reader::new(value);
    match reader.u8()? {
        VERSION => Ok(reader),
        other => Err(InvalidRow::Version(other)),
    }
}

/// Encodes a value that consists of one number.
pub(crate) fn encode_number(number: u64) -> Vec<u8> {
    let mut out = new_value();
    out.put_varint(number);
    out
}

pub(crate) fn decode_number(value: &[u8]) -> Result<u64, InvalidRow> {
    Ok(read_value(value)?.varint()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn prefix_end_sorts_after_all_prefixed_keys(prefix in prop::collection::vec(any::<u8>(), 1..6), rest: Vec<u8>) {
            prop_assume!(prefix.iter().any(|byte| *byte < u8::MAX));
            let key: Vec<u8> = prefix.iter().chain(&rest).copied().collect();
            prop_assert!(key < prefix_end(&prefix));
            prop_assert!(prefix_end(&prefix) > prefix);
        }

        #[test]
        fn keys_sort_numerically(group: u32, a: (u64, u64), b: (u64, u64)) {
            let key = |(stream, number)| with_number(stream_prefix(group, Kind::Runs, StreamId(stream)), number);
            prop_assert_eq!(key(a).cmp(&key(b)), a.cmp(&b));
            prop_assert_eq!(number_at_end(&key(a)), Some(a.1));
            prop_assert_eq!(stream_prefix(group, Kind::Runs, StreamId(a.0)).len(), STREAM_PREFIX_BYTES);
        }
    }
}

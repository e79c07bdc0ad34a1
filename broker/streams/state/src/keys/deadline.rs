//! Deadlines of messages. Format 5.
//!
//! Each [`Index`] has two rows per block of sequences: the block's deadlines, and a queue row ordered by the earliest of them.

use mainstem_record::Writer as _;

use super::{InvalidRow, Kind, new_value, number_at_end, read_value, stream_prefix, with_number};
use crate::command::StreamId;

pub(crate) const BLOCK_SEQS: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Index {
    Expiry = 0,
    FirstFiring = 1,
    /// The next firing time of a schedule that has fired before. Unlike the other indexes, it cannot be rebuilt from the
    /// messages.
    NextFiring = 2,
}

fn section_prefix(group: u32, stream: StreamId, number: u8) -> Vec<u8> {
    let mut key = stream_prefix(group, Kind::Deadline, stream);
    key.push(number);
    key
}

/// Key of the row that holds the half-open range of sequences that may not be indexed yet.
pub fn backlog_key(group: u32, stream: StreamId) -> Vec<u8> {
    section_prefix(group, stream, 0)
}

pub fn encode_backlog(from: u64, end: u64) -> Vec<u8> {
    let mut out = new_value();
    out.put_varint(from);
    out.put_varint(end);
    out
}

pub(crate) fn decode_backlog(value: &[u8]) -> Result<(u64, u64), InvalidRow> {
    let mut reader = read_value(value)?;
    Ok((reader.varint()?, reader.varint()?))
}

impl Index {
    pub(crate) fn block_key(self, group: u32, stream: StreamId, block: u64) -> Vec<u8> {
        with_number(section_prefix(group, stream, 1 + 2 * self as u8), block)
    }

    pub(crate) fn queue_key(self, group: u32, stream: StreamId, (due_ns, block): (u64, u64)) -> Vec<u8> {
        with_number(
            with_number(section_prefix(group, stream, 2 + 2 * self as u8), due_ns),
            block,
        )
    }
}

pub(crate) fn queue_value() -> Vec<u8> {
    new_value()
}

pub(crate) fn block_of(key: &[u8]) -> u64 {
    number_at_end(key).unwrap_or_default()
}

/// Extracts the deadline and block number from a queue row's key.
pub(crate) fn parse_queue_key(key: &[u8]) -> (u64, u64) {
    (
        number_at_end(&key[..key.len().saturating_sub(8)]).unwrap_or_default(),
        block_of(key),
    )
}

/// The deadlines of one block of sequences, 0 for none. Neighbors are often equal, so the row stores each XORed with the
/// previous one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Block(pub(crate) [u64; BLOCK_SEQS as usize]);

impl Block {
    pub(crate) fn earliest(&self) -> Option<u64> {
        self.0.iter().copied().filter(|due_ns| *due_ns != 0).min()
    }

    /// Iterates over the deadlines and their sequences, given that this is block `number`.
    pub(crate) fn entries(self, number: u64) -> impl Iterator<Item = (u64, u64)> {
        self.0
            .into_iter()
            .zip(number * BLOCK_SEQS..)
            .filter(|(due_ns, _)| *due_ns != 0)
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        let mut previous = 0;
        out.reserve(2 * self.0.len());
        for due_ns in self.0 {
            out.put_varint(due_ns ^ previous);
            previous = due_ns;
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        let mut block = Self::default();
        let mut previous = 0;
        for due_ns in &mut block.0 {
            previous ^= reader.varint()?;
            *due_ns = previous;
        }
        Ok(block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn rows_round_trip(deadlines: [u64; 32], due_ns: u64, number: u64) {
            assert_eq!(Block::decode(&Block(deadlines).encode()), Ok(Block(deadlines)));
            assert_eq!(decode_backlog(&encode_backlog(number, 9)), Ok((number, 9)));
            assert_eq!(parse_queue_key(&Index::Expiry.queue_key(1, StreamId(2), (due_ns, number))), (due_ns, number));
        }
    }
}

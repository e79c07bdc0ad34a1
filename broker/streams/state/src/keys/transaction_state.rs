//! The row with a stream's transaction, compaction and producer timestamp state. It exists only once writers or compaction have
//! used the stream. Format 2.

use std::collections::{BTreeMap, VecDeque};

use mainstem_record::{Reader, Writer};

use super::{InvalidRow, Kind, new_value, read_value, stream_prefix};
use crate::command::StreamId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionState {
    /// Log start sequence: a reader that starts here misses nothing, since only aborted or compacted messages lie between it and
    /// the first message.
    pub start_seq: u64,
    /// Open transactions, by writer ID.
    pub open: BTreeMap<u64, OpenTransaction>,
    /// Producer timestamp bounds, in sequence order. Each period ends where the next begins.
    pub periods: Vec<TimestampPeriod>,
    /// Compaction progress, opaque to the state machine.
    pub compaction_note: Box<[u8]>,
    /// Leader epochs with the first sequence written in each, ascending. Format 5.
    pub epochs: Vec<(u32, u64)>,
}

/// An open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenTransaction {
    pub number: u64,
    /// Whether it was aborted and its messages are still being removed.
    pub(crate) is_aborted: bool,
    /// Inclusive sequence ranges of its messages.
    pub ranges: VecDeque<(u64, u64)>,
}

/// Upper bounds on the producer timestamps in a range of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampPeriod {
    pub first_seq: u64,
    /// The latest producer timestamp in the range.
    pub max_produced_ms: i64,
    /// The most by which a producer timestamp exceeds its message's storage time.
    pub max_ahead_ms: i64,
}

pub fn key(group: u32, stream: StreamId) -> Vec<u8> {
    stream_prefix(group, Kind::TransactionState, stream)
}

/// Reads a count, and then that many items.
pub(super) fn read_list<'a, T, C: FromIterator<T>>(
    reader: &mut Reader<'a>,
    item: impl Fn(&mut Reader<'a>) -> Result<T, InvalidRow>,
) -> Result<C, InvalidRow> {
    (0..reader.varint()?).map(|_| item(reader)).collect()
}

impl TransactionState {
    /// Keeps lookups by producer time correct after the timestamps from the future were set back to `to_ns`.
    pub fn rewind(&mut self, to_ns: u64) {
        let to_ms = (to_ns / 1_000_000) as i64;
        for period in &mut self.periods {
            period.max_ahead_ms = period
                .max_ahead_ms
                .max(period.max_produced_ms.saturating_sub(to_ms));
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_varint(self.start_seq);
        out.put_varint(self.open.len() as u64);
        for (writer, open) in &self.open {
            out.put_u64(*writer);
            out.put_varint(open.number);
            out.put_u8(open.is_aborted.into());
            out.put_varint(open.ranges.len() as u64);
            for (first, last) in &open.ranges {
                out.put_varint(*first);
                out.put_varint(*last);
            }
        }
        out.put_varint(self.periods.len() as u64);
        for period in &self.periods {
            out.put_varint(period.first_seq);
            out.put_signed(period.max_produced_ms);
            out.put_signed(period.max_ahead_ms);
        }
        out.put_bytes(&self.compaction_note);
        if !self.epochs.is_empty() {
            out.put_varint(self.epochs.len() as u64);
        }
        for (epoch, first_seq) in &self.epochs {
            out.put_u32(*epoch);
            out.put_varint(*first_seq);
        }
        out
    }

    pub fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let reader = &mut read_value(value)?;
        Ok(Self {
            start_seq: reader.varint()?,
            open: read_list(reader, |reader| {
                let writer = reader.u64()?;
                let open = OpenTransaction {
                    number: reader.varint()?,
                    is_aborted: reader.u8()? != 0,
                    ranges: read_list(reader, |reader| Ok((reader.varint()?, reader.varint()?)))?,
                };
                Ok((writer, open))
            })?,
            periods: read_list(reader, |reader| {
                Ok(TimestampPeriod {
                    first_seq: reader.varint()?,
                    max_produced_ms: reader.signed()?,
                    max_ahead_ms: reader.signed()?,
                })
            })?,
            compaction_note: reader.bytes()?.into(),
            epochs: if reader.is_empty() {
                Vec::new()
            } else {
                read_list(reader, |reader| Ok((reader.u32()?, reader.varint()?)))?
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn round_trip(start_seq: u64, open: Vec<(u64, u64, bool)>, ranges: VecDeque<(u64, u64)>, periods: Vec<(u64, i64, i64)>, note: Vec<u8>, epochs: Vec<(u32, u64)>) {
            let one = |(writer, number, is_aborted)| (writer, OpenTransaction { number, is_aborted, ranges: ranges.clone() });
            let state = TransactionState {
                start_seq,
                open: open.into_iter().map(one).collect(),
                periods: periods.into_iter().map(|(first_seq, made_ms, ahead_ms)| TimestampPeriod { first_seq, max_produced_ms: made_ms, max_ahead_ms: ahead_ms }).collect(),
                compaction_note: note.into(),
                epochs,
            };
            prop_assert_eq!(TransactionState::decode(&state.encode()), Ok(state));
        }
    }
}

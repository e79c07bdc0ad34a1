//! The index from a stream's sequences to log positions, stored as blocks of runs.

use mainstem_record::{Reader, Writer};

use super::{InvalidRow, Kind, new_value, read_value, stream_prefix, with_number};
use crate::command::StreamId;

/// Runs per block. Small in tests, so that they span many blocks.
pub(crate) const RUNS_PER_BLOCK: usize = if cfg!(test) { 4 } else { 64 };

/// Consecutive sequences with the same timestamp, whose messages are either adjacent, equally large records of one log entry, or
/// parts of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) first_seq: u64,
    pub(crate) len: u32,
    /// Index of the log entry.
    pub(crate) index: u64,
    /// Ordinal of the first record in the entry.
    pub(crate) ordinal: u32,
    /// Whether a single record holds all messages of the run.
    pub(crate) is_batch: bool,
    /// Accounted size of each message, in bytes.
    pub(crate) size: u32,
    pub(crate) timestamp_ns: u64,
}

impl Run {
    pub(crate) fn last_seq(&self) -> u64 {
        self.first_seq + u64::from(self.len) - 1
    }

    /// Ordinal of the run's last record.
    pub(crate) fn last_ordinal(&self) -> u32 {
        if self.is_batch {
            self.ordinal
        } else {
            self.ordinal + self.len - 1
        }
    }

    /// The first sequence of the record at `(index, ordinal)`, if that record is in this run.
    pub(crate) fn seq_at(&self, index: u64, ordinal: u32) -> Option<u64> {
        let contains = self.index == index && (self.ordinal..=self.last_ordinal()).contains(&ordinal);
        contains.then(|| self.first_seq + u64::from(ordinal - self.ordinal))
    }

    /// Appends `next` if it directly continues this run. Returns whether it did.
    pub(crate) fn merge(&mut self, next: &Run) -> bool {
        let joins = !self.is_batch
            && !next.is_batch
            && self.first_seq + u64::from(self.len) == next.first_seq
            && self.index == next.index
            && self.ordinal + self.len == next.ordinal
            && self.size == next.size
            && self.timestamp_ns == next.timestamp_ns;
        if joins {
            self.len += next.len;
        }
        joins
    }
}

/// Key of the block that starts at `first_seq`.
pub(crate) fn key(group: u32, stream: StreamId, first_seq: u64) -> Vec<u8> {
    with_number(stream_prefix(group, Kind::Runs, stream), first_seq)
}

pub(crate) fn encode(runs: &[Run]) -> Vec<u8> {
    let mut out = new_value();
    encode_into(&mut out, runs);
    out
}

pub(crate) fn decode(value: &[u8]) -> Result<Vec<Run>, InvalidRow> {
    decode_from(&mut read_value(value)?)
}

pub(super) fn encode_into(out: &mut Vec<u8>, runs: &[Run]) {
    out.put_varint(runs.len() as u64);
    let mut seq = 0;
    let mut index = 0;
    let mut timestamp_ns = 0_u64;
    let mut size = 0_i64;
    for run in runs {
        out.put_varint(run.first_seq - seq);
        out.put_varint(run.index - index);
        out.put_signed(run.timestamp_ns.wrapping_sub(timestamp_ns) as i64);
        out.put_varint(u64::from(run.ordinal));
        out.put_varint(u64::from(run.len) << 1 | u64::from(run.is_batch));
        out.put_signed(i64::from(run.size) - size);
        seq = run.last_seq();
        index = run.index;
        timestamp_ns = run.timestamp_ns;
        size = i64::from(run.size);
    }
}

pub(super) fn decode_from(reader: &mut Reader<'_>) -> Result<Vec<Run>, InvalidRow> {
    let count = usize::try_from(reader.varint()?).map_err(|_| InvalidRow::Value)?;
    let mut runs: Vec<Run> = Vec::with_capacity(count.min(RUNS_PER_BLOCK));
    let mut seq = 0_u64;
    let mut index = 0_u64;
    let mut timestamp_ns = 0_u64;
    let mut size = 0_i64;
    for _ in 0..count {
        seq = seq.wrapping_add(reader.varint()?);
        index = index.wrapping_add(reader.varint()?);
        timestamp_ns = timestamp_ns.wrapping_add(reader.signed()? as u64);
        let ordinal = u32::try_from(reader.varint()?).map_err(|_| InvalidRow::Value)?;
        let len = reader.varint()?;
        size = size.wrapping_add(reader.signed()?);
        let run = Run {
            first_seq: seq,
            len: u32::try_from(len >> 1).map_err(|_| InvalidRow::Value)?,
            index,
            ordinal,
            is_batch: len & 1 != 0,
            size: u32::try_from(size).map_err(|_| InvalidRow::Value)?,
            timestamp_ns,
        };
        if run.len == 0 {
            return Err(InvalidRow::Value);
        }
        seq = run.first_seq.wrapping_add(u64::from(run.len) - 1);
        runs.push(run);
    }
    Ok(runs)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use proptest::prelude::*;

    type Step = (u32, u8, u8, u32, bool, u32, u32);

    pub(crate) fn runs() -> impl Strategy<Value = Vec<Run>> {
        prop::collection::vec(any::<Step>(), 0..64).prop_map(|steps| {
            let mut seq = 1_u64;
            let mut index = 0_u64;
            let mut timestamp_ns = 0_u64;
            steps
                .into_iter()
                .map(|(gap, index_gap, len, ordinal, whole, size, time)| {
                    index += u64::from(index_gap);
                    timestamp_ns += u64::from(time);
                    let run = Run {
                        first_seq: seq + u64::from(gap),
                        len: u32::from(len) + 1,
                        index,
                        ordinal,
                        is_batch: whole,
                        size,
                        timestamp_ns,
                    };
                    seq = run.last_seq() + 1;
                    run
                })
                .collect()
        })
    }

    proptest! {
        #[test]
        fn round_trip(runs in runs()) {
            prop_assert_eq!(decode(&encode(&runs)), Ok(runs));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = decode(&bytes);
        }
    }
}

//! A stream's two main rows: its definition, and its state, which is separate because it changes with every message.

use std::collections::VecDeque;

use bytes::Bytes;
use mainstem_record::Writer;

use super::run::{self, Run};
use super::{InvalidRow, Kind, new_value, number_at_end, read_value, stream_prefix};
use crate::command::StreamId;
use crate::config::StreamConfig;

/// A stream's account, creation time and configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamRow {
    pub account: Box<str>,
    pub created_ns: u64,
    pub config: StreamConfig,
}

/// A stream's counters and other state that changes with every message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateRow {
    pub(crate) msgs: u64,
    pub(crate) bytes: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) last_ns: u64,
    pub(crate) num_subjects: u64,
    /// The subject of all of the stream's messages, if they are known to share one.
    pub(crate) sole_subject: Option<Bytes>,
    pub(crate) last_msg_id: Box<[u8]>,
    /// Time buckets of message IDs, oldest first, each with its number of IDs.
    pub(crate) msg_ids: VecDeque<(u64, u64)>,
    /// The newest runs of the sequence-to-log-position index, which have not been written to a block yet.
    pub(crate) tail: Vec<Run>,
    /// Oldest first. They end the row, and exist only from format version 6.
    pub(crate) corrections: Vec<Correction>,
}

/// Replaces the timestamps of the messages in `first_seq..=last_seq`, which a wrong clock gave them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Correction {
    /// The log entry that made the correction.
    pub(crate) index: u64,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    pub(crate) timestamp_ns: u64,
}

pub fn key(group: u32, stream: StreamId) -> Vec<u8> {
    stream_prefix(group, Kind::Stream, stream)
}

pub fn state_key(group: u32, stream: StreamId) -> Vec<u8> {
    stream_prefix(group, Kind::State, stream)
}

pub fn stream_of(key: &[u8]) -> Option<StreamId> {
    number_at_end(key).map(StreamId)
}

impl StreamRow {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        out.put_bytes(self.account.as_bytes());
        out.put_varint(self.created_ns);
        self.config.encode(&mut out);
        out
    }

    pub fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        let account = std::str::from_utf8(reader.bytes()?).map_err(|_| InvalidRow::Value)?;
        Ok(Self {
            account: account.into(),
            created_ns: reader.varint()?,
            config: StreamConfig::decode(&mut reader)?,
        })
    }
}

impl StateRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = new_value();
        for number in [
            self.msgs,
            self.bytes,
            self.first_seq,
            self.last_seq,
            self.last_ns,
            self.num_subjects,
        ] {
            out.put_varint(number);
        }
        out.put_u8(self.sole_subject.is_some().into());
        out.put_bytes(self.sole_subject.as_deref().unwrap_or_default());
        out.put_bytes(&self.last_msg_id);
        out.put_varint(self.msg_ids.len() as u64);
        for (bucket, count) in &self.msg_ids {
            out.put_varint(*bucket);
            out.put_varint(*count);
        }
        run::encode_into(&mut out, &self.tail);
        for correction in &self.corrections {
            out.put_varint(correction.index);
            out.put_varint(correction.first_seq);
            out.put_varint(correction.last_seq);
            out.put_varint(correction.timestamp_ns);
        }
        out
    }

    pub(crate) fn decode(value: &[u8]) -> Result<Self, InvalidRow> {
        let mut reader = read_value(value)?;
        Ok(Self {
            msgs: reader.varint()?,
            bytes: reader.varint()?,
            first_seq: reader.varint()?,
            last_seq: reader.varint()?,
            last_ns: reader.varint()?,
            num_subjects: reader.varint()?,
            sole_subject: {
                let is_known = reader.u8()? != 0;
                is_known.then_some(Bytes::copy_from_slice(reader.bytes()?))
            },
            last_msg_id: reader.bytes()?.into(),
            msg_ids: {
                let count = reader.varint()?;
                (0..count)
                    .map(|_| Ok((reader.varint()?, reader.varint()?)))
                    .collect::<Result<_, InvalidRow>>()?
            },
            tail: run::decode_from(&mut reader)?,
            corrections: {
                let mut corrections = Vec::new();
                while !reader.is_empty() {
                    corrections.push(Correction {
                        index: reader.varint()?,
                        first_seq: reader.varint()?,
                        last_seq: reader.varint()?,
                        timestamp_ns: reader.varint()?,
                    });
                }
                corrections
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
        fn states_round_trip(
            numbers: [u64; 6], sole: Option<Vec<u8>>, last_msg_id: Vec<u8>, msg_ids: Vec<(u64, u64)>,
            corrections: Vec<[u64; 4]>, tail in run::tests::runs(),
        ) {
            let [msgs, bytes, first_seq, last_seq, last_ns, num_subjects] = numbers;
            let row = StateRow {
                msgs, bytes, first_seq, last_seq, last_ns, num_subjects,
                sole_subject: sole.map(Into::into),
                last_msg_id: last_msg_id.into(),
                msg_ids: msg_ids.into(),
                tail,
                corrections: corrections
                    .into_iter()
                    .map(|[index, first_seq, last_seq, timestamp_ns]| Correction { index, first_seq, last_seq, timestamp_ns })
                    .collect(),
            };
            prop_assert_eq!(StateRow::decode(&row.encode()), Ok(row));
        }

        #[test]
        fn streams_round_trip(account: String, created_ns: u64, name: String, subjects: Vec<String>, max_age_ns: i64) {
            let config = StreamConfig {
                name: name.into(),
                subjects: subjects.into_iter().map(Into::into).collect(),
                max_age_ns,
                ..StreamConfig::default()
            };
            let row = StreamRow { account: account.into(), created_ns, config };
            prop_assert_eq!(StreamRow::decode(&row.encode()), Ok(row));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes: Vec<u8>) {
            let _ = StateRow::decode(&bytes);
            let _ = StreamRow::decode(&bytes);
        }

        #[test]
        fn key_round_trips(group: u32, stream: u64) {
            prop_assert_eq!(stream_of(&key(group, StreamId(stream))), Some(StreamId(stream)));
        }
    }
}

//! The commands that move a stream from a source group to a target group.
//!
//! Each carries a move ID that is unique for the stream, and is idempotent, because the coordinator may restart a move after a
//! crash.

use mainstem_record::{Reader, Record, Writer};

use super::{ConsumerId, InvalidCommand, SourceSeq, StreamId, put_header, read_text};
use crate::config::StreamConfig;

/// Summary of a stream's contents, against which the target verifies its copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveSummary {
    pub msgs: u64,
    pub bytes: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    /// Timestamp of the last message, in nanoseconds since the Unix epoch.
    pub last_ns: u64,
    pub num_subjects: u64,
    pub last_msg_id: Box<[u8]>,
}

/// A step of a move. The steps up to and including [`CutOver`](MoveStep::CutOver) go to the target group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// Creates the target's copy of the stream, dropping any leftovers of an earlier move.
    Prepare {
        account: Box<str>,
        created_ns: u64,
        /// Sequence of the stream's first message.
        first_seq: u64,
        config: StreamConfig,
    },
    /// Advances the last sequence to `up_to`. Sequences that were not copied count as deleted.
    Skip { up_to: u64 },
    /// Removes messages that the source deleted after they were copied: all below `first_seq`, and the inclusive `ranges`.
    Deleted { first_seq: u64, ranges: Vec<(u64, u64)> },
    /// The deduplication IDs of one time bucket, each with its message's sequence and timestamp.
    MsgIds {
        bucket: u64,
        ids: Vec<(Box<[u8]>, u64, u64)>,
    },
    /// A consumer's encoded row.
    Consumer { consumer: ConsumerId, row: Box<[u8]> },
    /// The encoded state of one idempotent or transactional producer.
    Writer { writer: u64, row: Box<[u8]> },
    /// The encoded row of the stream's transaction state.
    TransactionState { row: Box<[u8]> },
    /// The forwarding mark of `source`: the last of its sequences that was forwarded to this stream.
    Mark { source: StreamId, seq: SourceSeq },
    /// A record that waits to be republished.
    Outbox { seq: u64, row: Box<[u8]> },
    /// The next firing time and the message sequence of each schedule.
    Schedules { firings: Vec<(u64, u64)> },
    /// The encoded row of an unfinished removal.
    Job { row: Box<[u8]> },
    /// Drops the rows of tiered storage that have arrived so far. This and the next two steps require format version 7.
    ClearTier,
    /// The encoded row of an object in tiered storage, with the end of its key.
    TierObject { key: Box<[u8]>, row: Box<[u8]> },
    /// The encoded state of tiered storage.
    TierState { row: Box<[u8]> },
    /// Ends the copy, which then waits for the cutover. Refused unless the copy matches the source's `summary`.
    Verify {
        summary: MoveSummary,
        config: StreamConfig,
    },
    /// Combines `Verify` and `CutOver` for a stream restored from a backup, whose size in bytes may be accounted differently
    /// here.
    Restored {
        summary: MoveSummary,
        config: StreamConfig,
    },
    /// Makes the target's copy the live stream.
    CutOver,
    /// Freezes the stream in the source group, which rejects all changes until the move ends.
    Freeze,
    /// Unfreezes the stream in the source group after the move was aborted.
    Thaw,
    /// Deletes the group's copy of the stream, if that copy belongs to this move.
    Forget,
}

const PREPARE: u8 = 1;
const SKIP: u8 = 2;
const DELETED: u8 = 3;
const MSG_IDS: u8 = 4;
const CONSUMER: u8 = 5;
const VERIFY: u8 = 6;
const CUT_OVER: u8 = 7;
const FREEZE: u8 = 8;
const THAW: u8 = 9;
const FORGET: u8 = 10;
const WRITER: u8 = 11;
const TRANSACTION_STATE: u8 = 12;
const MARK: u8 = 13;
const OUTBOX: u8 = 50;
const SCHEDULES: u8 = 60;
const RESTORED: u8 = 30;
const JOB: u8 = 80;
const CLEAR_TIER: u8 = 120;
const TIER_OBJECT: u8 = 121;
const TIER_STATE: u8 = 122;

/// A message copied from another group, stored with its original sequence and timestamp. Ignored if already present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MovedMessage<'a> {
    pub move_id: u64,
    /// For a record of several messages, the sequence of the first.
    pub seq: u64,
    /// Nanoseconds since the Unix epoch.
    pub timestamp_ns: u64,
    pub record: Record<'a>,
}

impl<'a> MovedMessage<'a> {
    pub fn is_command(bytes: &[u8]) -> bool {
        bytes.first() == Some(&super::MOVED_MESSAGE)
    }

    /// Appends the encoded command to `out`.
    pub fn encode(&self, stream: StreamId, out: &mut Vec<u8>) {
        put_header(out, super::MOVED_MESSAGE, stream);
        out.put_varint(self.move_id);
        out.put_varint(self.seq);
        out.put_varint(self.timestamp_ns);
        self.record.encode(out);
    }

    /// Decodes the command's body, which follows the kind byte.
    pub(super) fn decode(body: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        let moved = Self {
            move_id: reader.varint()?,
            seq: reader.varint()?,
            timestamp_ns: reader.varint()?,
            record: Record::decode(reader.rest())?,
        };
        Ok((stream, moved))
    }
}

impl MoveStep {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Prepare {
                account,
                created_ns,
                first_seq,
                config,
            } => {
                out.put_u8(PREPARE);
                out.put_bytes(account.as_bytes());
                out.put_varint(*created_ns);
                out.put_varint(*first_seq);
                config.encode(out);
            }
            Self::Skip { up_to } => {
                out.put_u8(SKIP);
                out.put_varint(*up_to);
            }
            Self::Deleted { first_seq, ranges } => {
                out.put_u8(DELETED);
                out.put_varint(*first_seq);
                put_ranges(out, ranges);
            }
            Self::MsgIds { bucket, ids } => {
                out.put_u8(MSG_IDS);
                out.put_varint(*bucket);
                out.put_varint(ids.len() as u64);
                for (id, seq, timestamp_ns) in ids {
                    out.put_bytes(id);
                    out.put_varint(*seq);
                    out.put_varint(*timestamp_ns);
                }
            }
            Self::Consumer { consumer, row } => {
                out.put_u8(CONSUMER);
                out.put_varint(consumer.0);
                out.put_bytes(row);
            }
            Self::Verify { summary, config } | Self::Restored { summary, config } => {
                out.put_u8(if matches!(self, Self::Verify { .. }) {
                    VERIFY
                } else {
                    RESTORED
                });
                summary.encode(out);
                config.encode(out);
            }
            Self::Writer { writer, row } => {
                out.put_u8(WRITER);
                out.put_u64(*writer);
                out.put_bytes(row);
            }
            Self::TransactionState { row } => {
                out.put_u8(TRANSACTION_STATE);
                out.put_bytes(row);
            }
            Self::Mark { source, seq } => {
                out.put_u8(MARK);
                out.put_varint(source.0);
                seq.encode(out);
            }
            Self::Schedules { firings } => {
                out.put_u8(SCHEDULES);
                put_ranges(out, firings);
            }
            Self::Outbox { seq, row } => {
                out.put_u8(OUTBOX);
                out.put_varint(*seq);
                out.put_bytes(row);
            }
            Self::Job { row } => {
                out.put_u8(JOB);
                out.put_bytes(row);
            }
            Self::ClearTier => out.put_u8(CLEAR_TIER),
            Self::TierObject { key, row } => {
                out.put_u8(TIER_OBJECT);
                out.put_bytes(key);
                out.put_bytes(row);
            }
            Self::TierState { row } => {
                out.put_u8(TIER_STATE);
                out.put_bytes(row);
            }
            Self::CutOver => out.put_u8(CUT_OVER),
            Self::Freeze => out.put_u8(FREEZE),
            Self::Thaw => out.put_u8(THAW),
            Self::Forget => out.put_u8(FORGET),
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(match reader.u8()? {
            PREPARE => Self::Prepare {
                account: read_text(reader)?,
                created_ns: reader.varint()?,
                first_seq: reader.varint()?,
                config: StreamConfig::decode(reader)?,
            },
            SKIP => Self::Skip {
                up_to: reader.varint()?,
            },
            DELETED => Self::Deleted {
                first_seq: reader.varint()?,
                ranges: get_ranges(reader)?,
            },
            MSG_IDS => Self::MsgIds {
                bucket: reader.varint()?,
                ids: {
                    let count = reader.varint()?;
                    let id = |_| Ok((reader.bytes()?.into(), reader.varint()?, reader.varint()?));
                    (0..count).map(id).collect::<Result<_, InvalidCommand>>()?
                },
            },
            CONSUMER => Self::Consumer {
                consumer: ConsumerId(reader.varint()?),
                row: reader.bytes()?.into(),
            },
            VERIFY => Self::Verify {
                summary: MoveSummary::decode(reader)?,
                config: StreamConfig::decode(reader)?,
            },
            WRITER => Self::Writer {
                writer: reader.u64()?,
                row: reader.bytes()?.into(),
            },
            TRANSACTION_STATE => Self::TransactionState {
                row: reader.bytes()?.into(),
            },
            MARK => Self::Mark {
                source: StreamId(reader.varint()?),
                seq: SourceSeq::decode(reader)?,
            },
            RESTORED => Self::Restored {
                summary: MoveSummary::decode(reader)?,
                config: StreamConfig::decode(reader)?,
            },
            SCHEDULES => Self::Schedules {
                firings: get_ranges(reader)?,
            },
            OUTBOX => Self::Outbox {
                seq: reader.varint()?,
                row: reader.bytes()?.into(),
            },
            JOB => Self::Job {
                row: reader.bytes()?.into(),
            },
            CLEAR_TIER => Self::ClearTier,
            TIER_OBJECT => Self::TierObject {
                key: reader.bytes()?.into(),
                row: reader.bytes()?.into(),
            },
            TIER_STATE => Self::TierState {
                row: reader.bytes()?.into(),
            },
            CUT_OVER => Self::CutOver,
            FREEZE => Self::Freeze,
            THAW => Self::Thaw,
            FORGET => Self::Forget,
            other => return Err(InvalidCommand::Kind(other)),
        })
    }
}

impl MoveSummary {
    fn encode(&self, out: &mut Vec<u8>) {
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
        out.put_bytes(&self.last_msg_id);
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, InvalidCommand> {
        Ok(Self {
            msgs: reader.varint()?,
            bytes: reader.varint()?,
            first_seq: reader.varint()?,
            last_seq: reader.varint()?,
            last_ns: reader.varint()?,
            num_subjects: reader.varint()?,
            last_msg_id: reader.bytes()?.into(),
        })
    }
}

/// Encodes ascending inclusive ranges: their count, then for each the distance of `first` from the previous `last`, and `last -
/// first`.
pub(super) fn put_ranges(out: &mut Vec<u8>, ranges: &[(u64, u64)]) {
    out.put_varint(ranges.len() as u64);
    let mut end = 0;
    for (first, last) in ranges {
        out.put_varint(first.wrapping_sub(end));
        out.put_varint(last.wrapping_sub(*first));
        end = *last;
    }
}

pub(super) fn get_ranges(reader: &mut Reader<'_>) -> Result<Vec<(u64, u64)>, InvalidCommand> {
    let count = reader.varint()?;
    let mut end = 0_u64;
    let range = |_| {
        let first = end.wrapping_add(reader.varint()?);
        end = first.wrapping_add(reader.varint()?);
        Ok((first, end))
    };
    (0..count).map(range).collect()
}

#[cfg(test)]
mod tests {
    use mainstem_record::{Native, Origin};
    use proptest::prelude::*;

    use super::*;
    use crate::command::{Command, Decoded, record_of};

    fn config() -> StreamConfig {
        StreamConfig {
            name: "S".into(),
            subjects: vec!["a.>".into()],
            ..StreamConfig::default()
        }
    }

    fn steps() -> impl Strategy<Value = MoveStep> {
        let bytes = || proptest::collection::vec(any::<u8>(), 0..9).prop_map(Vec::into_boxed_slice);
        prop_oneof![
            (".{0,5}", any::<u64>(), any::<u64>()).prop_map(|(account, created_ns, first_seq)| {
                MoveStep::Prepare {
                    account: account.into(),
                    created_ns,
                    first_seq,
                    config: config(),
                }
            }),
            any::<u64>().prop_map(|up_to| MoveStep::Skip { up_to }),
            (any::<u64>(), any::<Vec<(u64, u64)>>())
                .prop_map(|(first_seq, ranges)| MoveStep::Deleted { first_seq, ranges }),
            (
                any::<u64>(),
                proptest::collection::vec((bytes(), any::<u64>(), any::<u64>()), 0..5)
            )
                .prop_map(|(bucket, ids)| MoveStep::MsgIds { bucket, ids }),
            (any::<u64>(), bytes()).prop_map(|(consumer, row)| MoveStep::Consumer {
                consumer: ConsumerId(consumer),
                row
            }),
            (any::<[u64; 6]>(), bytes()).prop_map(|(numbers, last_msg_id)| {
                let [msgs, bytes, first_seq, last_seq, last_ns, num_subjects] = numbers;
                let summary = MoveSummary {
                    msgs,
                    bytes,
                    first_seq,
                    last_seq,
                    last_ns,
                    num_subjects,
                    last_msg_id,
                };
                MoveStep::Verify {
                    summary,
                    config: config(),
                }
            }),
            (bytes(), any::<bool>()).prop_map(|(row, is_job)| if is_job {
                MoveStep::Job { row }
            } else {
                MoveStep::CutOver
            }),
            Just(MoveStep::Freeze),
            Just(MoveStep::Thaw),
            Just(MoveStep::Forget),
        ]
    }

    proptest! {
        #[test]
        fn steps_round_trip(stream: u64, number: u64, step in steps()) {
            let command = Command::Moving { stream: StreamId(stream), number, step };
            let mut bytes = Vec::new();
            command.encode(&mut bytes);
            prop_assert_eq!(Command::decode(&bytes), Ok(command));
            prop_assert_eq!(record_of(&bytes), Ok(None));
        }

        #[test]
        fn moved_messages_round_trip(
            numbers: [u64; 4], origin: u8, subject: Vec<u8>, headers: Vec<u8>, payload: Vec<u8>,
        ) {
            let [stream, number, seq, timestamp_ns] = numbers;
            let stream = StreamId(stream);
            let record = Record::Native(Native {
                origin: Origin(origin),
                subject: &subject,
                headers: &headers,
                properties: b"",
                payload: &payload,
            });
            let moved = MovedMessage { move_id: number, seq, timestamp_ns, record };
            let mut bytes = Vec::new();
            moved.encode(stream, &mut bytes);
            prop_assert_eq!(Decoded::decode(&bytes), Ok(Decoded::MovedMessage(stream, moved)));
            prop_assert_eq!(record_of(&bytes), Ok(Some((stream, record))));
        }

        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(mut bytes: Vec<u8>) {
            for kind in [super::super::MOVING, super::super::MOVED_MESSAGE] {
                bytes.insert(0, kind);
                let _ = Decoded::decode(&bytes);
                bytes.remove(0);
            }
        }
    }
}

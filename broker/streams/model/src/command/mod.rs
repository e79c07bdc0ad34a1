//! The commands in a data group's log entries, and their outcomes.
//!
//! A command is encoded as a one-byte kind followed by a kind-specific body.

use mainstem_record::{EntryReader, InvalidRecord, Reader, Record, Truncated, Writer as _};

use crate::config::{ConsumerConfig, InvalidConfig, StreamConfig, SubjectTransform};
use crate::error::Error;

mod cycle;
mod group;
mod import;
mod last_match;
mod moving;
mod progress;
mod publish;
pub mod share;
mod tag;
mod tier;
mod time;
mod timed;
mod write;

pub use cycle::Cycle;
pub use group::PublishGroup;
pub use import::Import;
pub use last_match::{LastMatch, expected_wildcard};
pub use moving::{MoveStep, MoveSummary, MovedMessage};
pub use progress::{Pending, Progress, SeqPair};
pub use publish::{Conditions, ForwardingLink, Publish, Rollup, SourceSeq};
pub use share::Share;
pub use tag::{ProposalId, ProposalTag, TagKind};
pub use tier::{BlockInfo, ObjectName, RetiredObject, TierObject, TierStep};
pub use time::{TimeChange, UnconfirmedStep};
pub use timed::{Timed, TimedAction};
pub use write::{Marker, MarkerKind, ProducerSequence, Write, Writer};

/// A command that stores a message.
pub trait Storable {
    /// Like [`encode_for`](Self::encode_for), with the subject that the stream's transform gives the message.
    fn encode_transformed(&self, stream: StreamId, _transform: &SubjectTransform, out: &mut Vec<u8>) {
        self.encode_for(stream, out);
    }

    /// The command, if it is a plain publish.
    fn as_publish(&self) -> Option<&Publish<'_>> {
        None
    }

    /// Appends the encoded command, addressed to `stream`, to `out`.
    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>);
}

/// Identifies a stream. IDs are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

impl StreamId {
    /// Set in the key of a forwarding mark that does not stand for a stream. No stream has an ID this high.
    pub const PSEUDO_SOURCE: u64 = 1 << 63;
}

/// Identifies a consumer within its stream. IDs are never reused in that stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(pub u64);

/// The commands that carry no message. See [`Decoded`] for the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    CreateStream {
        stream: StreamId,
        account: Box<str>,
        config: StreamConfig,
    },
    UpdateStream {
        stream: StreamId,
        config: StreamConfig,
    },
    DeleteStream {
        stream: StreamId,
    },
    /// Removes messages below `below_seq` (0: all) that match `filter` (empty: all), except the newest `keep`.
    Purge {
        stream: StreamId,
        filter: Box<str>,
        below_seq: u64,
        keep: u64,
    },
    DeleteMessage {
        stream: StreamId,
        seq: u64,
    },
    /// Like `DeleteMessage`, and has every replica erase the message from its files. Requires format version 7.
    EraseMessage {
        stream: StreamId,
        seq: u64,
    },
    /// Removes the lost messages in the inclusive `ranges`, even from a stream that forbids deletions. Requires format version 7.
    DiscardMessages {
        stream: StreamId,
        ranges: Vec<(u64, u64)>,
    },
    /// Removes messages older than `before_ns`.
    Expire {
        stream: StreamId,
        before_ns: u64,
    },
    /// `start_seq` is the first sequence that the consumer may receive, resolved from its deliver policy.
    CreateConsumer {
        stream: StreamId,
        consumer: ConsumerId,
        start_seq: u64,
        config: ConsumerConfig,
    },
    UpdateConsumer {
        stream: StreamId,
        consumer: ConsumerId,
        config: ConsumerConfig,
    },
    DeleteConsumer {
        stream: StreamId,
        consumer: ConsumerId,
    },
    Progress(Progress),
    /// Changes nothing.
    LastMatch(LastMatch),
    /// Corrects the time of the whole group.
    SetTime(TimeChange),
    /// Discards a consumer's delivery state and restarts it at `start_seq`.
    ResetConsumer {
        stream: StreamId,
        consumer: ConsumerId,
        start_seq: u64,
    },
    /// Records that the stream's messages up to `seq` have been republished, which trims its outbox.
    Republished {
        stream: StreamId,
        seq: u64,
    },
    /// Sets the highest sequence that `stream` has received by forwarding from `source` (its forwarding mark), even to a lower
    /// value.
    SetMark {
        stream: StreamId,
        source: StreamId,
        seq: SourceSeq,
    },
    /// Creates or replaces a consumer of a stream that is being imported.
    ImportConsumer {
        stream: StreamId,
        consumer: ConsumerId,
        row: Box<[u8]>,
    },
    /// One step of moving the stream to another group. `number` is the move ID.
    Moving {
        stream: StreamId,
        number: u64,
        step: MoveStep,
    },
    /// Begins or ends a transaction.
    TransactionMarker {
        stream: StreamId,
        marker: Marker,
    },
    /// Removes the messages in the inclusive `ranges`, and stores `note` unless it is empty.
    Compact {
        stream: StreamId,
        ranges: Vec<(u64, u64)>,
        note: Box<[u8]>,
    },
    /// Takes a step of the stream's jobs: the removals that earlier commands left unfinished.
    AdvanceJobs {
        stream: StreamId,
    },
    /// Changes nothing. The outcome is [`Partial`](Outcome::Partial) while the stream has jobs.
    CheckJobs {
        stream: StreamId,
    },
    /// Changes the stream's tiered storage. Requires format version 7.
    Tier {
        stream: StreamId,
        step: TierStep,
    },
}

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Stored at this sequence; for a record of several messages, the sequence of the last.
    Stored { seq: u64 },
    /// The message was stored in a counter stream, and `total` is its counter's new value. Only the leader's proposer reports
    /// it.
    Counted { seq: u64, total: Box<str> },
    /// Stored at this sequence, but a job is still removing the messages that it rolls up or evicts.
    RollingUp { seq: u64 },
    /// Not stored, because a message with the same ID already was.
    Duplicate { seq: u64 },
    /// Rejected without any effect.
    Refused(Error),
    /// Applied, and removed this many messages. In a stepped entry, it may have left a job that removes more.
    Done { removed: u64 },
    /// Removed this many messages, but more remain: the command must be proposed again.
    Partial { removed: u64 },
    /// The entry itself, which follows the outcomes of its commands if one is [undecided](Error::UNDECIDED). The proposer may have
    /// kept no copy. Never leaves the node.
    Entry(Box<[u8]>),
    /// The response to a [fence](TagKind::Fence): the encoded refusals and outcomes of a proposal that was applied.
    Receipt(Box<[u8]>),
}

/// Error from decoding a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCommand {
    #[error("unknown command type {0}")]
    Kind(u8),
    #[error("unknown field value")]
    Value,
    #[error(transparent)]
    Config(#[from] InvalidConfig),
    #[error(transparent)]
    Record(#[from] InvalidRecord),
    #[error(transparent)]
    Truncated(#[from] Truncated),
}

const PUBLISH: u8 = 1;
const CREATE_STREAM: u8 = 2;
const UPDATE_STREAM: u8 = 3;
const DELETE_STREAM: u8 = 4;
const PURGE: u8 = 5;
const DELETE_MESSAGE: u8 = 6;
const EXPIRE: u8 = 7;
const CREATE_CONSUMER: u8 = 8;
const UPDATE_CONSUMER: u8 = 9;
const DELETE_CONSUMER: u8 = 10;
const PROGRESS: u8 = 11;
const MOVING: u8 = 12;
const MOVED_MESSAGE: u8 = 13;
const WRITE: u8 = 14;
const TRANSACTION_MARKER: u8 = 15;
const COMPACT: u8 = 16;
const SHARE: u8 = 17;
const CONDITIONAL_SHARE: u8 = 18;
const REPUBLISHED: u8 = 50;
const SET_MARK: u8 = 51;
const GROUP: u8 = 28;
const RESET_CONSUMER: u8 = 60;
const IMPORT: u8 = 40;
const IMPORT_CONSUMER: u8 = 41;
const TIMED: u8 = 70;
const SET_TIME: u8 = 71;
const ADVANCE_JOBS: u8 = 80;
const CHECK_JOBS: u8 = 81;
const LAST_MATCH: u8 = 90;
const ERASE_MESSAGE: u8 = 100;
const DISCARD_MESSAGES: u8 = 101;
const PROPOSAL_TAG: u8 = 110;
const TIER: u8 = 120;

/// A decoded command of any kind. Messages borrow from the log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decoded<'a> {
    Publish(StreamId, Publish<'a>),
    MovedMessage(StreamId, MovedMessage<'a>),
    Write(StreamId, Box<Write<'a>>),
    Share(StreamId, Share<'a>),
    Group(StreamId, PublishGroup),
    Import(StreamId, Box<Import<'a>>),
    Timed(StreamId, Box<Timed<'a>>),
    Tag(Box<ProposalTag>),
    Other(Box<Command>),
}

impl<'a> Decoded<'a> {
    #[inline]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, InvalidCommand> {
        match bytes.first() {
            Some(&PUBLISH) => {
                let (stream, publish) = Publish::decode(&bytes[1..])?;
                Ok(Self::Publish(stream, publish))
            }
            Some(&MOVED_MESSAGE) => {
                let (stream, moved) = MovedMessage::decode(&bytes[1..])?;
                Ok(Self::MovedMessage(stream, moved))
            }
            Some(&GROUP) => {
                PublishGroup::decode(&bytes[1..]).map(|(stream, group)| Self::Group(stream, group))
            }
            Some(&WRITE) => {
                Write::decode(&bytes[1..]).map(|(stream, write)| Self::Write(stream, Box::new(write)))
            }
            Some(&(SHARE | CONDITIONAL_SHARE)) => {
                Share::decode(bytes).map(|(stream, share)| Self::Share(stream, share))
            }
            Some(&IMPORT) => {
                Import::decode(&bytes[1..]).map(|(stream, import)| Self::Import(stream, Box::new(import)))
            }
            Some(&TIMED) => {
                Timed::decode(&bytes[1..]).map(|(stream, timed)| Self::Timed(stream, Box::new(timed)))
            }
            Some(&PROPOSAL_TAG) => ProposalTag::decode(&bytes[1..]).map(|tag| Self::Tag(Box::new(tag))),
            _ => Ok(Self::Other(Box::new(Command::decode(bytes)?))),
        }
    }
}

/// Returns the record of command `ordinal` in an entry, resolving a [`Share`] to the record that it refers to. `None` if the
/// command stores no message or was omitted from the entry.
#[inline]
pub fn record_at<'a>(
    entry: &EntryReader<'a>,
    ordinal: usize,
) -> Result<Option<(StreamId, Record<'a>)>, InvalidCommand> {
    let command = entry.command(ordinal).ok_or(InvalidCommand::Value)?;
    match Share::from_command(command) {
        Some((stream, share)) => Ok(Some((
            stream,
            share.resolve(ordinal, |at| entry.command(at))?.record,
        ))),
        None => record_of(command),
    }
}

/// Returns the record of a publish without conditions, or `None` for any other command.
#[inline]
pub fn unconditional_record(command: &[u8]) -> Option<Record<'_>> {
    let mut reader = Reader::new(command.strip_prefix(&[PUBLISH])?);
    reader.varint().ok()?;
    Record::decode(reader.rest().strip_prefix(&[0])?).ok()
}

/// Returns the record embedded in a command, if any. Returns `None` for a [`Share`], which only refers to another command's
/// record.
fn record_of(command: &[u8]) -> Result<Option<(StreamId, Record<'_>)>, InvalidCommand> {
    match command.first() {
        Some(&PUBLISH) => publish::record_of(&command[1..]).map(Some),
        Some(&TIMED) => Timed::decode(&command[1..]).map(|(stream, timed)| Some((stream, timed.record?))),
        Some(&IMPORT) => Import::decode(&command[1..]).map(|(stream, import)| Some((stream, import.record?))),
        Some(&MOVED_MESSAGE) => {
            MovedMessage::decode(&command[1..]).map(|(stream, moved)| Some((stream, moved.record)))
        }
        Some(&WRITE) => {
            Write::decode(&command[1..]).map(|(stream, write)| Some((stream, write.publish.record)))
        }
        _ => Ok(None),
    }
}

/// Returns the stream that a command publishes to, or `None` if it is not a publish.
#[inline]
pub fn publish_target(command: &[u8]) -> Option<StreamId> {
    let [
        PUBLISH | IMPORT | GROUP | WRITE | SHARE | CONDITIONAL_SHARE,
        body @ ..,
    ] = command
    else {
        return None;
    };
    Reader::new(body).varint().ok().map(StreamId)
}

impl Command {
    /// Appends the encoded command to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::CreateStream {
                stream,
                account,
                config,
            } => {
                put_header(out, CREATE_STREAM, *stream);
                out.put_bytes(account.as_bytes());
                config.encode(out);
            }
            Self::UpdateStream { stream, config } => {
                put_header(out, UPDATE_STREAM, *stream);
                config.encode(out);
            }
            Self::DeleteStream { stream } => put_header(out, DELETE_STREAM, *stream),
            Self::Purge {
                stream,
                filter,
                below_seq,
                keep,
            } => {
                put_header(out, PURGE, *stream);
                out.put_bytes(filter.as_bytes());
                out.put_varint(*below_seq);
                out.put_varint(*keep);
            }
            Self::DeleteMessage { stream, seq } => {
                put_header(out, DELETE_MESSAGE, *stream);
                out.put_varint(*seq);
            }
            Self::EraseMessage { stream, seq } => {
                put_header(out, ERASE_MESSAGE, *stream);
                out.put_varint(*seq);
            }
            Self::DiscardMessages { stream, ranges } => {
                put_header(out, DISCARD_MESSAGES, *stream);
                moving::put_ranges(out, ranges);
            }
            Self::Expire { stream, before_ns } => {
                put_header(out, EXPIRE, *stream);
                out.put_varint(*before_ns);
            }
            Self::CreateConsumer {
                stream,
                consumer,
                start_seq,
                config,
            } => {
                put_header(out, CREATE_CONSUMER, *stream);
                out.put_varint(consumer.0);
                out.put_varint(*start_seq);
                config.encode(out);
            }
            Self::UpdateConsumer {
                stream,
                consumer,
                config,
            } => {
                put_header(out, UPDATE_CONSUMER, *stream);
                out.put_varint(consumer.0);
                config.encode(out);
            }
            Self::DeleteConsumer { stream, consumer } => {
                put_header(out, DELETE_CONSUMER, *stream);
                out.put_varint(consumer.0);
            }
            Self::Progress(progress) => progress.encode(out),
            Self::LastMatch(hint) => hint.encode(out),
            Self::SetTime(change) => {
                put_header(out, SET_TIME, StreamId::default());
                change.encode(out);
            }
            Self::ResetConsumer {
                stream,
                consumer,
                start_seq,
            } => {
                put_header(out, RESET_CONSUMER, *stream);
                out.put_varint(consumer.0);
                out.put_varint(*start_seq);
            }
            Self::Republished { stream, seq } => {
                put_header(out, REPUBLISHED, *stream);
                out.put_varint(*seq);
            }
            Self::SetMark { stream, source, seq } => {
                put_header(out, SET_MARK, *stream);
                out.put_varint(source.0);
                seq.encode(out);
            }
            Self::ImportConsumer {
                stream,
                consumer,
                row,
            } => {
                put_header(out, IMPORT_CONSUMER, *stream);
                out.put_varint(consumer.0);
                out.put_bytes(row);
            }
            Self::TransactionMarker { stream, marker } => {
                put_header(out, TRANSACTION_MARKER, *stream);
                marker.encode(out);
            }
            Self::Compact { stream, ranges, note } => {
                put_header(out, COMPACT, *stream);
                moving::put_ranges(out, ranges);
                out.put_bytes(note);
            }
            Self::AdvanceJobs { stream } => put_header(out, ADVANCE_JOBS, *stream),
            Self::CheckJobs { stream } => put_header(out, CHECK_JOBS, *stream),
            Self::Tier { stream, step } => {
                put_header(out, TIER, *stream);
                step.encode(out);
            }
            Self::Moving { stream, number, step } => {
                put_header(out, MOVING, *stream);
                out.put_varint(*number);
                step.encode(out);
            }
        }
    }

    /// Decodes a command that extends to the end of `bytes`.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidCommand> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8()?;
        let stream = StreamId(reader.varint()?);
        let reader = &mut reader;
        Ok(match kind {
            CREATE_STREAM => Self::CreateStream {
                stream,
                account: read_text(reader)?,
                config: StreamConfig::decode(reader)?,
            },
            UPDATE_STREAM => Self::UpdateStream {
                stream,
                config: StreamConfig::decode(reader)?,
            },
            DELETE_STREAM => Self::DeleteStream { stream },
            PURGE => Self::Purge {
                stream,
                filter: read_text(reader)?,
                below_seq: reader.varint()?,
                keep: reader.varint()?,
            },
            DELETE_MESSAGE => Self::DeleteMessage {
                stream,
                seq: reader.varint()?,
            },
            ERASE_MESSAGE => Self::EraseMessage {
                stream,
                seq: reader.varint()?,
            },
            DISCARD_MESSAGES => Self::DiscardMessages {
                stream,
                ranges: moving::get_ranges(reader)?,
            },
            EXPIRE => Self::Expire {
                stream,
                before_ns: reader.varint()?,
            },
            CREATE_CONSUMER => Self::CreateConsumer {
                stream,
                consumer: ConsumerId(reader.varint()?),
                start_seq: reader.varint()?,
                config: ConsumerConfig::decode(reader)?,
            },
            UPDATE_CONSUMER => Self::UpdateConsumer {
                stream,
                consumer: ConsumerId(reader.varint()?),
                config: ConsumerConfig::decode(reader)?,
            },
            DELETE_CONSUMER => Self::DeleteConsumer {
                stream,
                consumer: ConsumerId(reader.varint()?),
            },
            IMPORT_CONSUMER => Self::ImportConsumer {
                stream,
                consumer: ConsumerId(reader.varint()?),
                row: reader.bytes()?.into(),
            },
            REPUBLISHED => Self::Republished {
                stream,
                seq: reader.varint()?,
            },
            SET_MARK => Self::SetMark {
                stream,
                source: StreamId(reader.varint()?),
                seq: SourceSeq::decode(reader)?,
            },
            RESET_CONSUMER => Self::ResetConsumer {
                stream,
                consumer: ConsumerId(reader.varint()?),
                start_seq: reader.varint()?,
            },
            PROGRESS => Self::Progress(Progress::decode(stream, reader)?),
            SET_TIME => Self::SetTime(TimeChange::decode(reader)?),
            TRANSACTION_MARKER => Self::TransactionMarker {
                stream,
                marker: Marker::decode(reader)?,
            },
            COMPACT => Self::Compact {
                stream,
                ranges: moving::get_ranges(reader)?,
                note: reader.bytes()?.into(),
            },
            ADVANCE_JOBS => Self::AdvanceJobs { stream },
            CHECK_JOBS => Self::CheckJobs { stream },
            TIER => Self::Tier {
                stream,
                step: TierStep::decode(reader)?,
            },
            LAST_MATCH => Self::LastMatch(LastMatch::decode(stream, reader)?),
            MOVING => Self::Moving {
                stream,
                number: reader.varint()?,
                step: MoveStep::decode(reader)?,
            },
            other => return Err(InvalidCommand::Kind(other)),
        })
    }
}

fn put_header(out: &mut Vec<u8>, kind: u8, stream: StreamId) {
    out.put_u8(kind);
    out.put_varint(stream.0);
}

fn read_text(reader: &mut Reader<'_>) -> Result<Box<str>, InvalidCommand> {
    std::str::from_utf8(reader.bytes()?)
        .map(Box::from)
        .map_err(|_| InvalidCommand::Value)
}

//! The publish command: a message and the conditions for storing it.

use mainstem_record::{Batch, Native, Reader, Record, Writer};

use super::{Cycle, InvalidCommand, Storable, StreamId};
use crate::config::SubjectTransform;

/// Selects the older messages that a stored message replaces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Rollup {
    #[default]
    None,
    /// All older messages with the same subject.
    Subject,
    /// All older messages.
    All,
}

/// Preconditions and options for storing a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conditions<'a> {
    /// Deduplication ID, which must not have been stored within the duplicate window. Empty if there is none.
    pub msg_id: &'a [u8],
    pub expected_stream: Option<&'a [u8]>,
    pub expected_last_seq: Option<u64>,
    pub expected_last_msg_id: Option<&'a [u8]>,
    /// Required last sequence of the subject; 0 requires that it has no messages.
    pub expected_last_subject_seq: Option<u64>,
    /// Subject for `expected_last_subject_seq`, if not the message's own. May have wildcards.
    pub expected_subject: Option<&'a [u8]>,
    pub rollup: Rollup,
    /// Set on a message forwarded from another stream, to order and deduplicate it.
    pub link: Option<ForwardingLink>,
    /// Set on a copy that is republished within a cycle of streams.
    pub cycle: Cycle,
}

/// Identifies a message forwarded from the stream `source`. The destination keeps the last `seq` of each source, called its
/// forwarding mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardingLink {
    pub source: StreamId,
    /// Source sequence of the preceding message in flight to the same destination, or the default if there is none. The
    /// destination's forwarding mark must have reached it.
    pub previous: SourceSeq,
    /// The message's own source sequence. At or below the destination's forwarding mark, the message is a duplicate.
    pub seq: SourceSeq,
}

/// A message's sequence in its source, and when it was stored there. A repair can reuse sequences, but only at a later time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceSeq {
    pub seq: u64,
    pub stored_ns: u64,
}

impl SourceSeq {
    /// Whether `other` is this message or an earlier one.
    #[inline]
    pub fn covers(self, other: Self) -> bool {
        other.seq <= self.seq && other.stored_ns <= self.stored_ns
    }

    #[inline]
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_varint(self.seq);
        out.put_varint(self.stored_ns);
    }

    #[inline]
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, mainstem_record::Truncated> {
        Ok(Self {
            seq: reader.varint()?,
            stored_ns: reader.varint()?,
        })
    }
}

/// A message with the conditions for storing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    pub conditions: Conditions<'a>,
    pub record: Record<'a>,
}

const MSG_ID_FLAG: u8 = 1;
const EXPECTED_STREAM_FLAG: u8 = 1 << 1;
const EXPECTED_LAST_SEQ_FLAG: u8 = 1 << 2;
const EXPECTED_LAST_MSG_ID_FLAG: u8 = 1 << 3;
const EXPECTED_LAST_SUBJECT_SEQ_FLAG: u8 = 1 << 4;
const EXPECTED_SUBJECT_FLAG: u8 = 1 << 5;
const ROLLUP_SUBJECT: u8 = 1 << 6;
const ROLLUP_ALL: u8 = 1 << 7;
/// An otherwise invalid flag combination, which signals that a link follows, and then the real flags.
const LINK: u8 = ROLLUP_SUBJECT | ROLLUP_ALL;
/// `PASSING` and `RETURNING` are invalid flag combinations that encode the [`Cycle`]. They precede the link or the real flags.
const PASSING: u8 = LINK | 1;
const RETURNING: u8 = LINK | 2;

impl Storable for Publish<'_> {
    #[inline]
    fn as_publish(&self) -> Option<&Publish<'_>> {
        Some(self)
    }

    #[inline]
    fn encode_for(&self, stream: StreamId, out: &mut Vec<u8>) {
        self.encode(stream, out);
    }

    fn encode_transformed(&self, stream: StreamId, transform: &SubjectTransform, out: &mut Vec<u8>) {
        self.with_transformed_subject(transform, |publish| publish.encode(stream, out));
    }
}

impl<'a> Publish<'a> {
    /// Appends the encoded command to `out`.
    #[inline]
    pub fn encode(&self, stream: StreamId, out: &mut Vec<u8>) {
        super::put_header(out, super::PUBLISH, stream);
        self.encode_body(out);
    }

    /// Calls `then` with a copy that has the transformed subject, or the original subject if the transform does not apply.
    pub(super) fn with_transformed_subject(
        &self,
        transform: &SubjectTransform,
        then: impl FnOnce(Publish<'_>),
    ) {
        let renamed;
        let mut copy = *self;
        if let Record::Native(Native { subject, .. }) | Record::Batch(Batch { subject, .. }) =
            &mut copy.record
        {
            renamed = transform.apply(subject);
            *subject = renamed.as_deref().unwrap_or(*subject);
        }
        then(copy);
    }

    pub(super) fn encode_body(&self, out: &mut Vec<u8>) {
        self.conditions.encode(out);
        self.record.encode(out);
    }

    /// Decodes the command's body, which follows the kind byte.
    #[inline]
    pub(super) fn decode(body: &'a [u8]) -> Result<(StreamId, Self), InvalidCommand> {
        let mut reader = Reader::new(body);
        let stream = StreamId(reader.varint()?);
        Ok((stream, Self::decode_body(reader)?))
    }

    #[inline]
    pub(super) fn decode_body(mut reader: Reader<'a>) -> Result<Self, InvalidCommand> {
        let conditions = Conditions::decode(&mut reader)?;
        let record = Record::decode(reader.rest())?;
        Ok(Self { conditions, record })
    }
}

pub(super) fn record_of(body: &[u8]) -> Result<(StreamId, Record<'_>), InvalidCommand> {
    let (stream, publish) = Publish::decode(body)?;
    Ok((stream, publish.record))
}

impl<'a> Conditions<'a> {
    /// Whether no condition or option is set.
    #[inline]
    pub fn is_none(&self) -> bool {
        self.flags() == 0 && self.link.is_none() && self.cycle == Cycle::None
    }

    fn flags(&self) -> u8 {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let rollup = match self.rollup {
            Rollup::None => 0,
            Rollup::Subject => ROLLUP_SUBJECT,
            Rollup::All => ROLLUP_ALL,
        };
        rollup
            | flag(!self.msg_id.is_empty(), MSG_ID_FLAG)
            | flag(self.expected_stream.is_some(), EXPECTED_STREAM_FLAG)
            | flag(self.expected_last_seq.is_some(), EXPECTED_LAST_SEQ_FLAG)
            | flag(self.expected_last_msg_id.is_some(), EXPECTED_LAST_MSG_ID_FLAG)
            | flag(
                self.expected_last_subject_seq.is_some(),
                EXPECTED_LAST_SUBJECT_SEQ_FLAG,
            )
            | flag(self.expected_subject.is_some(), EXPECTED_SUBJECT_FLAG)
    }

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self.cycle {
            Cycle::None => {}
            Cycle::Passing => out.put_u8(PASSING),
            Cycle::Returning => out.put_u8(RETURNING),
        }
        if let Some(link) = self.link {
            out.put_u8(LINK);
            out.put_varint(link.source.0);
            link.previous.encode(out);
            link.seq.encode(out);
        }
        out.put_u8(self.flags());
        if !self.msg_id.is_empty() {
            out.put_bytes(self.msg_id);
        }
        if let Some(name) = self.expected_stream {
            out.put_bytes(name);
        }
        if let Some(seq) = self.expected_last_seq {
            out.put_varint(seq);
        }
        if let Some(id) = self.expected_last_msg_id {
            out.put_bytes(id);
        }
        if let Some(seq) = self.expected_last_subject_seq {
            out.put_varint(seq);
        }
        if let Some(subject) = self.expected_subject {
            out.put_bytes(subject);
        }
    }

    #[inline]
    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<Self, InvalidCommand> {
        let mut flags = reader.u8()?;
        if flags == 0 {
            return Ok(Self::default());
        }
        let cycle = match flags {
            PASSING => Cycle::Passing,
            RETURNING => Cycle::Returning,
            _ => Cycle::None,
        };
        if cycle != Cycle::None {
            flags = reader.u8()?;
        }
        let mut link = None;
        if flags == LINK {
            link = Some(ForwardingLink {
                source: StreamId(reader.varint()?),
                previous: SourceSeq::decode(reader)?,
                seq: SourceSeq::decode(reader)?,
            });
            flags = reader.u8()?;
        }
        let is_set = |flag: u8| flags & flag != 0;
        Ok(Self {
            link,
            cycle,
            msg_id: if is_set(MSG_ID_FLAG) { reader.bytes()? } else { &[] },
            expected_stream: is_set(EXPECTED_STREAM_FLAG).then(|| reader.bytes()).transpose()?,
            expected_last_seq: is_set(EXPECTED_LAST_SEQ_FLAG)
                .then(|| reader.varint())
                .transpose()?,
            expected_last_msg_id: is_set(EXPECTED_LAST_MSG_ID_FLAG)
                .then(|| reader.bytes())
                .transpose()?,
            expected_last_subject_seq: is_set(EXPECTED_LAST_SUBJECT_SEQ_FLAG)
                .then(|| reader.varint())
                .transpose()?,
            expected_subject: is_set(EXPECTED_SUBJECT_FLAG)
                .then(|| reader.bytes())
                .transpose()?,
            rollup: match (is_set(ROLLUP_SUBJECT), is_set(ROLLUP_ALL)) {
                (false, false) => Rollup::None,
                (true, false) => Rollup::Subject,
                (false, true) => Rollup::All,
                (true, true) => return Err(InvalidCommand::Value),
            },
        })
    }
}

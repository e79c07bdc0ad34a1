//! Reads an archive and rejects commands that the state machine must never apply. Valid checksums do not make an archive
//! trustworthy, since an attacker can compute them too.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::Record;
use mainstem_rpc::Message as _;
use mainstem_rpc::backup::{ManifestEntry, Omitted};
use mainstem_rpc::directory::Row;

use super::BackupError::Damaged;
use super::framing::Decoder;
use super::{BackupError, Header, Kind, ensure};
use crate::command::{Command, Decoded, MoveStep, MovedMessage, StreamId};
use crate::config::{MAX_SEQ, StreamConfig};
use crate::keys::consumer::ConsumerRow;
use crate::keys::job::Job;
use crate::keys::transaction_state::TransactionState;
use crate::keys::writer::WriterRow;
use crate::meta::{Moves, StreamRecord};

/// Maximum size of an archive record other than a message, since decoding it takes several times that much memory.
const MAX_ROW_BYTES: usize = 32 << 20;
/// Maximum total size of the directory's keys and values, which a restore holds in memory.
pub const MAX_DIRECTORY_BYTES: usize = 264 << 20;
/// No valid row has fewer than 12 bytes.
const MAX_DIRECTORY_ROWS: u64 = MAX_DIRECTORY_BYTES as u64 / 12;

/// Ranges of omitted messages that are kept for the report. All are counted.
const MAX_LISTED_OMISSIONS: usize = 10_000;

pub enum Item<'a> {
    Header(Header),
    /// A row of the directory. It has a value.
    Row(Row),
    /// A manifest entry, not yet assigned to a group.
    Stream(StreamRecord),
    Message {
        message: MovedMessage<'a>,
        subject: &'a [u8],
        headers: &'a [u8],
    },
    Step(Box<MoveStep>),
    /// A note of messages that the archive lacks: see [`Verifier::omissions`].
    Omitted,
}

/// Checks an archive as its bytes arrive.
#[derive(Default)]
pub struct Verifier {
    decoder: Decoder,
    record: Bytes,
    contents: Contents,
    digest: Option<Bytes>,
}

#[derive(Default)]
struct Contents {
    header: Option<Header>,
    rows: u64,
    row_bytes: usize,
    last_key: String,
    names: HashSet<(String, Box<str>)>,
    /// Streams in the manifest whose data is not yet complete, in archive order.
    remaining_streams: VecDeque<StreamId>,
    /// Last sequence of the current stream; `None` between streams.
    last_seq: Option<u64>,
    messages: u64,
    omissions: Vec<Omitted>,
    omitted_messages: u64,
}

impl Verifier {
    /// Verifies the next bytes of the archive.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.feed(bytes);
        while self.next_item()?.is_some() {}
        Ok(())
    }

    /// The header and the SHA-256 of the contents, if the archive is complete.
    pub fn finish(&self) -> Result<(Header, &[u8]), BackupError> {
        self.contents
            .header
            .zip(self.digest.as_deref())
            .ok_or(Damaged("it is truncated"))
    }

    /// Returns the number of messages read so far, and the total that the archive's header declares.
    pub fn progress(&self) -> (u64, u64) {
        let total = self.contents.header.map_or(0, |header| header.messages);
        (
            self.contents
                .messages
                .saturating_add(self.contents.omitted_messages)
                .min(total),
            total,
        )
    }

    /// The first ranges of the damaged messages that the archive lacks.
    pub fn omissions(&self) -> &[Omitted] {
        &self.contents.omissions
    }

    /// The number of damaged messages that the archive lacks. Its header counts them too.
    pub fn omitted_messages(&self) -> u64 {
        self.contents.omitted_messages
    }

    pub fn feed(&mut self, bytes: &[u8]) {
        self.decoder.feed(bytes);
    }

    /// Returns the next item, or `None` if the input is exhausted.
    pub fn next_item(&mut self) -> Result<Option<Item<'_>>, BackupError> {
        if self.digest.is_none() {
            let Some((kind, body)) = self.decoder.next()? else {
                return Ok(None);
            };
            self.record = body;
            let contents = &mut self.contents;
            let has_rows = contents
                .header
                .is_some_and(|header| header.directory_rows == contents.rows);
            let has_manifest = contents
                .header
                .is_some_and(|header| has_rows && header.streams == contents.names.len() as u64);
            match (kind, contents.header) {
                (Kind::Header, None) => return contents.start(&self.record).map(Some),
                (Kind::Directory, Some(_)) if !has_rows => return contents.row(&self.record).map(Some),
                (Kind::Manifest, Some(header)) if has_rows && !has_manifest => {
                    return contents.manifest_entry(&header, &self.record).map(Some);
                }
                (Kind::Command, _) if has_manifest => return contents.command(&self.record).map(Some),
                (Kind::Omitted, _) if has_manifest => return contents.omission(&self.record).map(Some),
                (Kind::Digest, _) if has_manifest && contents.remaining_streams.is_empty() => {
                    self.digest = Some(self.record.clone())
                }
                _ => return Err(Damaged("records are out of order")),
            }
        }
        ensure(self.decoder.is_empty(), "data follows its end").map(|()| None)
    }
}

impl Contents {
    fn start(&mut self, record: &[u8]) -> Result<Item<'static>, BackupError> {
        let header = Header::decode(record).map_err(|_| Damaged("invalid header"))?;
        if header.format > crate::format_version::FORMAT_VERSION {
            return Err(BackupError::TooNew(header.format));
        }
        ensure(
            header.next_stream_id.max(header.moves) < MAX_SEQ && (header.is_cluster || header.streams == 1),
            "invalid header",
        )?;
        let max_rows = if header.is_cluster && header.format >= 6 {
            MAX_DIRECTORY_ROWS
        } else {
            0
        };
        ensure(header.directory_rows <= max_rows, "invalid header")?;
        self.header = Some(header);
        Ok(Item::Header(header))
    }

    fn row(&mut self, record: &[u8]) -> Result<Item<'static>, BackupError> {
        const INVALID: &str = "invalid row of the managed users";
        ensure(record.len() <= MAX_ROW_BYTES, INVALID)?;
        let row = Row::decode(record).map_err(|_| Damaged(INVALID))?;
        let value = row.value.as_ref().ok_or(Damaged(INVALID))?;
        ensure(self.last_key < row.key, INVALID)?;
        self.rows += 1;
        self.row_bytes += row.key.len() + value.len();
        ensure(
            self.row_bytes <= MAX_DIRECTORY_BYTES,
            "the managed users are too large",
        )?;
        self.last_key.clone_from(&row.key);
        Ok(Item::Row(row))
    }

    fn manifest_entry(&mut self, header: &Header, record: &[u8]) -> Result<Item<'static>, BackupError> {
        const INVALID: &str = "invalid manifest";
        ensure(record.len() <= MAX_ROW_BYTES, INVALID)?;
        let entry = ManifestEntry::decode(record).map_err(|_| Damaged(INVALID))?;
        let config = StreamConfig::decode(&mut mainstem_record::Reader::new(&entry.config))
            .map_err(|_| Damaged(INVALID))?;
        let previous = self.remaining_streams.back().map_or(0, |id| id.0);
        ensure(
            previous < entry.id
                && entry.id < header.next_stream_id
                && is_safe_subject(config.name.as_bytes()),
            INVALID,
        )?;
        ensure(
            self.names.insert((entry.account.clone(), config.name.clone())),
            INVALID,
        )?;
        self.remaining_streams.push_back(StreamId(entry.id));
        Ok(Item::Stream(StreamRecord {
            id: StreamId(entry.id),
            account: entry.account.into(),
            group: 0,
            created_ns: entry.created_ns,
            config: Arc::new(config),
            moves: Moves::default(),
        }))
    }

    fn omission(&mut self, record: &[u8]) -> Result<Item<'static>, BackupError> {
        const INVALID: &str = "invalid list of omitted messages";
        ensure(record.len() <= MAX_ROW_BYTES / MAX_LISTED_OMISSIONS, INVALID)?;
        let omitted = Omitted::decode(record).map_err(|_| Damaged(INVALID))?;
        ensure((1..=omitted.last).contains(&omitted.first), INVALID)?;
        self.omitted_messages = self
            .omitted_messages
            .saturating_add(omitted.last - omitted.first + 1);
        self.omissions.push(omitted);
        self.omissions.truncate(MAX_LISTED_OMISSIONS);
        Ok(Item::Omitted)
    }

    fn command<'a>(&mut self, record: &'a [u8]) -> Result<Item<'a>, BackupError> {
        ensure(
            record.len() <= MAX_ROW_BYTES || MovedMessage::is_command(record),
            "a record is too large",
        )?;
        let remaining_streams = self.remaining_streams.front().copied();
        match Decoded::decode(record) {
            Ok(Decoded::MovedMessage(stream, message)) if Some(stream) == remaining_streams => {
                self.message(message)
            }
            Ok(Decoded::Other(command)) => match *command {
                Command::Moving { stream, step, .. } if Some(stream) == remaining_streams => {
                    ensure(self.check_step(&step), "invalid stream state")?;
                    Ok(Item::Step(Box::new(step)))
                }
                _ => Err(Damaged("unexpected command")),
            },
            _ => Err(Damaged("unexpected command")),
        }
    }

    fn message<'a>(&mut self, moved: MovedMessage<'a>) -> Result<Item<'a>, BackupError> {
        let (subject, headers) = match moved.record {
            Record::Native(native) => (native.subject, native.headers),
            Record::Batch(batch) if batch.original_bytes() <= i32::MAX as usize => (batch.subject, &[][..]),
            _ => return Err(Damaged("invalid message")),
        };
        let count = u64::from(moved.record.messages());
        ensure(
            self.last_seq.is_some_and(|last| last < moved.seq) && moved.seq <= MAX_SEQ - count,
            "messages are out of order",
        )?;
        ensure(is_safe_subject(subject), "invalid subject")?;
        self.last_seq = Some(moved.seq + count - 1);
        self.messages = self.messages.saturating_add(count);
        Ok(Item::Message {
            message: moved,
            subject,
            headers,
        })
    }

    fn check_step(&mut self, step: &MoveStep) -> bool {
        match (step, self.last_seq) {
            (MoveStep::Prepare { first_seq, .. }, None) => {
                self.last_seq = first_seq.checked_sub(1);
                (1..=MAX_SEQ + 1).contains(first_seq)
            }
            (MoveStep::Skip { up_to }, Some(last)) => {
                self.last_seq = Some(*up_to);
                (last..=MAX_SEQ).contains(up_to)
            }
            (MoveStep::Deleted { first_seq: 0, ranges }, Some(last)) => {
                ranges.iter().all(|(from, to)| from <= to && *to <= last)
            }
            (
                MoveStep::MsgIds { .. }
                | MoveStep::Mark { .. }
                | MoveStep::Outbox { .. }
                | MoveStep::Schedules { .. },
                Some(_),
            ) => true,
            (MoveStep::Consumer { consumer, row }, Some(_)) => {
                consumer.0 <= MAX_SEQ && ConsumerRow::decode(row).is_ok()
            }
            (MoveStep::Job { row }, Some(last)) => Job::decode(row).is_ok_and(|job| match job {
                Job::Purge(purge) | Job::Rollup(purge) => purge.below_seq <= last + 1,
                _ => true,
            }),
            (MoveStep::Writer { row, .. }, Some(_)) => WriterRow::decode(row).is_ok(),
            (MoveStep::TransactionState { row }, Some(last)) => {
                TransactionState::decode(row).is_ok_and(|state| is_consistent(&state, last))
            }
            (MoveStep::Verify { summary, .. }, Some(last)) => {
                self.last_seq = None;
                self.remaining_streams.pop_front();
                summary.last_seq == last
            }
            _ => false,
        }
    }
}

/// Whether the subject is safe to write into a protocol line, where it is not escaped.
fn is_safe_subject(subject: &[u8]) -> bool {
    !subject.is_empty() && !subject.iter().any(|byte| matches!(byte, b' ' | b'\t' | b'\n'))
}

fn is_consistent(state: &TransactionState, last_seq: u64) -> bool {
    let mut ranges = state.open.values().flat_map(|open| &open.ranges);
    (1..=last_seq + 1).contains(&state.start_seq)
        && ranges.all(|(from, to)| (1..=*to).contains(from) && *to <= last_seq)
        && state.periods.is_sorted_by_key(|period| period.first_seq)
        && state
            .periods
            .last()
            .is_none_or(|period| period.first_seq <= last_seq + 1)
}

//! Sans-I/O state machine of a transactional ID. The caller supplies the time.

use std::collections::{BTreeMap, BTreeSet};

use mainstem_record::{Reader, Truncated, Writer as _};
use mainstem_streams::command::{Marker, MarkerKind, StreamId, Writer};
use wire_kafka::ErrorCode;

use crate::calls::read_text;
use crate::groups::offsets::{CommittedOffset, Partition};

const VERSION: u8 = 1;
/// The highest producer epoch. It only fences the previous one; the producer continues with a new ID.
const LAST_EPOCH: u16 = i16::MAX as u16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum State {
    #[default]
    Empty = 0,
    Ongoing = 1,
    /// The outcome is decided, but not yet applied to all partitions and groups.
    PrepareCommit = 2,
    PrepareAbort = 3,
    CompleteCommit = 4,
    CompleteAbort = 5,
}

impl State {
    pub(crate) const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Kafka's name for the state.
    pub(crate) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(crate) fn is_ending(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    pub(crate) fn is_open(self) -> bool {
        self == Self::Ongoing || self.is_ending()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) state: State,
    pub(crate) producer: Writer,
    /// The producer's ID and epoch before the last bump, in case it missed the response.
    previous: Option<Writer>,
    /// The producer and the transaction number that the latest transaction's markers carry.
    marker_writer: Writer,
    number: u64,
    pub(crate) timeout_ms: i32,
    /// Start of the latest transaction, or of the producer's initialization, in milliseconds since the Unix epoch.
    pub(crate) begun_ms: i64,
    pub(crate) streams: BTreeSet<StreamId>,
    /// The offsets to commit with the transaction, by group.
    pub(crate) offsets: BTreeMap<String, BTreeMap<Partition, CommittedOffset>>,
}

/// Generates a random 63-bit producer ID, which makes collisions negligible.
pub(crate) fn new_producer() -> Writer {
    Writer {
        id: rand::random_range(1..1 << 63),
        epoch: 0,
    }
}

impl Transaction {
    /// Whether a producer has initialized this ID.
    pub(crate) fn is_initialized(&self) -> bool {
        self.producer.id != 0
    }

    /// Handles `InitProducerId`, fencing the previous producer. `current` is set if an existing producer reinitializes.
    pub(crate) fn init(
        &mut self,
        current: Option<Writer>,
        timeout_ms: i32,
        now_ms: i64,
    ) -> Result<(), ErrorCode> {
        match current {
            _ if !self.is_initialized() => self.producer = new_producer(),
            Some(_) if current == self.previous => return Ok(()),
            Some(current) if current != self.producer => return Err(ErrorCode::PRODUCER_FENCED),
            _ => self.next_epoch(),
        }
        self.state = if self.state == State::Ongoing {
            State::PrepareAbort
        } else {
            State::Empty
        };
        (self.previous, self.timeout_ms, self.begun_ms) = (current, timeout_ms, now_ms);
        Ok(())
    }

    pub(crate) fn check_producer(&self, producer: Writer) -> Result<(), ErrorCode> {
        match (
            self.is_initialized() && producer.id == self.producer.id,
            producer.epoch == self.producer.epoch,
        ) {
            (true, true) => Ok(()),
            (true, false) => Err(ErrorCode::PRODUCER_FENCED),
            (false, _) => Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING),
        }
    }

    /// Begins a transaction, unless one is ongoing.
    pub(crate) fn open(&mut self, producer: Writer, now_ms: i64) -> Result<(), ErrorCode> {
        self.check_producer(producer)?;
        if self.state != State::Ongoing {
            self.number += 1;
            (self.state, self.begun_ms) = (State::Ongoing, now_ms);
            (self.marker_writer, self.previous) = (producer, None);
        }
        Ok(())
    }

    /// Decides to commit or abort. With `bumps_epoch`, each transaction has its own epoch (KIP-890).
    pub(crate) fn end(
        &mut self,
        producer: Writer,
        commits: bool,
        bumps_epoch: bool,
    ) -> Result<(), ErrorCode> {
        let (decided, complete) = if commits {
            (State::PrepareCommit, State::CompleteCommit)
        } else {
            (State::PrepareAbort, State::CompleteAbort)
        };
        let ended_by = if bumps_epoch {
            self.previous
        } else {
            Some(self.producer)
        };
        if self.state == complete && ended_by == Some(producer) {
            return Ok(());
        }
        self.check_producer(producer)?;
        // Under KIP-890 a producer adds partitions by producing, so it may abort without knowing whether a transaction began.
        if self.state != State::Ongoing && (commits || !bumps_epoch) {
            return Err(ErrorCode::INVALID_TXN_STATE);
        }
        self.state = decided;
        if bumps_epoch {
            self.next_epoch();
        }
        Ok(())
    }

    pub(crate) fn is_overdue(&self, now_ms: i64) -> bool {
        // One that began in the future, before the clock was set back, would block readers until then.
        let lead_ms = self.begun_ms - now_ms - (mainstem_streams::machine::MAX_LEAD_NS / 1_000_000) as i64;
        self.state == State::Ongoing && lead_ms.max(now_ms - self.begun_ms) > self.timeout_ms.into()
    }

    /// Aborts a transaction that timed out, and fences its producer.
    pub(crate) fn abort_on_timeout(&mut self) {
        self.state = State::PrepareAbort;
        self.next_epoch();
    }

    /// Completes the transaction once all partitions and groups have applied the outcome.
    pub(crate) fn complete(&mut self) {
        self.state = if self.state == State::PrepareCommit {
            State::CompleteCommit
        } else {
            State::CompleteAbort
        };
        self.streams.clear();
        self.offsets.clear();
    }

    /// The marker to write to the partitions in the current state.
    pub(crate) fn marker(&self) -> Marker {
        let kind = match self.state {
            State::Ongoing => MarkerKind::Begin,
            State::PrepareCommit | State::CompleteCommit => MarkerKind::Commit,
            State::Empty | State::PrepareAbort | State::CompleteAbort => MarkerKind::Abort,
        };
        Marker {
            writer: self.marker_writer,
            number: self.number,
            kind,
        }
    }

    fn next_epoch(&mut self) {
        self.previous = Some(self.producer);
        self.producer.epoch += 1;
        self.marker_writer = self.producer;
        if self.producer.epoch >= LAST_EPOCH {
            self.producer = new_producer();
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION, self.state as u8];
        for writer in [
            self.producer,
            self.previous.unwrap_or_default(),
            self.marker_writer,
        ] {
            put_writer(&mut out, writer);
        }
        out.put_varint(self.number);
        out.put_signed(self.timeout_ms.into());
        out.put_signed(self.begun_ms);
        put_streams(&mut out, &self.streams);
        for (group, offsets) in &self.offsets {
            out.put_bytes(group.as_bytes());
            out.put_varint(offsets.len() as u64);
            for ((topic, partition), committed) in offsets {
                out.put_bytes(topic.as_bytes());
                out.put_signed((*partition).into());
                out.put_bytes(&committed.encode());
            }
        }
        out
    }

    pub(crate) fn decode(payload: &[u8]) -> Result<Self, Truncated> {
        let reader = &mut Reader::new(payload.strip_prefix(&[VERSION]).ok_or(Truncated)?);
        let mut read = Self {
            state: *State::ALL.get(usize::from(reader.u8()?)).ok_or(Truncated)?,
            producer: get_writer(reader)?,
            previous: Some(get_writer(reader)?).filter(|previous| previous.id != 0),
            marker_writer: get_writer(reader)?,
            number: reader.varint()?,
            timeout_ms: reader.signed()? as i32,
            begun_ms: reader.signed()?,
            streams: get_streams(reader)?,
            offsets: BTreeMap::new(),
        };
        while !reader.is_empty() {
            let offsets = read.offsets.entry(read_text(reader)?).or_default();
            for _ in 0..reader.varint()? {
                offsets.insert(
                    (read_text(reader)?, reader.signed()? as i32),
                    CommittedOffset::decode(reader.bytes()?)?,
                );
            }
        }
        Ok(read)
    }
}

pub(super) fn put_writer(out: &mut Vec<u8>, writer: Writer) {
    out.put_u64(writer.id);
    out.put_varint(writer.epoch.into());
}

pub(super) fn get_writer(reader: &mut Reader<'_>) -> Result<Writer, Truncated> {
    Ok(Writer {
        id: reader.u64()?,
        epoch: reader.varint()? as u16,
    })
}

pub(super) fn put_streams(out: &mut Vec<u8>, streams: &BTreeSet<StreamId>) {
    out.put_varint(streams.len() as u64);
    streams.iter().for_each(|stream| out.put_varint(stream.0));
}

pub(super) fn get_streams(reader: &mut Reader<'_>) -> Result<BTreeSet<StreamId>, Truncated> {
    (0..reader.varint()?)
        .map(|_| reader.varint().map(StreamId))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FENCED: Result<(), ErrorCode> = Err(ErrorCode::PRODUCER_FENCED);

    fn ongoing(epoch: u16) -> (Transaction, Writer) {
        let mut transaction = Transaction::default();
        transaction.init(None, 100, 0).unwrap();
        transaction.producer.epoch = epoch;
        let producer = transaction.producer;
        transaction.open(producer, 5).unwrap();
        (transaction, producer)
    }

    #[test]
    fn repeated_end_is_idempotent() {
        for (commits, bumps_epoch) in [(true, true), (true, false), (false, true), (false, false)] {
            let (mut transaction, producer) = ongoing(0);
            transaction.end(producer, commits, bumps_epoch).unwrap();
            assert_eq!(transaction.producer.epoch, u16::from(bumps_epoch));
            transaction.complete();
            let before = transaction.clone();
            assert_eq!(transaction.end(producer, commits, bumps_epoch), Ok(()));
            assert!(transaction.end(producer, !commits, bumps_epoch).is_err());
            assert_eq!(transaction, before);
        }
    }

    #[test]
    fn replaced_producer_is_fenced() {
        let (mut transaction, old) = ongoing(0);
        transaction.init(None, 100, 9).unwrap();
        assert_eq!(
            (transaction.marker().kind, transaction.marker().writer.epoch),
            (MarkerKind::Abort, 1)
        );
        transaction.complete();
        assert_eq!(
            [
                transaction.open(old, 9),
                transaction.end(old, false, true),
                transaction.init(Some(old), 100, 9)
            ],
            [FENCED; 3]
        );
    }

    #[test]
    fn timed_out_producer_cannot_commit_but_can_reinitialize() {
        let (mut transaction, old) = ongoing(0);
        assert!(!transaction.is_overdue(105) && transaction.is_overdue(106));
        transaction.abort_on_timeout();
        transaction.complete();
        assert_eq!(
            [
                transaction.open(old, 9),
                transaction.end(old, true, true),
                transaction.end(old, true, false)
            ],
            [FENCED; 3]
        );
        assert_eq!(
            [
                transaction.end(old, false, true),
                transaction.init(Some(old), 100, 9)
            ],
            [Ok(()); 2]
        );
        assert_eq!(transaction.producer.epoch, 1);
    }

    #[test]
    fn epoch_exhaustion_assigns_a_new_producer_id() {
        let (mut transaction, old) = ongoing(LAST_EPOCH - 1);
        transaction.end(old, true, true).unwrap();
        assert_eq!(
            transaction.marker().writer,
            Writer {
                epoch: LAST_EPOCH,
                ..old
            }
        );
        assert!(transaction.producer.id != old.id && transaction.producer.epoch == 0);
        transaction.complete();
        assert_eq!(transaction.end(old, true, true), Ok(()));
    }

    proptest! {
        #[test]
        fn round_trip(ends: Option<bool>, streams: Vec<u64>, offsets: Vec<(String, Partition, i64)>) {
            let (mut transaction, producer) = ongoing(7);
            transaction.streams.extend(streams.into_iter().map(StreamId));
            for (group, partition, offset) in offsets {
                transaction.offsets.entry(group).or_default().insert(partition, CommittedOffset { is_known_epoch: true, offset, ..CommittedOffset::default() });
            }
            if let Some(commits) = ends {
                transaction.end(producer, commits, true).unwrap();
            }
            prop_assert_eq!(Transaction::decode(&transaction.encode()), Ok(transaction));
        }
    }
}

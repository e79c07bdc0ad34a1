//! Finds records in log entries, and unpacks batch records for readers of single messages.

use std::ops::ControlFlow;

use bytes::Bytes;
use mainstem_record::{Batch, EntryBuilder, EntryReader, Native, Record};
use mainstem_storage::StorageError;

use crate::command::{Conditions, Publish, StreamId, record_at, unconditional_record};
use crate::events::StreamEvents;
use crate::machine::Position;

/// One pass over a batch record unpacks at most this many messages, and stops once it has produced `MAX_PASS_BYTES`.
const MAX_PASS_MESSAGES: u32 = 256;
const MAX_PASS_BYTES: usize = 512 << 10;
/// A higher byte limit for batches that are slow to decompress, since each pass restarts at the beginning.
const MAX_SLOW_PASS_BYTES: usize = 4 << 20;

/// The record at one ordinal of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryRecord<'a> {
    Message(Native<'a>),
    Batch(Batch<'a>),
    /// The record was omitted from the log because it is no longer needed.
    Omitted,
}

#[inline]
pub(crate) fn find_record(entry: &[u8], ordinal: usize) -> Result<EntryRecord<'_>, StorageError> {
    // Fast path for plain publishes, which avoids the general decoder's large result types.
    let command = EntryReader::new(entry)
        .ok()
        .and_then(|reader| reader.command(ordinal));
    match command.and_then(unconditional_record) {
        Some(Record::Native(native)) => Ok(EntryRecord::Message(native)),
        _ => decode_record(entry, ordinal),
    }
}

fn decode_record(entry: &[u8], ordinal: usize) -> Result<EntryRecord<'_>, StorageError> {
    let damaged = |what: String| StorageError::Damaged {
        file: "log".into(),
        offset: 0,
        detail: what,
    };
    let reader = EntryReader::new(entry).map_err(|error| damaged(error.to_string()))?;
    let command = reader
        .command(ordinal)
        .ok_or_else(|| damaged(format!("log entry has no command {ordinal}")))?;
    if command.is_empty() {
        return Ok(EntryRecord::Omitted);
    }
    match record_at(&reader, ordinal).map_err(|error| damaged(error.to_string()))? {
        Some((_, Record::Native(native))) => Ok(EntryRecord::Message(native)),
        Some((_, Record::Batch(batch))) => Ok(EntryRecord::Batch(batch)),
        _ => Err(damaged("command contains no message".into())),
    }
}

/// Consecutive messages of a batch, re-encoded as an entry with one command each. An unreadable message has an empty command.
#[derive(Debug)]
pub(crate) struct Unpacked {
    pub(crate) entry: Bytes,
    /// Index in the batch of the first message.
    from: u32,
    count: u32,
}

impl Unpacked {
    /// Unpacks at least one message, starting at index `from`.
    pub(crate) fn new(events: &dyn StreamEvents, batch: &Batch<'_>, from: u32) -> Self {
        Self::collect(batch, from, MAX_SLOW_PASS_BYTES, |visit| {
            events.unpack(batch, from, visit)
        })
    }

    /// `None` if the batch is too slow to decompress in an async task.
    pub(crate) fn try_new(events: &dyn StreamEvents, batch: &Batch<'_>, from: u32) -> Option<Self> {
        let mut is_complete = false;
        let unpacked = Self::collect(batch, from, MAX_PASS_BYTES, |visit| {
            is_complete = events.try_unpack(batch, from, visit)
        });
        is_complete.then_some(unpacked)
    }

    /// As [`new`](Self::new), for the batch at a position of an entry.
    pub(crate) fn at(events: &dyn StreamEvents, entry: &[u8], position: &Position) -> Option<Self> {
        match find_record(entry, position.ordinal as usize) {
            Ok(EntryRecord::Batch(batch)) => Some(Self::new(events, &batch, position.part)),
            _ => None,
        }
    }

    fn collect(
        batch: &Batch<'_>,
        from: u32,
        max_bytes: usize,
        unpack: impl FnOnce(&mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>),
    ) -> Self {
        let max = batch.messages.saturating_sub(from).clamp(1, MAX_PASS_MESSAGES);
        let mut builder = EntryBuilder::new(0);
        let skip = |builder: &mut EntryBuilder, to: u32| {
            while builder.count() < to as usize {
                builder.push(&[]);
            }
        };
        let mut is_full = false;
        unpack(&mut |number, message| {
            let ordinal = number.saturating_sub(from);
            if ordinal >= max {
                return ControlFlow::Break(());
            }
            skip(&mut builder, ordinal);
            let publish = Publish {
                conditions: Conditions::default(),
                record: Record::Native(message),
            };
            builder.push_with(|out| publish.encode(StreamId(0), out));
            is_full = builder.entry_bytes() >= max_bytes;
            if is_full {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        });
        if !is_full {
            skip(&mut builder, max);
        }
        Self {
            from,
            count: builder.count() as u32,
            entry: builder.finish(),
        }
    }

    /// Maps a message's index in the batch to its ordinal in `entry`. Returns `None` if it was not unpacked.
    pub(crate) fn ordinal(&self, part: u32) -> Option<u32> {
        let ordinal = part.checked_sub(self.from)?;
        (ordinal < self.count).then_some(ordinal)
    }
}

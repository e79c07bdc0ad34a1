//! Finds records in log entries, and unpacks batch records for readers of single messages.

use std::ops::ControlFlow;

use bytes::Bytes;
use mainstem_record::{Batch, EntryBuilder, EntryReader, Native, Record};
use mainstem_storage::StorageError;

use crate::command::{Conditions, Publish, StreamId, record_in, unconditional};
use crate::machine::Position;
use crate::outlet::Outlet;

/// One unpacking pass ends at this many messages, or once it has produced this many bytes.
const MOST: u32 = 256;
const ENOUGH_BYTES: usize = 512 << 10;
/// A higher byte limit for batches that are slow to decompress, since each pass restarts at the beginning.
const ENOUGH_SLOW_BYTES: usize = 4 << 20;

/// The record at one ordinal of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found<'a> {
    Message(Native<'a>),
    Batch(Batch<'a>),
    /// The record was omitted from the log because it is no longer needed.
    Nothing,
}

#[inline]
pub(crate) fn find(entry: &[u8], ordinal: usize) -> Result<Found<'_>, StorageError> {
    // Fast path for plain publishes, which avoids the general decoder's large result types.
    let command = EntryReader::new(entry)
        .ok()
        .and_then(|reader| reader.command(ordinal));
    match command.and_then(unconditional) {
        Some(Record::Native(native)) => Ok(Found::Message(native)),
        _ => find_any(entry, ordinal),
    }
}

fn find_any(entry: &[u8], ordinal: usize) -> Result<Found<'_>, StorageError> {
    let damaged = |what: String| StorageError::Damaged {
        file: "log".into(),
        offset: 0,
        what,
    };
    let reader = EntryReader::new(entry).map_err(|error| damaged(error.to_string()))?;
    let command = reader
        .command(ordinal)
        .ok_or_else(|| damaged(format!("log entry has no command {ordinal}")))?;
    if command.is_empty() {
        return Ok(Found::Nothing);
    }
    match record_in(&reader, ordinal).map_err(|error| damaged(error.to_string()))? {
        Some((_, Record::Native(native))) => Ok(Found::Message(native)),
        Some((_, Record::Batch(batch))) => Ok(Found::Batch(batch)),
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
    pub(crate) fn new(outlet: &dyn Outlet, batch: &Batch<'_>, from: u32) -> Self {
        Self::collect(batch, from, ENOUGH_SLOW_BYTES, |show| {
            outlet.unpack(batch, from, show)
        })
    }

    /// `None` if the batch is too slow to decompress in an async task.
    pub(crate) fn try_new(outlet: &dyn Outlet, batch: &Batch<'_>, from: u32) -> Option<Self> {
        let mut is_complete = false;
        let unpacked = Self::collect(batch, from, ENOUGH_BYTES, |show| {
            is_complete = outlet.try_unpack(batch, from, show)
        });
        is_complete.then_some(unpacked)
    }

    /// As [`new`](Self::new), for the batch at a position of an entry.
    pub(crate) fn at(outlet: &dyn Outlet, entry: &[u8], position: &Position) -> Option<Self> {
        match find(entry, position.ordinal as usize) {
            Ok(Found::Batch(batch)) => Some(Self::new(outlet, &batch, position.part)),
            _ => None,
        }
    }

    fn collect(
        batch: &Batch<'_>,
        from: u32,
        enough_bytes: usize,
        unpack: impl FnOnce(&mut dyn FnMut(u32, Native<'_>) -> ControlFlow<()>),
    ) -> Self {
        let most = batch.messages.saturating_sub(from).clamp(1, MOST);
        let mut builder = EntryBuilder::new(0);
        let skip = |builder: &mut EntryBuilder, to: u32| {
            while builder.count() < to as usize {
                builder.push(&[]);
            }
        };
        let mut is_enough = false;
        unpack(&mut |number, message| {
            let place = number.saturating_sub(from);
            if place >= most {
                return ControlFlow::Break(());
            }
            skip(&mut builder, place);
            let publish = Publish {
                conditions: Conditions::default(),
                record: Record::Native(message),
            };
            builder.push_with(|out| publish.encode(StreamId(0), out));
            is_enough = builder.entry_bytes() >= enough_bytes;
            match is_enough {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        if !is_enough {
            skip(&mut builder, most);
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

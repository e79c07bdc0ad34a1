//! Reading and trimming the outbox of a stream with `republish`.

mod cycle;

use std::sync::Arc;

use bytes::Bytes;
use mainstem_record::{Native, Origin, Record};

use crate::command::Command;
use crate::error::Error;
use crate::events::StreamEvents;
use crate::handle::StreamRef;
use crate::keys::outbox::OutboxRow;
use crate::machine::View;
use crate::metadata::reconcile::into_result;
use crate::types::StoredMessage;
use crate::unpack::{EntryRecord, Unpacked, find_record};
use crate::{Publishing, Reads, from_storage};

/// A committed message that is to be republished.
pub struct OutboxMessage {
    /// The stored message. Its `last_seq` is the sequence of the previous message on its subject.
    pub message: StoredMessage,
    pub origin: Origin,
    pub destination: Bytes,
    pub headers_only: bool,
}

impl OutboxMessage {
    fn new(row: &OutboxRow<'_>, (seq, last_seq): (u64, u64), frame: &Bytes, native: &Native<'_>) -> Self {
        Self {
            message: StoredMessage {
                seq,
                timestamp_ns: row.timestamp_ns,
                subject: frame.slice_ref(native.subject),
                headers: frame.slice_ref(native.headers),
                payload: frame.slice_ref(native.payload),
                last_seq,
                pending: 0,
            },
            origin: native.origin,
            destination: Bytes::copy_from_slice(row.destination),
            headers_only: row.headers_only,
        }
    }
}

impl<'a> Reads<'a> {
    /// Waits for messages after `seq` in this node's replica of the outbox. Also returns the sequence to continue after.
    ///
    /// # Errors
    /// The stream was deleted or has left this replica, or its group's time is about to be set back.
    #[crate::boxed]
    pub async fn read_outbox(
        self,
        stream: &'a StreamRef,
        seq: u64,
    ) -> Result<(Vec<OutboxMessage>, u64), Error> {
        let id = stream.id();
        let mut seen = None;
        let mut growth = self.watch_growth(stream.account(), stream.name())?;
        loop {
            self.check_rewound(stream.account(), stream.name())?;
            let (_, replica) = self.streams.locate_complete(stream.account(), stream.name())?;
            let query = |view: &mut View| {
                Ok((
                    view.outbox(id, seq).map_err(from_storage)?,
                    view.stream(id).ok_or(Error::NotAvailable)?.last_seq,
                ))
            };
            let (rows, last_seq) = replica.lookup(query).await?;
            drop(replica);
            if !rows.is_empty() {
                return self.expand_outbox(rows, seq).await;
            }
            if seen.replace(last_seq) == Some(last_seq) {
                return Err(Error::NotAvailable);
            }
            growth.wait_for_seq(last_seq + 1).await;
        }
    }

    /// Decodes outbox rows into messages. Stops after the first batch record, which may expand to any size.
    async fn expand_outbox(
        self,
        rows: Vec<(u64, Bytes)>,
        mut through: u64,
    ) -> Result<(Vec<OutboxMessage>, u64), Error> {
        let mut messages = Vec::with_capacity(rows.len());
        for (seq, value) in rows {
            if let Ok(
                row @ OutboxRow {
                    record: Record::Native(native),
                    ..
                },
            ) = OutboxRow::decode(&value)
            {
                messages.push(OutboxMessage::new(&row, (seq, row.previous_seq), &value, &native));
                through = seq;
                continue;
            }
            let events = Arc::clone(&self.streams.events);
            let unpacked = self
                .streams
                .readers
                .decompress(move || unpack(&*events, &value, seq, through))
                .await?;
            let (more, through) = unpacked.unwrap_or((Vec::new(), seq));
            messages.extend(more);
            return Ok((messages, through));
        }
        Ok((messages, through))
    }
}

impl<'a> Publishing<'a> {
    /// Records that everything up to `seq` has been republished.
    ///
    /// # Errors
    /// The stream's group is unavailable.
    #[crate::boxed]
    pub async fn trim_outbox(self, stream: &'a StreamRef, seq: u64) -> Result<(), Error> {
        let stream = stream.id();
        into_result(
            self.streams
                .propose_to_stream(stream, &Command::Republished { stream, seq })
                .await?,
        )
    }
}

/// Unpacks the next messages after sequence `after` from a batch that ends at `last_seq`. Also returns the last sequence
/// covered.
fn unpack(
    events: &dyn StreamEvents,
    value: &[u8],
    last_seq: u64,
    after: u64,
) -> Option<(Vec<OutboxMessage>, u64)> {
    let row = OutboxRow::decode(value).ok()?;
    let Record::Batch(batch) = row.record else {
        return None;
    };
    let before = last_seq.checked_sub(batch.messages.max(1).into())?;
    let mut part = u32::try_from(after.saturating_sub(before)).ok()?;
    let unpacked = Unpacked::new(events, &batch, part);
    let mut messages = Vec::new();
    while let Some(ordinal) = unpacked.ordinal(part) {
        let seq = before + u64::from(part) + 1;
        if let Ok(EntryRecord::Message(native)) = find_record(&unpacked.entry, ordinal as usize) {
            let previous_seq = if part == 0 { row.previous_seq } else { seq - 1 };
            messages.push(OutboxMessage::new(
                &row,
                (seq, previous_seq),
                &unpacked.entry,
                &native,
            ));
        }
        part += 1;
    }
    Some((messages, before + u64::from(part)))
}

//! Tiered storage in stream moves and backups. A move copies the rows that describe a stream's objects; a backup copies the
//! remote messages themselves.

use std::ops::{ControlFlow, RangeInclusive};

use mainstem_storage::StorageError;

use super::Tier;
use crate::command::{Command, MoveStep, MoveSummary, Outcome, StreamId};
use crate::error::Error;
use crate::keys::tier::TierRow;
use crate::keys::{Kind, STREAM_PREFIX_BYTES, stream_prefix};
use crate::machine::context::Context;
use crate::machine::stream::StreamState;
use crate::machine::{OutgoingMove, View};

/// Approximate total size of the tier rows that are read per acquisition of the state lock.
const PAGE_BYTES: usize = if cfg!(test) { 100 } else { 256 << 10 };

/// One page of the commands that copy a stream's tier rows during a move.
#[derive(Default)]
pub struct TierRowsPage {
    pub commands: Vec<Command>,
    /// The row key at which the next page starts; `None` on the last page.
    pub next: Option<Vec<u8>>,
}

/// The effect of a damaged block on a backup.
pub struct BlockLoss {
    /// Sequence range of the damaged block's messages that have no other copy; `None` if no message is lost.
    pub seqs: Option<RangeInclusive<u64>>,
    /// The sequence at which the backup continues.
    pub next_seq: u64,
}

impl OutgoingMove {
    /// Builds one page of commands that copy the stream's tier rows, starting at the key `from`. The first page (`from` is
    /// `None`) also discards any rows that were copied earlier.
    pub fn tier_rows(&self, view: &View, from: Option<&[u8]>) -> Result<TierRowsPage, StorageError> {
        let rows = &view.cx.rows;
        let prefix = stream_prefix(rows.group(), Kind::TierObject, self.stream);
        let mut page = TierRowsPage::default();
        if from.is_none() {
            page.commands.push(self.step(MoveStep::ClearTier));
        }
        let mut bytes = 0;
        rows.scan_prefix_from(from.unwrap_or(&prefix), &prefix, |key, value| {
            if bytes >= PAGE_BYTES {
                page.next = Some(key.to_vec());
                return Ok(ControlFlow::Break(()));
            }
            bytes += value.len();
            page.commands.push(self.step(MoveStep::TierObject {
                key: key[STREAM_PREFIX_BYTES..].into(),
                row: value[..].into(),
            }));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(page)
    }

    /// Builds the command that copies the stream's tier state. It must be sent after the tier rows and the stream's deletions.
    pub fn tier_state(&self, view: &View) -> Option<Command> {
        let row = view.stream(self.stream)?.tier.as_ref()?.row.encode().into();
        Some(self.step(MoveStep::TierState { row }))
    }
}

impl View {
    /// Returns a version number that changes whenever the stream's tier rows change; `None` if the stream has no tier state.
    pub fn tier_version(&self, id: StreamId) -> Option<u64> {
        Some(self.stream(id)?.tier.as_ref()?.row.version)
    }

    /// Adds a stream's remote messages to its backup `summary`, except those in the ascending ranges `omitted`. Sets the
    /// summary's subject count to 0, which means unknown.
    pub fn add_remote_to_summary(
        &self,
        id: StreamId,
        omitted: &[RangeInclusive<u64>],
        summary: &mut MoveSummary,
    ) -> Result<(), StorageError> {
        let Some(stream) = self.stream(id).filter(|stream| stream.has_remote()) else {
            return Ok(());
        };
        let rows = &self.cx.rows;
        let mut totals = stream.remote_totals();
        let mut first_seq = Some(stream.oldest_seq());
        for seqs in omitted {
            let lost = stream.uploaded_in(rows, *seqs.start()..seqs.end() + 1)?;
            totals.msgs = totals.msgs.saturating_sub(lost.msgs);
            totals.bytes = totals.bytes.saturating_sub(lost.bytes);
            if first_seq.is_some_and(|seq| seqs.contains(&seq)) {
                first_seq = stream.next_remote(rows, seqs.end() + 1)?.map(|(seq, _)| seq);
            }
        }
        summary.msgs += totals.msgs;
        summary.bytes += totals.bytes;
        summary.first_seq = first_seq.unwrap_or(summary.first_seq);
        summary.num_subjects = 0;
        Ok(())
    }

    /// Determines which messages a backup loses if the block that covers `seqs` cannot be read.
    pub fn lost_with_block(
        &mut self,
        id: StreamId,
        seqs: RangeInclusive<u64>,
    ) -> Result<BlockLoss, StorageError> {
        let end = seqs.end() + 1;
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(BlockLoss {
                seqs: None,
                next_seq: end,
            });
        };
        // The record batch that holds the first local message is on disk in full, so any remote messages in that batch are not
        // lost.
        let part = stream
            .position(&cx.rows, stream.first_seq)?
            .map_or(0, |position| position.part);
        let lost_end = end.min(stream.first_seq - u64::from(part));
        let first = stream.next_remote(&cx.rows, *seqs.start())?.map(|(seq, _)| seq);
        Ok(BlockLoss {
            seqs: first
                .filter(|first| *first < lost_end)
                .map(|first| first..=lost_end - 1),
            next_seq: if lost_end < end { stream.first_seq } else { end },
        })
    }
}

impl StreamState {
    /// Returns the first sequence of the object that holds the first remote message at or after `seq`. The result is never past
    /// the start of that message's record.
    pub(in crate::machine) fn first_object_seq(
        &self,
        cx: &Context,
        seq: u64,
    ) -> Result<Option<u64>, StorageError> {
        Ok(self
            .next_remote(&cx.rows, seq)?
            .map(|(_, row)| row.object.name.first_seq))
    }

    pub(in crate::machine) fn clear_tier(&mut self, cx: &mut Context) {
        cx.rows
            .delete_prefix(&stream_prefix(cx.rows.group(), Kind::TierObject, self.id));
        *self.tier_mut(cx) = Tier::default();
    }

    pub(in crate::machine) fn receive_tier_object(
        &mut self,
        cx: &mut Context,
        suffix: &[u8],
        row: &[u8],
    ) -> Result<Outcome, StorageError> {
        let key = [&stream_prefix(cx.rows.group(), Kind::TierObject, self.id), suffix].concat();
        if cx.rows.get(&key)?.is_none() {
            self.add_tier_row(cx, key, row.to_vec());
        }
        Ok(Outcome::Done { removed: 0 })
    }

    /// Adopts the tier state that the source of a move has sent. Refuses the state if some of the source's tier rows have not
    /// arrived.
    pub(in crate::machine) fn receive_tier_state(&mut self, cx: &mut Context, row: &[u8]) -> Outcome {
        let tier = self.tier_mut(cx);
        match TierRow::decode(row) {
            Ok(row) if row.row_count == tier.row.row_count => {
                tier.row = row;
                Outcome::Done { removed: 0 }
            }
            _ => Outcome::Refused(Error::BadRequest),
        }
    }
}

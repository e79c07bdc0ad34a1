//! Looks up whole log records, each of which holds one message or a batch.

use std::ops::{ControlFlow, RangeInclusive};

use mainstem_storage::StorageError;

use super::Position;
use super::view::View;
use crate::command::StreamId;

/// A record that still has at least one live message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordSpan {
    /// Position of the first requested message in the record.
    pub position: Position,
    /// First sequence that the record covers.
    pub first_seq: u64,
    pub last_seq: u64,
    /// Whether the record is a batch.
    pub is_batch: bool,
    /// The record's sequences whose messages were removed.
    pub deleted: Vec<u64>,
}

impl RecordSpan {
    /// The accounted size of the whole record.
    pub fn bytes(&self) -> u64 {
        u64::from(self.position.size) * (self.last_seq - self.first_seq + 1)
    }
}

impl View {
    /// Returns the records that have live messages in `seqs`. Stops after `max_records`, or after the record that reaches
    /// `bytes`.
    pub fn records(
        &mut self,
        id: StreamId,
        seqs: RangeInclusive<u64>,
        (max_records, bytes): (usize, u64),
    ) -> Result<Vec<RecordSpan>, StorageError> {
        let mut found = Vec::new();
        let mut found_bytes = 0;
        if bytes > 0 {
            self.visit_records(id, seqs, |record| {
                found_bytes += record.bytes();
                found.push(record);
                found.len() < max_records && found_bytes < bytes
            })?;
        }
        Ok(found)
    }

    /// Visits the records that have live messages in `seqs`, until `visit` returns false. Among remote messages, it ends with
    /// their block.
    pub fn visit_records(
        &mut self,
        id: StreamId,
        seqs: RangeInclusive<u64>,
        mut visit: impl FnMut(RecordSpan) -> bool,
    ) -> Result<(), StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(());
        };
        if stream.visit_remote_records(cx, &seqs, &mut visit)? {
            return Ok(());
        }
        let mut seq = *seqs.start();
        while seq <= *seqs.end()
            && let Some(live) = stream.next_live(&cx.rows, seq)?
            && live <= *seqs.end()
        {
            let run = stream.runs.run_from(&cx.rows, id, live)?;
            let run = run.filter(|run| run.first_seq <= live);
            let run = run.ok_or_else(|| cx.missing_from_index(id, live))?;
            let (first_seq, last_seq) = if run.is_batch {
                (run.first_seq, run.last_seq())
            } else {
                (live, live)
            };
            let mut deleted: Vec<u64> =
                (first_seq..stream.first_seq.clamp(first_seq, last_seq + 1)).collect();
            if run.is_batch && stream.num_deleted() > 0 {
                let from = first_seq.max(stream.first_seq);
                stream.deleted.for_each(&cx.rows, id, from, last_seq, |seq| {
                    deleted.push(seq);
                    ControlFlow::Continue(())
                })?;
            }
            let record = RecordSpan {
                position: Position::in_run(&run, live),
                first_seq,
                last_seq,
                is_batch: run.is_batch,
                deleted,
            };
            if !visit(record) {
                break;
            }
            seq = last_seq + 1;
        }
        Ok(())
    }
}

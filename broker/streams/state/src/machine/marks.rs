//! Exactly-once forwarding between streams. A stream keeps a mark per source: the last source sequence that it stored. It
//! ignores messages up to the mark, and refuses one whose predecessor is missing.
//!
//! A source that lost messages reuses their sequences, and a mark can then cover messages that were never forwarded. Only the
//! source can tell, so a forwarder [traces](View::trace) a mark before it relies on it, and clears one that is obsolete.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::MAX_LEAD_NS;
use super::context::Context;
use super::move_out::OutgoingMove;
use super::publish::{LogSlot, RecordInfo};
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Command, ForwardingLink, MoveStep, Outcome, Publish, SourceSeq, StreamId};
use crate::error::Error;
use crate::keys::{Kind, mark, stream_prefix};

/// Whether a clock that was ahead issued the timestamp.
#[inline]
pub fn is_ahead(timestamp_ns: u64, now_ns: u64) -> bool {
    timestamp_ns.saturating_sub(now_ns) > MAX_LEAD_NS
}

impl StreamState {
    pub(super) fn publish_linked(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        mut publish: Publish<'_>,
        link: ForwardingLink,
    ) -> Result<Outcome, StorageError> {
        let last = self.mark_of(&cx.rows, link.source)?;
        if last.covers(link.seq) {
            return Ok(Outcome::Duplicate { seq: self.last_seq });
        }
        if self.config.sealed {
            return Ok(Outcome::Refused(Error::StreamSealed));
        }
        if !last.covers(link.previous) {
            return Ok(Outcome::Refused(Error::WrongLastSequence { last: last.seq }));
        }
        publish.conditions.link = None;
        let size = RecordInfo::from_record(&publish.record).map_or(0, |message| self.size_of(&message));
        let outcome = if size > self.byte_limit() || self.exceeds_ready_bytes(size) {
            Outcome::Refused(Error::MessageTooLarge)
        } else {
            self.publish(cx, slot, &publish)?
        };
        // A message that can never fit must not block those behind it.
        if !matches!(&outcome, Outcome::Refused(error) if !error.is_skipped_when_forwarding()) {
            // The later time keeps resent messages covered, but only the message's own can be traced. Format 6, whose entries are
            // stepped, keeps the latter where the former is useless: a configured source reads its mark, and so resends nothing.
            let is_exact = cx.jobs.is_stepped
                && (link.source.0 & StreamId::PSEUDO_SOURCE != 0 || is_ahead(last.stored_ns, cx.proposed_ns));
            let stored_ns = if is_exact {
                link.seq.stored_ns
            } else {
                link.seq.stored_ns.max(last.stored_ns)
            };
            self.set_mark(
                cx,
                link.source,
                SourceSeq {
                    stored_ns,
                    ..link.seq
                },
            );
        }
        // A forwarder needs its outcomes in order, and no client waits for them.
        Ok(match outcome {
            Outcome::RollingUp { seq } => Outcome::Stored { seq },
            outcome => outcome,
        })
    }

    pub(super) fn mark_of(&self, rows: &Rows, source: StreamId) -> Result<SourceSeq, StorageError> {
        let row = rows.get(&mark::key(rows.group(), self.id, source))?;
        row.map_or(Ok(SourceSeq::default()), |row| decode(rows, &row))
    }

    pub(super) fn set_mark(&self, cx: &mut Context, source: StreamId, seq: SourceSeq) {
        cx.rows
            .put(mark::key(cx.rows.group(), self.id, source), mark::encode(seq));
    }
}

impl View {
    /// Returns the last sequence that the stream has received from `source`, or without one its own last sequence. `None` if the
    /// stream does not exist.
    pub fn source_position(
        &self,
        id: StreamId,
        source: Option<StreamId>,
    ) -> Result<Option<SourceSeq>, StorageError> {
        let position = |stream: &StreamState| match source {
            Some(source) => stream.mark_of(&self.cx.rows, source),
            None => Ok(SourceSeq {
                seq: stream.last_seq,
                stored_ns: stream.last_ns,
            }),
        };
        self.stream(id).map(position).transpose()
    }
}

impl OutgoingMove {
    /// Builds the move steps for the stream's forwarding marks, outbox, schedules and jobs.
    pub fn forwarding_steps(&self, view: &View) -> Result<Vec<Command>, StorageError> {
        let rows = &view.cx.rows;
        let mut commands = self.outbox(view)?;
        commands.extend(self.schedules(view)?);
        commands.extend(self.jobs(view)?);
        let prefix = stream_prefix(rows.group(), Kind::Mark, self.stream);
        rows.scan_prefix_from(&prefix, &prefix, |key, value| {
            commands.push(self.step(MoveStep::Mark {
                source: mark::source_of(key),
                seq: decode(rows, value)?,
            }));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(commands)
    }
}

fn decode(rows: &Rows, value: &[u8]) -> Result<SourceSeq, StorageError> {
    mark::decode(value).map_err(|error| rows.damaged("forwarding mark", error))
}

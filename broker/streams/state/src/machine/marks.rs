//! Exactly-once forwarding between streams. A stream keeps a mark per source: the last source sequence that it stored. It
//! ignores messages up to the mark, and refuses one whose predecessor is missing.
//!
//! A source that lost messages reuses their sequences, which shows in the later timestamps. A mark that a wrong clock left in the
//! future hides that, so it covers no message of the present. A copy that is resent across the correction is then stored twice.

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

/// Pseudo source under which a stream stores how far its timestamps were corrected: the last sequence, and the latest time that
/// any of those messages has had. Unlike the corrections, it survives a move and a backup. No stream has an ID this high.
const CORRECTED: StreamId = StreamId(u64::MAX);

/// Whether a clock that was ahead issued the timestamp.
#[inline]
pub fn is_ahead(timestamp_ns: u64, now_ns: u64) -> bool {
    timestamp_ns.saturating_sub(now_ns) > MAX_LEAD_NS
}

/// Whether `mark` is from the future and `message` is not, so that their timestamps say nothing about their order.
fn is_outdated(mark: SourceSeq, message: SourceSeq, now_ns: u64) -> bool {
    is_ahead(mark.stored_ns, now_ns) && message.seq > 0 && !is_ahead(message.stored_ns, now_ns)
}

/// Whether `mark` proves that `message` has been forwarded.
pub fn is_forwarded(mark: SourceSeq, message: SourceSeq, now_ns: u64) -> bool {
    mark.covers(message) && !is_outdated(mark, message, now_ns)
}

impl StreamState {
    pub(super) fn publish_linked(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        mut publish: Publish<'_>,
        link: ForwardingLink,
    ) -> Result<Outcome, StorageError> {
        // Before format 6, whose entries are stepped, no mark counts as being from the future.
        let now_ns = if cx.jobs.is_stepped {
            cx.proposed_ns
        } else {
            u64::MAX
        };
        let mut last = self.mark_of(&cx.rows, link.source)?;
        if is_forwarded(last, link.seq, now_ns) {
            return Ok(Outcome::Duplicate { seq: self.last_seq });
        }
        if self.config.sealed {
            return Ok(Outcome::Refused(Error::StreamSealed));
        }
        if !is_forwarded(last, link.previous, now_ns) {
            return Ok(Outcome::Refused(Error::WrongLastSequence { last: last.seq }));
        }
        if is_outdated(last, link.seq, now_ns) {
            // Replaced even if the message is refused: the mark's time may have come before a retry succeeds.
            last = SourceSeq {
                seq: link.seq.seq - 1,
                ..link.seq
            };
            self.set_mark(cx, link.source, last);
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
            let stored_ns = link.seq.stored_ns.max(last.stored_ns);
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

    /// Records that the messages up to `seq` have, or had before a correction, timestamps up to `stored_ns`.
    pub(super) fn record_corrected(
        &self,
        cx: &mut Context,
        seq: u64,
        stored_ns: u64,
    ) -> Result<(), StorageError> {
        let before = self.mark_of(&cx.rows, CORRECTED)?;
        let corrected = SourceSeq {
            seq: seq.max(before.seq),
            stored_ns: stored_ns.max(before.stored_ns),
        };
        self.set_mark(cx, CORRECTED, corrected);
        Ok(())
    }

    /// Whether the message at `position` was newer than that before its last correction, and so is another one.
    fn is_replaced(&mut self, rows: &Rows, position: SourceSeq) -> Result<bool, StorageError> {
        // A position behind a transaction's marker or aborted records has the time of an earlier message.
        if self.txn_state.is_some() {
            return Ok(false);
        }
        let earlier_ns = self.runs.uncorrected_ns(rows, self.id, position.seq)?;
        Ok(earlier_ns.is_some_and(|earlier_ns| earlier_ns > position.stored_ns))
    }
}

impl View {
    /// The first sequence that may be newer than the message at `position`. It is lower than that message's if the stream was
    /// repaired or recreated since. A corrected timestamp does not make a message new.
    pub fn first_seq_to_forward(
        &mut self,
        id: StreamId,
        position: SourceSeq,
        now_ns: u64,
    ) -> Result<u64, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(1);
        };
        let is_future = is_ahead(position.stored_ns, now_ns) && !is_ahead(stream.last_ns, now_ns);
        let corrected = stream.mark_of(&cx.rows, CORRECTED)?;
        if corrected.seq > 0
            && corrected.covers(position)
            && !(is_future && stream.is_replaced(&cx.rows, position)?)
        {
            return Ok(position.seq + 1);
        }
        if is_future {
            // The stream has lost that message, and no timestamp tells which of the others are new.
            return Ok(1);
        }
        self.seq_at_time(id, position.stored_ns.saturating_add(1))
    }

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

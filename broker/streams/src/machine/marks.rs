//! Forwarding marks: a stream stores each message of a source once, and never one whose predecessor it lacks.

use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::context::Context;
use super::depart::Leaving;
use super::publish::{Message, Place};
use super::rows::Rows;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Command, Link, Outcome, Publish, SourceSeq, Step, StreamId};
use crate::error::Error;
use crate::keys::{Kind, mark, of_stream};

impl StreamState {
    pub(super) fn publish_linked(
        &mut self,
        cx: &mut Context,
        place: Place,
        mut publish: Publish<'_>,
        link: Link,
    ) -> Result<Outcome, StorageError> {
        let row = cx.rows.get(&mark::key(cx.rows.group(), self.id, link.source))?;
        let last = row.map_or(Ok(SourceSeq::default()), |row| decode(&cx.rows, &row))?;
        if last.covers(link.seq) {
            return Ok(Outcome::Duplicate { seq: self.last_seq });
        }
        if !last.covers(link.previous) {
            return Ok(Outcome::Refused(Error::WrongLastSequence { last: last.seq }));
        }
        publish.conditions.link = None;
        let size = Message::of(&publish.record).map_or(0, |message| self.size_of(&message));
        let outcome = match size > self.byte_limit() || self.exceeds_ready_bytes(size) {
            true => Outcome::Refused(Error::MessageTooLarge),
            false => self.publish(cx, place, &publish)?,
        };
        // A message that can never fit must not block those behind it.
        if matches!(
            outcome,
            Outcome::Stored { .. }
                | Outcome::Duplicate { .. }
                | Outcome::Refused(Error::MessageTooLarge | Error::HeaderTooLarge)
        ) {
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
        Ok(outcome)
    }

    pub(super) fn set_mark(&self, cx: &mut Context, source: StreamId, seq: SourceSeq) {
        cx.rows
            .put(mark::key(cx.rows.group(), self.id, source), mark::encode(seq));
    }
}

impl Leaving {
    /// The stream's marks, for the group that it moves to.
    pub(crate) fn marks(&self, view: &View) -> Result<Vec<Command>, StorageError> {
        let (rows, mut commands) = (&view.cx.rows, Vec::new());
        let prefix = of_stream(rows.group(), Kind::Mark, self.stream);
        rows.scan_prefix_from(&prefix, &prefix, |key, value| {
            commands.push(self.step(Step::Mark {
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

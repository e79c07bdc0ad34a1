//! Applies the steps of stream moves, and decides which commands a stream accepts in each move state.

use mainstem_storage::StorageError;

use super::context::Context;
use super::publish::Place;
use super::stream::StreamState;
use super::view::View;
use super::{MAX_SEQ, Passage};
use crate::command::{Outcome, Step, StreamId, TakeIn};
use crate::config::StreamConfig;
use crate::error::Error;

const DONE: Outcome = Outcome::Done { removed: 0 };
const REFUSED: Outcome = Outcome::Refused(Error::Moving);

impl View {
    /// Returns a stream that this group serves, with the shared context; otherwise the refusal for its commands.
    pub(super) fn here(&mut self, id: StreamId) -> Result<(&mut StreamState, &mut Context), Outcome> {
        match self.parts(id) {
            Some((stream, cx)) if stream.is_here() => Ok((stream, cx)),
            Some(_) => Err(REFUSED),
            None => Err(Outcome::Refused(Error::StreamNotFound)),
        }
    }

    /// Returns a stream that is being received in this move.
    fn arriving(&mut self, id: StreamId, number: u64) -> Option<(&mut StreamState, &mut Context)> {
        self.parts(id)
            .filter(|(stream, _)| stream.passage == Passage::Arriving(number))
    }

    pub(super) fn take_in(
        &mut self,
        place: Place,
        id: StreamId,
        taken: &TakeIn<'_>,
    ) -> Result<Outcome, StorageError> {
        match self.arriving(id, taken.number) {
            Some((stream, cx)) => stream.take_in(cx, place, taken),
            None => Ok(REFUSED),
        }
    }

    pub(super) fn step(&mut self, id: StreamId, number: u64, step: Step) -> Result<Outcome, StorageError> {
        match step {
            Step::Arrive {
                account,
                created_ns,
                first_seq,
                config,
            } => self.arrive((id, number), &account, created_ns, first_seq, config),
            Step::Restored { mut summary, config } => {
                summary.bytes = self.stream(id).map_or(0, |stream| stream.bytes);
                // The outcome can be ignored: the cutover is refused unless this verification succeeded, now or earlier.
                self.settle(id, number, &summary, config)?;
                Ok(self.cut_over(id, number))
            }
            Step::CutOver => Ok(self.cut_over(id, number)),
            Step::Freeze => Ok(self.turn(id, Passage::Here, Passage::Frozen(number))),
            Step::Thaw => Ok(self.turn(id, Passage::Frozen(number), Passage::Here)),
            Step::Forget => self.forget(id, number),
            Step::Skip { up_to } => match self.arriving(id, number) {
                Some((stream, cx)) => stream.skip(cx, up_to.min(MAX_SEQ)).map(|()| DONE),
                None => Ok(REFUSED),
            },
            Step::Gone { first_seq, ranges } => match self.arriving(id, number) {
                Some((stream, cx)) => Ok(stream.remove_gone(cx, first_seq, &ranges)?.outcome()),
                None => Ok(REFUSED),
            },
            Step::Ids { bucket, ids } => match self.arriving(id, number) {
                Some((stream, cx)) => stream.take_ids(cx, bucket, &ids).map(|()| DONE),
                None => Ok(REFUSED),
            },
            Step::Consumer { consumer, row } => match self.arriving(id, number) {
                Some((stream, cx)) => Ok(stream.take_consumer(cx, consumer, &row)),
                None => Ok(REFUSED),
            },
            Step::Writer { writer, row } => match self.arriving(id, number) {
                Some((stream, cx)) => Ok(stream.take_row(cx, Some(writer), &row)),
                None => Ok(REFUSED),
            },
            Step::Ledger { row } => match self.arriving(id, number) {
                Some((stream, cx)) => Ok(stream.take_row(cx, None, &row)),
                None => Ok(REFUSED),
            },
            Step::Outbox { seq, row } => self
                .arriving(id, number)
                .map_or(Ok(REFUSED), |(stream, cx)| stream.take_outbox(cx, seq, &row)),
            Step::Schedules { firings } => self
                .arriving(id, number)
                .map_or(Ok(REFUSED), |(stream, cx)| stream.take_schedules(cx, &firings)),
            Step::Mark { source, seq } => match self.arriving(id, number) {
                Some((stream, cx)) => {
                    stream.set_mark(cx, source, seq);
                    Ok(Outcome::Done { removed: 0 })
                }
                None => Ok(REFUSED),
            },
            Step::Settle { summary, config } => self.settle(id, number, &summary, config),
        }
    }

    /// Creates the target's copy of a stream, or resumes it. The outcome has the last sequence received so far.
    fn arrive(
        &mut self,
        (id, number): (StreamId, u64),
        account: &str,
        created_ns: u64,
        first_seq: u64,
        config: StreamConfig,
    ) -> Result<Outcome, StorageError> {
        if let Some(stream) = self.streams.get(&id) {
            let seq = stream.last_seq;
            match stream.passage {
                Passage::Arriving(of) if of == number => return Ok(Outcome::Stored { seq }),
                Passage::Arrived(of) if of == number => return Ok(Outcome::Duplicate { seq }),
                passage if number_of(passage).max(stream.came_by) >= number => return Ok(REFUSED),
                _ => drop(self.delete_stream(id)?),
            }
        }
        let config = StreamConfig { first_seq, ..config };
        let mut stream = StreamState::new(id, account, config, created_ns);
        let seq = stream.last_seq;
        stream.set_passage(&mut self.cx, Passage::Arriving(number));
        self.cx.has_counters |= stream.config.allow_msg_counter;
        self.streams.insert(id, Box::new(stream));
        Ok(Outcome::Stored { seq })
    }

    /// Changes a stream's move state from `from` to `to`. Succeeds if it is already `to`.
    fn turn(&mut self, id: StreamId, from: Passage, to: Passage) -> Outcome {
        let Some((stream, cx)) = self.parts(id) else {
            return Outcome::Refused(Error::StreamNotFound);
        };
        if stream.passage == to {
            return DONE;
        }
        if stream.passage != from || number_of(to) <= stream.came_by && to != Passage::Here {
            return REFUSED;
        }
        stream.set_passage(cx, to);
        DONE
    }

    fn cut_over(&mut self, id: StreamId, number: u64) -> Outcome {
        let Some((stream, cx)) = self.parts(id) else {
            return Outcome::Refused(Error::StreamNotFound);
        };
        if stream.is_here() && stream.came_by == number {
            return DONE;
        }
        if stream.passage != Passage::Arrived(number) {
            return REFUSED;
        }
        stream.came_by = number;
        stream.set_passage(cx, Passage::Here);
        // Keep time monotonic within the stream, even if the source group's clock was ahead.
        self.last_ns = self
            .last_ns
            .max(self.streams.get(&id).map_or(0, |stream| stream.last_ns));
        DONE
    }

    /// Deletes the group's copy of a stream if it belongs to this move.
    fn forget(&mut self, id: StreamId, number: u64) -> Result<Outcome, StorageError> {
        match self.stream(id).map(StreamState::move_number) {
            None => Ok(DONE),
            Some(of) if of == number => self.delete_stream(id),
            Some(_) => Ok(REFUSED),
        }
    }
}

impl StreamState {
    /// ID of the move that this copy of the stream belongs to; 0 if it was created here.
    pub fn move_number(&self) -> u64 {
        match self.passage {
            Passage::Here => self.came_by,
            passage => number_of(passage),
        }
    }
}

/// ID of the move that a state belongs to; 0 for none.
pub(crate) fn number_of(passage: Passage) -> u64 {
    match passage {
        Passage::Here => 0,
        Passage::Arriving(number) | Passage::Arrived(number) | Passage::Frozen(number) => number,
    }
}

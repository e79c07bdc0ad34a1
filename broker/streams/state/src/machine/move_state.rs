//! Applies the steps of stream moves, and decides which commands a stream accepts in each move state.

use mainstem_storage::StorageError;

use super::context::Context;
use super::publish::LogSlot;
use super::stream::StreamState;
use super::view::View;
use super::{MAX_SEQ, MoveState};
use crate::command::{MoveStep, MovedMessage, Outcome, StreamId};
use crate::config::StreamConfig;
use crate::error::Error;

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };
const REFUSED_MOVING: Outcome = Outcome::Refused(Error::Moving);

impl View {
    /// Returns a stream that this group serves, with the shared context; otherwise the refusal for its commands.
    pub(super) fn resident(&mut self, id: StreamId) -> Result<(&mut StreamState, &mut Context), Outcome> {
        match self.streams.get_mut(&id) {
            Some(stream) if stream.is_resident() => {
                self.meter.touch(stream);
                self.meter.watches.record(id);
                Ok((stream, &mut self.cx))
            }
            Some(_) => Err(REFUSED_MOVING),
            None => Err(Outcome::Refused(Error::StreamNotFound)),
        }
    }

    /// Returns a stream that is being received in this move.
    fn arriving(&mut self, id: StreamId, move_id: u64) -> Option<(&mut StreamState, &mut Context)> {
        self.stream_and_context(id)
            .filter(|(stream, _)| stream.move_state == MoveState::Arriving(move_id))
    }

    pub(super) fn apply_moved_message(
        &mut self,
        slot: LogSlot,
        id: StreamId,
        moved: &MovedMessage<'_>,
    ) -> Result<Outcome, StorageError> {
        match self.arriving(id, moved.move_id) {
            Some((stream, cx)) => stream.receive_message(cx, slot, moved),
            None => Ok(REFUSED_MOVING),
        }
    }

    pub(super) fn apply_move_step(
        &mut self,
        id: StreamId,
        move_id: u64,
        step: MoveStep,
    ) -> Result<Outcome, StorageError> {
        self.meter.watches.record(id);
        match step {
            MoveStep::Prepare {
                account,
                created_ns,
                first_seq,
                config,
            } => self.prepare_move((id, move_id), &account, created_ns, first_seq, config),
            MoveStep::Restored { mut summary, config } => {
                summary.bytes = self.stream(id).map_or(0, |stream| stream.bytes);
                // A backup does not know how many subjects the messages from tiered storage have.
                if summary.num_subjects == 0 {
                    summary.num_subjects = self.stream(id).map_or(0, |stream| stream.num_subjects);
                }
                // The outcome can be ignored: the cutover is refused unless this verification succeeded, now or earlier.
                self.verify_move(id, move_id, &summary, config)?;
                Ok(self.cut_over(id, move_id))
            }
            MoveStep::CutOver => Ok(self.cut_over(id, move_id)),
            MoveStep::Freeze => Ok(self.transition(id, MoveState::Resident, MoveState::Frozen(move_id))),
            MoveStep::Thaw => Ok(self.transition(id, MoveState::Frozen(move_id), MoveState::Resident)),
            MoveStep::Forget => self.drop_copy(id, move_id),
            MoveStep::Skip { up_to } => match self.arriving(id, move_id) {
                Some((stream, cx)) => stream.skip_to(cx, up_to.min(MAX_SEQ)).map(|()| NOTHING_REMOVED),
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::Deleted { first_seq, ranges } => match self.arriving(id, move_id) {
                Some((stream, cx)) => Ok(stream.receive_deletions(cx, first_seq, &ranges)?.outcome()),
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::MsgIds { bucket, ids } => match self.arriving(id, move_id) {
                Some((stream, cx)) => stream.receive_msg_ids(cx, bucket, &ids).map(|()| NOTHING_REMOVED),
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::Consumer { consumer, row } => match self.arriving(id, move_id) {
                Some((stream, cx)) => Ok(stream.receive_consumer(cx, consumer, &row)),
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::Writer { writer, row } => match self.arriving(id, move_id) {
                Some((stream, cx)) => Ok(stream.receive_writer_state(cx, Some(writer), &row)),
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::TransactionState { row } => match self.arriving(id, move_id) {
                Some((stream, cx)) => Ok(stream.receive_writer_state(cx, None, &row)),
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::Outbox { seq, row } => self
                .arriving(id, move_id)
                .map_or(Ok(REFUSED_MOVING), |(stream, cx)| {
                    stream.receive_outbox_row(cx, seq, &row)
                }),
            MoveStep::Schedules { firings } => self
                .arriving(id, move_id)
                .map_or(Ok(REFUSED_MOVING), |(stream, cx)| {
                    stream.receive_schedules(cx, &firings)
                }),
            MoveStep::Job { row } => self
                .arriving(id, move_id)
                .map_or(Ok(REFUSED_MOVING), |(stream, cx)| stream.receive_job(cx, &row)),
            MoveStep::ClearTier => Ok(self.arriving(id, move_id).map_or(REFUSED_MOVING, |(stream, cx)| {
                stream.clear_tier(cx);
                NOTHING_REMOVED
            })),
            MoveStep::TierObject { key, row } => self
                .arriving(id, move_id)
                .map_or(Ok(REFUSED_MOVING), |(stream, cx)| {
                    stream.receive_tier_object(cx, &key, &row)
                }),
            MoveStep::TierState { row } => Ok(self
                .arriving(id, move_id)
                .map_or(REFUSED_MOVING, |(stream, cx)| stream.receive_tier_state(cx, &row))),
            MoveStep::Mark { source, seq } => match self.arriving(id, move_id) {
                Some((stream, cx)) => {
                    stream.set_mark(cx, source, seq);
                    Ok(Outcome::Done { removed: 0 })
                }
                None => Ok(REFUSED_MOVING),
            },
            MoveStep::Verify { summary, config } => self.verify_move(id, move_id, &summary, config),
        }
    }

    /// Creates the target's copy of a stream, or resumes it. The outcome has the last sequence received so far, or is
    /// `Partial` while an earlier copy is being released.
    fn prepare_move(
        &mut self,
        (id, move_id): (StreamId, u64),
        account: &str,
        created_ns: u64,
        first_seq: u64,
        config: StreamConfig,
    ) -> Result<Outcome, StorageError> {
        if let Some(stream) = self.streams.get(&id) {
            let seq = stream.last_seq;
            match stream.move_state {
                MoveState::Arriving(current) if current == move_id => return Ok(Outcome::Stored { seq }),
                MoveState::Arrived(current) if current == move_id => return Ok(Outcome::Duplicate { seq }),
                state if move_id_of(state).max(stream.arrival_move_id) >= move_id => {
                    return Ok(REFUSED_MOVING);
                }
                _ => drop(self.delete_stream(id)?),
            }
        }
        if !self.cx.release_earlier_copy(id)? {
            return Ok(Outcome::Partial { removed: 0 });
        }
        let config = StreamConfig { first_seq, ..config };
        let mut stream = StreamState::new(id, account, config, created_ns);
        let seq = stream.last_seq;
        stream.set_move_state(&mut self.cx, MoveState::Arriving(move_id));
        self.cx.has_counters |= stream.config.allow_msg_counter;
        self.streams.insert(id, Box::new(stream));
        Ok(Outcome::Stored { seq })
    }

    /// Changes a stream's move state from `from` to `to`. Succeeds if it is already `to`.
    fn transition(&mut self, id: StreamId, from: MoveState, to: MoveState) -> Outcome {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Outcome::Refused(Error::StreamNotFound);
        };
        if stream.move_state == to {
            return NOTHING_REMOVED;
        }
        if stream.move_state != from || move_id_of(to) <= stream.arrival_move_id && to != MoveState::Resident
        {
            return REFUSED_MOVING;
        }
        stream.set_move_state(cx, to);
        NOTHING_REMOVED
    }

    fn cut_over(&mut self, id: StreamId, move_id: u64) -> Outcome {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Outcome::Refused(Error::StreamNotFound);
        };
        if stream.is_resident() && stream.arrival_move_id == move_id {
            return NOTHING_REMOVED;
        }
        if stream.move_state != MoveState::Arrived(move_id) {
            return REFUSED_MOVING;
        }
        stream.arrival_move_id = move_id;
        stream.set_move_state(cx, MoveState::Resident);
        // Keep time monotonic within the stream, even if the source group's clock was ahead.
        self.last_ns = self
            .last_ns
            .max(self.streams.get(&id).map_or(0, |stream| stream.last_ns));
        NOTHING_REMOVED
    }

    /// Deletes the group's copy of a stream if it belongs to this move.
    fn drop_copy(&mut self, id: StreamId, move_id: u64) -> Result<Outcome, StorageError> {
        match self.stream(id).map(StreamState::current_move_id) {
            None => Ok(NOTHING_REMOVED),
            Some(current) if current == move_id => self.delete_stream(id),
            Some(_) => Ok(REFUSED_MOVING),
        }
    }
}

impl StreamState {
    /// ID of the move that this copy of the stream belongs to; 0 if it was created here.
    pub fn current_move_id(&self) -> u64 {
        match self.move_state {
            MoveState::Resident => self.arrival_move_id,
            state => move_id_of(state),
        }
    }
}

/// ID of the move that a state belongs to; 0 for none.
pub(crate) fn move_id_of(state: MoveState) -> u64 {
    match state {
        MoveState::Resident => 0,
        MoveState::Arriving(move_id) | MoveState::Arrived(move_id) | MoveState::Frozen(move_id) => move_id,
    }
}

//! The target side of a stream move: receives messages with their sequences and timestamps, deletions, message IDs and
//! consumers.

use mainstem_storage::StorageError;

use super::MoveState;
use super::consumer::ConsumerState;
use super::context::Context;
use super::publish::{LogSlot, RecordInfo};
use super::remove::Removal;
use super::stream::StreamState;
use super::view::View;
use crate::command::{ConsumerId, MoveSummary, MovedMessage, Outcome, StreamId};
use crate::config::StreamConfig;
use crate::error::Error;
use crate::keys::consumer::ConsumerRow;
use crate::keys::msg_id::MsgIdRow;

const NOTHING_REMOVED: Outcome = Outcome::Done { removed: 0 };
const BAD_REQUEST: Outcome = Outcome::Refused(Error::BadRequest);

/// Estimated checkpoint size of a stream's state row.
const STATE_CHECKPOINT_BYTES: usize = 128;

impl StreamState {
    /// Stores a moved message unless it is already present. Limits are not enforced, since the source enforced them.
    pub(super) fn receive_message(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        moved: &MovedMessage<'_>,
    ) -> Result<Outcome, StorageError> {
        let Some(message) = RecordInfo::from_record(&moved.record) else {
            return Ok(BAD_REQUEST);
        };
        let max_seq = super::MAX_SEQ.checked_sub(u64::from(message.count));
        if max_seq.is_none_or(|max| moved.seq > max) {
            return Ok(BAD_REQUEST);
        }
        if moved.seq > self.last_seq {
            self.skip_to(cx, moved.seq - 1)?;
            self.append(cx, slot, &message)?;
        }
        Ok(Outcome::Stored { seq: self.last_seq })
    }

    /// Consumes the next sequence without storing a message.
    pub(super) fn leave_gap(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        self.last_seq += 1;
        if self.msgs > 0 {
            return self.mark_deleted(cx, self.last_seq);
        }
        self.first_seq = self.last_seq + 1;
        Ok(())
    }

    /// Advances the last sequence to `up_to`, marking the skipped sequences as deleted.
    pub(super) fn skip_to(&mut self, cx: &mut Context, up_to: u64) -> Result<(), StorageError> {
        if up_to <= self.last_seq {
            return Ok(());
        }
        if self.msgs == 0 {
            self.reset_to_empty(cx, up_to)?;
        }
        if self.last_seq < up_to {
            let from = self.last_seq + 1;
            cx.changed_bytes += self.deleted.set_all(&mut cx.rows, self.id, from, up_to)?;
            self.last_seq = up_to;
        }
        self.mark_state_dirty(cx);
        Ok(())
    }

    /// Removes messages that the source deleted, up to the per-command limit.
    pub(super) fn receive_deletions(
        &mut self,
        cx: &mut Context,
        first_seq: u64,
        ranges: &[(u64, u64)],
    ) -> Result<Removal, StorageError> {
        let mut budget = super::remove::MAX_MESSAGES_PER_COMMAND;
        let before = first_seq.checked_sub(1).map(|last| (0, last));
        for &(mut from, last) in before.iter().chain(ranges) {
            while let Some(seq) = self.first_live_in(&cx.rows, from, last)? {
                from = seq + 1;
                if budget == 0 {
                    return Ok(Removal {
                        removed: super::remove::MAX_MESSAGES_PER_COMMAND,
                        is_complete: false,
                    });
                }
                self.remove(cx, seq)?;
                budget -= 1;
            }
        }
        Ok(Removal {
            removed: super::remove::MAX_MESSAGES_PER_COMMAND - budget,
            is_complete: true,
        })
    }

    /// Adds the message IDs of one deduplication bucket, which is either new and latest, or already present.
    pub(super) fn receive_msg_ids(
        &mut self,
        cx: &mut Context,
        bucket: u64,
        ids: &[(Box<[u8]>, u64, u64)],
    ) -> Result<(), StorageError> {
        for (id, seq, timestamp_ns) in ids {
            let seen = MsgIdRow {
                seq: *seq,
                timestamp_ns: *timestamp_ns,
            };
            self.msg_ids
                .insert_moved(&mut cx.rows, self.id, (bucket, id), seen)?;
        }
        self.mark_state_dirty(cx);
        Ok(())
    }

    /// Adds a moved consumer, replacing any earlier copy.
    pub(super) fn receive_consumer(&mut self, cx: &mut Context, id: ConsumerId, row: &[u8]) -> Outcome {
        let Ok(row) = ConsumerRow::decode(row) else {
            return BAD_REQUEST;
        };
        drop(self.remove_consumer(id));
        let consumer = ConsumerState::from_unsaved_row(id, row);
        cx.changed_bytes += consumer.row_bytes();
        self.add_consumer(consumer);
        NOTHING_REMOVED
    }

    pub(super) fn mark_state_dirty(&mut self, cx: &mut Context) {
        cx.changed_bytes += if self.state_changed {
            0
        } else {
            STATE_CHECKPOINT_BYTES
        };
        self.state_changed = true;
    }

    /// Summarizes the stream's contents, so that the target of a move can verify its copy.
    pub fn summary(&self) -> MoveSummary {
        MoveSummary {
            msgs: self.msgs,
            bytes: self.bytes,
            first_seq: self.first_seq,
            last_seq: self.last_seq,
            last_ns: self.last_ns,
            num_subjects: self.num_subjects,
            last_msg_id: self.last_msg_id.clone(),
        }
    }
}

impl View {
    /// Completes the copy of a moved stream if it matches the source's `summary`.
    pub(super) fn verify_move(
        &mut self,
        id: StreamId,
        move_id: u64,
        summary: &MoveSummary,
        config: StreamConfig,
    ) -> Result<Outcome, StorageError> {
        let Some((stream, cx)) = self.stream_and_context(id) else {
            return Ok(Outcome::Refused(Error::StreamNotFound));
        };
        match stream.move_state {
            MoveState::Arrived(id_of_move) if id_of_move == move_id => return Ok(NOTHING_REMOVED),
            MoveState::Arriving(id_of_move) if id_of_move == move_id => {}
            _ => return Ok(Outcome::Refused(Error::Moving)),
        }
        if stream.msgs == 0 {
            stream.reset_to_empty(cx, summary.last_seq)?;
        }
        stream.last_ns = summary.last_ns;
        stream.last_msg_id.clone_from(&summary.last_msg_id);
        if stream.summary() != *summary {
            tracing::error!(
                stream = id.0,
                number = move_id,
                has = ?stream.summary(),
                wanted = ?summary,
                "received stream data does not match what was sent"
            );
            return Ok(BAD_REQUEST);
        }
        stream.mark_state_dirty(cx);
        let old = std::mem::replace(&mut stream.config, config.into());
        stream.reconfigure_deadlines(cx, &old);
        stream.config_changed = true;
        stream.set_move_state(cx, MoveState::Arrived(move_id));
        Ok(NOTHING_REMOVED)
    }
}

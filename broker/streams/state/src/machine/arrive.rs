//! The target side of a stream move: receives messages with their sequences and timestamps, deletions, message IDs and
//! consumers.

use mainstem_storage::StorageError;

use super::Passage;
use super::consumer::ConsumerState;
use super::context::Context;
use super::publish::{Message, Place};
use super::remove::Removal;
use super::stream::StreamState;
use super::view::View;
use crate::command::{ConsumerId, Outcome, StreamId, Summary, TakeIn};
use crate::config::StreamConfig;
use crate::error::Error;
use crate::keys::consumer::ConsumerRow;
use crate::keys::msg_id::Seen;

const DONE: Outcome = Outcome::Done { removed: 0 };
const BAD: Outcome = Outcome::Refused(Error::BadRequest);

/// Estimated checkpoint size of a stream's state row.
const STATE_BYTES: usize = 128;

impl StreamState {
    /// Stores a moved message unless it is already present. Limits are not enforced, since the source enforced them.
    pub(super) fn take_in(
        &mut self,
        cx: &mut Context,
        place: Place,
        taken: &TakeIn<'_>,
    ) -> Result<Outcome, StorageError> {
        let Some(message) = Message::of(&taken.record) else {
            return Ok(BAD);
        };
        let is_within = super::MAX_SEQ.checked_sub(u64::from(message.count));
        if is_within.is_none_or(|max| taken.seq > max) {
            return Ok(BAD);
        }
        if taken.seq > self.last_seq {
            self.skip(cx, taken.seq - 1)?;
            self.append(cx, place, &message)?;
        }
        Ok(Outcome::Stored { seq: self.last_seq })
    }

    /// Consumes the next sequence without storing a message.
    pub(super) fn leave_gap(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        self.last_seq += 1;
        if self.msgs > 0 {
            return self.remove_inside(cx, self.last_seq);
        }
        self.first_seq = self.last_seq + 1;
        Ok(())
    }

    /// Advances the last sequence to `up_to`, marking the skipped sequences as deleted.
    pub(super) fn skip(&mut self, cx: &mut Context, up_to: u64) -> Result<(), StorageError> {
        if up_to <= self.last_seq {
            return Ok(());
        }
        if self.msgs == 0 {
            self.begin_after(cx, up_to);
        }
        if self.last_seq < up_to {
            let from = self.last_seq + 1;
            cx.changed_bytes += self.deleted.set_all(&mut cx.rows, self.id, from, up_to)?;
            self.last_seq = up_to;
        }
        self.note_state(cx);
        Ok(())
    }

    /// Removes messages that the source deleted, up to the per-command limit.
    pub(super) fn remove_gone(
        &mut self,
        cx: &mut Context,
        first_seq: u64,
        ranges: &[(u64, u64)],
    ) -> Result<Removal, StorageError> {
        let mut left = super::remove::STEP;
        let before = first_seq.checked_sub(1).map(|last| (0, last));
        for (first, last) in before.iter().chain(ranges) {
            while let Some(seq) = self.next_live(&cx.rows, *first)?.filter(|seq| seq <= last) {
                if left == 0 {
                    return Ok(Removal {
                        removed: super::remove::STEP,
                        is_all: false,
                    });
                }
                self.remove(cx, seq)?;
                left -= 1;
            }
        }
        Ok(Removal {
            removed: super::remove::STEP - left,
            is_all: true,
        })
    }

    /// Adds the message IDs of one deduplication bucket, which is either new and latest, or already present.
    pub(super) fn take_ids(
        &mut self,
        cx: &mut Context,
        bucket: u64,
        ids: &[(Box<[u8]>, u64, u64)],
    ) -> Result<(), StorageError> {
        for (id, seq, timestamp_ns) in ids {
            let seen = Seen {
                seq: *seq,
                timestamp_ns: *timestamp_ns,
            };
            self.msg_ids.take(&mut cx.rows, self.id, (bucket, id), seen)?;
        }
        self.note_state(cx);
        Ok(())
    }

    /// Adds a moved consumer, replacing any earlier copy.
    pub(super) fn take_consumer(&mut self, cx: &mut Context, id: ConsumerId, row: &[u8]) -> Outcome {
        let Ok(row) = ConsumerRow::decode(row) else {
            return BAD;
        };
        drop(self.remove_consumer(id));
        let consumer = ConsumerState::taken(id, row);
        cx.changed_bytes += consumer.row_bytes();
        self.add_consumer(consumer);
        DONE
    }

    pub(super) fn note_state(&mut self, cx: &mut Context) {
        cx.changed_bytes += if self.state_changed { 0 } else { STATE_BYTES };
        self.state_changed = true;
    }

    /// Summarizes the stream's contents, so that the target of a move can verify its copy.
    pub fn summary(&self) -> Summary {
        Summary {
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
    pub(super) fn settle(
        &mut self,
        id: StreamId,
        number: u64,
        summary: &Summary,
        config: StreamConfig,
    ) -> Result<Outcome, StorageError> {
        let Some((stream, cx)) = self.parts(id) else {
            return Ok(Outcome::Refused(Error::StreamNotFound));
        };
        match stream.passage {
            Passage::Arrived(of) if of == number => return Ok(DONE),
            Passage::Arriving(of) if of == number => {}
            _ => return Ok(Outcome::Refused(Error::Moving)),
        }
        if stream.msgs == 0 {
            stream.begin_after(cx, summary.last_seq);
        }
        stream.last_ns = summary.last_ns;
        stream.last_msg_id.clone_from(&summary.last_msg_id);
        if stream.summary() != *summary {
            tracing::error!(
                stream = id.0,
                number,
                has = ?stream.summary(),
                wanted = ?summary,
                "received stream data does not match what was sent"
            );
            return Ok(BAD);
        }
        stream.note_state(cx);
        let old = std::mem::replace(&mut stream.config, config.into());
        stream.reconfigure_deadlines(cx, &old);
        stream.config_changed = true;
        stream.set_passage(cx, Passage::Arrived(number));
        Ok(DONE)
    }
}

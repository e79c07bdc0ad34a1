//! Stores messages and consumers with the sequences and state that they have elsewhere, for mirrors and migrations.

use mainstem_storage::StorageError;

use super::MAX_SEQ;
use super::consumer::ConsumerState;
use super::context::Context;
use super::publish::{LogSlot, RecordInfo};
use super::stream::StreamState;
use crate::command::{ConsumerId, Import, Outcome, Rollup};
use crate::config::Discard;
use crate::error::Error;
use crate::keys::consumer::{self, ConsumerRow};

/// Maximum sequence gap between two imported messages, since every 4,096 skipped sequences cost a bitmap row.
const MAX_SEQ_GAP: u64 = 1 << 31;

fn invalid_stream_error(reason: &'static str) -> Error {
    Error::InvalidStream(reason.into())
}

impl StreamState {
    /// Returns an error if the stream refuses publishes because its sequences are assigned elsewhere.
    #[inline]
    pub(super) fn check_writable(&self) -> Option<Error> {
        if self.config.mirror.is_some() {
            return Some(invalid_stream_error("stream is a mirror"));
        }
        self.config
            .is_importing()
            .then(|| invalid_stream_error("stream is being migrated"))
    }

    pub(super) fn import(
        &mut self,
        cx: &mut Context,
        now: LogSlot,
        import: &Import<'_>,
    ) -> Result<Outcome, StorageError> {
        if let Some(error) = self.check_import(import) {
            return Ok(Outcome::Refused(error));
        }
        let outcome = match import.record.as_ref().map(RecordInfo::from_record) {
            _ if import.seq <= self.last_seq => Outcome::Duplicate { seq: import.seq },
            None => self.import_gap(cx, import)?,
            Some(Some(message)) if message.count == 1 => self.import_message(cx, now, import, &message)?,
            Some(_) => return Ok(Outcome::Refused(Error::BadRequest)),
        };
        if let Some(link) = import.conditions.link
            && !self.mark_of(&cx.rows, link.source)?.covers(link.seq)
        {
            self.set_mark(cx, link.source, link.seq);
        }
        Ok(outcome)
    }

    fn check_import(&self, import: &Import<'_>) -> Option<Error> {
        Some(match import.is_mirror {
            true if self.config.mirror.is_none() => invalid_stream_error("stream is not a mirror"),
            false if !self.config.is_importing() => invalid_stream_error("stream is not being migrated"),
            _ if self.config.sealed => Error::StreamSealed,
            _ if import.seq > MAX_SEQ => Error::BadRequest,
            _ if import.previous > self.last_seq => Error::WrongLastSequence { last: self.last_seq },
            _ if self.msgs > 0 && import.seq > self.last_seq + MAX_SEQ_GAP => {
                invalid_stream_error("the gap after the stream's last message is too wide")
            }
            _ => return None,
        })
    }

    fn import_gap(&mut self, cx: &mut Context, import: &Import<'_>) -> Result<Outcome, StorageError> {
        self.skip_to(cx, import.seq)?;
        self.last_ns = self.last_ns.max(import.timestamp_ns);
        Ok(Outcome::Stored { seq: import.seq })
    }

    fn import_message(
        &mut self,
        cx: &mut Context,
        now: LogSlot,
        import: &Import<'_>,
        message: &RecordInfo<'_>,
    ) -> Result<Outcome, StorageError> {
        let conditions = &import.conditions;
        if import.is_mirror {
            if self.check_size(message).is_some() || self.size_of(message) > self.byte_limit() {
                // A message that can never fit must not block those behind it.
                self.import_gap(cx, import)?;
                return Ok(Outcome::Refused(Error::MessageTooLarge));
            }
            if !self.has_interest_in(message.subject) {
                return self.import_gap(cx, import);
            }
            if self.config.discard == Discard::New
                && let Some(refusal) = self.check_capacity(cx, now, message, conditions)?
            {
                return Ok(Outcome::Refused(Error::StoreFailed(refusal)));
            }
        }
        if let Some(error) = self.check_outbox(cx, message.subject, conditions.cycle)? {
            if error == Error::IN_CYCLE {
                self.import_gap(cx, import)?;
            }
            return Ok(Outcome::Refused(error));
        }
        if let Some(record) = &import.record {
            self.enqueue_republish(cx, import.seq, import.timestamp_ns, record)?;
        }
        if conditions.rollup == Rollup::All {
            self.remove_all(cx, self.last_seq)?;
        }
        self.skip_to(cx, import.seq - 1)?;
        let timestamp_ns = import.timestamp_ns;
        let seq = self.store(cx, LogSlot { timestamp_ns, ..now }, message)?.seq;
        // The deduplication index needs ascending times, so it gets the log entry's timestamp instead of the message's.
        if now.timestamp_ns.saturating_sub(timestamp_ns) < self.duplicate_window_ns() {
            self.record_msg_id(cx, now, conditions, seq);
        } else {
            self.last_msg_id = conditions.msg_id.into();
        }
        self.roll_up(cx, conditions, message.subject, 1)?;
        Ok(Outcome::Stored { seq })
    }

    /// Replaces the consumer of the same name, if there is one, without removing messages.
    pub(super) fn import_consumer(&mut self, cx: &mut Context, id: ConsumerId, row: &[u8]) -> Outcome {
        if !self.config.is_importing() {
            return Outcome::Refused(invalid_stream_error("stream is not being migrated"));
        }
        let row = ConsumerRow::decode(row).ok();
        let Some(row) =
            row.filter(|row| row.delivered.stream <= self.last_seq && row.delivered.consumer <= MAX_SEQ)
        else {
            return Outcome::Refused(invalid_stream_error(
                "the consumer's position is beyond the stream's last sequence",
            ));
        };
        if self.consumer(id).is_some() {
            return Outcome::Refused(Error::NotAvailable);
        }
        let new = ConsumerState::from_unsaved_row(id, row);
        let old = self
            .consumer_named(&new.name)
            .map(|old| old.id)
            .and_then(|old| self.remove_consumer(old));
        if let Err(error) = self.check_new_consumer(&new.config) {
            if let Some(old) = old {
                self.add_consumer(old);
            }
            return Outcome::Refused(error);
        }
        if let Some(old) = old {
            cx.rows.delete(consumer::key(cx.rows.group(), self.id, old.id));
        }
        cx.changed_bytes += new.row_bytes();
        self.add_consumer(new);
        self.record_change(cx, |change| {
            change.consumers = true;
            change.consumers_configured.push(id);
        });
        Outcome::Done { removed: 0 }
    }
}

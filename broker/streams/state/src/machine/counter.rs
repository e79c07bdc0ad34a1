//! Verifies that the total in a [counter](crate::counter)'s message was computed from its predecessor.

use mainstem_record::{EntryReader, Record};
use mainstem_storage::StorageError;

use super::context::Context;
use super::publish::LogSlot;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Conditions, Outcome, StreamId, record_at};
use crate::counter::{Basis, STALE_TOTAL_ERROR, parse_total};
use crate::error::Error;

impl StreamState {
    /// Returns an error if a counter total was not computed from the subject's last message. For a member of an atomic batch,
    /// `slot` is that of the first member.
    pub(super) fn check_basis(
        &mut self,
        cx: &mut Context,
        slot: LogSlot,
        subject: &[u8],
        conditions: &Conditions<'_>,
    ) -> Result<Option<Error>, StorageError> {
        let last = self
            .subjects
            .summary(&cx.rows, self.id, subject)?
            .map(|summary| summary.last);
        let is_current = match conditions.expected_last_subject_seq.and_then(Basis::decode) {
            Some(Basis::Invalid(error)) => return Ok(Some(Error::Counter(error))),
            Some(Basis::Seq(seq)) => last.map_or(0, |last| last.seq) == seq,
            Some(Basis::Ordinal(ordinal)) => {
                ordinal >= slot.ordinal
                    || last.is_some_and(|last| (last.index, last.ordinal) == (slot.index, ordinal))
            }
            None => false,
        };
        if !is_current {
            cx.stale_entry = Some(slot.index);
        }
        // Later increments must not overtake one that is proposed again.
        Ok((cx.stale_entry == Some(slot.index)).then_some(STALE_TOTAL_ERROR))
    }
}

impl View {
    /// False if no stream of the group is a counter stream.
    pub(crate) fn may_have_counters(&self) -> bool {
        self.cx.has_counters
    }

    /// Turns the outcome of an increment into what its receipt reports. Leaves other outcomes unchanged.
    pub(super) fn amend_counter_outcome(
        &self,
        entry: &EntryReader<'_>,
        ordinal: usize,
        outcome: &mut Outcome,
    ) {
        let Ok(Some((stream, Record::Native(native)))) = record_at(entry, ordinal) else {
            return;
        };
        if !self.is_counter(stream) {
            return;
        }
        match outcome {
            Outcome::Stored { seq } => {
                if let Some(total) = parse_total(native.payload) {
                    *outcome = Outcome::Counted {
                        seq: *seq,
                        total: total.to_string().into(),
                    };
                }
            }
            // The leader retries these in later entries, which have no receipts.
            Outcome::Refused(error @ (STALE_TOTAL_ERROR | Error::WrongLastSequence { .. })) => {
                *error = Error::OutcomeUnknown
            }
            _ => {}
        }
    }

    pub(crate) fn is_counter(&self, id: StreamId) -> bool {
        self.stream(id)
            .is_some_and(|stream| stream.config.allow_msg_counter)
    }
}

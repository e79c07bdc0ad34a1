//! Applies a [`Group`]: publishes to one stream that are stored atomically, or in order until the first refusal.

use foldhash::{HashMap, HashSet};
use mainstem_record::EntryReader;
use mainstem_storage::StorageError;

use super::MAX_SEQ;
use super::context::Context;
use super::publish::{LogSlot, RecordInfo};
use super::remove::limit_or_unlimited;
use super::stream::StreamState;
use super::view::View;
use crate::command::{Conditions, Decoded, Outcome, Publish, PublishGroup, Rollup, StreamId};
use crate::config::Discard;
use crate::error::{Error, StoreRefusal};

type Member<'a> = (LogSlot, Publish<'a>, RecordInfo<'a>);

/// The totals that the already checked messages of an atomic batch would add to the stream.
#[derive(Default)]
struct BatchTotals<'a> {
    msgs: u64,
    bytes: u64,
    subjects: HashMap<&'a [u8], u64>,
    ids: HashSet<&'a [u8]>,
}

fn duplicate_id_error() -> Error {
    Error::api(400, 10201, "atomic publish batch contains duplicate message id")
}

fn wrong_sequence_error() -> Error {
    Error::api(400, 10164, "wrong last sequence")
}

impl View {
    /// Applies the publish group whose header is at `slot`, and appends the header's outcome and those of its members.
    pub(super) fn publish_group(
        &mut self,
        entry: &EntryReader<'_>,
        slot: LogSlot,
        (id, group): (StreamId, PublishGroup),
        outcomes: &mut Vec<Outcome>,
    ) -> Result<(), StorageError> {
        let member = |ordinal: u32| match Decoded::decode(entry.command(ordinal as usize)?) {
            Ok(Decoded::Publish(stream, publish)) if stream == id => Some((
                LogSlot { ordinal, ..slot },
                publish,
                RecordInfo::from_record(&publish.record)?,
            )),
            _ => None,
        };
        let members: Vec<_> = (slot.ordinal + 1..)
            .take(group.count as usize)
            .map_while(member)
            .collect();
        let end = outcomes.len() + 1 + members.len();
        let refusal = match self.resident(id) {
            Err(refused) => Some(refused),
            Ok(_) if members.len() != group.count as usize => Some(Outcome::Refused(Error::BadRequest)),
            Ok((stream, cx)) => {
                outcomes.push(Outcome::Done { removed: 0 });
                (if group.is_atomic {
                    stream.publish_atomically(cx, &members, outcomes)?
                } else {
                    stream.publish_until_refused(cx, &members, outcomes)?
                })
                .map(Outcome::Refused)
            }
        };
        if let Some(refusal) = refusal {
            outcomes.resize(end, refusal);
        }
        debug_assert_eq!(
            outcomes.len(),
            end,
            "a publish group and each member must have one outcome"
        );
        Ok(())
    }
}

impl StreamState {
    fn publish_until_refused(
        &mut self,
        cx: &mut Context,
        members: &[Member<'_>],
        outcomes: &mut Vec<Outcome>,
    ) -> Result<Option<Error>, StorageError> {
        for (slot, publish, _) in members {
            match self.publish(cx, *slot, publish)? {
                Outcome::Refused(error) => return Ok(Some(error)),
                outcome => outcomes.push(outcome),
            }
        }
        Ok(None)
    }

    /// Stores an atomic batch completely or not at all. All conditions refer to the stream as it was before the batch.
    fn publish_atomically(
        &mut self,
        cx: &mut Context,
        members: &[Member<'_>],
        outcomes: &mut Vec<Outcome>,
    ) -> Result<Option<Error>, StorageError> {
        let mut added = BatchTotals::default();
        let needs_subjects = self.config.discard_new_per_subject
            || members
                .iter()
                .any(|(_, publish, _)| !publish.conditions.is_none());
        // Check every message before storing any, because a stored message cannot be rolled back.
        for (_, publish, message) in members {
            if let Some(error) = self.check_batch_conflict(&mut added, message.subject, &publish.conditions) {
                return Ok(Some(error));
            }
            match self.admit(cx, members[0].0, publish, message)? {
                Some(Outcome::Refused(error)) => return Ok(Some(error)),
                Some(_) => return Ok(Some(duplicate_id_error())),
                None => {}
            }
            added.msgs += u64::from(message.count);
            added.bytes += self.size_of(message);
            if needs_subjects {
                *added.subjects.entry(message.subject).or_default() += 1;
            }
            if let Some(refusal) =
                self.check_batch_limits(cx, &added, message.subject, publish.conditions.rollup)?
            {
                return Ok(Some(Error::StoreFailed(refusal)));
            }
        }
        // Only the last message is acknowledged, so it waits for the rollups of the others too.
        let mut is_rolling_up = false;
        for (slot, publish, message) in members {
            let outcome = match self.commit(cx, *slot, publish, message)? {
                Outcome::Stored { seq } if is_rolling_up => Outcome::RollingUp { seq },
                outcome => outcome,
            };
            debug_assert!(
                !matches!(outcome, Outcome::Refused(_)),
                "an admitted atomic batch must be stored completely"
            );
            is_rolling_up = matches!(outcome, Outcome::RollingUp { .. });
            outcomes.push(outcome);
        }
        Ok(None)
    }

    /// Returns an error if a message's conditions conflict with an earlier message of the same atomic batch.
    fn check_batch_conflict<'a>(
        &self,
        added: &mut BatchTotals<'a>,
        subject: &[u8],
        conditions: &Conditions<'a>,
    ) -> Option<Error> {
        if !conditions.msg_id.is_empty() && !added.ids.insert(conditions.msg_id) {
            return Some(duplicate_id_error());
        }
        if added.msgs == 0 || self.config.allow_msg_counter {
            return None;
        }
        let last = self.last_seq + added.msgs;
        match conditions.expected_last_seq {
            Some(seq) if seq == last => return Some(wrong_sequence_error()),
            Some(_) => return Some(Error::WrongLastSequence { last }),
            None => {}
        }
        if conditions.expected_last_subject_seq.is_some()
            && added
                .subjects
                .contains_key(conditions.expected_subject.unwrap_or(subject))
        {
            return Some(wrong_sequence_error());
        }
        match conditions.rollup {
            _ if !self.config.allow_rollup => None,
            Rollup::All => Some(Error::RollupFailed("batch rollup all invalid".into())),
            Rollup::Subject if added.subjects.contains_key(subject) => {
                Some(Error::RollupFailed("batch rollup sub invalid".into()))
            }
            _ => None,
        }
    }

    /// Checks the stream's limits against the batch so far, whose last message has this subject.
    fn check_batch_limits(
        &mut self,
        cx: &Context,
        added: &BatchTotals<'_>,
        subject: &[u8],
        rollup: Rollup,
    ) -> Result<Option<StoreRefusal>, StorageError> {
        if self.last_seq + added.msgs > MAX_SEQ {
            return Ok(Some(StoreRefusal::MaxMsgs));
        }
        if self.config.discard != Discard::New {
            return Ok(None);
        }
        if self.msgs + added.msgs > limit_or_unlimited(self.config.max_msgs) {
            return Ok(Some(StoreRefusal::MaxMsgs));
        }
        if self.bytes + added.bytes > limit_or_unlimited(self.config.max_bytes) {
            return Ok(Some(StoreRefusal::MaxBytes));
        }
        if !self.config.discard_new_per_subject || rollup != Rollup::None {
            return Ok(None);
        }
        let stored = self.subjects.summary(&cx.rows, self.id, subject)?;
        let count = stored.map_or(0, |summary| summary.count) + added.subjects.get(subject).unwrap_or(&0);
        Ok((count > limit_or_unlimited(self.config.max_msgs_per_subject))
            .then_some(StoreRefusal::MaxMsgsPerSubject))
    }
}

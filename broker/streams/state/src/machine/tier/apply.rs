//! Applies the commands of tiered storage, and removes remote messages.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use mainstem_storage::StorageError;

use super::Tier;
use crate::command::{ObjectName, Outcome, RetiredObject, TierObject, TierStep};
use crate::error::Error;
use crate::keys::tier::{self, ObjectRow, Remote};
use crate::machine::concerned::Scope;
use crate::machine::context::Context;
use crate::machine::stream::StreamState;

/// Maximum objects that one command retires.
const MAX_RETIRED_PER_COMMAND: usize = if cfg!(test) { 2 } else { 256 };

const DONE: Outcome = Outcome::Done { removed: 0 };
/// Outcome of a tier step that is refused because it no longer matches the stream's state.
const OUTDATED: Outcome = Outcome::Refused(Error::NotAvailable);

impl StreamState {
    pub(in crate::machine) fn apply_tier_step(
        &mut self,
        cx: &mut Context,
        step: TierStep,
        now_ns: u64,
    ) -> Result<Outcome, StorageError> {
        match step {
            TierStep::Begin { name, last_seq } => {
                if !self.may_upload(name) {
                    return Ok(OUTDATED);
                }
                self.abandon_upload(cx, now_ns);
                let row = &mut self.tier_mut(cx).row;
                row.pending = Some(name);
                row.exported_seq = row.exported_seq.max(last_seq);
                Ok(DONE)
            }
            TierStep::Commit(object) => self.commit_object(cx, object),
            TierStep::Evict { below_seq } => self.evict_uploaded(cx, below_seq),
            TierStep::Retire => self.retire_objects(cx, now_ns),
            TierStep::Withdraw(name) => self.withdraw_objects(cx, name, now_ns),
            TierStep::Deleted(objects) => {
                for object in objects {
                    let key = tier::retired_key(cx.rows.group(), self.id, &object);
                    if cx.rows.get(&key)?.is_some() {
                        self.delete_tier_row(cx, key);
                    }
                }
                Ok(DONE)
            }
        }
    }

    pub(super) fn tier_mut(&mut self, cx: &mut Context) -> &mut Tier {
        self.mark_state_dirty(cx);
        self.tier.get_or_insert_default()
    }

    pub(super) fn add_tier_row(&mut self, cx: &mut Context, key: Vec<u8>, value: Vec<u8>) {
        cx.rows.put(key, value);
        let row = &mut self.tier_mut(cx).row;
        row.row_count += 1;
        row.version += 1;
    }

    fn delete_tier_row(&mut self, cx: &mut Context, key: Vec<u8>) {
        cx.rows.delete(key);
        let tier = self.tier_mut(cx);
        tier.recent.take();
        tier.row.row_count = tier.row.row_count.saturating_sub(1);
        tier.row.version += 1;
    }

    pub(super) fn is_discarded(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.row.is_discarded)
    }

    fn may_upload(&self, name: ObjectName) -> bool {
        self.config.uploads() && !self.is_discarded() && name.first_seq == self.uploaded_seq() + 1
    }

    fn commit_object(&mut self, cx: &mut Context, object: TierObject) -> Result<Outcome, StorageError> {
        let is_pending = self
            .tier
            .as_ref()
            .is_some_and(|tier| tier.row.pending == Some(object.name));
        let last_seq = object.last_seq();
        if !is_pending || !self.may_upload(object.name) || last_seq > self.stable_seq() || object.msgs() == 0
        {
            return Ok(OUTDATED);
        }
        // Retention may have removed the object's first messages since the object was built, which is harmless. Any other removed
        // message would reappear from the object after eviction, so refuse the commit. The same applies to removals that a
        // pending job has yet to make.
        let local =
            self.count_from(&cx.rows, object.name.first_seq)? - self.count_from(&cx.rows, last_seq + 1)?;
        if local != object.msgs() - object.count_below(self.first_seq) || cx.jobs.has(self.id) {
            return Ok(OUTDATED);
        }

        let is_first = !self.has_objects();
        let row = &mut self.tier_mut(cx).row;
        let before = row.uploaded;
        row.pending = None;
        row.uploaded_seq = last_seq;
        row.last_message_seq = object.last_message_seq();
        row.uploaded.msgs += object.msgs();
        row.uploaded.bytes += object.bytes;
        if is_first {
            row.subject.clone_from(&object.subject);
        } else if row.subject != object.subject {
            row.subject = None;
        }
        let key = tier::object_key(cx.rows.group(), self.id, last_seq);
        self.add_tier_row(cx, key, ObjectRow { before, object }.encode());
        Ok(DONE)
    }

    /// Returns the sequence at which eviction stops. The last uploaded message stays local, so that a stream with remote messages
    /// is never locally empty, and reading its last message needs no download.
    pub(super) fn eviction_end(&self) -> u64 {
        match &self.tier {
            Some(tier) if !tier.row.is_discarded => tier.row.last_message_seq,
            _ => 0,
        }
    }

    fn evict_uploaded(&mut self, cx: &mut Context, below_seq: u64) -> Result<Outcome, StorageError> {
        let end = below_seq.min(self.eviction_end());
        if end <= self.first_seq {
            return Ok(DONE);
        }
        let oldest_seq = self.oldest_seq();
        let removal = self.remove_keeping_start(cx, &mut VecDeque::from([(self.first_seq, end - 1)]))?;
        self.set_remote_start(cx, oldest_seq)?;
        Ok(removal.outcome())
    }

    fn abandon_upload(&mut self, cx: &mut Context, now_ns: u64) {
        if let Some(name) = self.tier_mut(cx).row.pending.take() {
            self.add_retired(cx, name, now_ns);
        }
    }

    fn add_retired(&mut self, cx: &mut Context, name: ObjectName, retired_ns: u64) {
        let retired = RetiredObject { name, retired_ns };
        let key = tier::retired_key(cx.rows.group(), self.id, &retired);
        self.add_tier_row(cx, key, tier::encode_retired(&retired));
    }

    fn retire_objects(&mut self, cx: &mut Context, now_ns: u64) -> Result<Outcome, StorageError> {
        self.abandon_upload(cx, now_ns);
        if self.config.discards_tier() {
            self.remove_remote_below(cx, u64::MAX)?;
            self.tier_mut(cx).row.is_discarded = true;
        }
        let needed_seq = if self.is_discarded() {
            u64::MAX
        } else {
            self.oldest_seq()
        };
        let mut unneeded = Vec::new();
        self.visit_objects(&cx.rows, 0, |row| {
            if row.object.last_seq() >= needed_seq || unneeded.len() == MAX_RETIRED_PER_COMMAND {
                return ControlFlow::Break(());
            }
            unneeded.push(row.object);
            ControlFlow::Continue(())
        })?;
        for object in &unneeded {
            let key = tier::object_key(cx.rows.group(), self.id, object.last_seq());
            self.delete_tier_row(cx, key);
            self.add_retired(cx, object.name, now_ns);
        }
        if unneeded.len() == MAX_RETIRED_PER_COMMAND {
            return Ok(Outcome::Partial { removed: 0 });
        }
        let row = &mut self.tier_mut(cx).row;
        if std::mem::take(&mut row.is_discarded) {
            // If tiering is turned on again, the local messages are uploaded anew.
            row.uploaded_seq = 0;
            row.last_message_seq = 0;
        }
        Ok(DONE)
    }

    /// Retires the stream's objects from the newest back to and including `name`. Objects cover consecutive sequences, so an
    /// object cannot be withdrawn without those that follow it.
    fn withdraw_objects(
        &mut self,
        cx: &mut Context,
        name: ObjectName,
        now_ns: u64,
    ) -> Result<Outcome, StorageError> {
        if !self.can_withdraw(&cx.rows, name)? {
            return Ok(OUTDATED);
        }
        self.abandon_upload(cx, now_ns);
        for _ in 0..MAX_RETIRED_PER_COMMAND {
            let Some(last) = self.object_at(&cx.rows, self.uploaded_seq())? else {
                return Ok(OUTDATED);
            };
            let key = tier::object_key(cx.rows.group(), self.id, last.object.last_seq());
            self.delete_tier_row(cx, key);
            self.add_retired(cx, last.object.name, now_ns);

            let uploaded_seq = last.object.name.first_seq.saturating_sub(1);
            let previous = self.object_at(&cx.rows, uploaded_seq)?;
            let row = &mut self.tier_mut(cx).row;
            row.uploaded = last.before;
            row.uploaded_seq = uploaded_seq;
            row.last_message_seq = previous.map_or(0, |previous| previous.object.last_message_seq());
            if last.object.name == name {
                return Ok(DONE);
            }
        }
        Ok(Outcome::Partial { removed: 0 })
    }

    /// Sets the stream's remote messages to the uploaded messages from `seq` up to, but excluding, the first local message.
    fn set_remote_start(&mut self, cx: &mut Context, seq: u64) -> Result<(), StorageError> {
        let remote = match self.next_uploaded(&cx.rows, seq)? {
            Some((first_seq, row)) if first_seq < self.first_seq => Remote {
                totals: self.uploaded_in(&cx.rows, first_seq..self.first_seq)?,
                first_seq,
                first_ns: row.object.first_ns,
                first_object_last_ns: row.object.last_ns(),
            },
            _ => Remote::default(),
        };
        self.tier_mut(cx).row.remote = remote;
        Ok(())
    }

    /// Recounts the remote messages after damaged local messages were dropped. Messages dropped from the front of the local
    /// stream are then read from the bucket.
    pub(in crate::machine) fn recount_remote(&mut self, cx: &mut Context) -> Result<(), StorageError> {
        if self.has_remote() {
            self.set_remote_start(cx, self.oldest_seq())?;
        }
        Ok(())
    }

    /// Removes the remote messages below `seq`, and returns their number. Their objects are retired later.
    #[inline]
    pub(in crate::machine) fn remove_remote_below(
        &mut self,
        cx: &mut Context,
        seq: u64,
    ) -> Result<u64, StorageError> {
        if !self.has_remote() || seq <= self.start_seq() {
            return Ok(0);
        }
        let before = self.remote_totals().msgs;
        let seq = seq.min(self.first_seq);
        self.set_remote_start(cx, seq.max(self.oldest_seq()))?;
        self.txn_state_mut(cx).start_seq = seq;
        self.record_message_change(cx, Scope::Stream, |change| change.removed = true);
        Ok(before - self.remote_totals().msgs)
    }

    /// Removes the remote messages of the objects that end before the time `before_ns`.
    pub(in crate::machine) fn expire_remote(
        &mut self,
        cx: &mut Context,
        before_ns: u64,
    ) -> Result<(), StorageError> {
        if self.has_remote() {
            let kept = self.first_object_since(&cx.rows, before_ns)?;
            self.remove_remote_below(cx, kept.map_or(u64::MAX, |row| row.object.name.first_seq))?;
        }
        Ok(())
    }
}

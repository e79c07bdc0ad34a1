//! The committed offsets that have changed recently, for the admin API's history.

use foldhash::HashMap;
use mainstem_streams::command::StreamId;

use super::GroupEntry;
use super::offsets::CommittedOffset;
use crate::service::Topics;

/// Identifies a consumer group's committed offset for one partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct GroupPartition {
    /// The stream that stores the committed offsets of the group's account.
    pub offsets: StreamId,
    pub group: String,
    pub partition: StreamId,
}

/// A committed offset before and after a change. `None` means that no offset was committed.
#[derive(Clone, Copy, Debug)]
pub struct OffsetChange {
    pub before: Option<u64>,
    pub after: Option<u64>,
}

pub type OffsetChanges = HashMap<GroupPartition, OffsetChange>;

impl Topics {
    /// Takes the committed offset changes since the last call.
    /// [`Streams::turnover_began`](mainstem_streams::Streams::turnover_began) is notified when there are new changes.
    pub fn take_offset_changes(&self) -> OffsetChanges {
        std::mem::take(&mut self.offset_changes.lock())
    }

    /// Returns a committed offset's change since the last call of `take_offset_changes`, if any.
    pub fn offset_change(&self, of: &GroupPartition) -> Option<OffsetChange> {
        self.offset_changes.lock().get(of).copied()
    }
}

impl GroupEntry {
    pub(super) fn record_commit(&self, store: &Topics, old: Option<&CommittedOffset>, new: &CommittedOffset) {
        let offset = |committed: &CommittedOffset| u64::try_from(committed.offset).ok();
        let before = old.filter(|old| old.stream == new.stream).and_then(offset);
        let after = offset(new);
        if before == after {
            return;
        }
        let key = GroupPartition {
            offsets: self.stream.id(),
            group: self.name.clone(),
            partition: StreamId(new.stream),
        };
        let mut changes = store.offset_changes.lock();
        if changes.is_empty() {
            store.streams.turnover_began().notify_one();
        }
        changes.entry(key).or_insert(OffsetChange { before, after }).after = after;
    }
}

//! Erases securely deleted messages from this node's files, in rounds. A round purges the Raft log past all pending erasures, has
//! the log cleaner rewrite their entries, and then records the progress. A restart repeats an unfinished round.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_storage::{GroupId, Note, StorageError};

use crate::replica_manager::replica::Replica;

/// Minimum number of log cleaner passes between the starts of two rounds of secure erasure.
const PASSES_PER_ROUND: u32 = 3;

#[derive(Default)]
pub(crate) struct Eraser {
    groups: BTreeMap<GroupId, Erasures>,
    passes_until_round: u32,
}

/// One replica's erasures in progress.
struct Erasures {
    replica: Arc<Replica>,
    /// The serial number of the last secure deletion that this replica has started to erase.
    taken: u64,
    /// The log entries to erase once the Raft log has been purged past them.
    unpurged: Vec<Range<u64>>,
}

/// The serial number of the last secure deletion that the replica has erased from its files.
fn completed(replica: &Replica) -> u64 {
    let note = replica
        .log
        .note(replica.group.id(), Note::Erased)
        .unwrap_or_default();
    note.and_then(|note| note.first_chunk().copied())
        .map_or(0, u64::from_le_bytes)
}

pub(super) fn pending(replica: &Replica) -> u64 {
    replica.machine.erasure_count().saturating_sub(completed(replica))
}

impl Eraser {
    /// Advances the erasures of all replicas, and returns whether any remain. The cleaner thread calls it before each pass.
    pub(crate) fn advance(&mut self, replicas: &[Arc<Replica>]) -> bool {
        self.passes_until_round = self.passes_until_round.saturating_sub(1);
        let may_start = self.passes_until_round == 0;
        let mut before = std::mem::take(&mut self.groups);
        for replica in replicas {
            let (id, completed) = (replica.group.id(), completed(replica));
            // The erasure count is below `completed` only after an offline repair has lost state.
            let count = replica.machine.erasure_count();
            if count == completed {
                continue;
            }
            let known = before
                .remove(&id)
                .filter(|known| Arc::ptr_eq(&known.replica, replica));
            let mut erasures = known.unwrap_or_else(|| Erasures {
                replica: Arc::clone(replica),
                taken: completed.min(count),
                unpurged: Vec::new(),
            });
            if erasures.unpurged.is_empty() {
                if erasures.taken != completed && !replica.log.integrity().is_erasing(id) {
                    // Do not wait for this progress record: if it is lost, the erasure is only repeated.
                    replica.log.set_note(
                        id,
                        Note::Erased,
                        Bytes::copy_from_slice(&erasures.taken.to_le_bytes()),
                        Box::new(drop),
                    );
                }
                if may_start && erasures.taken < count {
                    self.passes_until_round = PASSES_PER_ROUND;
                    if let Err(error) = erasures.take_up_to(count) {
                        tracing::warn!(group = id.0, %error, "cannot erase deleted messages; will retry");
                    }
                }
            }
            erasures.rewrite_if_purged();
            self.groups.insert(id, erasures);
        }
        !self.groups.is_empty()
    }
}

impl Erasures {
    fn take_up_to(&mut self, count: u64) -> Result<(), StorageError> {
        match self.replica.machine.entries_to_erase(self.taken, count)? {
            Some(entries) => self.unpurged = entries,
            None => self.unpurged.push(0..self.replica.group.metrics().applied),
        }
        self.taken = count;
        Ok(())
    }

    fn rewrite_if_purged(&mut self) {
        let Replica { group, log, .. } = &*self.replica;
        let end = self.unpurged.iter().map(|entries| entries.end).max();
        if end.is_some_and(|end| group.request_purge(end)) {
            log.integrity()
                .erase(group.id(), &std::mem::take(&mut self.unpurged));
        }
    }
}

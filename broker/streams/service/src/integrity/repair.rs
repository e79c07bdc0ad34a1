//! Replaces one range of damaged entries with copies from memory or from other replicas.
//!
//! An entry still in the Raft log can be replayed or replicated, so it needs an exact copy. A purged entry needs only its live
//! messages, since replicas strip deleted messages at different times. A purged entry with no live messages is dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use mainstem_raft::{Group, Groups, LogCopy, payload};
use mainstem_record::EntryReader;
use mainstem_storage::{Damage, Entry, GroupId, LogStore, StorageError};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::from_storage;
use crate::machine::{GroupMachine, LiveSpan, LiveSpans};
use crate::readers::Readers;
use crate::replica_manager::replica::META;

/// Timeout for each repair step that waits on the Raft group, because the group may itself be waiting for the repair.
const GROUP_TIMEOUT: Duration = Duration::from_secs(2);
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Repair<'a> {
    pub(crate) groups: &'a Groups,
    pub(crate) log: &'a Arc<dyn LogStore>,
    pub(crate) readers: &'a Readers,
    /// The nodes of the group's other replicas.
    pub(crate) peers: BTreeSet<u64>,
}

/// The messages for which a repair found no good copy.
#[derive(Default)]
pub(crate) struct Unrepaired {
    pub(crate) messages: Vec<LiveSpan>,
    /// Whether a good copy may still exist, because some replica has not given a definite answer.
    pub(crate) may_have_copy: bool,
}

/// The state of a search for good copies of damaged log entries, limited to the range that fits in one peer response.
struct Page {
    group: GroupId,
    indexes: Range<u64>,
    /// This replica's first unpurged index.
    first: u64,
    /// The entries that are needed and have no good copy yet, with their live messages.
    wanted: LiveSpans,
    found: BTreeMap<u64, Bytes>,
    may_have_copy: bool,
}

impl Page {
    /// Takes the needed log entries that are usable in `copy`, and shortens this page to the range that `copy` covers.
    fn take_from(&mut self, copy: LogCopy, is_caught_up: bool) {
        self.indexes.end = self.indexes.end.min(copy.next);
        self.wanted.split_off(&self.indexes.end);
        for Entry { index, data } in copy.entries {
            let Some(spans) = self.wanted.get(&index) else {
                continue;
            };
            let payload = payload(&data);
            let is_good = if index < self.first {
                spans
                    .iter()
                    .all(|span| span.is_in(&payload, is_caught_up || index >= copy.first))
            } else {
                index >= copy.first || is_original(self.group, &payload)
            };
            if is_good {
                self.wanted.remove(&index);
                self.found.insert(index, data);
            }
        }
        // The other replica's answer is not final: messages that it lacks may have been deleted by entries not yet applied here.
        self.may_have_copy |= !is_caught_up && self.indexes.start < self.first;
    }
}

/// Whether a purged log entry is certainly unmodified. The cleaner strips only entries with messages, and doing so clears their
/// `is_stepped` flag.
fn is_original(group: GroupId, payload: &[u8]) -> bool {
    group.0 == META || payload.is_empty() || EntryReader::new(payload).is_ok_and(|entry| entry.is_stepped())
}

pub(super) async fn find_damage(readers: &Readers, log: &Arc<dyn LogStore>) -> Result<Vec<Damage>, Error> {
    let log = Arc::clone(log);
    readers
        .run(move || log.integrity().find_damage())
        .await?
        .map_err(from_storage)
}

impl Repair<'_> {
    /// Repairs a group's unpurged log entries, which the group needs to start. If no replica has a good copy of an entry, the
    /// store becomes read-only.
    ///
    /// # Errors
    /// The call must be repeated, usually because a replica that may have a copy is unreachable.
    #[crate::boxed]
    pub(crate) async fn before_start(&self, group: GroupId) -> Result<(), Error> {
        if !self.log.integrity().has_met_damage()
            || matches!(self.log.is_full(), Some(StorageError::ReadOnly(_)))
        {
            return Ok(());
        }
        let unpurged =
            |damage: &Damage| damage.indexes.start.max(self.log.bounds(group).first)..damage.indexes.end;
        let find = async || -> Result<Vec<Damage>, Error> {
            let mut found = find_damage(self.readers, self.log).await?;
            found.retain(|damage| damage.group == group && !unpurged(damage).is_empty());
            Ok(found)
        };
        let mut may_have_copy = false;
        for damage in find().await? {
            may_have_copy |= self
                .replace(&damage, unpurged(&damage), None, None)
                .await?
                .may_have_copy;
        }
        let remaining = find().await?;
        if !remaining.is_empty() {
            self.groups.purge_applied(group).await.map_err(from_storage)?;
        }
        if let Some(Damage { error, .. }) = remaining.iter().find(|damage| !unpurged(damage).is_empty()) {
            if may_have_copy {
                return Err(Error::StoreBroken(
                    format!("waiting for a replica with a good copy: {error}").into(),
                ));
            }
            self.log.integrity().give_up(error);
        }
        Ok(())
    }

    /// Repairs the entries of a running group. The metadata group has no `machine`, since it needs no purged entry.
    pub(super) async fn while_running(
        &self,
        damage: &Damage,
        group: &Group,
        machine: Option<&Arc<GroupMachine>>,
    ) -> Result<Unrepaired, Error> {
        let end = damage.indexes.end;
        if group.metrics().applied < self.log.bounds(damage.group).first {
            // A snapshot is being installed, so the state does not describe the log.
            return Ok(Unrepaired::default());
        }
        let was_unpurged = self.log.bounds(damage.group).first < end;
        let unrepaired = self
            .replace(damage, damage.indexes.clone(), Some(group), machine)
            .await?;
        if !was_unpurged {
            return Ok(unrepaired);
        }
        let mut remaining = find_damage(self.readers, self.log).await?;
        remaining.retain(|left| left.group == damage.group && damage.indexes.contains(&left.indexes.start));
        if remaining.is_empty() {
            return Ok(unrepaired);
        }
        // No exact copies were found, so purge the entries from the Raft log: they must never be replayed or replicated again.
        let purge = async {
            while !group.request_purge(end) {
                sleep(PURGE_POLL_INTERVAL).await;
            }
        };
        if timeout(GROUP_TIMEOUT, purge).await.is_err() {
            return Ok(unrepaired);
        }
        let mut unrepaired = Unrepaired::default();
        for left in remaining {
            let more = self
                .replace(&left, left.indexes.clone(), Some(group), machine)
                .await?;
            unrepaired.messages.extend(more.messages);
            unrepaired.may_have_copy |= more.may_have_copy;
        }
        Ok(unrepaired)
    }

    async fn replace(
        &self,
        damage: &Damage,
        mut indexes: Range<u64>,
        group: Option<&Group>,
        machine: Option<&Arc<GroupMachine>>,
    ) -> Result<Unrepaired, Error> {
        let mut unrepaired = Unrepaired::default();
        while !indexes.is_empty() {
            let page = self.search(damage.group, indexes.clone(), group, machine).await?;
            let mut start = indexes.start;
            for end in page.wanted.keys().copied().chain([page.indexes.end]) {
                let found = page.found.range(start..end);
                let entries: Vec<_> = found
                    .map(|(&index, data)| Entry {
                        index,
                        data: data.clone(),
                    })
                    .collect();
                // Unneeded entries that lie between unrecoverable entries stay for now, and are dropped together with them.
                if !entries.is_empty() || page.wanted.is_empty() {
                    if let Some(group) = group
                        && start < page.first
                    {
                        // Persist the commit index first, so that a restart cannot need messages that these
                        // copies no longer hold.
                        timeout(GROUP_TIMEOUT, group.persist_committed())
                            .await
                            .unwrap_or(Ok(()))
                            .map_err(from_storage)?;
                    }
                    let may_hold_erased =
                        start < page.first && machine.is_some_and(|machine| machine.erasure_count() > 0);
                    self.write(damage.clone(), start..end, entries, may_hold_erased)
                        .await?;
                }
                start = end + 1;
            }
            indexes.start = page.indexes.end;
            unrepaired.may_have_copy |= page.may_have_copy && !page.wanted.is_empty();
            unrepaired.messages.extend(page.wanted.into_values().flatten());
        }
        Ok(unrepaired)
    }

    /// Looks for good copies of the entries at the start of `indexes`, first in this node's memory.
    async fn search(
        &self,
        id: GroupId,
        indexes: Range<u64>,
        group: Option<&Group>,
        machine: Option<&Arc<GroupMachine>>,
    ) -> Result<Page, Error> {
        let cached =
            LogCopy::read(indexes.clone(), |index| self.log.get_cached(id, index)).map_err(from_storage)?;
        let indexes = indexes.start..cached.next;
        let first = self.log.bounds(id).first;
        let mut wanted = LiveSpans::new();
        if let Some(machine) = machine.cloned() {
            let indexes = indexes.clone();
            wanted = self
                .readers
                .run(move || machine.live_spans(indexes))
                .await?
                .map_err(from_storage)?;
        }
        for index in indexes.start.max(first)..indexes.end {
            wanted.entry(index).or_default();
        }
        let fetch = |peer: &u64| self.groups.fetch_copy(*peer, id, indexes.clone());
        let mut responses: FuturesUnordered<_> = self.peers.iter().map(fetch).collect();
        let mut page = Page {
            group: id,
            indexes,
            first,
            wanted,
            found: BTreeMap::new(),
            may_have_copy: false,
        };
        page.take_from(cached, true);
        while !page.wanted.is_empty()
            && let Some(response) = responses.next().await
        {
            match response {
                Some(copy) => {
                    let is_caught_up = group.is_some_and(|group| group.metrics().applied >= copy.applied);
                    page.take_from(copy, is_caught_up);
                }
                None => page.may_have_copy = true,
            }
        }
        Ok(page)
    }

    async fn write(
        &self,
        damage: Damage,
        indexes: Range<u64>,
        entries: Vec<Entry>,
        may_hold_erased: bool,
    ) -> Result<(), Error> {
        let log = Arc::clone(self.log);
        let write = move || {
            let group = damage.group;
            let outcome = if entries.is_empty() {
                "dropped damaged log entries that hold no message"
            } else {
                "repaired damaged log entries"
            };
            log.integrity().replace(&damage, indexes.clone(), entries)?;
            tracing::info!(
                group = group.0,
                from = indexes.start,
                to = indexes.end - 1,
                "{outcome}"
            );
            // Erase again: the copy may hold securely deleted messages that the other replica has not erased yet.
            if may_hold_erased {
                log.integrity().erase(group, &[indexes]);
            }
            Ok(())
        };
        self.readers.run(write).await?.map_err(from_storage)
    }
}

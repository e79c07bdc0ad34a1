//! The metadata group's state machine.

pub(super) mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_raft::{Machine, Reply};
use mainstem_storage::{Batch, GroupId, StateStore, StorageError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::catalog::{Moves, StreamCatalog, StreamRecord};
use super::command::{MetaChange, MetaCommand, MetaOutcome};
use super::directory::DirectoryRows;
use super::members::{FIRST_CLUSTER_GROUP, GroupRecord, Members, NodeState};
use super::rows;
use super::tiers::{TierChange, Tiers};
use crate::command::StreamId;
use crate::error::Error;

/// Holds the records of all streams, nodes and groups. All of it is in memory; rows are read only at startup and after a
/// snapshot.
pub struct MetaMachine {
    group: GroupId,
    store: Arc<dyn StateStore>,
    state: Mutex<State>,
    changed: Notify,
    directory_changed: watch::Sender<()>,
}

#[derive(Default)]
struct State {
    catalog: StreamCatalog,
    members: Members,
    directory: DirectoryRows,
    tiers: Tiers,
    next_id: u64,
    dirty: Dirty,
    /// Streams that changed since the last `take_changed`.
    changed: BTreeSet<StreamId>,
}

/// The records that changed since the last checkpoint.
#[derive(Default)]
struct Dirty {
    streams: BTreeSet<u64>,
    staged: BTreeSet<StreamId>,
    nodes: BTreeSet<u64>,
    groups: BTreeSet<u32>,
    directory: BTreeSet<String>,
    tiers: BTreeSet<u64>,
    bytes: usize,
}

impl MetaMachine {
    pub fn open(group: GroupId, store: Arc<dyn StateStore>) -> Result<Arc<Self>, StorageError> {
        Ok(Arc::new(Self {
            group,
            state: Mutex::new(State::open(group, &*store)?),
            store,
            changed: Notify::new(),
            directory_changed: watch::Sender::new(()),
        }))
    }

    /// Runs `query` on the stream catalog.
    pub fn with<R>(&self, query: impl FnOnce(&StreamCatalog) -> R) -> R {
        query(&self.lock().catalog)
    }

    /// The next stream ID. No stream has had it or a higher one.
    pub fn next_id(&self) -> u64 {
        self.lock().next_id
    }

    /// Runs `query` on the nodes and groups.
    pub fn with_members<R>(&self, query: impl FnOnce(&Members) -> R) -> R {
        query(&self.lock().members)
    }

    /// Runs `query` on a consistent view of the streams, nodes and groups.
    pub fn with_all<R>(&self, query: impl FnOnce(&StreamCatalog, &Members) -> R) -> R {
        let state = self.lock();
        query(&state.catalog, &state.members)
    }

    /// Runs `query` on the directory.
    pub fn with_directory<R>(&self, query: impl FnOnce(&DirectoryRows) -> R) -> R {
        query(&self.lock().directory)
    }

    /// Runs `query` on the cluster's directories in the bucket.
    pub fn with_tiers<R>(&self, query: impl FnOnce(&Tiers) -> R) -> R {
        query(&self.lock().tiers)
    }

    /// Signals each change of the directory.
    pub fn directory_changes(&self) -> watch::Receiver<()> {
        self.directory_changed.subscribe()
    }

    /// Takes the IDs of the streams whose records changed since the last call. Changes to nodes and groups are not listed.
    pub fn take_changed(&self) -> BTreeSet<StreamId> {
        std::mem::take(&mut self.lock().changed)
    }

    /// Waits until the metadata has changed since the last call returned.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn open(group: GroupId, store: &dyn StateStore) -> Result<Self, StorageError> {
        let mut state = State {
            next_id: 1,
            ..State::default()
        };
        let mut rows = store.rows(&rows::first_key(group)..&(group.0 + 1).to_be_bytes());
        rows.seek(&rows::first_key(group))?;
        while let Some((key, value)) = rows.current() {
            match rows::decode(key, value)? {
                rows::Row::Next(stream, group) => {
                    state.next_id = state.next_id.max(stream);
                    state.members.set_next_group(group);
                }
                rows::Row::Node(node, node_state, start) => {
                    state.members.set_start(node.id, start);
                    state.members.set_state(node.id, node_state);
                    state.members.put_node(node);
                }
                rows::Row::Staged(staged) => state.catalog.stage(staged),
                rows::Row::LastRestore(restore_id) => state.catalog.last_restore_move_id = restore_id,
                rows::Row::ActiveFormat { version, cluster_id } => {
                    state.members.format_version = version;
                    state.members.cluster_id = cluster_id;
                }
                rows::Row::DirectoryRevision(revision) => state.directory.load_revision(revision),
                rows::Row::Directory(key, value) => state.directory.load(key, value),
                rows::Row::Tier(tier, owner) => state.tiers.set(tier, owner),
                rows::Row::Group(group) => state.members.put_group(group),
                rows::Row::Stream(record) => {
                    state.next_id = state.next_id.max(record.id.0 + 1);
                    state.catalog.insert(Arc::new(record));
                }
            }
            rows.next()?;
        }
        Ok(state)
    }

    /// Replaces the state after a snapshot. Marks the streams of both states as changed, and keeps the changes not taken yet,
    /// whose streams may be in neither.
    fn replace(&mut self, mut other: Self) {
        let all = self.catalog.all().chain(other.catalog.all());
        self.changed.extend(all.map(|record| record.id));
        other.changed = std::mem::take(&mut self.changed);
        *self = other;
    }

    fn apply(&mut self, command: MetaCommand) -> MetaOutcome {
        match command {
            MetaCommand::Create {
                account,
                group,
                created_ns,
                max_streams,
                config,
            } => {
                if let Some(record) = self.catalog.find(&account, &config.name) {
                    // Two nodes may handle the same request concurrently.
                    return if *record.config == config {
                        Ok(MetaChange::Stream(record))
                    } else {
                        Err(Error::StreamNameInUse)
                    };
                }
                if group >= FIRST_CLUSTER_GROUP && self.members.group(group).is_none() {
                    return Err(Error::NotAvailable);
                }
                self.catalog.check_new(&account, &config, max_streams)?;
                let record = Arc::new(StreamRecord {
                    id: StreamId(self.next_id),
                    account: Arc::from(&*account),
                    group,
                    created_ns,
                    config: Arc::new(config),
                    moves: Moves::default(),
                });
                self.next_id += 1;
                self.put(&record);
                Ok(MetaChange::Stream(record))
            }
            MetaCommand::UpdateIf { id, expected, .. }
                if self.catalog.get(id).is_some_and(|now| *now.config != *expected) =>
            {
                Err(Error::NotAvailable)
            }
            MetaCommand::Update { id, config } | MetaCommand::UpdateIf { id, config, .. } => {
                let Some(before) = self.catalog.get(id) else {
                    return Err(Error::StreamNotFound);
                };
                if self.catalog.overlaps(&before.account, &config.subjects, Some(id)) {
                    return Err(Error::SubjectsOverlap);
                }
                let record = Arc::new(StreamRecord {
                    config: Arc::new(config),
                    ..StreamRecord::clone(&before)
                });
                self.put(&record);
                Ok(MetaChange::Stream(record))
            }
            MetaCommand::DeleteIf { id, expected }
                if self.catalog.get(id).is_some_and(|now| *now.config != expected) =>
            {
                Err(Error::NotAvailable)
            }
            MetaCommand::Delete { id } | MetaCommand::DeleteIf { id, .. } => {
                let Some(record) = self.catalog.remove(id) else {
                    return Err(Error::StreamNotFound);
                };
                self.mark_stream_dirty(id, 16);
                self.dirty.tiers.extend(self.tiers.on_stream_deleted(id));
                Ok(MetaChange::Stream(record))
            }
            MetaCommand::PutNode(node) => {
                if self.members.state(node.id) == NodeState::Gone {
                    return Err(Error::NodeGone);
                }
                self.mark_node_dirty(node.id);
                self.members.put_node(node);
                Ok(MetaChange::Members)
            }
            MetaCommand::AddGroup(group) => {
                // The groups of a formerly standalone node have IDs below all others.
                let is_new = self.members.group(group.id).is_none();
                if group.id != self.members.next_group() && !(is_new && group.id < FIRST_CLUSTER_GROUP) {
                    return Err(Error::NotAvailable);
                }
                self.put_group(group)
            }
            MetaCommand::Started { node, start } => {
                if !self.members.is_member(node) {
                    return Err(Error::NodeGone);
                }
                if !start.is_same_or_after(self.members.last_start(node)) {
                    return Err(Error::NodeRolledBack);
                }
                self.mark_node_dirty(node);
                self.members.set_start(node, start);
                Ok(MetaChange::Members)
            }
            MetaCommand::SetState { node, state } => {
                if !self.members.is_member(node) {
                    return Err(Error::NodeGone);
                }
                self.mark_node_dirty(node);
                self.members.set_state(node, state);
                Ok(MetaChange::Members)
            }
            MetaCommand::ChangeGroup { from, to } => {
                let is_current = self.members.group(from.id).is_some_and(|group| **group == from);
                let mut new = to.members.difference(&from.members);
                let is_same = (from.id, from.durability) == (to.id, to.durability);
                if !is_current || !is_same || !new.all(|node| self.members.is_member(*node)) {
                    return Err(Error::NotAvailable);
                }
                self.put_group(to)
            }
            MetaCommand::RemoveGroup { group } => {
                let holds = |record: &Arc<StreamRecord>| {
                    record.group == group || record.moves.target_group == Some(group)
                };
                if self.catalog.all().any(holds) || self.catalog.staged().any(|staged| holds(&staged.record))
                {
                    return Err(Error::NotAvailable);
                }
                self.dirty.groups.insert(group);
                self.dirty.bytes += 64;
                self.members.remove_group(group);
                Ok(MetaChange::Members)
            }
            MetaCommand::ActivateFormat(version) => {
                self.members.format_version = self.members.format_version.max(version);
                self.dirty.bytes += 16;
                Ok(MetaChange::Members)
            }
            MetaCommand::SetClusterId { expected, id } => {
                if self.members.cluster_id == expected {
                    self.members.cluster_id = Some(id);
                    self.dirty.bytes += 16;
                }
                Ok(MetaChange::Members)
            }
            MetaCommand::ChangeDirectory { revision, rows } => {
                self.directory.change(revision, &rows)?;
                for row in rows {
                    self.dirty.bytes += row.key.len() + row.value.map_or(0, |value| value.len());
                    self.dirty.directory.insert(row.key);
                }
                Ok(MetaChange::Members)
            }
            MetaCommand::ChangeTiers(TierChange::Add { stream, .. })
                if self.catalog.get(stream).is_none() =>
            {
                Err(Error::StreamNotFound)
            }
            MetaCommand::ChangeTiers(change) => {
                self.dirty.tiers.extend(self.tiers.apply(change));
                self.dirty.bytes += 32;
                Ok(MetaChange::Members)
            }
            MetaCommand::Restore(command) => self.restore(command),
            MetaCommand::BeginMove { id, to } => self.begin_move(id, to),
            MetaCommand::EndMove { id, move_id, moved } => self.end_move(id, move_id, moved),
        }
    }

    fn begin_move(&mut self, id: StreamId, to: u32) -> MetaOutcome {
        let before = self.catalog.get(id).ok_or(Error::StreamNotFound)?;
        let is_possible =
            before.moves.target_group.is_none() && before.group != to && self.members.group(to).is_some();
        if !is_possible {
            return Err(Error::Moving);
        }
        let moves = Moves {
            last_move_id: before.moves.last_move_id + 1,
            target_group: Some(to),
            ..before.moves
        };
        Ok(self.put_moved(&before, before.group, moves))
    }

    fn end_move(&mut self, id: StreamId, move_id: u64, moved: bool) -> MetaOutcome {
        let before = self.catalog.get(id).ok_or(Error::StreamNotFound)?;
        let Some((_, to)) = before.moves.current().filter(|(current, _)| *current == move_id) else {
            return Err(Error::Moving);
        };
        let moves = Moves {
            target_group: None,
            arrival_move_id: if moved {
                move_id
            } else {
                before.moves.arrival_move_id
            },
            ..before.moves
        };
        Ok(self.put_moved(&before, if moved { to } else { before.group }, moves))
    }

    fn put_moved(&mut self, before: &StreamRecord, group: u32, moves: Moves) -> MetaChange {
        let record = Arc::new(StreamRecord {
            group,
            moves,
            ..before.clone()
        });
        self.put(&record);
        MetaChange::Stream(record)
    }

    fn put_group(&mut self, group: GroupRecord) -> MetaOutcome {
        self.dirty.groups.insert(group.id);
        self.dirty.bytes += 64;
        self.members.put_group(group);
        Ok(MetaChange::Members)
    }

    fn mark_node_dirty(&mut self, id: u64) {
        self.dirty.nodes.insert(id);
        self.dirty.bytes += 128;
    }

    fn put(&mut self, record: &Arc<StreamRecord>) {
        self.catalog.insert(Arc::clone(record));
        self.mark_stream_dirty(record.id, 512);
    }

    fn mark_stream_dirty(&mut self, id: StreamId, bytes: usize) {
        self.dirty.streams.insert(id.0);
        self.dirty.bytes += bytes;
        self.changed.insert(id);
    }
}

impl Machine for MetaMachine {
    fn apply(&self, _index: u64, data: &Bytes) -> Result<Reply, StorageError> {
        let command = MetaCommand::decode(data)?;
        let is_directory = matches!(command, MetaCommand::ChangeDirectory { .. });
        let outcome = self.lock().apply(command);
        if is_directory {
            self.directory_changed.send_replace(());
        } else {
            self.changed.notify_one();
        }
        Ok(Box::new(outcome))
    }

    fn checkpoint(&self, batch: &mut Batch) -> Result<(), StorageError> {
        let state = self.lock();
        for &id in &state.dirty.streams {
            match state.catalog.get(StreamId(id)) {
                Some(record) => batch.put(rows::stream_key(self.group, StreamId(id)), rows::encode(&record)),
                None => batch.delete(rows::stream_key(self.group, StreamId(id))),
            }
        }
        for node in state.dirty.nodes.iter().filter_map(|id| state.members.node(*id)) {
            let row = rows::encode_node(
                node,
                state.members.state(node.id),
                state.members.last_start(node.id),
            );
            batch.put(rows::node_key(self.group, node.id), row);
        }
        for &id in &state.dirty.groups {
            let key = rows::group_key(self.group, id);
            match state.members.group(id) {
                Some(group) => batch.put(key, rows::encode_group(group)),
                None => batch.delete(key),
            }
        }
        for &id in &state.dirty.staged {
            match state.catalog.get_staged(id) {
                Some(staged) => batch.put(rows::staged_key(self.group, id), rows::encode_staged(staged)),
                None => batch.delete(rows::staged_key(self.group, id)),
            }
        }
        for name in &state.dirty.directory {
            let key = rows::directory_key(self.group, name);
            match state.directory.get(name) {
                Some(value) => batch.put(key, rows::encode_directory_value(value)),
                None => batch.delete(key),
            }
        }
        for &tier in &state.dirty.tiers {
            let key = rows::tier_key(self.group, tier);
            match state.tiers.owner(tier) {
                Some(owner) => batch.put(key, rows::encode_tier(owner)),
                None => batch.delete(key),
            }
        }
        if state.directory.revision() > 0 {
            let (key, row) = rows::directory_revision_row(self.group, state.directory.revision());
            batch.put(key, row);
        }
        if state.catalog.last_restore_move_id > 0 {
            let (key, row) = rows::last_restore_row(self.group, state.catalog.last_restore_move_id);
            batch.put(key, row);
        }
        if state.members.format_version > 1 {
            let (key, row) =
                rows::active_format_row(self.group, state.members.format_version, state.members.cluster_id);
            batch.put(key, row);
        }
        let next = rows::encode_next(state.next_id, state.members.next_group());
        batch.put(rows::next_id_key(self.group), next);
        Ok(())
    }

    fn written(&self) {
        self.lock().dirty = Dirty::default();
    }

    fn dirty_bytes(&self) -> usize {
        self.lock().dirty.bytes
    }

    fn restored(&self) -> Result<(), StorageError> {
        let state = State::open(self.group, &*self.store)?;
        self.lock().replace(state);
        self.directory_changed.send_replace(());
        self.changed.notify_one();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mainstem_storage::Durability;

    use super::*;
    use crate::config::StreamConfig;
    use crate::meta::{NodeRecord, StartId};

    fn state(nodes: &[u64]) -> State {
        let mut state = State::default();
        for id in nodes {
            let node = NodeRecord {
                id: *id,
                ..NodeRecord::default()
            };
            state.apply(MetaCommand::PutNode(node)).unwrap();
        }
        state
    }

    fn add_group(state: &mut State, members: &[u64]) -> GroupRecord {
        let id = state.members.next_group();
        let group = GroupRecord::new(id, Durability::Synced, members.iter().copied().collect());
        state.apply(MetaCommand::AddGroup(group.clone())).unwrap();
        group
    }

    #[test]
    fn concurrent_group_changes_apply_only_once() {
        let mut state = state(&[1, 2, 3, 4]);
        let from = add_group(&mut state, &[1, 2, 3]);
        let to = |members: &[u64]| MetaCommand::ChangeGroup {
            from: from.clone(),
            to: GroupRecord {
                members: members.iter().copied().collect(),
                ..from.clone()
            },
        };
        assert!(state.apply(to(&[1, 2, 9])).is_err(), "9 is not known");
        state.apply(to(&[1, 2, 4])).unwrap();
        assert!(state.apply(to(&[2, 3, 4])).is_err());
        let group = state.members.group(from.id).unwrap();
        assert_eq!(
            (&group.members, &group.initial_voters),
            (&[1, 2, 4].into(), &[1, 2, 3].into())
        );
    }

    #[test]
    fn deletion_before_a_snapshot_is_still_reported() {
        let mut state = state(&[1]);
        let group = add_group(&mut state, &[1]).id;
        let created = state.apply(MetaCommand::Create {
            account: "A".into(),
            group,
            created_ns: 0,
            max_streams: -1,
            config: StreamConfig::default(),
        });
        let Ok(MetaChange::Stream(record)) = created else {
            panic!("{created:?}");
        };
        state.apply(MetaCommand::Delete { id: record.id }).unwrap();
        state.replace(State::default());
        assert_eq!(state.changed, [record.id].into());
    }

    #[test]
    fn gone_state_is_final() {
        let mut state = state(&[1, 2]);
        let set = |node, to| MetaCommand::SetState { node, state: to };
        state.apply(set(2, NodeState::Draining)).unwrap();
        state.apply(set(2, NodeState::Active)).unwrap();
        state.apply(set(2, NodeState::Gone)).unwrap();
        assert_eq!(state.apply(set(2, NodeState::Active)), Err(Error::NodeGone));
        let again = NodeRecord {
            id: 2,
            ..NodeRecord::default()
        };
        assert_eq!(state.apply(MetaCommand::PutNode(again)), Err(Error::NodeGone));
        assert_eq!(state.members.nodes().count(), 1);
    }

    #[test]
    fn used_groups_cannot_be_removed_and_ids_are_not_reused() {
        let mut state = state(&[1]);
        let empty = add_group(&mut state, &[1]);
        let used = add_group(&mut state, &[1]);
        let create = MetaCommand::Create {
            account: "A".into(),
            group: used.id,
            created_ns: 1,
            max_streams: -1,
            config: StreamConfig {
                name: "S".into(),
                ..StreamConfig::default()
            },
        };
        let Ok(MetaChange::Stream(record)) = state.apply(create) else {
            panic!("the stream was not created");
        };
        let remove = |group| MetaCommand::RemoveGroup { group };
        assert!(state.apply(remove(used.id)).is_err());
        // A group that is the target of a move cannot be removed either.
        let id = record.id;
        let to = empty.id;
        let end = |move_id| MetaCommand::EndMove {
            id,
            move_id,
            moved: false,
        };
        state.apply(MetaCommand::BeginMove { id, to }).unwrap();
        assert!(state.apply(remove(empty.id)).is_err());
        assert_eq!(state.apply(end(2)), Err(Error::Moving));
        state.apply(end(1)).unwrap();
        assert_eq!(state.apply(end(1)), Err(Error::Moving));
        state.apply(remove(empty.id)).unwrap();
        assert!(state.members.group(empty.id).is_none());
        assert_eq!(add_group(&mut state, &[1]).id, used.id + 1);
    }

    #[test]
    fn rolled_back_start_is_refused() {
        let mut state = state(&[1]);
        let started = |count, nonce| MetaCommand::Started {
            node: 1,
            start: StartId { number: count, nonce },
        };
        state.apply(started(2, 7)).unwrap();
        state.apply(started(2, 7)).unwrap();
        assert_eq!(state.apply(started(2, 8)), Err(Error::NodeRolledBack));
        assert_eq!(state.apply(started(1, 9)), Err(Error::NodeRolledBack));
        state.apply(started(3, 1)).unwrap();
    }
}

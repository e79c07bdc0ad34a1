//! The metadata group's state machine.

pub(super) mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstem_raft::{Machine, Reply};
use mainstem_storage::{Batch, GroupId, StateStore, StorageError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::command::{Changed, MetaCommand, MetaOutcome};
use super::members::{FIRST_GROUP, GroupRecord, Members, NodeState};
use super::names::{Moves, Names, Placed};
use super::rows;
use crate::command::StreamId;
use crate::error::Error;

/// Holds the records of all streams, nodes and groups. All of it is in memory; rows are read only at startup and after a
/// snapshot.
pub struct MetaMachine {
    group: GroupId,
    store: Arc<dyn StateStore>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    names: Names,
    members: Members,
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
    bytes: usize,
}

impl MetaMachine {
    pub fn open(group: GroupId, store: Arc<dyn StateStore>) -> Result<Arc<Self>, StorageError> {
        Ok(Arc::new(Self {
            group,
            state: Mutex::new(State::open(group, &*store)?),
            store,
            changed: Notify::new(),
        }))
    }

    /// Runs `query` on the stream catalog.
    pub fn with<R>(&self, look: impl FnOnce(&Names) -> R) -> R {
        look(&self.lock().names)
    }

    /// The next stream ID. No stream has had it or a higher one.
    pub fn next_id(&self) -> u64 {
        self.lock().next_id
    }

    /// Runs `query` on the nodes and groups.
    pub fn with_members<R>(&self, look: impl FnOnce(&Members) -> R) -> R {
        look(&self.lock().members)
    }

    /// Runs `query` on a consistent view of the streams, nodes and groups.
    pub fn with_all<R>(&self, look: impl FnOnce(&Names, &Members) -> R) -> R {
        let state = self.lock();
        look(&state.names, &state.members)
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
        let mut rows = store.rows(&rows::first(group)..&(group.0 + 1).to_be_bytes());
        rows.seek(&rows::first(group))?;
        while let Some((key, value)) = rows.current() {
            match rows::decode(key, value)? {
                rows::Row::Next(stream, group) => {
                    state.next_id = state.next_id.max(stream);
                    state.members.set_next_group(group);
                }
                rows::Row::Node(node, is, start) => {
                    state.members.set_start(node.id, start);
                    state.members.set_state(node.id, is);
                    state.members.put_node(node);
                }
                rows::Row::Staged(staged) => state.names.stage(staged),
                rows::Row::LastRestore(number) => state.names.last_restore = number,
                rows::Row::Level(level) => state.members.level = level,
                rows::Row::Group(group) => state.members.put_group(group),
                rows::Row::Stream(placed) => {
                    state.next_id = state.next_id.max(placed.id.0 + 1);
                    state.names.insert(Arc::new(placed));
                }
            }
            rows.next()?;
        }
        Ok(state)
    }

    /// Replaces the state after a snapshot. Marks the streams of both states as changed, and keeps the changes not taken yet,
    /// whose streams may be in neither.
    fn replace(&mut self, mut other: Self) {
        let all = self.names.all().chain(other.names.all());
        self.changed.extend(all.map(|placed| placed.id));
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
                if let Some(placed) = self.names.find(&account, &config.name) {
                    // Two nodes may handle the same request concurrently.
                    return match *placed.config == config {
                        true => Ok(Changed::Stream(placed)),
                        false => Err(Error::StreamNameInUse),
                    };
                }
                if group >= FIRST_GROUP && self.members.group(group).is_none() {
                    return Err(Error::NotAvailable);
                }
                self.names.check_new(&account, &config, max_streams)?;
                let placed = Arc::new(Placed {
                    id: StreamId(self.next_id),
                    account: Arc::from(&*account),
                    group,
                    created_ns,
                    config: Arc::new(config),
                    moves: Moves::default(),
                });
                self.next_id += 1;
                self.put(&placed);
                Ok(Changed::Stream(placed))
            }
            MetaCommand::UpdateIf { id, expected, .. }
                if self.names.get(id).is_some_and(|now| *now.config != *expected) =>
            {
                Err(Error::NotAvailable)
            }
            MetaCommand::Update { id, config } | MetaCommand::UpdateIf { id, config, .. } => {
                let Some(before) = self.names.get(id) else {
                    return Err(Error::StreamNotFound);
                };
                if self.names.overlaps(&before.account, &config.subjects, Some(id)) {
                    return Err(Error::SubjectsOverlap);
                }
                let placed = Arc::new(Placed {
                    config: Arc::new(config),
                    ..Placed::clone(&before)
                });
                self.put(&placed);
                Ok(Changed::Stream(placed))
            }
            MetaCommand::DeleteIf { id, expected }
                if self.names.get(id).is_some_and(|now| *now.config != expected) =>
            {
                Err(Error::NotAvailable)
            }
            MetaCommand::Delete { id } | MetaCommand::DeleteIf { id, .. } => {
                let Some(placed) = self.names.remove(id) else {
                    return Err(Error::StreamNotFound);
                };
                self.note(id, 16);
                Ok(Changed::Stream(placed))
            }
            MetaCommand::PutNode(node) => {
                if self.members.state(node.id) == NodeState::Gone {
                    return Err(Error::NodeGone);
                }
                self.note_node(node.id);
                self.members.put_node(node);
                Ok(Changed::Members)
            }
            MetaCommand::AddGroup(group) => {
                // The groups of a formerly standalone node have IDs below all others.
                let is_new = self.members.group(group.id).is_none();
                if group.id != self.members.next_group() && !(is_new && group.id < FIRST_GROUP) {
                    return Err(Error::NotAvailable);
                }
                self.put_group(group)
            }
            MetaCommand::Started { node, start } => {
                if !self.members.is_there(node) {
                    return Err(Error::NodeGone);
                }
                if !start.is_behind_or_is(self.members.start(node)) {
                    return Err(Error::NodeRolledBack);
                }
                self.note_node(node);
                self.members.set_start(node, start);
                Ok(Changed::Members)
            }
            MetaCommand::SetState { node, state } => {
                if !self.members.is_there(node) {
                    return Err(Error::NodeGone);
                }
                self.note_node(node);
                self.members.set_state(node, state);
                Ok(Changed::Members)
            }
            MetaCommand::ChangeGroup { from, to } => {
                let is_current = self.members.group(from.id).is_some_and(|group| **group == from);
                let mut new = to.members.difference(&from.members);
                let is_same = (from.id, from.kept) == (to.id, to.kept);
                if !is_current || !is_same || !new.all(|node| self.members.is_there(*node)) {
                    return Err(Error::NotAvailable);
                }
                self.put_group(to)
            }
            MetaCommand::RemoveGroup { group } => {
                let holds = |placed: &Arc<Placed>| placed.group == group || placed.moves.to == Some(group);
                if self.names.all().any(holds) || self.names.staged().any(|staged| holds(&staged.placed)) {
                    return Err(Error::NotAvailable);
                }
                self.dirty.groups.insert(group);
                self.dirty.bytes += 64;
                self.members.remove_group(group);
                Ok(Changed::Members)
            }
            MetaCommand::UseLevel(level) => {
                self.members.level = self.members.level.max(level);
                self.dirty.bytes += 16;
                Ok(Changed::Members)
            }
            MetaCommand::Restore(command) => self.restore(command),
            MetaCommand::BeginMove { id, to } => self.begin_move(id, to),
            MetaCommand::EndMove { id, number, moved } => self.end_move(id, number, moved),
        }
    }

    fn begin_move(&mut self, id: StreamId, to: u32) -> MetaOutcome {
        let before = self.names.get(id).ok_or(Error::StreamNotFound)?;
        let is_possible = before.moves.to.is_none() && before.group != to && self.members.group(to).is_some();
        if !is_possible {
            return Err(Error::Moving);
        }
        let moves = Moves {
            begun: before.moves.begun + 1,
            to: Some(to),
            ..before.moves
        };
        Ok(self.put_moved(&before, before.group, moves))
    }

    fn end_move(&mut self, id: StreamId, number: u64, moved: bool) -> MetaOutcome {
        let before = self.names.get(id).ok_or(Error::StreamNotFound)?;
        let Some((_, to)) = before.moves.current().filter(|(current, _)| *current == number) else {
            return Err(Error::Moving);
        };
        let moves = Moves {
            to: None,
            came_by: if moved { number } else { before.moves.came_by },
            ..before.moves
        };
        Ok(self.put_moved(&before, if moved { to } else { before.group }, moves))
    }

    fn put_moved(&mut self, before: &Placed, group: u32, moves: Moves) -> Changed {
        let placed = Arc::new(Placed {
            group,
            moves,
            ..before.clone()
        });
        self.put(&placed);
        Changed::Stream(placed)
    }

    fn put_group(&mut self, group: GroupRecord) -> MetaOutcome {
        self.dirty.groups.insert(group.id);
        self.dirty.bytes += 64;
        self.members.put_group(group);
        Ok(Changed::Members)
    }

    fn note_node(&mut self, id: u64) {
        self.dirty.nodes.insert(id);
        self.dirty.bytes += 128;
    }

    fn put(&mut self, placed: &Arc<Placed>) {
        self.names.insert(Arc::clone(placed));
        self.note(placed.id, 512);
    }

    fn note(&mut self, id: StreamId, bytes: usize) {
        self.dirty.streams.insert(id.0);
        self.dirty.bytes += bytes;
        self.changed.insert(id);
    }
}

impl Machine for MetaMachine {
    fn apply(&self, _index: u64, data: &Bytes) -> Result<Reply, StorageError> {
        let command = MetaCommand::decode(data)?;
        let outcome = self.lock().apply(command);
        self.changed.notify_one();
        Ok(Box::new(outcome))
    }

    fn checkpoint(&self, batch: &mut Batch) -> Result<(), StorageError> {
        let state = self.lock();
        for &id in &state.dirty.streams {
            match state.names.get(StreamId(id)) {
                Some(placed) => batch.put(rows::stream_key(self.group, StreamId(id)), rows::encode(&placed)),
                None => batch.delete(rows::stream_key(self.group, StreamId(id))),
            }
        }
        for node in state.dirty.nodes.iter().filter_map(|id| state.members.node(*id)) {
            let row = rows::encode_node(node, state.members.state(node.id), state.members.start(node.id));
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
            match state.names.get_staged(id) {
                Some(staged) => batch.put(rows::staged_key(self.group, id), rows::encode_staged(staged)),
                None => batch.delete(rows::staged_key(self.group, id)),
            }
        }
        if state.names.last_restore > 0 {
            let (key, row) = rows::last_restore_row(self.group, state.names.last_restore);
            batch.put(key, row);
        }
        if state.members.level > 1 {
            let (key, row) = rows::level_row(self.group, state.members.level);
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
        self.changed.notify_one();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mainstem_storage::Kept;

    use super::*;
    use crate::config::StreamConfig;
    use crate::meta::{NodeRecord, Start};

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
        let group = GroupRecord::new(id, Kept::Synced, members.iter().copied().collect());
        state.apply(MetaCommand::AddGroup(group.clone())).unwrap();
        group
    }

    #[test]
    fn of_two_changes_of_a_group_one_takes_effect() {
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
            (&group.members, &group.founders),
            (&[1, 2, 4].into(), &[1, 2, 3].into())
        );
    }

    #[test]
    fn what_went_just_before_a_snapshot_is_looked_at() {
        let mut state = state(&[1]);
        let group = add_group(&mut state, &[1]).id;
        let created = state.apply(MetaCommand::Create {
            account: "A".into(),
            group,
            created_ns: 0,
            max_streams: -1,
            config: StreamConfig::default(),
        });
        let Ok(Changed::Stream(placed)) = created else {
            panic!("{created:?}");
        };
        state.apply(MetaCommand::Delete { id: placed.id }).unwrap();
        state.replace(State::default());
        assert_eq!(state.changed, [placed.id].into());
    }

    #[test]
    fn a_node_that_is_gone_stays_so() {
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
    fn a_group_with_streams_stays_and_numbers_are_not_used_again() {
        let mut state = state(&[1]);
        let (empty, used) = (add_group(&mut state, &[1]), add_group(&mut state, &[1]));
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
        let Ok(Changed::Stream(placed)) = state.apply(create) else {
            panic!("the stream was not created");
        };
        let remove = |group| MetaCommand::RemoveGroup { group };
        assert!(state.apply(remove(used.id)).is_err());
        // A group that is the target of a move cannot be removed either.
        let (id, to) = (placed.id, empty.id);
        let end = |number| MetaCommand::EndMove {
            id,
            number,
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
    fn a_start_that_was_there_already_is_refused() {
        let mut state = state(&[1]);
        let started = |number, word| MetaCommand::Started {
            node: 1,
            start: Start { number, word },
        };
        state.apply(started(2, 7)).unwrap();
        state.apply(started(2, 7)).unwrap();
        assert_eq!(state.apply(started(2, 8)), Err(Error::NodeRolledBack));
        assert_eq!(state.apply(started(1, 9)), Err(Error::NodeRolledBack));
        state.apply(started(3, 1)).unwrap();
    }
}

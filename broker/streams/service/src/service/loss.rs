//! Offline repair that accepts a store's data loss, so that the service can start again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_record::EntryReader;
use mainstem_storage::{Batch, GroupId, Kept, LogStore, LostRows, Note, StateStore, Storage, StorageError};

use crate::command::{Decoded, StreamId};
use crate::keys::stream::{self, StreamRow};
use crate::keys::{self, Kind, behind, of_kind, of_stream};
use crate::machine::GroupMachine;
use crate::meta::{self, MetaCommand, MetaMachine};
use crate::replicas::{lane, standalone};

/// The kinds of rows that index a stream's messages.
const OF_MESSAGES: [Kind; 4] = [Kind::Runs, Kind::Subject, Kind::Posting, Kind::Deleted];

/// Accepts the loss of log entries and state rows, so that the service can start again. Lost rows are rebuilt from the log where
/// possible. For `mainstem doctor`: the store must be opened to accept loss, with no service running. Returns a report with one
/// line per loss.
///
/// # Errors
/// The store cannot be read or written.
#[crate::boxed]
pub async fn accept_loss(store: &Storage) -> Result<Vec<String>, StorageError> {
    let (log, state, durable) = (&store.log, &store.state, store.durable_at_open());
    let mut said = Vec::new();
    if durable.is_empty() {
        said.push(
            "the watermark was lost: if the log also lost its last entries, their sequences will be reused"
                .into(),
        );
    }
    let fixed = standalone::BASE
        .into_iter()
        .filter(|(_, kept)| *kept != Kept::Memory)
        .map(|(number, _)| number);
    let mut groups: BTreeSet<u32> = fixed
        .chain([lane::META])
        .chain(durable.keys().map(|group| group.0))
        .collect();
    // The watermark may be lost, or older than a group.
    for number in standalone::EXTRA {
        if log.bounds(GroupId(number)).next > 0 || has_rows(&**state, number)? {
            groups.insert(number);
        }
    }
    // The metadata group comes first: it has the names that the report uses.
    for group in groups.iter().copied().map(GroupId) {
        log.open_group(group, Kept::Synced)?;
        if log.note(group, Note::Installing)?.is_some() || log.note(group, Note::Leaving)?.is_some() {
            continue;
        }
        let hurt = Hurt {
            log,
            state,
            group,
            groups: &groups,
            lost: store.lost_rows(),
        };
        hurt.repair(durable.get(&group).copied().unwrap_or(0), &mut said)
            .await?;
    }
    Ok(said)
}

/// Repairs one group that may have lost rows.
struct Hurt<'a> {
    log: &'a Arc<dyn LogStore>,
    state: &'a Arc<dyn StateStore>,
    group: GroupId,
    /// All groups on disk.
    groups: &'a BTreeSet<u32>,
    lost: &'a [LostRows],
}

impl Hurt<'_> {
    async fn repair(&self, durable: u64, said: &mut Vec<String>) -> Result<(), StorageError> {
        let (number, end) = (self.group.0, durable.max(self.log.bounds(self.group).next));
        let is_meta = number == lane::META;
        mainstem_raft::accept_loss(self.log, self.state, self.group).await?;
        let next = self.log.bounds(self.group).next;
        if self.is_any()? {
            self.mend(said).await?;
        } else if !is_meta {
            self.mend_messages(&[], said)?;
        }
        // Records of recently created streams may exist only in the log.
        if is_meta {
            self.replay().await?;
        }
        if next >= end {
            return Ok(());
        }
        said.push(format!(
            "group {number}: the last log entries, {next} to {}, are lost with all they contained",
            end - 1
        ));
        self.replay().await?;
        if is_meta {
            said.push(
                "streams created by those entries may be lost; if created again, they reuse their sequences"
                    .into(),
            );
            return self.mend_names(said);
        }
        let machine = self.machine()?;
        for (id, name) in self.names()? {
            let seq = machine.with(|view| view.stream(id).map_or(0, |stream| stream.last_seq)) + 1;
            said.push(format!(
                "{name}: any messages from sequence {seq} on are lost, and their sequences will be reused"
            ));
        }
        Ok(())
    }

    fn is_any(&self) -> Result<bool, StorageError> {
        let is_old = self.log.bounds(self.group).first > 0 && !self.is_joined()?;
        Ok(is_old || self.may_touch(&self.group.0.to_be_bytes()))
    }

    fn is_joined(&self) -> Result<bool, StorageError> {
        mainstem_raft::is_joined(self.log, self.state, self.group)
    }

    /// Whether any row with this prefix may be lost.
    fn may_touch(&self, prefix: &[u8]) -> bool {
        let end = behind(prefix);
        self.lost.iter().any(|lost| lost.may_touch(prefix, &end))
    }

    async fn mend(&self, said: &mut Vec<String>) -> Result<(), StorageError> {
        let number = self.group.0;
        let is_meta = number == lane::META;
        let is_whole = if is_meta { MetaCommand::is_valid } else { is_entry };
        if mainstem_raft::is_complete(self.log, self.group, |data| is_whole(data)).await? {
            self.delete(&[number.to_be_bytes().to_vec()])?;
            self.replay().await?;
            said.push(format!(
                "group {number}: rebuilding its state from the log, which is complete"
            ));
            return Ok(());
        }
        match is_meta {
            true => self.mend_names(said),
            false => self.mend_streams(said),
        }
    }

    /// Applies the log entries that the rows do not reflect yet.
    async fn replay(&self) -> Result<(), StorageError> {
        let machine: Arc<dyn mainstem_raft::Machine> = match self.group.0 {
            lane::META => MetaMachine::open(self.group, Arc::clone(self.state))?,
            _ => self.machine()?,
        };
        mainstem_raft::rebuild(self.log, self.state, self.group, machine).await
    }

    fn machine(&self) -> Result<Arc<GroupMachine>, StorageError> {
        GroupMachine::open(self.group, Arc::clone(self.log), Arc::clone(self.state), || {})
    }

    /// Deletes all rows that begin with one of the prefixes.
    fn delete(&self, prefixes: &[Vec<u8>]) -> Result<(), StorageError> {
        let mut batch = Batch::default();
        for prefix in prefixes {
            batch.delete_range(prefix.clone(), behind(prefix));
        }
        self.state.write(batch)
    }

    /// Marks the whole log as applied, for rows that no longer connect to it.
    fn skip(&self) -> Result<(), StorageError> {
        let node_id = mainstem_raft::Options::default().node_id;
        mainstem_raft::skip(self.log, self.state, self.group, node_id)
    }

    fn mend_names(&self, said: &mut Vec<String>) -> Result<(), StorageError> {
        let mut streams = Vec::new();
        for &number in self.groups.iter().filter(|number| **number != lane::META) {
            let rows = stream_rows(&**self.state, number)?;
            streams.extend(rows.into_iter().map(|(id, row)| (number, id, row)));
        }
        let added = meta::mend(self.group, self.state, streams)?;
        if !self.is_joined()? && self.log.bounds(self.group).next > 0 {
            self.skip()?;
        }
        said.push(format!(
            "stream metadata: {added} lost entries were recovered from the streams' data; metadata of \
             memory streams is lost"
        ));
        Ok(())
    }

    fn mend_streams(&self, said: &mut Vec<String>) -> Result<(), StorageError> {
        let number = self.group.0;
        let names = self.names()?;
        if !self.is_joined()? {
            self.delete(&[number.to_be_bytes().to_vec()])?;
            self.skip()?;
            said.push(format!(
                "group {number}: its state is lost, and with it the messages of all its streams"
            ));
            said.extend(names.values().map(|name| {
                format!("{name}: all messages and consumers are lost; its sequences will be reused")
            }));
            return Ok(());
        }
        let rows = stream_rows(&**self.state, number)?;
        let mut hurt = Vec::new();
        let ids: BTreeSet<StreamId> = rows.keys().chain(names.keys()).copied().collect();
        for id in ids {
            let unnamed = format!("stream ID {}", id.0);
            let name = names.get(&id).unwrap_or(&unnamed);
            let has_state = self.state.get(&stream::state_key(number, id))?.is_some();
            if !rows.contains_key(&id) || !has_state {
                self.delete(&keys::OF_STREAMS.map(|kind| of_stream(number, kind, id)))?;
                said.push(format!(
                    "{name}: all messages and consumers are lost; its sequences will be reused"
                ));
                continue;
            }
            let touches = |kind| self.may_touch(&of_stream(number, kind, id));
            if OF_MESSAGES.into_iter().any(touches) {
                hurt.push(id);
            }
            if touches(Kind::Deleted) {
                said.push(format!("{name}: deleted messages may reappear"));
            }
            if touches(Kind::Consumer) {
                said.push(format!("{name}: consumers may be lost"));
            }
            if touches(Kind::Ledger) || touches(Kind::Writer) {
                said.push(format!(
                    "{name}: open transactions may be treated as committed, and producers may write \
                     duplicates"
                ));
            }
            if touches(Kind::Outbox) {
                said.push(format!("{name}: recent messages may not be republished"));
            }
            if touches(Kind::Deadline)
                && let Some(row) = self.state.get(&stream::key(number, id))?
                && StreamRow::decode(&row).is_ok_and(|row| row.config.is_timed())
            {
                self.rebuild_deadlines(id)?;
                said.push(format!(
                    "{name}: repeating schedules may fire early, and stopped ones may resume"
                ));
            }
            if touches(Kind::Mark) {
                said.push(format!("{name}: forwarded records may be stored again"));
            }
            if touches(Kind::MsgId) {
                said.push(format!(
                    "{name}: message IDs may be lost, so duplicates may be stored"
                ));
            }
        }
        self.mend_messages(&hurt, said)
    }

    /// Drops a stream's deadline index. Its leader rebuilds it from the messages.
    fn rebuild_deadlines(&self, id: StreamId) -> Result<(), StorageError> {
        self.delete(&[of_stream(self.group.0, Kind::Deadline, id)])?;
        let mut batch = Batch::default();
        batch.put(
            keys::deadline::backlog_key(self.group.0, id),
            keys::deadline::encode_backlog(0, crate::config::MAX_SEQ),
        );
        self.state.write(batch)
    }

    /// Rebuilds the streams that lost rows, and those whose messages cannot all be read.
    fn mend_messages(&self, lost_rows: &[StreamId], said: &mut Vec<String>) -> Result<(), StorageError> {
        let (machine, names) = (self.machine()?, self.names()?);
        let name = |id: StreamId| {
            names
                .get(&id)
                .cloned()
                .unwrap_or_else(|| format!("stream ID {}", id.0))
        };
        let mut hurt = lost_rows.to_vec();
        for id in stream_rows(&**self.state, self.group.0)?.into_keys() {
            let lost = machine.with(|view| view.unreadable(id))?;
            said.extend(lost.iter().map(|lost| {
                format!(
                    "{}: sequences {} to {} are lost",
                    name(id),
                    lost.start,
                    lost.end - 1
                )
            }));
            hurt.extend(lost.first().map(|_| id));
        }
        if hurt.is_empty() && !self.is_any()? {
            return Ok(());
        }
        for (id, gone) in machine.mend(&**self.state, &hurt)? {
            said.push(format!(
                "{}: rebuilt from the log, {gone} messages are lost",
                name(id)
            ));
        }
        Ok(())
    }

    /// Returns a description of each of the group's streams, for the report.
    fn names(&self) -> Result<BTreeMap<StreamId, String>, StorageError> {
        let meta = MetaMachine::open(GroupId(lane::META), Arc::clone(self.state))?;
        let of_group = |names: &meta::Names| {
            let placed = names.all().filter(|placed| placed.group == self.group.0);
            placed
                .map(|placed| {
                    let name = format!("stream {} of account {}", placed.config.name, placed.account);
                    (placed.id, name)
                })
                .collect()
        };
        Ok(meta.with(of_group))
    }
}

fn has_rows(state: &dyn StateStore, group: u32) -> Result<bool, StorageError> {
    let (start, end) = (group.to_be_bytes(), (group + 1).to_be_bytes());
    let mut rows = state.rows(start.as_slice()..end.as_slice());
    rows.seek(&start)?;
    Ok(rows.current().is_some())
}

/// Reads a group's stream rows.
fn stream_rows(state: &dyn StateStore, group: u32) -> Result<BTreeMap<StreamId, StreamRow>, StorageError> {
    let prefix = of_kind(group, Kind::Stream);
    let mut found = BTreeMap::new();
    let mut rows = state.rows(&prefix..&behind(&prefix));
    rows.seek(&prefix)?;
    while let Some((key, value)) = rows.current() {
        // Undecodable rows are reported when the group is opened.
        if let (Some(id), Ok(row)) = (stream::stream_of(key), StreamRow::decode(value)) {
            found.insert(id, row);
        }
        rows.next()?;
    }
    Ok(found)
}

/// Whether `data` is a data group's entry with all its commands intact.
fn is_entry(data: &[u8]) -> bool {
    let is_command = |command: Option<&[u8]>| command.is_some_and(|command| Decoded::decode(command).is_ok());
    EntryReader::new(data)
        .is_ok_and(|entry| (0..entry.count()).all(|ordinal| is_command(entry.command(ordinal))))
}

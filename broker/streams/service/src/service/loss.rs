//! Offline repair that accepts a store's data loss, so that the service can start again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstem_record::EntryReader;
use mainstem_storage::{
    Batch, Durability, GroupId, LogStore, LostRows, Note, StateStore, Storage, StorageError,
};

use crate::command::{Decoded, StreamId};
use crate::keys::stream::{self, StreamRow};
use crate::keys::{self, Kind, kind_prefix, prefix_end, stream_prefix};
use crate::machine::GroupMachine;
use crate::meta::{self, MetaCommand, MetaMachine};
use crate::replica_manager::{replica, standalone};

/// The kinds of rows that index a stream's messages.
const MESSAGE_ROW_KINDS: [Kind; 4] = [Kind::Runs, Kind::Subject, Kind::Posting, Kind::Deleted];

/// Accepts the loss of log entries and state rows, so that the service can start again. Lost rows are rebuilt from the log where
/// possible. For `mainstem doctor`: the store must be opened to accept loss, with no service running. Returns a report with one
/// line per loss.
///
/// # Errors
/// The store cannot be read or written.
#[crate::boxed]
pub async fn accept_loss(store: &Storage) -> Result<Vec<String>, StorageError> {
    let log = &store.log;
    let state = &store.state;
    let durable = store.durable_at_open();
    let mut report = Vec::new();
    if durable.is_empty() {
        report.push(
            "the watermark was lost: if the log also lost its last entries, their sequences will be reused"
                .into(),
        );
    }
    let fixed = standalone::BASE_GROUPS
        .into_iter()
        .filter(|(_, durability)| *durability != Durability::Memory)
        .map(|(number, _)| number);
    let mut groups: BTreeSet<u32> = fixed
        .chain([replica::META])
        .chain(durable.keys().map(|group| group.0))
        .collect();
    // Look for the extra groups on disk too: the record of durable log positions may be lost, or older than a group.
    for number in standalone::EXTRA_GROUPS {
        if log.bounds(GroupId(number)).next > 0 || has_rows(&**state, number)? {
            groups.insert(number);
        }
    }
    // The metadata group comes first: it has the names that the report uses.
    for group in groups.iter().copied().map(GroupId) {
        log.open_group(group, Durability::Synced)?;
        if log.note(group, Note::Installing)?.is_some() || log.note(group, Note::Removing)?.is_some() {
            continue;
        }
        let repair = GroupRepair {
            log,
            state,
            group,
            groups: &groups,
            lost: store.lost_rows(),
        };
        repair
            .repair(durable.get(&group).copied().unwrap_or(0), &mut report)
            .await?;
    }
    Ok(report)
}

/// Repairs one group that may have lost rows.
struct GroupRepair<'a> {
    log: &'a Arc<dyn LogStore>,
    state: &'a Arc<dyn StateStore>,
    group: GroupId,
    /// All groups on disk.
    groups: &'a BTreeSet<u32>,
    lost: &'a [LostRows],
}

impl GroupRepair<'_> {
    async fn repair(&self, durable: u64, report: &mut Vec<String>) -> Result<(), StorageError> {
        let number = self.group.0;
        let end = durable.max(self.log.bounds(self.group).next);
        let is_meta = number == replica::META;
        mainstem_raft::accept_loss(self.log, self.state, self.group).await?;
        let next = self.log.bounds(self.group).next;
        if self.has_lost_rows()? {
            self.rebuild_state(report).await?;
        } else if !is_meta {
            self.repair_messages(&[], report)?;
        }
        // Records of recently created streams may exist only in the log.
        if is_meta {
            self.replay().await?;
        }
        if next >= end {
            return Ok(());
        }
        report.push(format!(
            "group {number}: the last log entries, {next} to {}, are lost with all they contained",
            end - 1
        ));
        self.replay().await?;
        if is_meta {
            report.push(
                "streams created by those entries may be lost; if created again, they reuse their sequences"
                    .into(),
            );
            return self.repair_metadata(report);
        }
        let machine = self.machine()?;
        for (id, name) in self.stream_labels()? {
            let seq = machine.with(|view| view.stream(id).map_or(0, |stream| stream.last_seq)) + 1;
            report.push(format!(
                "{name}: any messages from sequence {seq} on are lost, and their sequences will be reused"
            ));
        }
        Ok(())
    }

    fn has_lost_rows(&self) -> Result<bool, StorageError> {
        let is_old = self.log.bounds(self.group).first > 0 && !self.state_matches_log()?;
        Ok(is_old || self.may_have_lost(&self.group.0.to_be_bytes()))
    }

    fn state_matches_log(&self) -> Result<bool, StorageError> {
        mainstem_raft::state_connects_to_log(self.log, self.state, self.group)
    }

    /// Whether any row with this prefix may be lost.
    fn may_have_lost(&self, prefix: &[u8]) -> bool {
        let end = prefix_end(prefix);
        self.lost.iter().any(|lost| lost.may_overlap(prefix, &end))
    }

    async fn rebuild_state(&self, report: &mut Vec<String>) -> Result<(), StorageError> {
        let number = self.group.0;
        let is_meta = number == replica::META;
        let is_intact = if is_meta {
            MetaCommand::is_valid
        } else {
            is_intact_entry
        };
        if mainstem_raft::is_complete(self.log, self.group, |data| is_intact(data)).await? {
            self.delete(&[number.to_be_bytes().to_vec()])?;
            self.replay().await?;
            report.push(format!(
                "group {number}: rebuilding its state from the log, which is complete"
            ));
            return Ok(());
        }
        if is_meta {
            self.repair_metadata(report)
        } else {
            self.repair_streams(report)
        }
    }

    /// Applies the log entries that the rows do not reflect yet.
    async fn replay(&self) -> Result<(), StorageError> {
        let machine: Arc<dyn mainstem_raft::Machine> = match self.group.0 {
            replica::META => MetaMachine::open(self.group, Arc::clone(self.state))?,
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
            batch.delete_range(prefix.clone(), prefix_end(prefix));
        }
        self.state.write(batch)
    }

    /// Marks the whole log as applied, for rows that no longer connect to it.
    fn skip_log(&self) -> Result<(), StorageError> {
        let node_id = mainstem_raft::Options::default().node_id;
        mainstem_raft::mark_all_applied(self.log, self.state, self.group, node_id)
    }

    fn repair_metadata(&self, report: &mut Vec<String>) -> Result<(), StorageError> {
        let mut streams = Vec::new();
        for &number in self.groups.iter().filter(|number| **number != replica::META) {
            let rows = stream_rows(&**self.state, number)?;
            streams.extend(rows.into_iter().map(|(id, row)| (number, id, row)));
        }
        let added = meta::repair_catalog(self.group, self.state, streams)?;
        if !self.state_matches_log()? && self.log.bounds(self.group).next > 0 {
            self.skip_log()?;
        }
        report.push(format!(
            "stream metadata: {added} lost entries were recovered from the streams' data; metadata of \
             memory streams is lost"
        ));
        report.push(
            "managed users, roles, accounts, ACLs, quotas and revocations may be lost or out of date: review them".into(),
        );
        Ok(())
    }

    fn repair_streams(&self, report: &mut Vec<String>) -> Result<(), StorageError> {
        let number = self.group.0;
        let names = self.stream_labels()?;
        if !self.state_matches_log()? {
            self.delete(&[number.to_be_bytes().to_vec()])?;
            self.skip_log()?;
            report.push(format!(
                "group {number}: its state is lost, and with it the messages of all its streams"
            ));
            report.extend(names.values().map(|name| {
                format!("{name}: all messages and consumers are lost; its sequences will be reused")
            }));
            return Ok(());
        }
        let rows = stream_rows(&**self.state, number)?;
        let mut damaged = Vec::new();
        let ids: BTreeSet<StreamId> = rows.keys().chain(names.keys()).copied().collect();
        for id in ids {
            let unnamed = format!("stream ID {}", id.0);
            let name = names.get(&id).unwrap_or(&unnamed);
            let has_state = self.state.get(&stream::state_key(number, id))?.is_some();
            if !rows.contains_key(&id) || !has_state {
                self.delete(&keys::STREAM_KINDS.map(|kind| stream_prefix(number, kind, id)))?;
                report.push(format!(
                    "{name}: all messages and consumers are lost; its sequences will be reused"
                ));
                continue;
            }
            let may_be_lost = |kind| self.may_have_lost(&stream_prefix(number, kind, id));
            if MESSAGE_ROW_KINDS.into_iter().any(may_be_lost) {
                damaged.push(id);
            }
            if may_be_lost(Kind::Deleted) {
                report.push(format!("{name}: deleted messages may reappear"));
            }
            if may_be_lost(Kind::Consumer) {
                report.push(format!("{name}: consumers may be lost"));
            }
            if may_be_lost(Kind::TransactionState) || may_be_lost(Kind::Writer) {
                report.push(format!(
                    "{name}: open transactions may be treated as committed, and producers may write \
                     duplicates"
                ));
            }
            if may_be_lost(Kind::Outbox) {
                report.push(format!("{name}: recent messages may not be republished"));
            }
            if may_be_lost(Kind::Deadline)
                && let Some(row) = self.state.get(&stream::key(number, id))?
                && StreamRow::decode(&row).is_ok_and(|row| row.config.has_message_deadlines())
            {
                self.rebuild_deadlines(id)?;
                report.push(format!(
                    "{name}: repeating schedules may fire early, and stopped ones may resume"
                ));
            }
            if may_be_lost(Kind::Mark) {
                report.push(format!("{name}: forwarded records may be stored again"));
            }
            if may_be_lost(Kind::MsgId) {
                report.push(format!(
                    "{name}: message IDs may be lost, so duplicates may be stored"
                ));
            }
        }
        self.repair_messages(&damaged, report)
    }

    /// Drops a stream's deadline index. Its leader rebuilds it from the messages.
    fn rebuild_deadlines(&self, id: StreamId) -> Result<(), StorageError> {
        self.delete(&[stream_prefix(self.group.0, Kind::Deadline, id)])?;
        let mut batch = Batch::default();
        batch.put(
            keys::deadline::backlog_key(self.group.0, id),
            keys::deadline::encode_backlog(0, crate::config::MAX_SEQ),
        );
        self.state.write(batch)
    }

    /// Rebuilds the streams that lost rows, and those whose messages cannot all be read.
    fn repair_messages(&self, lost_rows: &[StreamId], report: &mut Vec<String>) -> Result<(), StorageError> {
        let machine = self.machine()?;
        let names = self.stream_labels()?;
        let name = |id: StreamId| {
            names
                .get(&id)
                .cloned()
                .unwrap_or_else(|| format!("stream ID {}", id.0))
        };
        let mut damaged = lost_rows.to_vec();
        for id in stream_rows(&**self.state, self.group.0)?.into_keys() {
            let lost = machine.with(|view| view.unreadable_ranges(id))?;
            report.extend(lost.iter().map(|lost| {
                format!(
                    "{}: sequences {} to {} are lost",
                    name(id),
                    lost.start,
                    lost.end - 1
                )
            }));
            damaged.extend(lost.first().map(|_| id));
        }
        if damaged.is_empty() && !self.has_lost_rows()? {
            return Ok(());
        }
        for (id, gone) in machine.repair(&**self.state, &damaged)? {
            report.push(format!(
                "{}: rebuilt from the log, {gone} messages are lost",
                name(id)
            ));
        }
        Ok(())
    }

    /// Returns a description of each of the group's streams, for the report.
    fn stream_labels(&self) -> Result<BTreeMap<StreamId, String>, StorageError> {
        let meta = MetaMachine::open(GroupId(replica::META), Arc::clone(self.state))?;
        let labels = |catalog: &meta::StreamCatalog| {
            let record = catalog.all().filter(|record| record.group == self.group.0);
            record
                .map(|record| {
                    let name = format!("stream {} of account {}", record.config.name, record.account);
                    (record.id, name)
                })
                .collect()
        };
        Ok(meta.with(labels))
    }
}

fn has_rows(state: &dyn StateStore, group: u32) -> Result<bool, StorageError> {
    let start = group.to_be_bytes();
    let end = (group + 1).to_be_bytes();
    let mut rows = state.rows(start.as_slice()..end.as_slice());
    rows.seek(&start)?;
    Ok(rows.current().is_some())
}

/// Reads a group's stream rows.
fn stream_rows(state: &dyn StateStore, group: u32) -> Result<BTreeMap<StreamId, StreamRow>, StorageError> {
    let prefix = kind_prefix(group, Kind::Stream);
    let mut found = BTreeMap::new();
    let mut rows = state.rows(&prefix..&prefix_end(&prefix));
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
fn is_intact_entry(data: &[u8]) -> bool {
    let is_command = |command: Option<&[u8]>| command.is_some_and(|command| Decoded::decode(command).is_ok());
    EntryReader::new(data)
        .is_ok_and(|entry| (0..entry.count()).all(|ordinal| is_command(entry.command(ordinal))))
}

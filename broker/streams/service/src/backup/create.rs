//! Taking a backup: snapshots of the groups at one instant, read stream by stream into an archive.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use futures_util::future::join_all;
use mainstem_core::auth::Reader;
use mainstem_rpc::Message as _;
use mainstem_rpc::backup::request::Action;
use mainstem_rpc::backup::{Cursor, Empty, ManifestEntry, Omitted, StreamIds, StreamState};
use mainstem_rpc::directory::Row;
use tokio::time::{Instant, sleep};

use super::{Backups, Operation, RETRY_DELAY, RETRY_TIMEOUT, retry, row_bytes};
use crate::Streams;
use crate::command::{Command, MoveStep, MoveSummary};
use crate::config::{MAX_SEQ, StreamConfig};
use crate::error::Error;
use crate::meta::StreamRecord;
use crate::proposer::Leader;
use crate::types::StreamSummary;
use mainstem_streams_state::backup::{BackupError, Encoder, Header, Kind, may_export};

const DESCRIBE_BATCH_SIZE: usize = 1024;
/// Bytes of the directory that one read encodes.
const ROW_BATCH_BYTES: usize = 512 << 10;

/// An archive that is being produced. Dropping it releases the snapshots.
pub struct Backup {
    operation: Operation,
    /// The node that holds each group's snapshot.
    holders: BTreeMap<u32, u64>,
    /// The directory's rows that are not written yet. The manifest follows the last one.
    rows: VecDeque<Row>,
    remaining: VecDeque<Arc<StreamRecord>>,
    states: HashMap<u64, StreamState>,
    with_consumers: bool,
    /// Whether messages without a good copy are omitted and listed, instead of failing the backup.
    omits_damaged: bool,
    /// Read position within the first remaining stream.
    cursor: Option<Cursor>,
    /// `None` once the archive is complete.
    encoder: Option<Encoder>,
}

impl Backups {
    /// Starts a backup of one stream, without pausing writes to it. Also returns the stream's configuration and state as
    /// archived.
    #[crate::boxed]
    pub async fn backup_stream(
        &self,
        account: &str,
        name: &str,
        with_consumers: bool,
    ) -> Result<(Backup, Arc<StreamConfig>, StreamSummary), BackupError> {
        let service = self.service()?;
        service.look_up(account, name).await?;
        let find = || {
            self.meta
                .with(|catalog| catalog.find(account, name))
                .ok_or(Error::StreamNotFound)
        };
        retry(|| async {
            let mut backup = Backup::new(&service, with_consumers);
            let group = find()?.group;
            backup.holders.insert(group, backup.capture(group, false).await?);
            service.cluster().barrier().await?;
            let record = Some(find()?)
                .filter(|record| record.group == group)
                .ok_or(Error::NotAvailable)?;
            backup.remaining.push_back(Arc::clone(&record));
            backup.write_header(false, record.id.0 + 1).await?;
            let state = backup.states.get(&record.id.0).ok_or(Error::NotAvailable)?;
            let summary = StreamSummary {
                msgs: state.messages,
                bytes: state.bytes,
                first_seq: state.first_sequence,
                first_ts_ns: state.first_ns,
                last_seq: state.last_sequence,
                last_ts_ns: state.last_ns,
                num_subjects: state.subjects,
                num_deleted: state.deleted,
                consumers: state.consumers as usize,
                ..StreamSummary::default()
            };
            Ok::<_, BackupError>((backup, Arc::clone(&record.config), summary))
        })
        .await
    }

    /// Starts a backup of all streams of all accounts, and of the directory if `with_rows` is set, as they are at one instant.
    /// Also returns a warning for each stream it skips.
    #[crate::boxed]
    pub async fn backup_cluster(
        &self,
        skips_unavailable: bool,
        with_rows: bool,
    ) -> Result<(Backup, Vec<String>), BackupError> {
        let service = self.service()?;
        let mut backup = Backup::new(&service, true);
        backup.omits_damaged = skips_unavailable && !service.cluster().has_peer_below(7);
        let mut groups = BTreeSet::new();
        let mut skipped = BTreeSet::new();
        let mut deadline = None;
        let streams = loop {
            retry(|| service.cluster().barrier()).await?;
            groups.retain(|group| self.replicas.knows(*group));
            self.meta
                .with(|catalog| groups.extend(catalog.all().map(|record| record.group)));
            // A trial snapshot without pausing finds unavailable groups before any is paused, and writes out most dirty rows.
            let rehearsals = groups
                .difference(&skipped)
                .map(|group| backup.trial_capture(*group))
                .collect::<Vec<_>>();
            for (group, error) in join_all(rehearsals).await.into_iter().flatten() {
                match self
                    .meta
                    .with(|catalog| catalog.all().find(|record| record.group == group).cloned())
                {
                    None => drop(groups.remove(&group)),
                    Some(_) if skips_unavailable => drop(skipped.insert(group)),
                    Some(record) => {
                        return Err(BackupError::Failed(format!(
                            "{}; --skip-unavailable omits such streams",
                            describe_read_failure(&record, &error)
                        )));
                    }
                }
            }
            let is_covered = |record: &Arc<StreamRecord>| {
                groups.contains(&record.group) || skipped.contains(&record.group)
            };
            match backup.consistent_cut(&(&groups - &skipped), with_rows).await {
                Some(streams) if streams.iter().all(is_covered) => break streams,
                _ if Instant::now() < *deadline.get_or_insert(Instant::now() + RETRY_TIMEOUT) => {
                    sleep(RETRY_DELAY).await
                }
                _ => {
                    return Err(BackupError::failed(
                        "no consistent snapshot: leaders keep changing, or a node is overloaded",
                    ));
                }
            }
        };
        let mut warnings = Vec::new();
        for record in streams {
            if skipped.contains(&record.group) {
                warnings.push(format!(
                    "stream {:?} of account {:?} is unavailable and was skipped",
                    record.config.name, record.account
                ))
            } else {
                backup.remaining.push_back(record)
            }
        }
        backup.write_header(true, self.meta.next_id()).await?;
        Ok((backup, warnings))
    }
}

fn describe_read_failure(record: &StreamRecord, error: &BackupError) -> String {
    format!(
        "cannot read stream {:?} of account {:?}: {error}",
        record.config.name, record.account
    )
}

impl Backup {
    fn new(streams: &Arc<Streams>, with_consumers: bool) -> Self {
        Self {
            operation: Operation::start(streams),
            holders: BTreeMap::new(),
            rows: VecDeque::new(),
            remaining: VecDeque::new(),
            states: HashMap::new(),
            with_consumers,
            cursor: None,
            omits_damaged: false,
            encoder: None,
        }
    }

    /// Has the group's leader take a snapshot, pausing proposals if `pauses` is set. Returns the node that holds the snapshot.
    async fn capture(&self, group: u32, pauses: bool) -> Result<u64, BackupError> {
        let streams = &self.operation.streams;
        // A read-only node leads nothing, but can serve the groups that only it has.
        let sole_member = streams.meta.with_members(|members| {
            let record = members.group(group).filter(|record| record.members.len() == 1)?;
            record.members.first().copied()
        });
        let sole_member = sole_member.filter(|node| {
            streams
                .peers
                .as_ref()
                .is_some_and(|peers| peers.is_connected(*node))
        });
        if sole_member.is_none() {
            let _ = tokio::time::timeout(RETRY_DELAY * 10, streams.replicas.wait_for_leader(group)).await;
        }
        let node = match streams.replicas.leader(group) {
            Leader::Local => streams.cluster().node_id(),
            Leader::Remote(node) => node,
            Leader::Unknown => sole_member.ok_or(Error::NotAvailable)?,
        };
        let captured = self.operation.send(node, group, Action::Capture(pauses)).await;
        if let (Err(_), Some(peers)) = (&captured, &streams.peers) {
            peers.forget_leader(group, node);
        }
        captured.map(|_| node)
    }

    async fn trial_capture(&self, group: u32) -> Option<(u32, BackupError)> {
        Some((group, retry(|| self.capture(group, false)).await.err()?))
    }

    /// Takes the snapshots, reads the metadata, and confirms that no group has changed since. All snapshots were then current at
    /// the instant of that read. Pausing only makes this likely, so consistency depends on no timeout.
    async fn consistent_cut(
        &mut self,
        groups: &BTreeSet<u32>,
        with_rows: bool,
    ) -> Option<Vec<Arc<StreamRecord>>> {
        let captures: Vec<_> = groups.iter().map(|group| self.capture(*group, true)).collect();
        let nodes = join_all(captures).await;
        self.holders = groups
            .iter()
            .zip(nodes)
            .filter_map(|(group, node)| Some((*group, node.ok()?)))
            .collect();
        let streams = &self.operation.streams;
        let is_current = self.holders.len() == groups.len() && streams.cluster().barrier().await.is_ok();
        let (all, rows) = streams.meta.backup_contents(with_rows);
        self.rows = rows.into();
        let confirmations: Vec<_> = self
            .holders
            .iter()
            .map(|(group, node)| self.operation.send(*node, *group, Action::Confirm(Empty {})))
            .collect();
        (join_all(confirmations).await.iter().all(Result::is_ok) && is_current).then_some(all)
    }

    async fn write_header(&mut self, is_cluster: bool, next_stream_id: u64) -> Result<(), BackupError> {
        let taken_ns = self.operation.streams.wall_ns();
        for (&group, &node) in &self.holders {
            let ids: Vec<_> = self
                .remaining
                .iter()
                .filter(|record| record.group == group)
                .map(|record| record.id.0)
                .collect();
            for ids in ids.chunks(DESCRIBE_BATCH_SIZE) {
                let described = retry(|| {
                    self.operation
                        .send(node, group, Action::Describe(StreamIds { ids: ids.to_vec() }))
                })
                .await?;
                self.states.extend(described.states);
            }
        }
        let header = Header {
            // The previous release reads the archive too, unless it has directory rows of format 8.
            format: 7,
            is_cluster,
            taken_ns,
            next_stream_id,
            moves: self
                .remaining
                .iter()
                .map(|record| record.moves.last_move_id)
                .max()
                .unwrap_or(0),
            streams: self.remaining.len() as u64,
            messages: self.states.values().map(|state| state.messages).sum(),
            bytes: self.states.values().map(|state| state.bytes).sum(),
            directory_rows: self.rows.len() as u64,
        };
        let encoder = self.encoder.insert(Encoder::new());
        encoder.push(Kind::Header, &header.encode_to_vec());
        self.write_rows_and_manifest();
        Ok(())
    }

    /// Writes some rows of the directory, and the manifest once there are no more.
    fn write_rows_and_manifest(&mut self) {
        let Some(encoder) = &mut self.encoder else { return };
        let mut bytes = 0;
        while let Some(row) = self.rows.pop_front() {
            encoder.push(Kind::Directory, &row.encode_to_vec());
            bytes += row_bytes(&row);
            if bytes >= ROW_BATCH_BYTES && !self.rows.is_empty() {
                return;
            }
        }
        for record in &self.remaining {
            let mut config = Vec::new();
            record.config.encode(&mut config);
            let entry = ManifestEntry {
                id: record.id.0,
                account: record.account.to_string(),
                created_ns: record.created_ns,
                config: config.into(),
            };
            encoder.push(Kind::Manifest, &entry.encode_to_vec());
        }
    }

    /// Returns the next bytes of the archive, which may be empty, or `None` after its end. Fails on reaching a message that
    /// `reader` may not read.
    #[crate::boxed]
    pub async fn read(&mut self, reader: &Reader) -> Result<Option<Vec<u8>>, BackupError> {
        if !self.rows.is_empty() {
            self.write_rows_and_manifest();
            tokio::task::yield_now().await;
            return Ok(self.encoder.as_mut().map(Encoder::take));
        }
        let (Some(record), Some(encoder)) = (self.remaining.front(), &mut self.encoder) else {
            return Ok(self.encoder.take().map(Encoder::finish));
        };
        match self
            .holders
            .get(&record.group)
            .filter(|_| self.states.contains_key(&record.id.0))
        {
            Some(&node) => {
                let start = Cursor {
                    stream: record.id.0,
                    with_consumers: self.with_consumers,
                    omits_damaged: self.omits_damaged,
                    ..Cursor::default()
                };
                let cursor = self.cursor.clone().unwrap_or(start);
                let read = retry(|| {
                    self.operation
                        .send(node, record.group, Action::Read(cursor.clone()))
                })
                .await;
                let response = read.map_err(|error| {
                    let mut reason = describe_read_failure(record, &error);
                    if reason.contains(" is damaged at ") {
                        reason.push_str("; `mainstem backup --skip-unavailable` omits damaged messages");
                    } else if record.config.is_tiered()
                        && matches!(error, BackupError::Streams(Error::NotAvailable))
                    {
                        reason.push_str("; its older messages need the bucket of tiered storage");
                    }
                    BackupError::Failed(reason)
                })?;
                for command in &response.commands {
                    if reader.is_restricted() && !may_export(reader, command) {
                        return Err(BackupError::Denied);
                    }
                    encoder.push(Kind::Command, command);
                }
                for seqs in response.omitted {
                    let (account, stream) = (record.account.to_string(), record.config.name.to_string());
                    encoder.push(
                        Kind::Omitted,
                        &Omitted {
                            account,
                            stream,
                            ..seqs
                        }
                        .encode_to_vec(),
                    );
                }
                self.cursor = response.next;
            }
            None => write_empty(encoder, record),
        }
        if self.cursor.is_none() {
            self.remaining.pop_front();
        }
        Ok(Some(encoder.take()))
    }
}

/// Archives a stream that was still being created as empty: it has a metadata record, but no data in its group yet.
fn write_empty(encoder: &mut Encoder, record: &StreamRecord) {
    let first_seq = record.config.first_seq.clamp(1, MAX_SEQ);
    let config = StreamConfig::clone(&record.config);
    for step in [
        MoveStep::Prepare {
            account: Box::from(&*record.account),
            created_ns: record.created_ns,
            first_seq,
            config: config.clone(),
        },
        MoveStep::Verify {
            summary: MoveSummary {
                first_seq,
                last_seq: first_seq - 1,
                ..MoveSummary::default()
            },
            config,
        },
    ] {
        let mut command = Vec::new();
        Command::Moving {
            stream: record.id,
            number: 0,
            step,
        }
        .encode(&mut command);
        encoder.push(Kind::Command, &command);
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        for node in self.holders.values().copied().collect::<BTreeSet<_>>() {
            let streams = Arc::clone(&self.operation.streams);
            let id = self.operation.id;
            // A node that misses the release finds out by polling the coordinator.
            self.operation.runtime.spawn(async move {
                streams
                    .backups
                    .call_backup(node, id, 0, Action::Release(Empty {}))
                    .await
                    .is_ok()
            });
        }
    }
}

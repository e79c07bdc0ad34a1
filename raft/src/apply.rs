//! Adapts a group's [`Machine`] to openraft: applying entries, checkpoints and snapshots.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use mainstem_storage::{Batch, Durability, GroupId, Pin, StateStore, StorageError};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, LogIdOptionExt, RaftSnapshotBuilder};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::codec::{self, Applied};
use crate::flusher::Flusher;
use crate::groups::Options;
use crate::lag;
use crate::log_store::GroupLog;
use crate::machine::{Machine, Reply};
use crate::shared::Shared;
use crate::snapshot::{self, SnapshotView};
use crate::types::{Data, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::watchdog::{Watch, Watchdog};

/// Applies committed entries to the state machine.
pub struct Applier {
    group: GroupId,
    durability: Durability,
    log: GroupLog,
    state: Arc<dyn StateStore>,
    machine: Arc<dyn Machine>,
    flusher: Flusher,
    options: Options,
    shared: Arc<Shared>,
    /// The last entry and membership that the state machine has applied.
    applied: Applied,
    /// The last entry covered by a checkpoint.
    checkpointed: Option<LogId>,
    checkpointed_at: Instant,
    /// Bytes applied since the last snapshot request.
    bytes_since_snapshot: u64,
    snapshot: Arc<Mutex<Option<SnapshotMeta>>>,
    /// `None` while the log is replayed outside Raft.
    watch: Option<Arc<Watch>>,
}

/// A group's rows at one log index. The entries that they refer to stay readable until it is dropped.
pub struct Export {
    /// Index of the first entry that the rows do not reflect.
    pub applied: u64,
    pub state: Arc<dyn StateStore>,
    _pin: Pin,
}

/// Arguments of [`Applier::new`].
pub struct ApplierParts {
    pub group: GroupId,
    pub durability: Durability,
    pub log: GroupLog,
    pub state: Arc<dyn StateStore>,
    pub machine: Arc<dyn Machine>,
    pub flusher: Flusher,
    pub options: Options,
    pub shared: Arc<Shared>,
}

/// Key of the row that holds a group's [`Applied`] state. It is outside the state machine's key range.
pub fn applied_key(group: GroupId) -> [u8; 5] {
    let [a, b, c, d] = group.0.to_be_bytes();
    [a, b, c, d, 0]
}

/// Reads the last entry and membership of the group's checkpoint. Returns the default if there is no checkpoint.
pub fn read_applied(state: &dyn StateStore, group: GroupId) -> Result<Applied, StorageError> {
    let Some(row) = state.get(&applied_key(group))? else {
        return Ok(Applied::default());
    };
    codec::decode_applied(&row).map_err(|error| {
        StorageError::Io(format!(
            "cannot read the applied state of group {}: {error}",
            group.0
        ))
    })
}

impl Applier {
    pub fn new(parts: ApplierParts) -> Result<Applier, StorageError> {
        let ApplierParts {
            group,
            durability,
            log,
            state,
            machine,
            flusher,
            options,
            shared,
        } = parts;
        let applied = read_applied(&*state, group)?;
        shared.set_applied(applied.last.next_index());
        if let Some(last) = applied.last {
            shared.set_applied_leader(last.leader_id.term, last.leader_id.node_id);
        }
        // State found on disk is durable, so it counts as a snapshot.
        let snapshot = applied.last.is_some().then(|| snapshot_meta(&applied));
        // Until entries are purged, their space cannot be reclaimed, however often the node restarts.
        let store = log.store();
        let bytes_since_snapshot = store.bytes(group, store.bounds(group).first..applied.last.next_index());
        Ok(Applier {
            group,
            durability,
            log,
            state,
            machine,
            flusher,
            options,
            shared,
            checkpointed: applied.last,
            checkpointed_at: Instant::now(),
            applied,
            bytes_since_snapshot,
            snapshot: Arc::new(Mutex::new(snapshot)),
            watch: None,
        })
    }

    /// Has `watchdog` report when this applier makes no progress.
    pub fn watched_by(mut self, watchdog: &Watchdog) -> Applier {
        self.watch = Some(watchdog.watch(self.group, &self.shared));
        self
    }

    fn set_installing(&self, is_installing: bool) {
        if let Some(watch) = &self.watch {
            watch.set_installing(is_installing);
        }
    }

    pub fn apply_entry(&mut self, entry: Entry) -> Result<Reply, StorageError> {
        let index = self.applied.last.next_index();
        if entry.log_id.index != index {
            // Skipping an entry would make this replica diverge from the others.
            return Err(StorageError::Missing {
                group: self.group.0,
                index,
            });
        }
        let reply = match entry.payload {
            EntryPayload::Blank => Box::new(()),
            EntryPayload::Normal(Data { bytes: data, .. }) => {
                self.bytes_since_snapshot += data.len() as u64;
                if self.durability == Durability::Memory {
                    self.bytes_since_snapshot += mainstem_storage::MEMORY_ENTRY_OVERHEAD_BYTES;
                }
                self.machine.apply(entry.log_id.index, &data)?
            }
            EntryPayload::Membership(membership) => {
                self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
                Box::new(())
            }
        };
        let leader = entry.log_id.leader_id;
        if self.applied.last.is_none_or(|last| last.leader_id != leader) {
            self.shared.set_applied_leader(leader.term, leader.node_id);
        }
        self.applied.last = Some(entry.log_id);
        self.shared.set_applied(entry.log_id.index + 1);
        Ok(reply)
    }

    pub fn applied(&self) -> Option<LogId> {
        self.applied.last
    }

    /// Whether the last checkpoint is old, and a new one would not wait for the disk. Under a light load, dirty rows and those
    /// of removed subjects would otherwise collect in memory for hours.
    fn is_checkpoint_stale(&self) -> bool {
        const MAX_AGE: Duration = Duration::from_secs(60);
        if self.checkpointed_at.elapsed() < MAX_AGE {
            return false;
        }
        let store = self.log.store();
        store.durable(self.group) >= self.applied.last.next_index() && !store.free_space().is_low()
    }

    /// Keeps a leader from outrunning its own disk. Its followers commit without it, so unwritten entries would pile up.
    async fn wait_if_congested(&self, index: u64) -> Result<(), StorageError> {
        if self.log.is_congested() {
            self.log.wait_durable(index).await?;
        }
        Ok(())
    }

    pub async fn checkpoint_if_due(&mut self) -> Result<(), StorageError> {
        if self.machine.dirty_bytes() >= self.options.dirty_bytes || self.is_checkpoint_stale() {
            self.checkpoint().await?;
        }
        let max_bytes = if self.durability == Durability::Memory {
            self.options.memory_snapshot_bytes
        } else {
            lag::purge_threshold(&*self.log.store())
        };
        if self.bytes_since_snapshot >= self.options.snapshot_bytes.min(max_bytes) {
            self.bytes_since_snapshot = 0;
            self.shared.snapshot_due.notify_one();
        }
        Ok(())
    }

    /// Writes the dirty rows and the applied index in one batch. First waits until the log is durable up to that index: the
    /// store may flush rows at any time, and rows ahead of the log would look like corruption after a crash.
    pub async fn checkpoint(&mut self) -> Result<(), StorageError> {
        let Some(last) = self.applied.last else {
            return Ok(());
        };
        if self.checkpointed == Some(last) {
            return Ok(());
        }
        self.log.wait_durable(last.index).await?;
        let mut batch = Batch::default();
        self.machine.checkpoint(&mut batch)?;
        batch.put(
            applied_key(self.group),
            codec::encode_applied(&self.applied).to_vec(),
        );
        // Write on a blocking thread, so that a full disk or a write stall does not block the other groups on this thread.
        let state = self.state.clone();
        #[allow(clippy::disallowed_methods, reason = "one at a time for each of a few groups")]
        let checkpointed = tokio::task::spawn_blocking(move || state.write(batch)).await;
        checkpointed.unwrap_or_else(|_| Err(StorageError::Io("state write task failed".into())))?;
        self.machine.written();
        self.checkpointed = Some(last);
        self.checkpointed_at = Instant::now();
        Ok(())
    }

    /// Whether the last applied membership has `node` as its only voter.
    pub fn has_sole_voter(&self, node: u64) -> bool {
        self.applied.membership.membership().voter_ids().eq([node])
    }

    /// Takes a point-in-time view of the state, to send to another replica as a snapshot.
    pub async fn snapshot_view(&mut self) -> Result<SnapshotView, StorageError> {
        self.checkpoint().await?;
        let log = self.log.store();
        let state = self.state.clone();
        snapshot::take_view(log, state, self.group, self.applied.clone()).await
    }

    pub async fn export(&mut self) -> Result<Export, StorageError> {
        self.checkpoint().await?;
        let log = self.log.store();
        let group = self.group;
        #[allow(clippy::disallowed_methods, reason = "one at a time for each of a few groups")]
        let pin = tokio::task::spawn_blocking(move || log.pin(group)).await;
        Ok(Export {
            _pin: pin.map_err(|_| StorageError::Io("pinning the log failed".into()))??,
            applied: self.applied.last.next_index(),
            state: Arc::clone(&self.state).snapshot()?,
        })
    }

    /// Replaces the state with the staged snapshot.
    async fn install_staged(&mut self, last: Option<LogId>) -> Result<(), StorageError> {
        let log = self.log.store();
        let state = self.state.clone();
        let group = self.group;
        let durability = self.durability;
        #[allow(clippy::disallowed_methods, reason = "one at a time for each of a few groups")]
        let installed =
            tokio::task::spawn_blocking(move || snapshot::install(&log, &state, group, durability)).await;
        let (applied, pin) =
            installed.unwrap_or_else(|_| Err(StorageError::Io("snapshot installation failed".into())))?;
        if applied.last != last {
            return Err(StorageError::Io(
                "installed snapshot does not match the received snapshot".into(),
            ));
        }
        self.machine.restored()?;
        // The restored state machine now reports which entries are live, so cleaning may resume.
        drop(pin);
        self.log.set_replaced(last);
        if let Some(last) = last {
            self.shared
                .set_applied_leader(last.leader_id.term, last.leader_id.node_id);
        }
        self.shared.set_applied(last.next_index());
        self.checkpointed = last;
        self.bytes_since_snapshot = 0;
        *self.snapshot.lock() = Some(snapshot_meta(&applied));
        self.applied = applied;
        Ok(())
    }

    pub async fn persist_committed(&mut self) -> Result<(), StorageError> {
        self.log.persist_committed().await
    }

    /// Writes a checkpoint and flushes it to disk.
    pub async fn durable_checkpoint(&mut self) -> Result<(), StorageError> {
        self.checkpoint().await?;
        match self.durability {
            Durability::Memory => Ok(()),
            Durability::Synced | Durability::Async => self.flusher.flush().await,
        }
    }
}

fn snapshot_meta(applied: &Applied) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: applied.last,
        last_membership: applied.membership.clone(),
    }
}

impl RaftStateMachine<Types> for Applier {
    /// The rows in the state store are the snapshot, so openraft needs no separate data.
    type SnapshotData = ();
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied.last, self.applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            let mut waiting = self.shared.read_ahead.release(entry);
            let mut attempts = 0;
            let reply = loop {
                let entry = waiting.take().map_or_else(|| self.log.entry(index), Ok);
                match entry.and_then(|entry| self.apply_entry(entry)) {
                    Ok(reply) => break reply,
                    Err(error) => self.log.wait_for_repair(error, &mut attempts).await?,
                }
            };
            if let Some(responder) = responder {
                responder.send(reply);
            }
            self.wait_if_congested(index)
                .await
                .map_err(|error| self.shared.fail(error))?;
            self.checkpoint_if_due()
                .await
                .map_err(|error| self.shared.fail(error))?;
            // Entries are large. Yield after each, so that proposers can submit the next ones and the disk does not idle.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let checkpoint = self.checkpoint().await;
        SnapshotBuilder {
            checkpoint,
            meta: snapshot_meta(&self.applied),
            durability: self.durability,
            flusher: self.flusher.clone(),
            shared: self.shared.clone(),
            snapshot: self.snapshot.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, (): ()) -> Result<(), io::Error> {
        self.set_installing(true);
        let replaced = self.install_staged(meta.last_log_id).await;
        self.set_installing(false);
        replaced.map_err(|error| self.shared.fail(error))?;
        tracing::info!(group = self.group.0, "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let meta = self.snapshot.lock().clone();
        Ok(meta.map(|meta| Snapshot { meta, snapshot: () }))
    }
}

/// Flushes a checkpoint to disk. It then counts as a snapshot, and the log before it may be purged.
pub struct SnapshotBuilder {
    checkpoint: Result<(), StorageError>,
    meta: SnapshotMeta,
    durability: Durability,
    flusher: Flusher,
    shared: Arc<Shared>,
    snapshot: Arc<Mutex<Option<SnapshotMeta>>>,
}

impl SnapshotBuilder {
    async fn build(&mut self) -> Result<SnapshotMeta, StorageError> {
        self.checkpoint.clone()?;
        if self.durability != Durability::Memory {
            self.flusher.flush().await?;
        }
        *self.snapshot.lock() = Some(self.meta.clone());
        Ok(self.meta.clone())
    }
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = ();

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let meta = self.build().await.map_err(|error| self.shared.fail(error))?;
        Ok(Snapshot { meta, snapshot: () })
    }
}

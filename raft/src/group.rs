//! The handle of a running Raft group: proposals, reads, snapshots and shutdown.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstem_storage::{GroupId, LogStore, StorageError};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::metrics::WaitError;
use openraft::raft::ClientWriteResult;
use openraft::{LogIdOptionExt, ReadPolicy};
use send_sync::SendSync;
use tokio::sync::{oneshot, watch};

use crate::apply::{Applier, Export};
use crate::codec;
use crate::disk_full::CAUGHT_UP_BYTES;
use crate::enqueue::{Enqueued, enqueue_now};
use crate::error::ProposeError;
use crate::inbound::Member;
use crate::log_store::GroupLog;
use crate::machine::Reply;
use crate::memory_lag::MemoryLag;
use crate::peer::GroupNetwork;
use crate::read::{ReadBarriers, ReadError};
use crate::rejoin::{Rejoin, RejoinPeers};
use crate::retention;
use crate::role::{self, Role};
use crate::shared::Shared;
use crate::snapshot::SnapshotReceiver;
use crate::types::{Data, LeaderId, NodeId, Raft, Types};

/// Time to wait for a snapshot or purge before triggering it again.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(500);
/// Time that a proposal keeps waiting for its outcome after this node loses leadership. The next leader may still commit it.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(3);

/// A group's progress. Each index is exclusive: one past the last stored, committed or applied entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupMetrics {
    pub last_index: u64,
    pub committed: u64,
    pub applied: u64,
    /// The group has been unable to commit for a while, as far as this replica can tell.
    pub is_stalled: bool,
}

/// This node's replica of a Raft group.
#[derive(SendSync)]
pub struct Group {
    id: GroupId,
    /// `None` if the store is read-only.
    running: Option<Running>,
    is_read_only_sole_voter: bool,
    role: watch::Receiver<Role>,
    log: Arc<dyn LogStore>,
    shared: Arc<Shared>,
}

/// The parts of a group that exist only while it participates in Raft.
struct Running {
    raft: Raft,
    reads: Arc<ReadBarriers>,
    incoming: Arc<SnapshotReceiver>,
    network: GroupNetwork,
    /// The group was started standalone, so leadership and reads need no quorum.
    is_standalone: bool,
}

/// A proposal that is being submitted to openraft's queue.
type Submission = Enqueued<Result<(), Fatal<Types>>>;
type ReplyReceiver = oneshot::Receiver<ClientWriteResult<Types>>;

impl Group {
    /// Creates a group on a read-only store. It has replayed its log and accepts no proposals.
    pub(crate) fn read_only(
        id: GroupId,
        log: Arc<dyn LogStore>,
        shared: Arc<Shared>,
        is_sole_voter: bool,
    ) -> Group {
        Group {
            id,
            running: None,
            is_read_only_sole_voter: is_sole_voter,
            role: watch::channel(Role::default()).1,
            log,
            shared,
        }
    }

    pub(crate) fn running(
        id: GroupId,
        raft: Raft,
        network: GroupNetwork,
        is_standalone: bool,
        incoming: Arc<SnapshotReceiver>,
        log: Arc<dyn LogStore>,
        shared: Arc<Shared>,
    ) -> Group {
        let (sender, role) = watch::channel(role::current(&raft, &shared).0);
        tokio::spawn(role::track_role(
            raft.clone(),
            shared.clone(),
            network.clone(),
            sender,
        ));
        let reads = ReadBarriers::new(raft.clone(), shared.clone(), network.clone());
        Group {
            id,
            is_read_only_sole_voter: false,
            running: Some(Running {
                raft,
                reads,
                incoming,
                network,
                is_standalone,
            }),
            role,
            log,
            shared,
        }
    }

    /// Updates the peers from which an in-memory replica recovers its state after a restart. Until the first call, those passed
    /// to `join` apply.
    pub fn set_rejoin_peers(&self, peers: RejoinPeers) {
        let network = self
            .running
            .as_ref()
            .and_then(|running| running.network.network.as_ref());
        if let Some(Ok(member)) = network.map(|network| network.any_member(self.id)) {
            member.rejoin.set_peers(peers);
        }
    }

    /// Whether this restarted in-memory replica knows that the group had data, but no replica has any left. The caller should
    /// then remove the replica and reopen it.
    pub fn is_lost(&self) -> bool {
        let network = self
            .running
            .as_ref()
            .and_then(|running| running.network.network.as_ref());
        let member = network.and_then(|network| network.any_member(self.id).ok());
        member.is_some_and(|member| member.rejoin.is_lost())
    }

    /// Whether this replica should be [discarded](crate::Groups::discard) to free space for a snapshot. That is safe because a
    /// quorum without it has committed entries beyond its log, and so holds all of its data. Check again after shutting it down:
    /// it may have caught up.
    pub fn is_superseded(&self) -> bool {
        self.log.bounds(self.id).next < self.shared.superseded_by.load(Ordering::Relaxed)
    }

    /// Whether a replica lacks so few bytes that a leadership transfer would be quick even on a slow link.
    pub fn can_take_over(&self, id: NodeId) -> bool {
        let end = self.log.bounds(self.id).next;
        let is_current =
            |lag: u64| lag == 0 || self.log.bytes(self.id, end.saturating_sub(lag)..end) <= CAUGHT_UP_BYTES;
        self.lag().get(&id).copied().flatten().is_some_and(is_current)
    }

    /// Returns the handle through which peers' requests reach this group.
    pub(crate) fn as_member(&self, log: &GroupLog, rejoin: &Arc<Rejoin>) -> Option<Member> {
        self.running.as_ref().map(|running| Member {
            raft: running.raft.clone(),
            shared: self.shared.clone(),
            reads: running.reads.clone(),
            incoming: running.incoming.clone(),
            log: log.clone(),
            rejoin: rejoin.clone(),
        })
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.running.as_ref().map(|running| &running.raft)
    }

    /// Waits until all entries below `next` are applied, or the group stops.
    pub(crate) async fn wait_applied(&self, next: u64) {
        let Some((raft, last)) = self.raft().zip(next.checked_sub(1)) else {
            return;
        };
        let mut server = raft.server_metrics();
        let applied = self.shared.wait_applied(last);
        tokio::pin!(applied);
        loop {
            tokio::select! {
                () = &mut applied => return,
                changed = server.changed() => if changed.is_err() { return },
            }
        }
    }

    pub fn id(&self) -> GroupId {
        self.id
    }

    /// Subscribes to this replica's role.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// The current leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft()?.metrics().borrow_watched().current_leader
    }

    /// Waits until this replica has applied every entry that any node acknowledged before the call.
    #[crate::boxed]
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        let running = self.running.as_ref().ok_or(ReadError::Stopped)?;
        if self.shared.failure().is_some() {
            return Err(ReadError::Stopped);
        }
        if running.is_standalone {
            // A standalone group applies each entry before acknowledging it.
            return Ok(());
        }
        running.reads.barrier().await
    }

    /// Proposes an entry and waits for the state machine's reply. Concurrent proposals are appended in call order. The entry is
    /// submitted by the call, not by the first poll, and dropping the future does not cancel it.
    ///
    /// Unshared data with [`TRAILER_BYTES`](crate::TRAILER_BYTES) of spare capacity is not copied. Callers should batch, because
    /// the fixed cost per entry outweighs the cost per byte.
    pub fn propose(&self, data: Bytes) -> impl Future<Output = Result<Reply, ProposeError>> + Send + use<> {
        self.propose_data(data.into())
    }

    /// Like [`propose`](Self::propose), and also returns the data, for a retry. A clone that the caller kept would cost a copy.
    pub fn propose_and_keep(
        &self,
        data: Bytes,
    ) -> (
        impl Future<Output = Result<Reply, ProposeError>> + Send + use<>,
        Bytes,
    ) {
        let Role { term, leader, .. } = *self.role.borrow();
        let node_id = leader.unwrap_or_default();
        let data = codec::with_trailer(data, LeaderId { term, node_id });
        let kept = data.bytes.clone();
        (self.propose_data(data), kept)
    }

    fn propose_data(&self, data: Data) -> impl Future<Output = Result<Reply, ProposeError>> + Send + use<> {
        let submitted = self.submit(data);
        let is_standalone = self.running.as_ref().is_none_or(|running| running.is_standalone);
        let role = (!is_standalone).then(|| self.role.clone());
        async move {
            let (submission, reply) = submitted?;
            submission.wait().await.map_err(|_| ProposeError::Stopped)?;
            let reply = match role {
                None => reply.await,
                Some(role) => tokio::select! {
                    biased;
                    reply = reply => reply,
                    () = outcome_timeout(role) => return Err(ProposeError::Unknown),
                },
            };
            match reply {
                Ok(Ok(applied)) => Ok(applied.data),
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(ProposeError::NotLeader),
                Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
            }
        }
    }

    fn submit(&self, data: Data) -> Result<(Submission, ReplyReceiver), ProposeError> {
        if let Some(reason @ StorageError::ReadOnly(_)) = self.log.is_full() {
            return Err(ProposeError::Refused(reason));
        }
        let raft = self.raft().cloned().ok_or(ProposeError::Stopped)?;
        if self.shared.failure().is_some() {
            return Err(ProposeError::Stopped);
        }
        let (responder, reply) = ProgressResponder::complete_only();
        let submission = enqueue_now(async move { raft.client_write_ff(data, Some(responder)).await });
        if let Some(raft) = self.raft() {
            self.shared.quiescence.wake(raft);
        }
        match submission {
            Enqueued::Ready(Err(_)) => Err(ProposeError::Stopped),
            submission => Ok((submission, reply)),
        }
    }

    /// Returns the reason to hold back proposals that grow the store, or `None` if there is space. The group itself refuses no
    /// proposal for this reason, because deletions need log entries too.
    pub fn is_full(&self) -> Option<StorageError> {
        self.log.is_full().or_else(|| {
            let running = self.running.as_ref()?;
            let network = running.network.network.as_ref()?;
            network
                .needs_full_peer(&running.raft)
                .then_some(StorageError::Full {
                    free_bytes: 0,
                    min_free_bytes: 1,
                })
        })
    }

    /// Like [`is_full`](Group::is_full), but this node's own disk does not matter while a quorum of others has space.
    pub fn is_quorum_full(&self) -> Option<StorageError> {
        let reason = self.is_full()?;
        let is_full = self.log.is_full().is_some();
        let has_quorum_with_space = self.running.as_ref().is_some_and(|running| {
            let network = running.network.network.as_ref();
            network.is_some_and(|network| !network.needs_full_node(&running.raft, is_full))
        });
        (!has_quorum_with_space).then_some(reason)
    }

    /// Whether this node is the leader; the result may already be stale. A leader counts only once it has applied everything
    /// that earlier leaders committed, and while a quorum responds to it.
    pub fn is_leader(&self) -> bool {
        let leads = self.running.as_ref().is_some_and(|running| {
            running.raft.is_leader()
                && (running.is_standalone || role::current(&running.raft, &self.shared).0.leads)
        });
        leads && self.failure().is_none()
    }

    /// Whether this node holds the leader lease, during which no other node can be elected. A leader loses it some time before
    /// [`is_leader`](Self::is_leader) turns false: when its quorum is late, or as soon as it starts a leadership transfer.
    pub fn has_lease(&self) -> bool {
        self.raft().is_some_and(|raft| {
            // Openraft confirms a valid lease without waiting.
            let lease = raft.get_local_read_linearizer(ReadPolicy::LeaseRead);
            matches!(lease.now_or_never(), Some(Ok(_)))
        })
    }

    /// Whether this is the group's only voter and was opened read-only. It then has all committed entries, and nobody can add any.
    pub fn is_read_only_sole_voter(&self) -> bool {
        self.is_read_only_sole_voter
    }

    /// Whether the group is idle and this replica's heartbeat timer is stopped.
    pub fn is_quiescent(&self) -> bool {
        self.shared.quiescence.is_quiescent()
    }

    /// The fatal error that stopped the group. `None` if it is running or was shut down normally.
    pub fn failure(&self) -> Option<&StorageError> {
        self.shared.failure()
    }

    /// Writes the state machine's dirty rows to the state store. They are durable after the store's next flush.
    #[crate::boxed]
    pub async fn checkpoint(&self) -> Result<(), StorageError> {
        self.with_applier(|applier| Box::pin(applier.checkpoint())).await
    }

    /// Makes sure that a restart applies all entries that are applied now, even if the group then has no quorum.
    #[crate::boxed]
    pub async fn persist_committed(&self) -> Result<(), StorageError> {
        self.with_applier(|applier| Box::pin(applier.persist_committed()))
            .await
    }

    /// Captures this replica's applied state for a backup, without copying it.
    #[crate::boxed]
    pub async fn export(&self) -> Result<Export, StorageError> {
        let (send, exported) = oneshot::channel();
        self.with_applier(|applier| {
            Box::pin(async move { applier.export().await.map(|export| drop(send.send(export))) })
        })
        .await?;
        exported.await.map_err(|_| self.stopped_error())
    }

    /// Makes the applied state durable, then purges the log up to it or to the retention floor, whichever is lower.
    #[crate::boxed]
    pub async fn snapshot(&self) -> Result<(), StorageError> {
        let Some(raft) = self.raft() else { return Ok(()) };
        let applied = self.shared.applied();
        if !ensure_snapshot(raft, applied).await {
            return Err(self.stopped_error());
        }
        self.purge(applied).await
    }

    /// Returns whether the entries below `end` are purged. If not, it starts a snapshot and a purge, even though a lagging replica
    /// will then need a snapshot.
    pub fn request_purge(&self, end: u64) -> bool {
        let is_purged = self.log.bounds(self.id).first >= end;
        if !is_purged && self.shared.applied() >= end {
            self.shared.followers.raise_min_floor(end);
            self.shared.snapshot_due.notify_one();
        }
        is_purged
    }

    async fn purge(&self, applied: u64) -> Result<(), StorageError> {
        let Some(raft) = self.raft() else { return Ok(()) };
        let floor = || retention::retention_floor(raft, &self.shared);
        let Some(last) = applied.min(floor()).checked_sub(1) else {
            return Ok(());
        };
        loop {
            raft.trigger()
                .purge_log(last)
                .await
                .map_err(|_| self.stopped_error())?;
            let wait = raft.wait(Some(SNAPSHOT_TIMEOUT));
            let purged = wait.metrics(|metrics| metrics.purged.next_index() > last, "the log is purged");
            match purged.await {
                Ok(_) => return Ok(()),
                // The floor has dropped: another replica still needs these entries, so they are purged later.
                Err(WaitError::Timeout(..)) if floor() <= last => return Ok(()),
                // If this node postponed the purge as the leader and then stepped down, only a newer snapshot resumes it.
                Err(WaitError::Timeout(..)) => self.shared.snapshot_due.notify_one(),
                Err(WaitError::ShuttingDown) => return Err(self.stopped_error()),
            }
        }
    }

    /// Makes the applied state durable and stops the group. Later proposals are refused.
    #[crate::boxed]
    pub async fn shutdown(&self) {
        let Some(running) = &self.running else { return };
        let raft = &running.raft;
        if let Err(error) = self
            .with_applier(|applier| Box::pin(applier.durable_checkpoint()))
            .await
        {
            tracing::warn!(group = self.id.0, %error, "failed to save state: the log will be replayed on restart");
        }
        if let Err(error) = raft.shutdown().await {
            tracing::warn!(group = self.id.0, %error, "group did not shut down cleanly");
        }
        if let Some(network) = &running.network.network {
            network.remove(self.id);
        }
        self.shared.snapshot_due.notify_one();
    }

    /// The bytes of a snapshot in transfer that this replica has sent so far.
    pub fn snapshot_sent_bytes(&self) -> u64 {
        self.shared.snapshot_sent_bytes.load(Ordering::Relaxed)
    }

    pub fn metrics(&self) -> GroupMetrics {
        GroupMetrics {
            last_index: self.log.bounds(self.id).next,
            committed: self.shared.committed(),
            applied: self.shared.applied(),
            is_stalled: self.shared.is_stalled.load(Ordering::Relaxed),
        }
    }

    async fn with_applier<F>(&self, work: F) -> Result<(), StorageError>
    where
        F: for<'a> FnOnce(&'a mut Applier) -> ApplierFuture<'a> + Send + 'static,
    {
        let Some(raft) = self.raft() else { return Ok(()) };
        raft.with_state_machine(work)
            .await
            .map_err(|_| self.stopped_error())?
    }

    fn stopped_error(&self) -> StorageError {
        let failure = self.shared.failure().cloned();
        failure.unwrap_or_else(|| StorageError::Io(format!("group {} has stopped", self.id.0)))
    }
}

type ApplierFuture<'a> = Pin<Box<dyn Future<Output = Result<(), StorageError>> + Send + 'a>>;

/// Completes `OUTCOME_TIMEOUT` after this node loses leadership, when a pending proposal's outcome is declared unknown.
async fn outcome_timeout(mut role: watch::Receiver<Role>) {
    let term = role.borrow().term;
    // An error means that the group has stopped.
    let _ = role.wait_for(|role| !role.leads || role.term != term).await;
    tokio::time::sleep(OUTCOME_TIMEOUT).await;
}

/// Ensures that a snapshot covers all entries below `applied`. Returns `false` if the group has stopped.
async fn ensure_snapshot(raft: &Raft, applied: u64) -> bool {
    loop {
        // Openraft ignores this trigger while it is building a snapshot, so retry until one covers `applied`.
        if raft.trigger().snapshot().await.is_err() {
            return false;
        }
        let wait = raft.wait(Some(SNAPSHOT_TIMEOUT));
        let built = wait.metrics(
            |metrics| metrics.snapshot.next_index() >= applied,
            "everything that was applied is durable",
        );
        match built.await {
            Ok(_) => return true,
            Err(WaitError::Timeout(..)) => {}
            Err(WaitError::ShuttingDown) => return false,
        }
    }
}

/// Builds snapshots when they are due and purges the log that they cover, until the group stops.
pub(crate) async fn snapshot_loop(raft: Raft, shared: Arc<Shared>, memory_lag: Option<MemoryLag>) {
    loop {
        shared.snapshot_due.notified().await;
        let applied = shared.applied();
        if !ensure_snapshot(&raft, applied).await {
            return;
        }
        let mut floor = applied.min(retention::retention_floor(&raft, &shared));
        if let Some(memory_lag) = &memory_lag {
            floor = memory_lag
                .floor(floor.max(shared.purge_target()).min(applied)..applied)
                .await;
        }
        if let Some(last) = floor.checked_sub(1) {
            if raft.trigger().purge_log(last).await.is_err() {
                return;
            }
            shared.raise_purge_target(last + 1);
        }
    }
}

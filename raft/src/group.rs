//! A running group.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use mainstem_storage::{GroupId, LogStore, StorageError};
use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::metrics::WaitError;
use openraft::raft::ClientWriteResult;
use tokio::sync::{oneshot, watch};

use crate::apply::{Applier, Export};
use crate::error::ProposeError;
use crate::floor;
use crate::full::CURRENT_BYTES;
use crate::inbound::Member;
use crate::log_store::GroupLog;
use crate::machine::Reply;
use crate::peer::GroupNetwork;
use crate::queue::{Begun, begin};
use crate::read::{ReadError, Reads};
use crate::recall::{Circle, Recall};
use crate::role::{self, Role};
use crate::shared::Shared;
use crate::snapshot::Incoming;
use crate::types::{Data, NodeId, Raft, Types};

/// How long a snapshot may take before it is asked for again.
const SNAPSHOT_PATIENCE: Duration = Duration::from_millis(500);
/// How long a proposal waits for its outcome after its leader is none any more: the next leader may commit it.
const OUTCOME_PATIENCE: Duration = Duration::from_secs(3);

/// How far a group is. Each number is the index of the next entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupMetrics {
    pub last_index: u64,
    pub committed: u64,
    pub applied: u64,
    /// The group has been unable to commit for a while, as far as this replica can tell.
    pub is_stalled: bool,
}

/// A group that this node is part of.
pub struct Group {
    id: GroupId,
    /// `None`: the store is read-only.
    running: Option<Running>,
    role: watch::Receiver<Role>,
    log: Arc<dyn LogStore>,
    shared: Arc<Shared>,
}

/// What a group has that takes part.
struct Running {
    raft: Raft,
    reads: Arc<Reads>,
    incoming: Arc<Incoming>,
    network: GroupNetwork,
    /// It has no other replicas, and needs nobody to lead.
    is_alone: bool,
}

/// A proposal on its way into openraft's queue.
type Sending = Begun<Result<(), Fatal<Types>>>;
type Answer = oneshot::Receiver<ClientWriteResult<Types>>;

impl Group {
    /// A group of a read-only store: it has applied what there is, and that is all.
    pub(crate) fn read_only(id: GroupId, log: Arc<dyn LogStore>, shared: Arc<Shared>) -> Group {
        Group {
            id,
            running: None,
            role: watch::channel(Role::default()).1,
            log,
            shared,
        }
    }

    pub(crate) fn running(
        id: GroupId,
        raft: Raft,
        network: GroupNetwork,
        is_alone: bool,
        incoming: Arc<Incoming>,
        log: Arc<dyn LogStore>,
        shared: Arc<Shared>,
    ) -> Group {
        let (sender, role) = watch::channel(role::look(&raft, &shared).0);
        tokio::spawn(role::follow(
            raft.clone(),
            shared.clone(),
            network.clone(),
            sender,
        ));
        tokio::spawn(keep(raft.clone(), shared.clone()));
        let reads = Reads::new(raft.clone(), shared.clone(), network.clone());
        Group {
            id,
            running: Some(Running {
                raft,
                reads,
                incoming,
                network,
                is_alone,
            }),
            role,
            log,
            shared,
        }
    }

    /// Who tells this replica what it forgot, if it is one of a memory group. What is not said holds as it was at the start.
    pub fn set_circle(&self, circle: Circle) {
        let network = self
            .running
            .as_ref()
            .and_then(|running| running.network.network.as_ref());
        if let Some(Ok(member)) = network.map(|network| network.any_member(self.id)) {
            member.recall.set_circle(circle);
        }
    }

    /// A replica of a memory group that started again knows that there was something, and no replica has anything: it is to be
    /// given up, and opened anew.
    pub fn is_lost(&self) -> bool {
        let network = self
            .running
            .as_ref()
            .and_then(|running| running.network.network.as_ref());
        let member = network.and_then(|network| network.any_member(self.id).ok());
        member.is_some_and(|member| member.recall.is_lost())
    }

    /// This replica should be [discarded](crate::Groups::discard) to make room for a snapshot. A quorum without it has committed
    /// entries beyond its log, so that quorum has everything that it has. Ask again after the shutdown: it may have caught up.
    pub fn is_superseded(&self) -> bool {
        self.log.bounds(self.id).next < self.shared.superseded_by.load(Ordering::Relaxed)
    }

    /// Whether a replica has disk space, and lacks so few bytes that a leadership transfer would be quick even on a slow link.
    pub fn can_take_over(&self, id: NodeId) -> bool {
        let network = self
            .running
            .as_ref()
            .and_then(|running| running.network.network.as_ref());
        let end = self.log.bounds(self.id).next;
        let is_current =
            |lag: u64| lag == 0 || self.log.bytes(self.id, end.saturating_sub(lag)..end) <= CURRENT_BYTES;
        network.is_some_and(|network| network.full_peers.spare_bytes(id).is_none())
            && self.lag().get(&id).copied().flatten().is_some_and(is_current)
    }

    /// What others reach this group by.
    pub(crate) fn as_member(&self, log: &GroupLog, recall: &Arc<Recall>) -> Option<Member> {
        self.running.as_ref().map(|running| Member {
            raft: running.raft.clone(),
            shared: self.shared.clone(),
            reads: running.reads.clone(),
            incoming: running.incoming.clone(),
            log: log.clone(),
            recall: recall.clone(),
        })
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) fn raft(&self) -> Option<&Raft> {
        self.running.as_ref().map(|running| &running.raft)
    }

    /// Waits until all below an index is applied, or the group can not go on.
    pub(crate) async fn applied(&self, next: u64) {
        let Some((raft, last)) = self.raft().zip(next.checked_sub(1)) else {
            return;
        };
        let mut server = raft.server_metrics();
        let applied = self.shared.applied_past(last);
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

    /// What this replica is, now and whenever it changes.
    pub fn role(&self) -> watch::Receiver<Role> {
        self.role.clone()
    }

    /// Who leads, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.raft()?.metrics().borrow_watched().current_leader
    }

    /// Waits until this replica has applied all that was acknowledged, by whichever node, before the call.
    #[crate::boxed]
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        let running = self.running.as_ref().ok_or(ReadError::Stopped)?;
        if self.shared.failure().is_some() {
            return Err(ReadError::Stopped);
        }
        if running.is_alone {
            // What it acknowledged it has applied.
            return Ok(());
        }
        running.reads.barrier().await
    }

    /// Proposes an entry, and waits for what applying it says. Many may be under way; they are appended in the order of
    /// the calls. The entry is handed over when this is called, not when the future is first polled, and dropping the
    /// future does not take it back.
    ///
    /// Data with [`ROOM`](crate::ROOM) bytes of spare capacity, which nobody else holds, is not copied. Callers batch:
    /// what an entry costs is more than what its bytes cost.
    pub fn propose(&self, data: Bytes) -> impl Future<Output = Result<Reply, ProposeError>> + Send + use<> {
        let handed_over = self.hand_over(data);
        let is_alone = self.running.as_ref().is_none_or(|running| running.is_alone);
        let role = (!is_alone).then(|| self.role.clone());
        async move {
            let (sending, answer) = handed_over?;
            sending.wait().await.map_err(|_| ProposeError::Stopped)?;
            let answer = match role {
                None => answer.await,
                Some(role) => tokio::select! {
                    biased;
                    answer = answer => answer,
                    () = given_up(role) => return Err(ProposeError::Unknown),
                },
            };
            match answer {
                Ok(Ok(applied)) => Ok(applied.data),
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => Err(ProposeError::NotLeader),
                Ok(Err(_)) | Err(_) => Err(ProposeError::Unknown),
            }
        }
    }

    fn hand_over(&self, data: Bytes) -> Result<(Sending, Answer), ProposeError> {
        if let Some(reason @ StorageError::ReadOnly(_)) = self.log.is_full() {
            return Err(ProposeError::Refused(reason));
        }
        let raft = self.raft().cloned().ok_or(ProposeError::Stopped)?;
        if self.shared.failure().is_some() {
            return Err(ProposeError::Stopped);
        }
        let (responder, answer) = ProgressResponder::complete_only();
        let sending = begin(async move { raft.client_write_ff(Data(data), Some(responder)).await });
        if let Some(raft) = self.raft() {
            self.shared.rest.end(raft);
        }
        match sending {
            Begun::Done(Err(_)) => Err(ProposeError::Stopped),
            sending => Ok((sending, answer)),
        }
    }

    /// Why nothing should be proposed that makes the store larger; `None`: there is room. Such a proposal is not refused:
    /// whoever removes something needs some room, too.
    pub fn is_full(&self) -> Option<StorageError> {
        self.log.is_full().or_else(|| {
            let running = self.running.as_ref()?;
            let network = running.network.network.as_ref()?;
            network
                .needs_full_peer(&running.raft)
                .then_some(StorageError::Full {
                    free_bytes: 0,
                    mark_bytes: 1,
                })
        })
    }

    /// Whether this node leads the group, as far as it knows: it may have lost the lead a moment ago. A replica leads
    /// when it has applied all that earlier leaders committed, and while a majority answers it.
    pub fn is_leader(&self) -> bool {
        let leads = self.running.as_ref().is_some_and(|running| {
            running.raft.is_leader() && (running.is_alone || role::look(&running.raft, &self.shared).0.leads)
        });
        leads && self.failure().is_none()
    }

    /// Nothing is written, and this replica keeps no time meanwhile.
    pub fn rests(&self) -> bool {
        self.shared.rest.is_on()
    }

    /// Why the group has stopped; `None`: it has not, or it was shut down.
    pub fn failure(&self) -> Option<&StorageError> {
        self.shared.failure()
    }

    /// Writes the machine's changed rows to the state store. They are durable after the store's next flush.
    #[crate::boxed]
    pub async fn checkpoint(&self) -> Result<(), StorageError> {
        self.with_applier(|applier| Box::pin(applier.checkpoint())).await
    }

    /// What this replica has applied, for a backup. It copies nothing.
    #[crate::boxed]
    pub async fn export(&self) -> Result<Export, StorageError> {
        let (send, exported) = oneshot::channel();
        self.with_applier(|applier| {
            Box::pin(async move { applier.export().await.map(|export| drop(send.send(export))) })
        })
        .await?;
        exported.await.map_err(|_| self.stopped())
    }

    /// Makes all that is applied durable in the state store, and purges what of it all replicas have from the log.
    #[crate::boxed]
    pub async fn snapshot(&self) -> Result<(), StorageError> {
        let Some(raft) = self.raft() else { return Ok(()) };
        let applied = self.shared.applied();
        if !cover(raft, applied).await {
            return Err(self.stopped());
        }
        self.purge(applied).await
    }

    async fn purge(&self, applied: u64) -> Result<(), StorageError> {
        let Some(raft) = self.raft() else { return Ok(()) };
        let floor = || floor::floor(raft, &self.shared);
        let Some(last) = applied.min(floor()).checked_sub(1) else {
            return Ok(());
        };
        loop {
            raft.trigger().purge_log(last).await.map_err(|_| self.stopped())?;
            let wait = raft.wait(Some(SNAPSHOT_PATIENCE));
            let purged = wait.metrics(|now| now.purged.next_index() > last, "the log is purged");
            match purged.await {
                Ok(_) => return Ok(()),
                // What is on its way to another replica is purged when it has arrived.
                Err(WaitError::Timeout(..)) if floor() <= last => return Ok(()),
                Err(WaitError::Timeout(..)) => {}
                Err(WaitError::ShuttingDown) => return Err(self.stopped()),
            }
        }
    }

    /// Makes all that is applied durable, and ends the group. Proposals after this are refused.
    #[crate::boxed]
    pub async fn shutdown(&self) {
        let Some(running) = &self.running else { return };
        let raft = &running.raft;
        if let Err(error) = self.with_applier(|applier| Box::pin(applier.save())).await {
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
        F: for<'a> FnOnce(&'a mut Applier) -> Working<'a> + Send + 'static,
    {
        let Some(raft) = self.raft() else { return Ok(()) };
        raft.with_state_machine(work).await.map_err(|_| self.stopped())?
    }

    fn stopped(&self) -> StorageError {
        let failure = self.shared.failure().cloned();
        failure.unwrap_or_else(|| StorageError::Io(format!("group {} has stopped", self.id.0)))
    }
}

type Working<'a> = Pin<Box<dyn Future<Output = Result<(), StorageError>> + Send + 'a>>;

/// Ends some time after this node leads no more: nobody here learns then what became of a proposal.
async fn given_up(mut role: watch::Receiver<Role>) {
    let term = role.borrow().term;
    // An error: the group has ended.
    let _ = role.wait_for(|role| !role.leads || role.term != term).await;
    tokio::time::sleep(OUTCOME_PATIENCE).await;
}

/// Builds a snapshot of all below an index, which is applied, unless there is one. `false`: the group has ended.
async fn cover(raft: &Raft, applied: u64) -> bool {
    loop {
        // One snapshot is built at a time, and what is asked for meanwhile is forgotten: it is asked for again.
        if raft.trigger().snapshot().await.is_err() {
            return false;
        }
        let wait = raft.wait(Some(SNAPSHOT_PATIENCE));
        let built = wait.metrics(
            |now| now.snapshot.next_index() >= applied,
            "everything that was applied is durable",
        );
        match built.await {
            Ok(_) => return true,
            Err(WaitError::Timeout(..)) => {}
            Err(WaitError::ShuttingDown) => return false,
        }
    }
}

/// Takes snapshots when they are due, and purges what they cover, until the group ends.
async fn keep(raft: Raft, shared: Arc<Shared>) {
    loop {
        shared.snapshot_due.notified().await;
        let applied = shared.applied();
        if !cover(&raft, applied).await {
            return;
        }
        let last = applied.min(floor::floor(&raft, &shared)).checked_sub(1);
        if let Some(last) = last {
            if raft.trigger().purge_log(last).await.is_err() {
                return;
            }
            shared.raise_purge_target(last + 1);
        }
    }
}

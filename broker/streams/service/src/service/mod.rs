//! The stream service: the API that frontends call.

pub(crate) mod handles;
pub(crate) mod loss;
mod recover;
mod rollback_check;
pub(crate) mod start;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::{Group, Groups, ProposeError};
use mainstem_storage::{LogStore, StateStore};
use parking_lot::Mutex;
use send_sync::SendSync;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::api::striped_lock::StripedLock;
use crate::backup;
use crate::command::StreamId;
use crate::controller::Controller;
use crate::error::Error;
use crate::events::StreamEvents;
use crate::handle::StreamRef;
use crate::machine::{StreamState, View};
use crate::meta::{MetaChange, MetaCommand, MetaMachine, MetaOutcome, StreamRecord};
use crate::metadata::cluster::LEADER_TIMEOUT;
use crate::metadata::format_version::FormatState;
use crate::options::Options;
use crate::peers::calls::Handlers;
use crate::peers::{PeerRequest, PeerResponse, Peers};
use crate::proposer::{Leader, LeaderRoute};
use crate::readers::Readers;
use crate::registry::Registry;
use crate::replica_manager::cleaner::{Cleaner, CleanerWaker};
use crate::replica_manager::replica::Replica;
use crate::replica_manager::replica_table::Replicas;
use crate::replica_manager::standalone::Standalone;
use crate::trusted_time::TrustedClock;
use crate::types::AccountLimits;

/// Delay before retrying a request that failed during a leadership transfer.
pub(crate) const TRANSFER_RETRY_DELAY: Duration = Duration::from_millis(20);

/// A node's stream service. Its own methods start and stop it, and define, look up and maintain streams. The other operations
/// are on the handles [`Publishing`](crate::Publishing), [`Reads`](crate::Reads), [`Consumers`](crate::Consumers) and
/// [`Cluster`](crate::Cluster).
#[derive(SendSync)]
pub struct Streams {
    pub(crate) options: Options,
    runtime: Handle,
    pub(crate) groups: Arc<Groups>,
    pub(crate) meta: Arc<MetaMachine>,
    pub(crate) meta_group: Arc<Group>,
    pub(crate) meta_route: Arc<LeaderRoute>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) standalone: Standalone,
    pub(crate) registry: Arc<Registry>,
    pub(crate) events: Arc<dyn StreamEvents>,
    pub(crate) clock: Arc<TrustedClock>,
    pub(crate) readers: Readers,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    /// The address at which peers reach this node; empty if it is standalone.
    pub(crate) own_address: Box<str>,
    /// `None` on a standalone node.
    pub(crate) peers: Option<Arc<Peers>>,
    /// The operator started this node in forced single-node recovery.
    pub(crate) is_recovering_alone: bool,
    /// Notified when a stream move starts or ends.
    pub(crate) moves_changed: Notify,
    pub(crate) leadership_changed: watch::Sender<()>,
    /// Serializes changes to a stream and its consumers, by stream name.
    pub(crate) stream_locks: StripedLock,
    /// Streams that have compression enabled.
    pub(crate) compressed_streams: Mutex<foldhash::HashSet<StreamId>>,
    /// Serializes the application of metadata changes to the registry.
    pub(crate) metadata_sync_lock: Mutex<()>,
    pub(crate) format_state: FormatState,
    pub(crate) handlers: Handlers,
    pub(crate) integrity: crate::integrity::IntegrityState,
    pub(crate) metering: crate::api::turnover::Metering,
    pub(crate) controller: Controller,
    pub(crate) backups: backup::Backups,
    /// The task that opens and retires replicas. It exits by itself when `stopping` is set.
    pub(crate) replica_manager: Mutex<Option<JoinHandle<()>>>,
    pub(crate) stopping: watch::Sender<bool>,
    cleaner: Mutex<Option<Cleaner>>,
    pub(crate) cleaner_waker: CleanerWaker,
}

impl Streams {
    /// The runtime of the Raft groups, on which the service was started.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    pub fn backups(&self) -> &backup::Backups {
        &self.backups
    }

    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// Looks up a stream in this node's registry.
    pub fn find(&self, account: &str, stream: &str) -> Result<StreamRef, Error> {
        self.registry.find(account, stream).ok_or(Error::StreamNotFound)
    }

    /// Whether the stream allows direct gets.
    pub fn allows_direct(&self, account: &str, stream: &str) -> bool {
        self.registry
            .find(account, stream)
            .is_some_and(|stream| stream.allows_direct())
    }

    pub fn is_disk_full(&self) -> bool {
        self.meta_group.is_full().is_some()
    }

    /// Replaces the account limits. Accounts that are not listed get `default`.
    pub fn set_account_limits(&self, default: AccountLimits, limits: &[(Box<str>, AccountLimits)]) {
        self.registry.set_limits(default, limits);
    }

    /// Whether the account may create, write and read streams. Takes a lock: do not call it per message.
    pub fn is_enabled(&self, account: &str) -> bool {
        self.registry.usage(account).is_enabled()
    }

    /// Replaces the limits on the streams of all accounts together; -1 means unlimited. Stored messages are kept.
    pub fn set_limits(&self, max_memory_bytes: i64, max_store_bytes: i64) {
        self.registry.set_node_limits(max_memory_bytes, max_store_bytes);
    }

    /// Shuts the service down: completes accepted commands, stores each consumer's exact position, and flushes the state to
    /// disk.
    #[crate::boxed]
    pub async fn shutdown(&self) {
        self.readers.tier().stop_maintenance().await;
        self.controller.transfer_all_leadership().await;
        self.stopping.send_replace(true);
        self.controller.stop().await;
        let replica_manager = self.replica_manager.lock().take();
        if let Some(replica_manager) = replica_manager {
            let _ = replica_manager.await;
        }
        drop(self.standalone.creating.lock().await);
        self.replicas.close().await;
        self.stop_repairs().await;
        self.readers.close().await;
        let cleaner = self.cleaner.lock().take();
        if let Some(cleaner) = cleaner {
            cleaner.stop().await;
        }
        for replica in self.replicas.all() {
            replica.group.shutdown().await;
        }
        self.meta_group.shutdown().await;
        if let Err(error) = self.state.flush() {
            tracing::warn!(%error, "failed to save state: the log will be replayed on restart");
        }
    }

    /// Looks up a stream by ID in this node's registry.
    pub fn by_id(&self, id: StreamId) -> Option<StreamRef> {
        self.registry.by_id(id)
    }

    /// Returns the streams of all accounts whose configuration satisfies `is_wanted`.
    pub fn select(&self, is_wanted: impl Fn(&crate::config::StreamConfig) -> bool) -> Vec<StreamRef> {
        let wanted = |record: &Arc<StreamRecord>| is_wanted(&record.config).then_some(record.id);
        let ids: Vec<_> = self
            .meta
            .with(|catalog| catalog.all().filter_map(wanted).collect());
        ids.into_iter().filter_map(|id| self.by_id(id)).collect()
    }

    /// The node's trusted clock.
    pub fn clock(&self) -> &Arc<TrustedClock> {
        &self.clock
    }

    /// Returns the clock that timestamps messages, in nanoseconds since the Unix epoch.
    pub fn wall_ns(&self) -> u64 {
        self.clock.wall_ns()
    }

    /// Whether this node runs in cluster mode, even if it has no peers yet.
    pub fn is_clustered(&self) -> bool {
        self.peers.is_some()
    }

    /// Finds a stream by name, even if another node has only just created it.
    ///
    /// # Errors
    /// [`Error::StreamNotFound`], or [`Error::NotAvailable`] if the metadata group has no quorum or this node is still opening
    /// the stream's group.
    pub async fn look_up(&self, account: &str, stream: &str) -> Result<StreamRef, Error> {
        match self.find(account, stream) {
            Err(Error::StreamNotFound) => {
                self.cluster().barrier().await?;
                // The order matters: a stream leaves the deferred ones only after it is registered.
                let record = self.meta.with(|catalog| catalog.find(account, stream));
                if record.is_some_and(|record| self.registry.deferred_streams().contains(&record.id)) {
                    return Err(Error::NotAvailable);
                }
                self.find(account, stream)
            }
            found => found,
        }
    }

    pub fn events(&self) -> &Arc<dyn crate::StreamEvents> {
        &self.events
    }

    pub(crate) async fn wait_for_shutdown(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self
            .stopping
            .subscribe()
            .wait_for(|is_stopping| *is_stopping)
            .await;
    }

    /// Returns the groups that have a replica on this node, including the metadata group.
    pub(crate) fn local_groups(&self) -> Vec<Arc<Group>> {
        let data = self.replicas.all();
        std::iter::once(&self.meta_group)
            .chain(data.iter().map(|replica| &replica.group))
            .cloned()
            .collect()
    }

    pub(crate) fn replica_for(&self, record: &StreamRecord) -> Option<Arc<Replica>> {
        self.replicas.get(record.group)
    }

    /// Returns a stream's metadata record and this node's replica of its group. Fails if there is no local replica.
    pub(crate) fn locate(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<StreamRecord>, Arc<Replica>), Error> {
        let record = self
            .meta
            .with(|catalog| catalog.find(account, stream))
            .ok_or(Error::StreamNotFound)?;
        let replica = self.replica_for(&record).ok_or(match self.peers {
            Some(_) => Error::NotAvailable,
            None => Error::StreamNotFound,
        })?;
        Ok((record, replica))
    }

    /// Applies a command to a stream's metadata record, and returns the record.
    #[crate::boxed]
    pub(crate) async fn change_stream(&self, command: &MetaCommand) -> Result<Arc<StreamRecord>, Error> {
        match self.change_metadata(command).await? {
            MetaChange::Stream(record) => Ok(record),
            MetaChange::Members => Err(Error::OutcomeUnknown),
        }
    }

    /// Proposes a command through the leader of the metadata group.
    #[crate::boxed]
    pub(crate) async fn change_metadata(&self, command: &MetaCommand) -> MetaOutcome {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            if self.meta_route.leader() == Leader::Unknown {
                // A timeout surfaces as a refused proposal below.
                let _ = tokio::time::timeout_at(deadline, self.meta_route.wait_for_leader()).await;
            }
            let response = match (self.meta_route.leader(), &self.peers) {
                (Leader::Remote(node), Some(peers)) => {
                    peers
                        .request(node, &PeerRequest::ProposeMetadata(command.encode()))
                        .await
                }
                _ => self.propose_metadata(command.encode()).await,
            };
            match response {
                PeerResponse::Done(changed) => return Ok(changed),
                PeerResponse::Refused(error) => return Err(error),
                // Leadership is being transferred, and the command had no effect.
                PeerResponse::NotLeader if self.peers.is_some() && Instant::now() < deadline => {
                    tokio::time::sleep(TRANSFER_RETRY_DELAY).await;
                }
                PeerResponse::NotLeader => return Err(Error::NotAvailable),
                PeerResponse::Unknown => return Err(Error::OutcomeUnknown),
            }
        }
    }

    /// Proposes to the local replica of the metadata group. The command is submitted by this call, not when the future is
    /// polled.
    pub(crate) fn propose_metadata(
        &self,
        command: Bytes,
    ) -> impl Future<Output = PeerResponse<MetaChange>> + Send + use<> {
        let may_propose = !self.cluster().awaits_min_format() || MetaCommand::is_format_activation(&command);
        let proposal = may_propose.then(|| self.meta_group.propose(command));
        async move {
            let Some(proposal) = proposal else {
                // Callers retry after this response.
                return PeerResponse::NotLeader;
            };
            match proposal.await {
                Ok(reply) => match reply.downcast::<MetaOutcome>() {
                    Ok(outcome) => outcome.map_or_else(PeerResponse::Refused, PeerResponse::Done),
                    Err(_) => PeerResponse::Unknown,
                },
                Err(ProposeError::NotLeader) => PeerResponse::NotLeader,
                Err(error) => {
                    crate::proposer::refusal(&error).map_or(PeerResponse::Unknown, PeerResponse::Refused)
                }
            }
        }
    }

    /// Like [`locate`](Self::locate), but fails unless the local replica has the complete stream, which it may lack during a
    /// move.
    pub(crate) fn locate_complete(
        &self,
        account: &str,
        stream: &str,
    ) -> Result<(Arc<StreamRecord>, Arc<Replica>), Error> {
        let (record, replica) = self.locate(account, stream)?;
        let is_complete = |view: &mut View| view.stream(record.id).is_some_and(StreamState::is_complete);
        if self.peers.is_none() || replica.machine.with(is_complete) {
            Ok((record, replica))
        } else {
            Err(Error::NotAvailable)
        }
    }
}

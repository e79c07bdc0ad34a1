//! Opening and starting groups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_storage::{Batch, Durability, GroupId, LogStore, Pin, StateStore, StorageError};
use mainstem_transport::Transport;
use openraft::error::RaftError;
use openraft::{Config, ConfigError, LogIdOptionExt, SnapshotPolicy};
use send_sync::SendSync;

use crate::apply::{Applier, ApplierParts};
use crate::bootstrap::{become_leader, bootstrap_group};
use crate::error::StartError;
use crate::flusher::Flusher;
use crate::group::Group;
use crate::inbound;
use crate::lag;
use crate::log_store::GroupLog;
use crate::machine::Machine;
use crate::memory_lag::MemoryLag;
use crate::network::Network;
use crate::peer::GroupNetwork;
use crate::quiescence;
use crate::rejoin::{self, Rejoin, RejoinOutcome, RejoinPeers, RejoinTask};
use crate::repair::CopySource;
use crate::retire;
use crate::runtime;
use crate::shared::Shared;
use crate::snapshot::{self, RateLimiter, SnapshotReceiver};
use crate::types::{NodeId, Raft, Types};
use crate::watchdog::Watchdog;

/// Heartbeat interval in milliseconds. Timer alignment rounds it up to two steps, or 120 ms.
const HEARTBEAT_MS: u64 = 110;
/// Minimum delay between an append, which also serves as a heartbeat, and the next heartbeat.
const HEARTBEAT_GAP_MS: u64 = 100;
/// Minimum and maximum election timeout. A follower campaigns after the leader lease (the maximum) plus a random time in this
/// range without contact.
const ELECTION_TIMEOUT_MS: (u64, u64) = (500, 700);
/// Maximum entries per log append or replication request. Their total size is limited separately.
const MAX_BATCH_ENTRIES: u64 = 512;
/// Capacity of a group's request queue, which heartbeats fill while the group waits for a hung disk to store a vote.
const MAX_QUEUED_REQUESTS: u64 = 8192;

/// Settings shared by all groups of a node.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// This node's ID. It is recorded in every group's membership, so it must not change while the node keeps its data.
    pub node_id: u64,
    /// Approximate size of the dirty rows that triggers a checkpoint.
    pub dirty_bytes: usize,
    /// Applied bytes between snapshots, each of which purges the log. This is roughly the most that a restart replays.
    pub snapshot_bytes: u64,
    /// The same for an in-memory group. Until its entries are purged, even dead ones occupy memory.
    pub memory_snapshot_bytes: u64,
    /// Limit on the dead entries that an in-memory group retains for lagging replicas.
    pub memory_lag_bytes: u64,
    /// Combined rate limit of this node's outgoing snapshots; 0 means unlimited.
    pub snapshot_send_bytes_per_s: u64,
    /// Approximate limit, over all groups, on log bytes retained only for lagging replicas; 0 means unlimited. Above it, the
    /// replicas that lag most get a snapshot instead. Live data does not count, because it is retained anyway.
    pub max_lag_bytes: u64,
    /// Time without writes after which a group stops its heartbeat timer, until the next write.
    pub quiesce_after: Duration,
    /// Seeds random choices such as election timeouts, together with `node_id`, for a simulation. `None` uses a random seed.
    pub seed: Option<u64>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            node_id: 1,
            dirty_bytes: 4 << 20,
            snapshot_bytes: 128 << 20,
            memory_snapshot_bytes: 16 << 20,
            memory_lag_bytes: 1 << 30,
            snapshot_send_bytes_per_s: 64 << 20,
            max_lag_bytes: 8 << 30,
            quiesce_after: Duration::from_secs(5),
            seed: None,
        }
    }
}

/// All groups of this process.
#[derive(SendSync)]
pub struct Groups {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    flusher: Flusher,
    options: Options,
    watchdog: Watchdog,
    /// `None` on a standalone node.
    pub(crate) network: Option<Arc<Network>>,
}

impl Groups {
    /// Groups can have replicas on other nodes only if `transport` is given. This registers its Raft handlers, so call it before
    /// the transport listens. The transport's node ID must equal `options.node_id`.
    pub fn new(
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateStore>,
        options: Options,
        transport: Option<Arc<Transport>>,
    ) -> Result<Arc<Groups>, StorageError> {
        let flusher = Flusher::new(state.clone());
        let network = transport.map(|transport| {
            let network = Network::new(
                transport.clone(),
                RateLimiter::new(options.snapshot_send_bytes_per_s),
            );
            let copies = CopySource {
                log: Arc::downgrade(&log),
                state: Arc::downgrade(&state),
            };
            inbound::serve(&transport, &network, copies);
            lag::spawn_monitor(&network, &log, options);
            quiescence::spawn_monitor(&network, options.quiesce_after);
            network
        });
        let watchdog = Watchdog::start(&log, network.as_ref(), options.seed.is_some())
            .map_err(|error| StorageError::Io(format!("cannot start the watchdog thread: {error}")))?;
        Ok(Arc::new(Groups {
            log,
            state,
            flusher,
            options,
            watchdog,
            network,
        }))
    }

    /// Opens the group's log and completes any snapshot installation or removal that a crash interrupted. An in-memory group
    /// starts empty, so its leftover rows are deleted. Open the group's state machine only after this call.
    pub fn open(self: &Arc<Groups>, id: GroupId, durability: Durability) -> Result<PendingGroup, StartError> {
        self.log.open_group(id, durability)?;
        let mut pins = vec![self.log.pin(id)?];
        if !self.is_read_only() {
            retire::recover(&self.log, &self.state, id, durability)?;
            pins.extend(snapshot::recover(&self.log, &self.state, id, durability)?);
        }
        if durability == Durability::Memory && !self.is_read_only() {
            let mut batch = Batch::default();
            batch.delete_range(id.0.to_be_bytes(), (id.0 + 1).to_be_bytes());
            self.state.write(batch)?;
        }
        Ok(PendingGroup {
            groups: self.clone(),
            id,
            durability,
            _pins: pins,
        })
    }

    /// Combines [`open`](Groups::open) and [`PendingGroup::start`], for a state machine that reads no rows when it is created.
    pub async fn start(
        self: &Arc<Groups>,
        id: GroupId,
        durability: Durability,
        machine: Arc<dyn Machine>,
    ) -> Result<Arc<Group>, StartError> {
        self.open(id, durability)?.start(machine).await
    }

    /// Returns the groups that have committed entries and have applied none for seconds. It never waits for them.
    pub fn apply_stalled(&self) -> Vec<GroupId> {
        self.watchdog.stalled_groups()
    }

    /// Whether a write to the log has been pending for seconds, and the disk has not kept up since. It never waits for the disk.
    pub fn is_disk_stalled(&self) -> bool {
        self.watchdog.is_disk_stalled()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self.log.is_full(), Some(StorageError::ReadOnly(_)))
    }
}

/// A group whose log is open but which has no state machine yet.
pub struct PendingGroup {
    groups: Arc<Groups>,
    id: GroupId,
    durability: Durability,
    /// Blocks cleaning until the state machine exists and can report which entries are live.
    _pins: Vec<Pin>,
}

impl PendingGroup {
    /// Starts a standalone group, with this node as its only voter. Returns once this node is the leader and has applied all
    /// committed entries.
    ///
    /// On a read-only store, the group replays its log and accepts no proposals.
    #[crate::boxed]
    pub async fn start(self, machine: Arc<dyn Machine>) -> Result<Arc<Group>, StartError> {
        let prepared = self.prepare(machine)?;
        if prepared.is_read_only() {
            return prepared.replay().await;
        }
        let next = prepared.next;
        prepared.check_log_not_truncated()?;
        let id = prepared.id;
        let config =
            raft_config(id, true, true).map_err(|reason| StartError::Raft { group: id.0, reason })?;
        let (raft, group) = prepared.run(config, true).await?;
        let node_id = *raft.node_id();
        shut_down_on_error(id, &raft, become_leader(&raft, node_id, next).await).await?;
        Ok(group)
    }

    /// Starts one replica of a group. If its log is empty and `peers.initial_voters` includes this node, it bootstraps the group
    /// with these voters, which must all be started with the same list. Otherwise it waits for a leader to contact it. Returns
    /// once the entries known to be committed are applied, even without a leader.
    ///
    /// On a read-only store, the replica replays its log and does not participate.
    ///
    /// A restarted in-memory replica participates only after recovering its state from its peers. If they have all lost their
    /// state too, the group restarts empty.
    pub async fn join(
        self,
        machine: Arc<dyn Machine>,
        peers: impl Into<RejoinPeers>,
    ) -> Result<Arc<Group>, StartError> {
        self.join_peers(machine, peers.into()).await
    }

    /// Boxed and not generic, so that it is compiled only in this crate.
    #[crate::boxed]
    async fn join_peers(
        self,
        machine: Arc<dyn Machine>,
        peers: RejoinPeers,
    ) -> Result<Arc<Group>, StartError> {
        let durability = self.durability;
        let prepared = self.prepare(machine)?;
        if prepared.is_read_only() {
            return prepared.replay().await;
        }
        prepared.check_log_not_truncated()?;
        let id = prepared.id;
        let committed = prepared.log.committed();
        let network = prepared.groups.network.clone();
        let log = prepared.log.clone();
        let own_id = prepared.groups.options.node_id;
        // An in-memory group without other members has no peers to recover from.
        let lost_state = durability == Durability::Memory
            && rejoin::mark_joined(&*prepared.groups.state, id)?
            && peers.voter_sets.iter().flatten().any(|member| *member != own_id);
        let initial_voters = peers.initial_voters.clone();
        let rejoin = Rejoin::new(lost_state, peers);
        let config =
            raft_config(id, false, !lost_state).map_err(|reason| StartError::Raft { group: id.0, reason })?;
        let (raft, group) = prepared.run(config, false).await?;
        if let (Some(network), Some(member)) = (&network, group.as_member(&log, &rejoin)) {
            network.add(id, member);
        }
        let Some(network) = network.filter(|_| lost_state) else {
            shut_down_on_error(id, &raft, bootstrap_group(&raft, initial_voters).await).await?;
            group.wait_applied(committed.next_index()).await;
            return Ok(group);
        };
        let task = RejoinTask {
            group: id,
            raft,
            log,
            network,
            rejoin,
        };
        tokio::spawn(async move {
            let outcome = task.run().await;
            let initial_voters = task.rejoin.peers().initial_voters;
            if outcome == RejoinOutcome::AllBlank
                && let Err(error) = bootstrap_group(&task.raft, initial_voters).await
            {
                tracing::warn!(group = id.0, error, "failed to reinitialize group");
            }
        });
        group.wait_applied(committed.next_index()).await;
        Ok(group)
    }

    fn prepare(self, machine: Arc<dyn Machine>) -> Result<PreparedGroup, StartError> {
        let PendingGroup {
            groups,
            id,
            durability,
            ..
        } = self;
        let shared = Arc::new(Shared::new(id));
        let log = GroupLog::open(groups.log.clone(), id, durability, shared.clone())?;
        let applier = Applier::new(ApplierParts {
            group: id,
            durability,
            log: log.clone(),
            state: groups.state.clone(),
            machine,
            flusher: groups.flusher.clone(),
            options: groups.options,
            shared: shared.clone(),
        })?;
        let next = log.last()?.next_index();
        check_state_not_stale(id, &applier, groups.log.bounds(id).first)?;
        Ok(PreparedGroup {
            groups,
            id,
            shared,
            log,
            applier,
            next,
        })
    }
}

/// A group whose Raft metadata and applied state have been loaded.
struct PreparedGroup {
    groups: Arc<Groups>,
    id: GroupId,
    shared: Arc<Shared>,
    log: GroupLog,
    applier: Applier,
    /// One past the index of the last log entry.
    next: u64,
}

impl PreparedGroup {
    fn is_read_only(&self) -> bool {
        self.groups.is_read_only()
    }

    /// Fails if the applied or committed index is beyond the log. Both refer only to durable entries, so the log must have been
    /// truncated.
    fn check_log_not_truncated(&self) -> Result<(), StartError> {
        let needed = self.applier.applied().max(self.log.committed()).next_index();
        if needed > self.next {
            let last = self.next.saturating_sub(1);
            return Err(StartError::LogTruncated {
                group: self.id.0,
                applied: needed - 1,
                last,
            });
        }
        Ok(())
    }

    /// Applies the log up to the first unreadable entry, and returns a read-only group.
    async fn replay(mut self) -> Result<Arc<Group>, StartError> {
        let next = self.groups.log.bounds(self.id).next;
        for entry in self.log.entries(self.applier.applied().next_index()..next) {
            let Ok(entry) = entry.inspect_err(|error| {
                tracing::error!(group = self.id.0, "skipping the rest of the log: {error}");
            }) else {
                break;
            };
            self.applier.apply_entry(entry)?;
            tokio::task::consume_budget().await;
        }
        let is_sole_voter = self.applier.has_sole_voter(self.groups.options.node_id);
        let group = Group::read_only(self.id, self.groups.log.clone(), self.shared, is_sole_voter);
        Ok(Arc::new(group))
    }

    async fn run(self, config: Arc<Config>, is_standalone: bool) -> Result<(Raft, Arc<Group>), StartError> {
        let node_id = self.groups.options.node_id;
        let network = GroupNetwork {
            network: self.groups.network.clone(),
            node_id,
            group: self.id,
        };
        let seed = self.groups.options.seed.unwrap_or_else(runtime::entropy);
        let applier = self.applier.watched_by(&self.groups.watchdog);
        let memory_lag = (self.log.durability() == Durability::Memory).then(|| MemoryLag {
            log: Arc::downgrade(&self.groups.log),
            group: self.id,
            max_bytes: self.groups.options.memory_lag_bytes,
        });
        let starting = start_raft(node_id, config, network.clone(), self.log, applier);
        let raft = runtime::with_seed(seed ^ (node_id << 32) ^ u64::from(self.id.0), starting).await;
        let raft = raft.map_err(|error| StartError::Raft {
            group: self.id.0,
            reason: error.to_string(),
        })?;
        let log = self.groups.log.clone();
        let state = self.groups.state.clone();
        let incoming = SnapshotReceiver::new(self.id, state, self.groups.flusher.clone());
        let group = Group::running(
            self.id,
            raft.clone(),
            network,
            is_standalone,
            incoming,
            log,
            self.shared.clone(),
        );
        tokio::spawn(crate::group::snapshot_loop(raft.clone(), self.shared, memory_lag));
        Ok((raft, Arc::new(group)))
    }
}

/// Returns a boxed future because an `async fn` is compiled in every crate that awaits it. This way openraft is compiled only
/// once, here.
fn start_raft(
    node_id: NodeId,
    config: Arc<Config>,
    network: GroupNetwork,
    log: GroupLog,
    applier: Applier,
) -> BoxFuture<'static, Result<Raft, RaftError<Types, ConfigError>>> {
    Box::pin(Raft::new(node_id, config, network, log, applier))
}

/// Shuts Raft down and returns the error if `started` is a failure.
async fn shut_down_on_error(id: GroupId, raft: &Raft, started: Result<(), String>) -> Result<(), StartError> {
    let Err(reason) = started else { return Ok(()) };
    // The start error is the one to report.
    let _ = raft.shutdown().await;
    Err(StartError::Raft { group: id.0, reason })
}

/// Fails if the applied state ends before the log begins. The log is purged only up to durable state, so such state is stale.
fn check_state_not_stale(id: GroupId, applier: &Applier, first: u64) -> Result<(), StartError> {
    let applied = applier.applied().next_index();
    if applied < first {
        return Err(StartError::StaleState {
            group: id.0,
            applied,
            first,
        });
    }
    Ok(())
}

fn raft_config(id: GroupId, is_standalone: bool, can_campaign: bool) -> Result<Arc<Config>, String> {
    let config = Config {
        cluster_name: format!("group-{}", id.0),
        // A sole voter sends no heartbeats. Its election timer stops by itself once it leads.
        enable_tick: !is_standalone,
        enable_heartbeat: !is_standalone,
        enable_elect: can_campaign,
        heartbeat_interval: HEARTBEAT_MS,
        heartbeat_min_interval: Some(HEARTBEAT_GAP_MS),
        election_timeout_min: ELECTION_TIMEOUT_MS.0,
        election_timeout_max: ELECTION_TIMEOUT_MS.1,
        enable_pre_vote: Some(true),
        enable_local_lease_read: Some(true),
        max_payload_entries: MAX_BATCH_ENTRIES,
        max_append_entries: Some(MAX_BATCH_ENTRIES),
        api_channel_size: Some(MAX_QUEUED_REQUESTS),
        snapshot_policy: SnapshotPolicy::Never,
        // Never purge automatically after a snapshot: lagging replicas may need the entries.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A restarted leader would otherwise campaign at once, without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        // A follower's log can shrink, when an in-memory replica restarts or a disk loses synced writes. The leader must then
        // resend the entries instead of panicking. Whether that follower may vote is decided on the follower.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}

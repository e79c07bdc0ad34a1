//! Opening and starting groups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstem_storage::{Batch, GroupId, Kept, LogStore, Pin, StateStore, StorageError};
use mainstem_transport::Transport;
use openraft::error::Fatal;
use openraft::{Config, LogIdOptionExt, SnapshotPolicy};

use crate::apply::{Applier, Parts};
use crate::begin::{begin, lead};
use crate::error::StartError;
use crate::flusher::Flusher;
use crate::group::Group;
use crate::inbound;
use crate::lag;
use crate::log_store::GroupLog;
use crate::machine::Machine;
use crate::network::Network;
use crate::peer::GroupNetwork;
use crate::recall::{self, Circle, End, Recall, Recalling};
use crate::rest;
use crate::retire;
use crate::runtime;
use crate::shared::Shared;
use crate::snapshot::{self, Incoming, Pace};
use crate::types::{NodeId, Raft, Types};

/// A leader shows that it is there at the first tick of its clock after this, in milliseconds: every other one.
const HEARTBEAT_MS: u64 = 110;
/// Not sooner than this after entries that showed it.
const HEARTBEAT_GAP_MS: u64 = 100;
/// A follower that hears nothing waits for the longer of them, and then for a time between them, before it asks for votes.
const ELECTION_MS: (u64, u64) = (500, 700);
/// Entries that openraft hands to the log, or sends to a follower, at once. Their bytes have a bound of their own.
const ENTRIES_AT_ONCE: u64 = 512;

/// How groups behave.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// This node's number. It stands in every group's membership: a node keeps it for as long as its data.
    pub node_id: u64,
    /// Changed rows are written back when there are about this many bytes of them.
    pub dirty_bytes: usize,
    /// The log is purged when this many bytes of it were applied since the last time. It is about what a restart
    /// applies again.
    pub snapshot_bytes: u64,
    /// All snapshots together that this node sends to others take no more than this many bytes a second; 0: no bound.
    pub snapshot_send_bytes_per_s: u64,
    /// Of all groups together, about this much of the log is kept at most for nothing but replicas that lag. Where it is
    /// more, those for which most is kept get a snapshot instead. What is live does not count: it is kept in any case.
    /// 0: no bound.
    pub max_lag_bytes: u64,
    /// A group in which nothing was written for this long keeps no time, until something is.
    pub rest_after: Duration,
    /// What follows from chance, such as who stands for election first, follows from this and `node_id`. `None`: nobody knows.
    pub seed: Option<u64>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            node_id: 1,
            dirty_bytes: 4 << 20,
            snapshot_bytes: 128 << 20,
            snapshot_send_bytes_per_s: 64 << 20,
            max_lag_bytes: 8 << 30,
            rest_after: Duration::from_secs(5),
            seed: None,
        }
    }
}

/// All groups of this process.
pub struct Groups {
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    flusher: Flusher,
    options: Options,
    /// `None`: this node is alone.
    pub(crate) network: Option<Arc<Network>>,
}

impl Groups {
    /// With a transport, groups may have replicas on other nodes: it is served with what these say, so this must come
    /// before it listens. Its node id must be that of the options.
    pub fn new(
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateStore>,
        options: Options,
        transport: Option<Arc<Transport>>,
    ) -> Result<Arc<Groups>, StorageError> {
        let flusher = Flusher::new(state.clone());
        let network = transport.map(|transport| {
            let network = Network::new(transport.clone(), Pace::new(options.snapshot_send_bytes_per_s));
            inbound::serve(&transport, &network);
            lag::watch(&network, &log, options);
            rest::watch(&network, options.rest_after);
            network
        });
        Ok(Arc::new(Groups {
            log,
            state,
            flusher,
            options,
            network,
        }))
    }

    /// Opens the group's log, and ends the installation of a snapshot that a crash interrupted. A memory group starts empty: rows that were left of it are removed. So a group's
    /// machine must be opened after this.
    pub fn open(self: &Arc<Groups>, id: GroupId, kept: Kept) -> Result<Opening, StartError> {
        self.log.open_group(id, kept)?;
        let mut pins = vec![self.log.pin(id)?];
        if !self.is_read_only() {
            retire::recover(&self.log, &self.state, id, kept)?;
            pins.extend(snapshot::recover(&self.log, &self.state, id, kept)?);
        }
        if kept == Kept::Memory && !self.is_read_only() {
            let mut batch = Batch::default();
            batch.delete_range(id.0.to_be_bytes(), (id.0 + 1).to_be_bytes());
            self.state.write(batch)?;
        }
        Ok(Opening {
            groups: self.clone(),
            id,
            kept,
            _pins: pins,
        })
    }

    /// [`open`](Groups::open) and [`Opening::start`] in one, for a machine that reads nothing when it is made.
    pub async fn start(
        self: &Arc<Groups>,
        id: GroupId,
        kept: Kept,
        machine: Arc<dyn Machine>,
    ) -> Result<Arc<Group>, StartError> {
        self.open(id, kept)?.start(machine).await
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self.log.is_full(), Some(StorageError::ReadOnly(_)))
    }
}

/// A group whose log is open, and which has no machine yet.
pub struct Opening {
    groups: Arc<Groups>,
    id: GroupId,
    kept: Kept,
    /// Until there is a machine, and with it somebody who says what is needed of the log, cleaning leaves it alone.
    _pins: Vec<Pin>,
}

impl Opening {
    /// Starts a group that has no other replicas: the first time with this node as its only voter. Returns when this node
    /// leads it, and all that was ever committed is applied.
    ///
    /// In a read-only store, the group applies what its log has and takes no proposals.
    #[crate::boxed]
    pub async fn start(self, machine: Arc<dyn Machine>) -> Result<Arc<Group>, StartError> {
        let prepared = self.prepare(machine)?;
        if prepared.is_read_only() {
            return prepared.replay().await;
        }
        let next = prepared.next;
        prepared.check_whole()?;
        let id = prepared.id;
        let config = config(id, true, true).map_err(|what| StartError::Raft { group: id.0, what })?;
        let (raft, group) = prepared.run(config, true).await?;
        let node_id = *raft.node_id();
        finish(id, &raft, lead(&raft, node_id, next).await).await?;
        Ok(group)
    }

    /// Starts a replica of a group. If its log is empty and the circle's founders name this node, they are the group's first
    /// voters: each of them must be started with the same. Else it waits for a leader that knows it. Returns when what this node
    /// knows to be committed is applied, whether there is a leader or not.
    ///
    /// In a read-only store it takes no part, and applies what its log has.
    ///
    /// A replica of a memory group that starts again takes part only when the members have told it what it forgot; if all of
    /// them have forgotten it, they begin anew.
    pub async fn join(
        self,
        machine: Arc<dyn Machine>,
        circle: impl Into<Circle>,
    ) -> Result<Arc<Group>, StartError> {
        let circle = circle.into();
        let kept = self.kept;
        let prepared = self.prepare(machine)?;
        if prepared.is_read_only() {
            return prepared.replay().await;
        }
        prepared.check_whole()?;
        let (id, committed) = (prepared.id, prepared.log.committed());
        let (network, log) = (prepared.groups.network.clone(), prepared.log.clone());
        let own = prepared.groups.options.node_id;
        // A memory group of this node alone has nobody to ask.
        let is_blank = kept == Kept::Memory
            && recall::has_begun(&*prepared.groups.state, id)?
            && circle.asked.iter().flatten().any(|member| *member != own);
        let founders = circle.founders.clone();
        let recall = Recall::new(is_blank, circle);
        let config = config(id, false, !is_blank).map_err(|what| StartError::Raft { group: id.0, what })?;
        let (raft, group) = prepared.run(config, false).await?;
        if let (Some(network), Some(member)) = (&network, group.as_member(&log, &recall)) {
            network.add(id, member);
        }
        let Some(network) = network.filter(|_| is_blank) else {
            finish(id, &raft, begin(&raft, founders).await).await?;
            group.applied(committed.next_index()).await;
            return Ok(group);
        };
        let recalling = Recalling {
            group: id,
            raft,
            log,
            network,
            recall,
        };
        tokio::spawn(async move {
            let end = recalling.run().await;
            let founders = recalling.recall.circle().founders;
            if end == End::Forgotten
                && let Err(error) = begin(&recalling.raft, founders).await
            {
                tracing::warn!(group = id.0, error, "failed to reinitialize group");
            }
        });
        group.applied(committed.next_index()).await;
        Ok(group)
    }

    fn prepare(self, machine: Arc<dyn Machine>) -> Result<Prepared, StartError> {
        let Opening { groups, id, kept, .. } = self;
        let shared = Arc::new(Shared::new(id));
        let log = GroupLog::open(groups.log.clone(), id, kept, shared.clone())?;
        let applier = Applier::new(Parts {
            group: id,
            kept,
            log: log.clone(),
            state: groups.state.clone(),
            machine,
            flusher: groups.flusher.clone(),
            options: groups.options,
            shared: shared.clone(),
        })?;
        let next = log.last()?.next_index();
        check_joined(id, &applier, groups.log.bounds(id).first)?;
        Ok(Prepared {
            groups,
            id,
            shared,
            log,
            applier,
            next,
        })
    }
}

/// A group that has read its log's notes and its rows.
struct Prepared {
    groups: Arc<Groups>,
    id: GroupId,
    shared: Arc<Shared>,
    log: GroupLog,
    applier: Applier,
    /// The index behind the log's last entry.
    next: u64,
}

impl Prepared {
    fn is_read_only(&self) -> bool {
        self.groups.is_read_only()
    }

    /// Rows and commits stand on entries that were durable. If the log does not have them, it lost its end.
    fn check_whole(&self) -> Result<(), StartError> {
        let needed = self.applier.applied().max(self.log.committed()).next_index();
        if needed > self.next {
            let last = self.next.saturating_sub(1);
            return Err(StartError::Behind {
                group: self.id.0,
                applied: needed - 1,
                last,
            });
        }
        Ok(())
    }

    /// Applies what can be read, up to the first entry that can not, for reading alone.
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
        let group = Group::read_only(self.id, self.groups.log.clone(), self.shared);
        Ok(Arc::new(group))
    }

    async fn run(self, config: Arc<Config>, is_alone: bool) -> Result<(Raft, Arc<Group>), StartError> {
        let node_id = self.groups.options.node_id;
        let network = GroupNetwork {
            network: self.groups.network.clone(),
            node_id,
            group: self.id,
        };
        let seed = self.groups.options.seed.unwrap_or_else(runtime::entropy);
        let starting = start_raft(node_id, config, network.clone(), self.log, self.applier);
        let raft = runtime::seeded(seed ^ (node_id << 32) ^ u64::from(self.id.0), starting).await;
        let raft = raft.map_err(|error| StartError::Raft {
            group: self.id.0,
            what: error.to_string(),
        })?;
        let (log, state) = (self.groups.log.clone(), self.groups.state.clone());
        let incoming = Incoming::new(self.id, state, self.groups.flusher.clone());
        let group = Group::running(
            self.id,
            raft.clone(),
            network,
            is_alone,
            incoming,
            log,
            self.shared,
        );
        Ok((raft, Arc::new(group)))
    }
}

/// An async function is compiled by whichever crate awaits it. This one is none, so that openraft is compiled here, once, and not
/// with every program that opens a group.
fn start_raft(
    node_id: NodeId,
    config: Arc<Config>,
    network: GroupNetwork,
    log: GroupLog,
    applier: Applier,
) -> BoxFuture<'static, Result<Raft, Fatal<Types>>> {
    Box::pin(Raft::new(node_id, config, network, log, applier))
}

/// Ends the group if it did not start.
async fn finish(id: GroupId, raft: &Raft, started: Result<(), String>) -> Result<(), StartError> {
    let Err(what) = started else { return Ok(()) };
    // It did not start; there is nothing to add to that.
    let _ = raft.shutdown().await;
    Err(StartError::Raft { group: id.0, what })
}

/// The log is purged only where durable rows have it. Rows that end before that are older ones.
fn check_joined(id: GroupId, applier: &Applier, first: u64) -> Result<(), StartError> {
    let applied = applier.applied().next_index();
    if applied < first {
        return Err(StartError::Old {
            group: id.0,
            applied,
            first,
        });
    }
    Ok(())
}

fn config(id: GroupId, is_alone: bool, elects: bool) -> Result<Arc<Config>, String> {
    let config = Config {
        cluster_name: format!("group-{}", id.0),
        // One voter needs no clock: it has nobody to hear from and nobody to hold off.
        enable_tick: !is_alone,
        enable_heartbeat: !is_alone,
        enable_elect: elects,
        heartbeat_interval: HEARTBEAT_MS,
        heartbeat_min_interval: Some(HEARTBEAT_GAP_MS),
        election_timeout_min: ELECTION_MS.0,
        election_timeout_max: ELECTION_MS.1,
        enable_pre_vote: Some(true),
        max_payload_entries: ENTRIES_AT_ONCE,
        max_append_entries: Some(ENTRIES_AT_ONCE),
        snapshot_policy: SnapshotPolicy::Never,
        // A snapshot alone purges nothing: what other replicas lack stays.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A leader that starts again may have lost the end of its log: in its old term it would put other entries where
        // the others have those, under the same ids.
        enable_leader_restore: Some(false),
        // A leader must not end itself because a follower forgot something, as a memory group does when its process ends,
        // and a disk that lied: it sends all again. Whether such a node may vote is not the leader's to say.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| error.to_string())
}

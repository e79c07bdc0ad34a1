//! The service: what fronts call, and what they are told.

mod before;
pub(crate) mod loss;
mod recover;
pub(crate) mod start;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_raft::{Group, GroupMetrics, Groups, ProposeError};
use mainstem_storage::{LogStore, StateStore};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::api::turns::Turns;
use crate::backup;
use crate::clock::Clock;
use crate::controller::Controller;
use crate::error::Error;
use crate::handle::{ConsumerRef, StreamRef};
use crate::meta::{Changed, MetaCommand, MetaMachine, MetaOutcome, Placed};
use crate::metadata::cluster::{LEADER_PATIENCE, Place};
use crate::metadata::level::Gate;
use crate::options::Options;
use crate::outlet::Outlet;
use crate::peers::calls::Handlers;
use crate::peers::{Answered, Peers, Question};
use crate::proposer::{Door, Leader, Way};
use crate::readers::Readers;
use crate::registry::Registry;
use crate::replicas::cleaner::Cleaner;
use crate::replicas::lane::Lane;
use crate::replicas::lanes::Lanes;
use crate::replicas::standalone::Standalone;
use crate::types::{AccountLimits, Ack, PullRequest, Said};

/// Until it is tried again what failed because the lead is being handed over.
pub(crate) const HANDED_OVER: Duration = Duration::from_millis(20);

/// How long a request waits for what its client published before it.
const SETTLING: Duration = Duration::from_secs(1);

/// Streams of a node: what they hold, and who consumes it.
pub struct Streams {
    pub(crate) options: Options,
    pub(crate) groups: Arc<Groups>,
    pub(crate) meta: Arc<MetaMachine>,
    pub(crate) meta_group: Arc<Group>,
    pub(crate) meta_way: Arc<Way>,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) standalone: Standalone,
    pub(crate) registry: Arc<Registry>,
    pub(crate) outlet: Arc<dyn Outlet>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) readers: Readers,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) state: Arc<dyn StateStore>,
    /// Where other nodes reach this one; empty: there are none.
    pub(crate) own_address: Box<str>,
    /// The node is part of a cluster.
    pub(crate) peers: Option<Arc<Peers>>,
    /// An operator has this node go on alone, since its start.
    recovers: bool,
    /// Told when a stream begins or ends to move.
    pub(crate) moves_changed: Notify,
    pub(crate) leads_changed: watch::Sender<()>,
    /// One change of a stream or consumer at a time, by name.
    pub(crate) turns: Turns,
    /// The streams that ask for compression.
    pub(crate) compressed: Mutex<foldhash::HashSet<crate::command::StreamId>>,
    /// One at a time takes over what changed about names.
    pub(crate) following: Mutex<()>,
    pub(crate) gate: Gate,
    pub(crate) handlers: Handlers,
    pub(crate) controller: Controller,
    pub(crate) backups: backup::Backups,
    /// The one that opens and gives up groups, which ends by itself when the node is stopping.
    pub(crate) follower: Mutex<Option<JoinHandle<()>>>,
    pub(crate) stopping: watch::Sender<bool>,
    cleaner: Mutex<Option<Cleaner>>,
}

impl Streams {
    pub fn backups(&self) -> &backup::Backups {
        &self.backups
    }

    pub fn controller(&self) -> &Controller {
        &self.controller
    }

    /// The stream of that name.
    pub fn find(&self, account: &str, stream: &str) -> Result<StreamRef, Error> {
        self.registry.find(account, stream).ok_or(Error::StreamNotFound)
    }

    /// Messages of the stream may be got directly.
    pub fn allows_direct(&self, account: &str, stream: &str) -> bool {
        self.registry
            .find(account, stream)
            .is_some_and(|stream| stream.allows_direct())
    }

    /// Returns when what came in here for a stream before has its outcome, or after [`SETTLING`]: who publishes without waiting
    /// for answers, and then asks what there is, counts on it.
    #[crate::boxed]
    pub async fn settle(&self, account: &str, stream: &str) {
        let Some(stream) = self.registry.find(account, stream) else {
            return;
        };
        let settled = async {
            // What went to a node that does not lead any more waits for the next one.
            while !matches!(stream.enter(Door::mark).await, Ok(Ok(_))) && self.peers.is_some() {
                tokio::time::sleep(HANDED_OVER).await;
            }
        };
        let _ = tokio::time::timeout(SETTLING, settled).await;
    }

    /// So much waits to be looked at that clients who pull and acknowledge are to be held back.
    pub fn is_full(&self) -> bool {
        self.lanes.any(|lane| lane.desk.is_full())
    }

    /// The disk of this node has no room for more messages.
    pub fn is_disk_full(&self) -> bool {
        self.meta_group.is_full().is_some()
    }

    /// Some push consumer waits for a subscription.
    pub fn awaits_subscribers(&self) -> bool {
        !self.registry.awaited().is_empty()
    }

    /// A client subscribed: push consumers that wait for that begin at once.
    pub fn subscribed(&self, account: &str, filter: &[u8]) {
        self.registry.awaited().subscribed(account, filter);
    }

    /// Asks for messages of a consumer. Whether there is such a consumer shows in what its reply subject gets.
    pub fn pull(
        &self,
        account: &str,
        stream: &str,
        consumer: &str,
        request: PullRequest,
    ) -> Result<(), Error> {
        let stream = self.find(account, stream)?;
        stream.desk().pull(&stream, consumer, request);
        Ok(())
    }

    /// Says what became of a message that was delivered.
    pub fn ack(&self, account: &str, stream: &str, consumer: &str, ack: Ack) -> Result<(), Error> {
        let stream = self.find(account, stream)?;
        let desk = stream.desk();
        if desk.is_closed() {
            return Err(Error::NotAvailable);
        }
        desk.ack(stream.id(), consumer, ack);
        Ok(())
    }

    /// Says something to a consumer, whichever node leads its stream's group. While none does, it waits, or is lost.
    pub fn say(&self, stream: &StreamRef, consumer: &str, said: Said) {
        match (self.place_of(stream), said) {
            (Place::There(_), said) => {
                let consumer = ConsumerRef::new(stream.clone(), consumer.into());
                self.outlet.pass_on(&consumer, said);
            }
            (_, Said::Pull(request)) => stream.desk().pull(stream, consumer, request),
            (_, Said::Ack(ack)) => stream.desk().ack(stream.id(), consumer, ack),
        }
    }

    /// Answers a flow control request. Under that ack policy, it acknowledges all messages up to `stored_seq`.
    pub fn flow_control(&self, account: &str, stream: &str, consumer: &str, id: u64, stored_seq: u64) {
        if let Some(stream) = self.registry.find(account, stream) {
            stream.desk().flow_control(stream.id(), consumer, id, stored_seq);
        }
    }

    /// Accounts have these limits from now on, and those that are not named the default ones.
    pub fn set_account_limits(&self, default: AccountLimits, limits: &[(Box<str>, AccountLimits)]) {
        self.registry.set_limits(default, limits);
    }

    /// Whether the account may create streams and store messages. Takes a lock: do not call it per message.
    pub fn is_enabled(&self, account: &str) -> bool {
        self.registry.usage(account).is_enabled()
    }

    /// Puts other bounds of what the streams of all accounts may hold in force; -1: no limit. What is stored stays.
    pub fn set_limits(&self, max_memory_bytes: i64, max_store_bytes: i64) {
        self.registry.set_node_limits(max_memory_bytes, max_store_bytes);
    }

    /// How far each group is, with its number.
    pub fn group_metrics(&self) -> Vec<(u32, GroupMetrics)> {
        let groups = self.groups_here();
        groups
            .iter()
            .map(|group| (group.id().0, group.metrics()))
            .collect()
    }

    /// Tells clients who wait for messages that the node stops. Returns when they have been told, as far as the outlet
    /// goes; to be called while clients are still connected.
    pub async fn end_requests(&self) {
        for lane in self.lanes.all() {
            let (tell, told) = oneshot::channel();
            lane.desk.run(move |engine| {
                engine.end_all_requests();
                // Nobody may wait for it any more.
                let _ = tell.send(());
            });
            // An engine that is gone has told already.
            let _ = told.await;
        }
    }

    /// Ends the service: what was taken in is stored and answered, where each consumer is gets noted exactly, and the
    /// state is made durable.
    #[crate::boxed]
    pub async fn shutdown(&self) {
        self.controller.hand_all_over().await;
        self.stopping.send_replace(true);
        self.controller.stop().await;
        let follower = self.follower.lock().take();
        if let Some(follower) = follower {
            let _ = follower.await;
        }
        drop(self.standalone.creating.lock().await);
        self.lanes.close().await;
        self.readers.close().await;
        let cleaner = self.cleaner.lock().take();
        if let Some(cleaner) = cleaner {
            cleaner.stop().await;
        }
        for lane in self.lanes.all() {
            lane.group.shutdown().await;
        }
        self.meta_group.shutdown().await;
        if let Err(error) = self.state.flush() {
            tracing::warn!(%error, "failed to save state: the log will be replayed on restart");
        }
    }

    /// The stream of that number, as far as this node has heard.
    pub fn by_id(&self, id: crate::command::StreamId) -> Option<StreamRef> {
        self.registry.by_id(id)
    }

    /// The streams of all accounts whose configurations are wanted.
    pub fn select(&self, is_wanted: impl Fn(&crate::config::StreamConfig) -> bool) -> Vec<StreamRef> {
        let wanted = |placed: &Arc<Placed>| is_wanted(&placed.config).then_some(placed.id);
        let ids: Vec<_> = self.meta.with(|names| names.all().filter_map(wanted).collect());
        ids.into_iter().filter_map(|id| self.by_id(id)).collect()
    }

    /// Returns when the node stops.
    pub(crate) async fn stops(&self) {
        // It lives as long as this.
        let _ = self.stopping.subscribe().wait_for(|stops| *stops).await;
    }

    /// The groups of which this node has replicas.
    pub(crate) fn groups_here(&self) -> Vec<Arc<Group>> {
        let data = self.lanes.all();
        std::iter::once(&self.meta_group)
            .chain(data.iter().map(|lane| &lane.group))
            .cloned()
            .collect()
    }

    pub(crate) fn lane_of(&self, placed: &Placed) -> Option<Arc<Lane>> {
        self.lanes.get(placed.group)
    }

    /// The stream's place, and its lane, if this node has a replica.
    pub(crate) fn locate(&self, account: &str, stream: &str) -> Result<(Arc<Placed>, Arc<Lane>), Error> {
        let placed = self
            .meta
            .with(|names| names.find(account, stream))
            .ok_or(Error::StreamNotFound)?;
        let lane = self.lane_of(&placed).ok_or(match self.peers {
            Some(_) => Error::NotAvailable,
            None => Error::StreamNotFound,
        })?;
        Ok((placed, lane))
    }

    /// Changes a stream's name or what stands with it.
    #[crate::boxed]
    pub(crate) async fn change_stream(&self, command: &MetaCommand) -> Result<Arc<Placed>, Error> {
        match self.change_names(command).await? {
            Changed::Stream(placed) => Ok(placed),
            Changed::Members => Err(Error::OutcomeUnknown),
        }
    }

    /// Has the node that leads the group of names take a command.
    #[crate::boxed]
    pub(crate) async fn change_names(&self, command: &MetaCommand) -> MetaOutcome {
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            if self.meta_way.leader() == Leader::Nobody {
                // Who asks is told if it takes too long.
                let _ = tokio::time::timeout_at(until, self.meta_way.wait_for_leader()).await;
            }
            let answered = match (self.meta_way.leader(), &self.peers) {
                (Leader::There(node), Some(peers)) => {
                    peers.ask(node, &Question::Names(command.encode())).await
                }
                _ => self.propose_names(command.encode()).await,
            };
            match answered {
                Answered::Done(changed) => return Ok(changed),
                Answered::Refused(error) => return Err(error),
                // The lead is being handed over: the command had no effect.
                Answered::NotLeader if self.peers.is_some() && Instant::now() < until => {
                    tokio::time::sleep(HANDED_OVER).await;
                }
                Answered::NotLeader => return Err(Error::NotAvailable),
                Answered::Unknown => return Err(Error::OutcomeUnknown),
            }
        }
    }

    /// Proposes to the group of names, which this node leads. The command is handed over when this is called.
    pub(crate) fn propose_names(
        &self,
        command: Bytes,
    ) -> impl Future<Output = Answered<Changed>> + Send + use<> {
        let proposal = self.meta_group.propose(command);
        async move {
            match proposal.await {
                Ok(reply) => match reply.downcast::<MetaOutcome>() {
                    Ok(outcome) => outcome.map_or_else(Answered::Refused, Answered::Done),
                    Err(_) => Answered::Unknown,
                },
                Err(ProposeError::NotLeader) => Answered::NotLeader,
                Err(error) => crate::proposer::refusal(&error).map_or(Answered::Unknown, Answered::Refused),
            }
        }
    }
}

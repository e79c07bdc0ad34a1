//! The stream service: the API that frontends call.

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

/// Delay before retrying a request that failed during a leadership transfer.
pub(crate) const HANDED_OVER: Duration = Duration::from_millis(20);

/// Maximum time that a request waits for its client's earlier publishes.
const SETTLING: Duration = Duration::from_secs(1);

/// A node's stream service, which manages its streams and consumers.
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
    /// The address at which peers reach this node; empty if it is standalone.
    pub(crate) own_address: Box<str>,
    /// `None` on a standalone node.
    pub(crate) peers: Option<Arc<Peers>>,
    /// The operator started this node in forced single-node recovery.
    recovers: bool,
    /// Notified when a stream move starts or ends.
    pub(crate) moves_changed: Notify,
    pub(crate) leads_changed: watch::Sender<()>,
    /// Serializes changes to a stream and its consumers, by stream name.
    pub(crate) turns: Turns,
    /// Streams that have compression enabled.
    pub(crate) compressed: Mutex<foldhash::HashSet<crate::command::StreamId>>,
    /// Serializes the application of metadata changes to the registry.
    pub(crate) following: Mutex<()>,
    pub(crate) gate: Gate,
    pub(crate) handlers: Handlers,
    pub(crate) controller: Controller,
    pub(crate) backups: backup::Backups,
    /// The task that opens and retires replicas. It exits by itself when `stopping` is set.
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

    /// Waits until the commands already submitted here for a stream have completed, for at most [`PUBLISH_BARRIER_TIMEOUT`].
    /// This lets a request see its client's earlier asynchronous publishes.
    #[crate::boxed]
    pub async fn settle(&self, account: &str, stream: &str) {
        let Some(stream) = self.registry.find(account, stream) else {
            return;
        };
        let settled = async {
            // The barrier fails while publishes rejected by a former leader wait for the next one.
            while !matches!(stream.enter(Door::mark).await, Ok(Ok(_))) && self.peers.is_some() {
                tokio::time::sleep(HANDED_OVER).await;
            }
        };
        let _ = tokio::time::timeout(SETTLING, settled).await;
    }

    /// Whether a consumer engine's inbox is so full that clients that pull or acknowledge should get backpressure.
    pub fn is_full(&self) -> bool {
        self.lanes.any(|lane| lane.desk.is_full())
    }

    pub fn is_disk_full(&self) -> bool {
        self.meta_group.is_full().is_some()
    }

    /// Whether any push consumer waits for a subscriber.
    pub fn awaits_subscribers(&self) -> bool {
        !self.registry.awaited().is_empty()
    }

    /// Reports a new subscription, so that push consumers waiting for it start at once.
    pub fn subscribed(&self, account: &str, filter: &[u8]) {
        self.registry.awaited().subscribed(account, filter);
    }

    /// Submits a pull request. If the consumer does not exist, that is reported to the request's reply subject.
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

    /// Submits an acknowledgement of a delivered message.
    pub fn ack(&self, account: &str, stream: &str, consumer: &str, ack: Ack) -> Result<(), Error> {
        let stream = self.find(account, stream)?;
        let desk = stream.desk();
        if desk.is_closed() {
            return Err(Error::NotAvailable);
        }
        desk.ack(stream.id(), consumer, ack);
        Ok(())
    }

    /// Sends a pull request or acknowledgement to a consumer, on whichever node leads its group. Without a leader, it is queued
    /// or lost.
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

    /// Replaces the account limits. Accounts that are not listed get `default`.
    pub fn set_account_limits(&self, default: AccountLimits, limits: &[(Box<str>, AccountLimits)]) {
        self.registry.set_limits(default, limits);
    }

    /// Whether the account may create streams and store messages. Takes a lock: do not call it per message.
    pub fn is_enabled(&self, account: &str) -> bool {
        self.registry.usage(account).is_enabled()
    }

    /// Replaces the limits on the streams of all accounts together; -1 means unlimited. Stored messages are kept.
    pub fn set_limits(&self, max_memory_bytes: i64, max_store_bytes: i64) {
        self.registry.set_node_limits(max_memory_bytes, max_store_bytes);
    }

    /// Returns the number and Raft metrics of each local group.
    pub fn group_metrics(&self) -> Vec<(u32, GroupMetrics)> {
        let groups = self.groups_here();
        groups
            .iter()
            .map(|group| (group.id().0, group.metrics()))
            .collect()
    }

    /// Ends all waiting pull requests because the node is shutting down. Returns once the frontends have the status messages, so
    /// call it while clients are still connected.
    pub async fn end_requests(&self) {
        for lane in self.lanes.all() {
            let (tell, told) = oneshot::channel();
            lane.desk.run(move |engine| {
                engine.end_all_requests();
                // The caller may have stopped waiting.
                let _ = tell.send(());
            });
            // An engine that has exited has already ended its requests.
            let _ = told.await;
        }
    }

    /// Shuts the service down: completes accepted commands, stores each consumer's exact position, and flushes the state to
    /// disk.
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

    /// Looks up a stream by ID in this node's registry.
    pub fn by_id(&self, id: crate::command::StreamId) -> Option<StreamRef> {
        self.registry.by_id(id)
    }

    /// Returns the streams of all accounts whose configuration satisfies `is_wanted`.
    pub fn select(&self, is_wanted: impl Fn(&crate::config::StreamConfig) -> bool) -> Vec<StreamRef> {
        let wanted = |placed: &Arc<Placed>| is_wanted(&placed.config).then_some(placed.id);
        let ids: Vec<_> = self.meta.with(|names| names.all().filter_map(wanted).collect());
        ids.into_iter().filter_map(|id| self.by_id(id)).collect()
    }

    pub(crate) async fn stops(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.stopping.subscribe().wait_for(|stops| *stops).await;
    }

    /// Returns the groups that have a replica on this node, including the metadata group.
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

    /// Returns a stream's metadata record and this node's replica of its group. Fails if there is no local replica.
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

    /// Applies a command to a stream's metadata record, and returns the record.
    #[crate::boxed]
    pub(crate) async fn change_stream(&self, command: &MetaCommand) -> Result<Arc<Placed>, Error> {
        match self.change_names(command).await? {
            Changed::Stream(placed) => Ok(placed),
            Changed::Members => Err(Error::OutcomeUnknown),
        }
    }

    /// Proposes a command through the leader of the metadata group.
    #[crate::boxed]
    pub(crate) async fn change_names(&self, command: &MetaCommand) -> MetaOutcome {
        let until = Instant::now() + LEADER_PATIENCE;
        loop {
            if self.meta_way.leader() == Leader::Nobody {
                // A timeout surfaces as a refused proposal below.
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
                // Leadership is being transferred, and the command had no effect.
                Answered::NotLeader if self.peers.is_some() && Instant::now() < until => {
                    tokio::time::sleep(HANDED_OVER).await;
                }
                Answered::NotLeader => return Err(Error::NotAvailable),
                Answered::Unknown => return Err(Error::OutcomeUnknown),
            }
        }
    }

    /// Proposes to the local replica of the metadata group. The command is submitted by this call, not when the future is
    /// polled.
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

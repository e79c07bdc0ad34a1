//! Reconciles data groups with the metadata after a crash or leader change, and registers streams with the frontends.

use std::collections::HashMap;
use std::sync::Arc;

use crate::Streams;
use crate::command::{Command, Outcome, Step, StreamId};
use crate::config::Storage;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::StreamState;
use crate::meta::{MetaCommand, Placed};
use crate::peers::{Answered, Question};
use crate::replicas::lane::Lane;

impl Streams {
    /// Reconciles a standalone node at startup: creates or updates the data of every recorded stream, and removes orphaned
    /// streams and memory-only consumers. A read-only store is left unchanged.
    pub(crate) async fn reconcile(&self) {
        let all: Vec<Arc<Placed>> = self.meta.with(|names| names.all().cloned().collect());
        for placed in &all {
            let Some(lane) = self.lane_of(placed) else {
                continue;
            };
            self.put_right(&lane, placed).await;
        }
        for lane in self.lanes.all() {
            let held = streams_of(&lane);
            self.remove_nameless(&lane, held).await;
            forget_memory_consumers(&lane).await;
        }
    }

    /// Reconciles one group that this node leads in a cluster.
    pub(crate) async fn reconcile_lane(&self, lane: &Lane) -> Result<(), Error> {
        // List the data first: a record precedes its data, so a listed stream with no record after the barrier was deleted.
        let held = streams_of(lane);
        self.barrier().await?;
        let of_lane = |placed: &&Arc<Placed>| placed.group == lane.number();
        let all: Vec<Arc<Placed>> = self
            .meta
            .with(|names| names.all().filter(of_lane).cloned().collect());
        for placed in &all {
            self.put_right(lane, placed).await;
        }
        self.remove_nameless(lane, held).await;
        Ok(())
    }

    /// Reconciles one stream. Takes its lock to exclude local changes, and then rereads its metadata record.
    async fn put_right(&self, lane: &Lane, placed: &Arc<Placed>) {
        let _turn = self.turns.of(&placed.account, &placed.config.name).await;
        let Some(placed) = self.meta.with(|names| names.get(placed.id)) else {
            return;
        };
        let reconciled = async {
            self.reconcile_one(lane, &placed).await?;
            match self.meta.with(|names| names.get(placed.id)) {
                Some(now) if now.group == lane.number() && now.moves.to.is_none() => self.grow(&now).await,
                _ => Ok(()),
            }
        };
        if let Err(error) = reconciled.await {
            tracing::warn!(stream = %placed.config.name, account = %placed.account, %error, "failed to reconcile stream");
        }
    }

    async fn reconcile_one(&self, lane: &Lane, placed: &Arc<Placed>) -> Result<(), Error> {
        let held = lane
            .machine
            .with(|view| view.stream(placed.id).map(|stream| Arc::clone(&stream.config)));
        match held {
            Some(config) if config == placed.config => Ok(()),
            Some(_) => {
                // The data may be ahead of the local metadata, and applying stale limits could remove messages that should stay.
                self.barrier().await?;
                match self.meta.with(|names| names.get(placed.id)) {
                    Some(now) => self.apply_newest_config(now).await,
                    None => Ok(()),
                }
            }
            // Memory streams do not survive a restart.
            None if placed.config.storage == Storage::Memory && self.peers.is_none() => self
                .change_names(&MetaCommand::Delete { id: placed.id })
                .await
                .map(drop),
            None => self.create_missing(placed).await,
        }
    }

    async fn remove_nameless(&self, lane: &Lane, held: Vec<StreamId>) {
        self.backups.discard_abandoned_restores(lane.number()).await;
        // A restore can reuse an ID, but not with the same move number.
        let numbers: HashMap<_, _> = lane.machine.with(|view| {
            let held = held.iter().filter_map(|id| view.stream(*id));
            held.map(|stream| (stream.id, stream.move_number())).collect()
        });
        let nameless = || -> Vec<_> {
            self.meta.with(|names| {
                let ids = numbers.keys().copied();
                ids.filter(|id| names.get(*id).is_none() && names.get_staged(*id).is_none())
                    .collect()
            })
        };
        self.remove_strays(lane, &held).await;
        if nameless().is_empty() || self.barrier().await.is_err() {
            return;
        }
        for stream in self.agreed_nameless(nameless()).await {
            let forget = Command::Moving {
                stream,
                number: numbers[&stream],
                step: Step::Forget,
            };
            if let Err(error) = lane.door.call(&forget).await {
                tracing::warn!(stream = stream.0, %error, "failed to remove orphaned stream");
            }
        }
    }

    /// Removes active copies of streams that the metadata assigns to another group. A node with stale metadata can recreate a
    /// stream after it has moved away.
    async fn remove_strays(&self, lane: &Lane, held: &[StreamId]) {
        let is_elsewhere = |id: StreamId| {
            let placed = self.meta.with(|names| names.get(id));
            placed.is_some_and(|placed| placed.group != lane.number())
        };
        let mut strays: Vec<(StreamId, u64)> = lane.machine.with(|view| {
            let here = held.iter().filter_map(|id| view.stream(*id));
            let here = here.filter(|stream| stream.is_here());
            here.map(|stream| (stream.id, stream.came_by)).collect()
        });
        strays.retain(|(id, _)| is_elsewhere(*id));
        // A stream that moved here can arrive before the local metadata reflects the move.
        if strays.is_empty() || self.barrier().await.is_err() {
            return;
        }
        strays.retain(|(id, _)| is_elsewhere(*id));
        for (stream, number) in strays {
            let step = Step::Forget;
            let command = Command::Moving { stream, number, step };
            if let Err(error) = lane.door.call(&command).await {
                tracing::warn!(stream = stream.0, %error, "failed to remove a stream assigned to another group");
            }
        }
    }

    /// Returns `orphans` if a majority of nodes has no record of them, and otherwise nothing. Damaged metadata on one node must
    /// not cause data to be deleted.
    async fn agreed_nameless(&self, nameless: Vec<StreamId>) -> Vec<StreamId> {
        let Some(peers) = self.peers.as_ref().filter(|_| !nameless.is_empty()) else {
            return nameless;
        };
        let nodes: Vec<u64> = self.nodes().into_keys().collect();
        let others = nodes.iter().copied().filter(|id| *id != peers.node_id());
        let asked = others.map(|id| peers.ask::<Vec<StreamId>>(id, &Question::Named(nameless.clone())));
        let answers = futures_util::future::join_all(asked).await;
        let mut agreed = 1;
        for answered in answers {
            match answered {
                Answered::Done(named) if named.is_empty() => agreed += 1,
                Answered::Done(named) => {
                    let streams = named.len();
                    tracing::error!(
                        streams,
                        "a peer has stream metadata that this node lacks: keeping those streams"
                    );
                    return Vec::new();
                }
                _ => {}
            }
        }
        match agreed * 2 > nodes.len() {
            true => nameless,
            false => Vec::new(),
        }
    }

    /// Returns those of the streams that have a metadata record, after a read barrier and once the frontends have caught up with
    /// them.
    pub(crate) async fn named(&self, ids: &[StreamId]) -> Answered<Vec<StreamId>> {
        if let Err(error) = self.barrier().await {
            return Answered::Refused(error);
        }
        let named: Vec<Arc<Placed>> = self
            .meta
            .with(|names| ids.iter().filter_map(|id| names.get(*id)).collect());
        for placed in &named {
            // The stream's group may be new too.
            if self.registry.by_id(placed.id).is_none() {
                self.await_group(placed.group).await;
                self.follow_now(placed.id);
            }
            if let Some(stream) = self.registry.by_id(placed.id)
                && let Err(error) = self
                    .outlet
                    .catch_up(&stream)
                    .await
                    .and(self.check_registered(&placed.account))
            {
                return Answered::Refused(error);
            }
        }
        Answered::Done(named.iter().map(|placed| placed.id).collect())
    }

    /// Creates the stream in its data group.
    pub(crate) async fn create_data(&self, placed: &Placed) -> Result<(), Error> {
        self.await_group(placed.group).await;
        let entrance = self.lanes.entrance(placed.group).ok_or(Error::NotAvailable)?;
        let command = Command::CreateStream {
            stream: placed.id,
            account: Box::from(&*placed.account),
            config: (*placed.config).clone(),
        };
        done(entrance.door.call(&command).await?)
    }

    /// Creates an already recorded stream in its data group, unless it exists there. If this node leads the group, the command
    /// is tied to the current term. In a later one the stream might have been created and moved away, and a second copy would
    /// accept messages.
    pub(crate) async fn create_missing(&self, placed: &Placed) -> Result<(), Error> {
        let lane = self.lanes.get(placed.group);
        let holds = |lane: &Arc<Lane>| lane.machine.with(|view| view.stream(placed.id).is_some());
        if lane.as_ref().is_some_and(holds) {
            return Ok(());
        }
        let leading = lane.filter(|lane| lane.leads());
        let leading = leading.map(|lane| (lane.way.term(), lane));
        self.barrier().await?;
        let now = self.meta.with(|names| names.get(placed.id));
        let now = now.ok_or(Error::StreamNotFound)?;
        if now.group != placed.group {
            return Ok(());
        }
        let Some((term, lane)) = leading else {
            return self.create_data(&now).await;
        };
        let command = Command::CreateStream {
            stream: now.id,
            account: Box::from(&*now.account),
            config: (*now.config).clone(),
        };
        let created = lane.door.submit_in_term(&command, term).await;
        let outcomes = created.map_err(|_| Error::OutcomeUnknown)??;
        let outcome = outcomes.into_iter().next();
        outcome.map_or(Err(Error::OutcomeUnknown), done)
    }

    /// Applies the recorded configuration to the stream's data, in whichever group holds it by then.
    pub(crate) async fn apply_config(&self, placed: &Placed) -> Result<(), Error> {
        let command = Command::UpdateStream {
            stream: placed.id,
            config: (*placed.config).clone(),
        };
        loop {
            match self.command(placed.id, &command).await? {
                Outcome::Partly { .. } => {}
                outcome => return done(outcome),
            }
        }
    }

    pub(crate) fn register_all(&self) {
        let all: Vec<Arc<Placed>> = self.meta.with(|names| names.all().cloned().collect());
        for placed in all {
            self.register(&placed);
        }
    }

    /// Adds a stream to the registry, announces it to the frontends, and starts its consumers.
    pub(crate) fn register(&self, placed: &Placed) -> Option<StreamRef> {
        self.registry
            .by_id(placed.id)
            .or_else(|| self.register_idle(placed).inspect(start_consumers))
    }

    /// Registers a new stream without starting its consumers.
    pub(super) fn register_idle(&self, placed: &Placed) -> Option<StreamRef> {
        self.backups.note_served(&placed.config);
        let Some(entrance) = self.lanes.entrance(placed.group) else {
            self.registry
                .deferred()
                .extend(self.is_clustered().then_some(placed.id));
            return None;
        };
        if self.peers.is_none() && !self.has_data(placed) {
            return None;
        }
        let stream = StreamRef::new(
            placed,
            self.registry.account(&placed.account),
            (self.registry.node(), self.registry.gate()),
            Arc::clone(&entrance.door),
            entrance.desk.clone(),
        );
        self.registry.insert(&stream);
        self.announce_config(&stream, Some(&placed.config));
        self.registry.deferred().remove(&placed.id);
        Some(stream)
    }
}

impl Streams {
    /// Whether a local replica has the stream's data.
    fn has_data(&self, placed: &Placed) -> bool {
        let lane = self.lane_of(placed);
        lane.is_some_and(|lane| lane.machine.with(|view| view.stream(placed.id).is_some()))
    }
}

/// Starts the consumers that the engine skipped if this node led the group before the stream was registered.
pub(super) fn start_consumers(stream: &StreamRef) {
    let id = stream.id();
    stream.desk().run(move |engine| engine.stream_came(id));
}

fn streams_of(lane: &Lane) -> Vec<StreamId> {
    lane.machine
        .with(|view| view.streams().map(|stream| stream.id).collect())
}

async fn forget_memory_consumers(lane: &Lane) {
    let in_memory: Vec<_> = lane.machine.with(|view| {
        let of_stream = |stream: &StreamState| {
            let consumers = stream.consumers().filter(|consumer| consumer.config.mem_storage);
            consumers
                .map(|consumer| (stream.id, consumer.id))
                .collect::<Vec<_>>()
        };
        view.streams().flat_map(of_stream).collect()
    });
    for (stream, consumer) in in_memory {
        if let Err(error) = lane
            .door
            .call(&Command::DeleteConsumer { stream, consumer })
            .await
        {
            tracing::warn!(stream = stream.0, consumer = consumer.0, %error, "failed to remove memory consumer");
        }
    }
}

pub(crate) fn done(outcome: Outcome) -> Result<(), Error> {
    match outcome {
        Outcome::Refused(error) => Err(error),
        _ => Ok(()),
    }
}

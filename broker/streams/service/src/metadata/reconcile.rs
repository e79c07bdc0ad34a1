//! Reconciles data groups with the metadata after a crash or leader change, and registers streams with the frontends.

use std::collections::HashMap;
use std::sync::Arc;

use crate::Streams;
use crate::command::{Command, MoveStep, Outcome, StreamId};
use crate::config::Storage;
use crate::error::Error;
use crate::handle::StreamRef;
use crate::machine::StreamState;
use crate::meta::{MetaCommand, StreamRecord};
use crate::peers::{PeerRequest, PeerResponse};
use crate::replica_manager::replica::Replica;

impl Streams {
    /// Reconciles a standalone node at startup: creates or updates the data of every recorded stream, and removes orphaned
    /// streams and memory-only consumers. A read-only store is left unchanged.
    pub(crate) async fn reconcile(&self) {
        let all: Vec<Arc<StreamRecord>> = self.meta.with(|catalog| catalog.all().cloned().collect());
        for record in &all {
            let Some(replica) = self.replica_for(record) else {
                continue;
            };
            self.reconcile_stream(&replica, record).await;
        }
        for replica in self.replicas.all() {
            let stored = streams_of(&replica);
            self.remove_orphans(&replica, stored).await;
            delete_memory_consumers(&replica).await;
        }
    }

    /// Reconciles one group that this node leads in a cluster.
    pub(crate) async fn reconcile_group(&self, replica: &Replica) -> Result<(), Error> {
        // List the data first: a record precedes its data, so a listed stream with no record after the barrier was deleted.
        let stored = streams_of(replica);
        self.cluster().barrier().await?;
        let is_in_group = |record: &&Arc<StreamRecord>| record.group == replica.number();
        let all: Vec<Arc<StreamRecord>> = self
            .meta
            .with(|catalog| catalog.all().filter(is_in_group).cloned().collect());
        for record in &all {
            self.reconcile_stream(replica, record).await;
        }
        self.remove_orphans(replica, stored).await;
        Ok(())
    }

    /// Reconciles one stream. Takes its lock to exclude local changes, and then rereads its metadata record.
    async fn reconcile_stream(&self, replica: &Replica, record: &Arc<StreamRecord>) {
        let _guard = self.stream_locks.lock(&record.account, &record.config.name).await;
        let Some(record) = self.meta.with(|catalog| catalog.get(record.id)) else {
            return;
        };
        let reconciled = async {
            self.reconcile_data(replica, &record).await?;
            match self.meta.with(|catalog| catalog.get(record.id)) {
                Some(latest) if latest.group == replica.number() && latest.moves.target_group.is_none() => {
                    self.cluster().grow_replicas(&latest).await
                }
                _ => Ok(()),
            }
        };
        if let Err(error) = reconciled.await {
            tracing::warn!(stream = %record.config.name, account = %record.account, %error, "failed to reconcile stream");
        }
    }

    async fn reconcile_data(&self, replica: &Replica, record: &Arc<StreamRecord>) -> Result<(), Error> {
        let stored = replica
            .machine
            .with(|view| view.stream(record.id).map(|stream| Arc::clone(&stream.config)));
        match stored {
            Some(config) if config == record.config => Ok(()),
            Some(_) => {
                // The data may be ahead of the local metadata, and applying stale limits could remove messages that should stay.
                self.cluster().barrier().await?;
                match self.meta.with(|catalog| catalog.get(record.id)) {
                    Some(latest) => self.apply_newest_config(latest).await,
                    None => Ok(()),
                }
            }
            // Memory streams do not survive a restart.
            None if record.config.storage == Storage::Memory && self.peers.is_none() => self
                .change_metadata(&MetaCommand::Delete { id: record.id })
                .await
                .map(drop),
            None => self.create_missing(record).await,
        }
    }

    async fn remove_orphans(&self, replica: &Replica, stored: Vec<StreamId>) {
        self.backups.discard_abandoned_restores(replica.number()).await;
        // Remember each stream's move ID: a restore can reuse the stream ID, but not with the same move ID.
        let numbers: HashMap<_, _> = replica.machine.with(|view| {
            let stored = stored.iter().filter_map(|id| view.stream(*id));
            stored
                .map(|stream| (stream.id, stream.current_move_id()))
                .collect()
        });
        let orphans = || -> Vec<_> {
            self.meta.with(|catalog| {
                let ids = numbers.keys().copied();
                ids.filter(|id| catalog.get(*id).is_none() && catalog.get_staged(*id).is_none())
                    .collect()
            })
        };
        self.remove_misplaced_streams(replica, &stored).await;
        if orphans().is_empty() || self.cluster().barrier().await.is_err() {
            return;
        }
        for stream in self.confirm_orphans(orphans()).await {
            let forget = Command::Moving {
                stream,
                number: numbers[&stream],
                step: MoveStep::Forget,
            };
            if let Err(error) = replica.proposals.call(&forget).await {
                tracing::warn!(stream = stream.0, %error, "failed to remove orphaned stream");
            }
        }
    }

    /// Removes active copies of streams that the metadata assigns to another group. A node with stale metadata can recreate a
    /// stream after it has moved away.
    async fn remove_misplaced_streams(&self, replica: &Replica, stored: &[StreamId]) {
        let is_elsewhere = |id: StreamId| {
            let record = self.meta.with(|catalog| catalog.get(id));
            record.is_some_and(|record| record.group != replica.number())
        };
        let mut strays: Vec<(StreamId, u64)> = replica.machine.with(|view| {
            let active = stored.iter().filter_map(|id| view.stream(*id));
            let active = active.filter(|stream| stream.is_resident());
            active.map(|stream| (stream.id, stream.arrival_move_id)).collect()
        });
        strays.retain(|(id, _)| is_elsewhere(*id));
        // A stream that moved here can arrive before the local metadata reflects the move.
        if strays.is_empty() || self.cluster().barrier().await.is_err() {
            return;
        }
        strays.retain(|(id, _)| is_elsewhere(*id));
        for (stream, number) in strays {
            let step = MoveStep::Forget;
            let command = Command::Moving { stream, number, step };
            if let Err(error) = replica.proposals.call(&command).await {
                tracing::warn!(stream = stream.0, %error, "failed to remove a stream assigned to another group");
            }
        }
    }

    /// Returns `orphans` if a majority of nodes has no record of them, and otherwise nothing. Damaged metadata on one node must
    /// not cause data to be deleted.
    async fn confirm_orphans(&self, orphans: Vec<StreamId>) -> Vec<StreamId> {
        let Some(peers) = self.peers.as_ref().filter(|_| !orphans.is_empty()) else {
            return orphans;
        };
        let nodes: Vec<u64> = self.cluster().nodes().into_keys().collect();
        let others = nodes.iter().copied().filter(|id| *id != peers.node_id());
        let requests = others
            .map(|id| peers.request::<Vec<StreamId>>(id, &PeerRequest::ConfirmStreams(orphans.clone())));
        let responses = futures_util::future::join_all(requests).await;
        let mut agreed = 1;
        for response in responses {
            match response {
                PeerResponse::Done(recorded) if recorded.is_empty() => agreed += 1,
                PeerResponse::Done(recorded) => {
                    let streams = recorded.len();
                    tracing::error!(
                        streams,
                        "a peer has stream metadata that this node lacks: keeping those streams"
                    );
                    return Vec::new();
                }
                _ => {}
            }
        }
        if agreed * 2 > nodes.len() {
            orphans
        } else {
            Vec::new()
        }
    }

    /// Returns those of the streams that have a metadata record, after a read barrier and once the frontends have caught up with
    /// them.
    pub(crate) async fn confirm_recorded(&self, ids: &[StreamId]) -> PeerResponse<Vec<StreamId>> {
        if let Err(error) = self.cluster().barrier().await {
            return PeerResponse::Refused(error);
        }
        let recorded: Vec<Arc<StreamRecord>> = self
            .meta
            .with(|catalog| ids.iter().filter_map(|id| catalog.get(*id)).collect());
        for record in &recorded {
            // The stream's group may be new too.
            if self.registry.by_id(record.id).is_none() {
                self.cluster().await_group(record.group).await;
                self.sync_stream_now(record.id);
            }
            if let Some(stream) = self.registry.by_id(record.id)
                && let Err(error) = self
                    .events
                    .catch_up(&stream)
                    .await
                    .and(self.cluster().check_registered(&record.account))
            {
                return PeerResponse::Refused(error);
            }
        }
        PeerResponse::Done(recorded.iter().map(|record| record.id).collect())
    }

    /// Creates the stream in its data group.
    pub(crate) async fn create_data(&self, record: &StreamRecord) -> Result<(), Error> {
        self.cluster().await_group(record.group).await;
        let ingress = self.replicas.ingress(record.group).ok_or(Error::NotAvailable)?;
        let command = Command::CreateStream {
            stream: record.id,
            account: Box::from(&*record.account),
            config: (*record.config).clone(),
        };
        loop {
            match ingress.proposals.call(&command).await? {
                Outcome::Partial { .. } => {}
                outcome => return into_result(outcome),
            }
        }
    }

    /// Creates an already recorded stream in its data group, unless it exists there. If this node leads the group, the command
    /// is tied to the current term. In a later one the stream might have been created and moved away, and a second copy would
    /// accept messages.
    pub(crate) async fn create_missing(&self, record: &StreamRecord) -> Result<(), Error> {
        let replica = self.replicas.get(record.group);
        let holds = |replica: &Arc<Replica>| replica.machine.with(|view| view.stream(record.id).is_some());
        if replica.as_ref().is_some_and(holds) {
            return Ok(());
        }
        let leading = replica.filter(|replica| replica.is_leader());
        let leading = leading.map(|replica| (replica.route.term(), replica));
        self.cluster().barrier().await?;
        let latest = self.meta.with(|catalog| catalog.get(record.id));
        let latest = latest.ok_or(Error::StreamNotFound)?;
        if latest.group != record.group {
            return Ok(());
        }
        let Some((term, replica)) = leading else {
            return self.create_data(&latest).await;
        };
        let command = Command::CreateStream {
            stream: latest.id,
            account: Box::from(&*latest.account),
            config: (*latest.config).clone(),
        };
        loop {
            let created = replica.proposals.submit_in_term(&command, term).await;
            let outcomes = created.map_err(|_| Error::OutcomeUnknown)??;
            match outcomes.into_iter().next().ok_or(Error::OutcomeUnknown)? {
                Outcome::Partial { .. } => {}
                outcome => return into_result(outcome),
            }
        }
    }

    /// Applies the recorded configuration to the stream's data, in whichever group holds it by then.
    pub(crate) async fn apply_config(&self, record: &StreamRecord) -> Result<(), Error> {
        let command = Command::UpdateStream {
            stream: record.id,
            config: (*record.config).clone(),
        };
        loop {
            match self.propose_to_stream(record.id, &command).await? {
                Outcome::Partial { .. } => {}
                outcome => return into_result(outcome),
            }
        }
    }

    pub(crate) fn register_all(&self) {
        let all: Vec<Arc<StreamRecord>> = self.meta.with(|catalog| catalog.all().cloned().collect());
        for record in all {
            self.register(&record);
        }
    }

    /// Adds a stream to the registry, announces it to the frontends, and starts its consumers.
    pub(crate) fn register(&self, record: &StreamRecord) -> Option<StreamRef> {
        self.registry
            .by_id(record.id)
            .or_else(|| self.register_idle(record).inspect(start_consumers))
    }

    /// Registers a new stream without starting its consumers.
    pub(super) fn register_idle(&self, record: &StreamRecord) -> Option<StreamRef> {
        self.backups.note_served(&record.config);
        let Some(ingress) = self.replicas.ingress(record.group) else {
            self.registry
                .deferred_streams()
                .extend(self.is_clustered().then_some(record.id));
            return None;
        };
        if self.peers.is_none() && !self.has_data(record) {
            return None;
        }
        let stream = StreamRef::new(
            record,
            self.registry.account(&record.account),
            (self.registry.node_usage(), self.registry.redirect_lock()),
            Arc::clone(&ingress.proposals),
            ingress.inbox.clone(),
        );
        self.registry.insert(&stream);
        self.announce_config(&stream, Some(&record.config));
        self.registry.deferred_streams().remove(&record.id);
        Some(stream)
    }
}

impl Streams {
    /// Whether a local replica has the stream's data.
    fn has_data(&self, record: &StreamRecord) -> bool {
        let replica = self.replica_for(record);
        replica.is_some_and(|replica| replica.machine.with(|view| view.stream(record.id).is_some()))
    }
}

/// Starts the consumers that the engine skipped if this node led the group before the stream was registered.
pub(super) fn start_consumers(stream: &StreamRef) {
    let id = stream.id();
    stream.inbox().run(move |engine| engine.on_stream_available(id));
}

fn streams_of(replica: &Replica) -> Vec<StreamId> {
    replica
        .machine
        .with(|view| view.streams().map(|stream| stream.id).collect())
}

async fn delete_memory_consumers(replica: &Replica) {
    let in_memory: Vec<_> = replica.machine.with(|view| {
        let memory_consumers = |stream: &StreamState| {
            let consumers = stream.consumers().filter(|consumer| consumer.config.mem_storage);
            consumers
                .map(|consumer| (stream.id, consumer.id))
                .collect::<Vec<_>>()
        };
        view.streams().flat_map(memory_consumers).collect()
    });
    for (stream, consumer) in in_memory {
        if let Err(error) = replica
            .proposals
            .call(&Command::DeleteConsumer { stream, consumer })
            .await
        {
            tracing::warn!(stream = stream.0, consumer = consumer.0, %error, "failed to remove memory consumer");
        }
    }
}

pub(crate) fn into_result(outcome: Outcome) -> Result<(), Error> {
    match outcome {
        Outcome::Refused(error) => Err(error),
        _ => Ok(()),
    }
}

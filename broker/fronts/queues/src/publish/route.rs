//! Routes a message through exchanges, to its queues and subjects.

use std::sync::Arc;

use front_common::Connection;
use mainstem_exchanges::{Delays, Held, Message, Refusal, Topology};
use mainstem_queues::topics::{self, Subjects};
use mainstem_queues::{Backend, Delay, operations, stream_name_of};
use mainstem_streams::{Error, StreamRef};
use wire_amqp::Properties;

use super::{PublishError, PublishHost, with_publisher};

/// A message's address, and the destinations that routing finds for it.
///
/// [`advance`](Self::advance) runs on the connection's worker, and usually finishes at once. Otherwise the frontend pauses the
/// connection, runs [`look_up`](Self::look_up) on the store's runtime, and advances the route again.
#[derive(Default)]
pub struct Route {
    pub exchange: Box<str>,
    pub key: Box<[u8]>,
    /// Additional routing keys that receivers see.
    pub cc_keys: Vec<Box<[u8]>>,
    /// Additional routing keys that are hidden from receivers.
    pub bcc_keys: Vec<Box<[u8]>>,
    /// The existing queues that the message reaches, including its delay queue.
    pub queues: Vec<StreamRef>,
    /// The subjects that the message is published to, if it reaches `amq.topic`.
    pub subjects: Subjects,
    pub(super) reaches_topic: bool,
    /// The copy that waits, if the message has reached a delayed exchange.
    pub(super) delay: Option<Delay>,
    delay_mode: DelayMode,
    /// The names of the queues that bindings and keys select.
    names: Vec<Box<str>>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteStatus {
    Done,
    NeedsLookup,
}

/// Whether a message waits at a delayed exchange.
#[derive(Clone, Copy, Default)]
enum DelayMode {
    #[default]
    Hold,
    /// The message passes, because its protocol has no delays.
    NotAmqp,
}

/// The next step of routing.
#[derive(Default)]
enum Stage {
    #[default]
    MatchBindings,
    LoadTopology,
    /// Caches the loaded topology in the connection.
    KeepTopology(Arc<Topology>),
    /// This node's topology may be stale after a partition.
    RefreshTopology(Arc<Topology>),
    CreateDelayQueue(Held),
    /// Finds the queues and subjects that only the additional keys reach through `amq.topic`.
    RouteExtraKeys,
    FindQueues,
    /// Another node may have just created the streams with these names.
    LookUpQueues(Vec<String>),
    Done,
}

impl Route {
    pub fn new(exchange: Box<str>, key: Box<[u8]>) -> Self {
        Self {
            exchange,
            key,
            ..Self::default()
        }
    }

    /// Lets the message pass delayed exchanges at once.
    #[must_use]
    pub fn without_delays(mut self) -> Self {
        self.delay_mode = DelayMode::NotAmqp;
        self
    }

    /// The routing key, followed by the additional ones.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let extra = self.cc_keys.iter().chain(&self.bcc_keys);
        std::iter::once(&self.key).chain(extra).map(|key| &**key)
    }

    pub(super) fn has_extra_keys(&self) -> bool {
        !self.cc_keys.is_empty() || !self.bcc_keys.is_empty()
    }

    pub(super) fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Replaces the destinations with a delay queue.
    pub(super) fn postpone(&mut self, delay_ms: u64) {
        self.queues.clear();
        self.subjects = Subjects::default();
        self.reaches_topic = false;
        self.stage = Stage::CreateDelayQueue(Held {
            exchanges: Vec::new(),
            delay_ms,
        });
    }

    /// Routes the message as far as this node can without waiting. Exchanges may match on its `properties`.
    pub fn advance<H: PublishHost>(
        &mut self,
        connection: &Connection<H>,
        properties: &Properties<'_>,
    ) -> Result<RouteStatus, PublishError> {
        let store = connection.local.front.store().ok_or(PublishError::Unavailable)?;
        with_publisher(connection, |cache, principal| {
            let account = &principal.account().name;
            loop {
                self.stage = match &self.stage {
                    Stage::MatchBindings if self.exchange.is_empty() => {
                        let names = self.keys().map(|key| String::from_utf8_lossy(key).into());
                        self.names = names.collect();
                        Stage::FindQueues
                    }
                    Stage::MatchBindings => match &cache.topology {
                        Some(topology) => self.match_bindings(&store, account, topology, properties)?,
                        None => Stage::LoadTopology,
                    },
                    Stage::KeepTopology(topology) => {
                        cache.topology = Some(Arc::clone(topology));
                        Stage::MatchBindings
                    }
                    Stage::FindQueues => self.find_queues(&store, account),
                    Stage::Done => return Ok(RouteStatus::Done),
                    _ => return Ok(RouteStatus::NeedsLookup),
                };
            }
        })
    }

    /// Does the work for which [`advance`](Self::advance) has stopped.
    pub async fn look_up(&mut self, store: &Backend, account: &str) -> Result<(), PublishError> {
        self.stage = match std::mem::take(&mut self.stage) {
            Stage::LoadTopology => Stage::KeepTopology(operations::topology(store, account).await?),
            Stage::RefreshTopology(topology) => {
                topology.wait_until_current().await;
                Stage::MatchBindings
            }
            Stage::CreateDelayQueue(held) => {
                let prepared = store.queues.prepare_delay(account, &self.exchange, &held).await;
                self.delay = Some(prepared.map_err(PublishError::Delay)?);
                self.find_subject()
            }
            Stage::RouteExtraKeys => {
                let keys: Vec<Box<[u8]>> = self.keys().map(Box::from).collect();
                self.subjects.copies = store
                    .queues
                    .route_cc_keys(account, &keys, &mut self.names)
                    .await?;
                Stage::FindQueues
            }
            Stage::LookUpQueues(missing) => {
                for name in missing {
                    match store.streams.look_up(account, &name).await {
                        Ok(stream) => self.queues.push(stream),
                        Err(Error::StreamNotFound) => {}
                        Err(error) => return Err(error.into()),
                    }
                }
                Stage::Done
            }
            stage => stage,
        };
        Ok(())
    }

    fn match_bindings(
        &mut self,
        store: &Backend,
        account: &str,
        topology: &Arc<Topology>,
        properties: &Properties<'_>,
    ) -> Result<Stage, PublishError> {
        if topology.is_internal(&self.exchange) {
            return Err(PublishError::InternalExchange(self.exchange.clone()));
        }
        let mut held = Held::default();
        let delays = match self.delay_mode {
            DelayMode::Hold => Delays::Hold(&mut held),
            DelayMode::NotAmqp => Delays::NotAmqp,
        };
        let keys: Vec<&[u8]> = self.keys().collect();
        let message = Message {
            keys: &keys,
            properties,
        };
        let mut names = Vec::new();
        let routed = topology.route(&self.exchange, &message, delays, |name| names.push(name.into()));
        self.reaches_topic = match routed {
            Err(Refusal::Stale) => return Ok(Stage::RefreshTopology(Arc::clone(topology))),
            routed => routed?,
        };
        self.names = names;
        if !held.exchanges.is_empty() {
            self.delay = store.queues.find_delay(account, &self.exchange, &held);
            if self.delay.is_none() {
                return Ok(Stage::CreateDelayQueue(held));
            }
        }
        Ok(self.find_subject())
    }

    fn find_subject(&mut self) -> Stage {
        if self.reaches_topic {
            self.subjects.original = topics::routed_subject(&self.key);
            if self.has_extra_keys() {
                return Stage::RouteExtraKeys;
            }
        }
        Stage::FindQueues
    }

    fn find_queues(&mut self, store: &Backend, account: &str) -> Stage {
        let mut missing = Vec::new();
        for name in std::mem::take(&mut self.names) {
            let name = stream_name_of(&name);
            match store.streams.find(account, &name) {
                Ok(stream) => self.queues.push(stream),
                Err(_) => missing.push(name),
            }
        }
        self.queues
            .extend(self.delay.as_ref().map(|delay| delay.queue.clone()));
        self.queues.sort_unstable_by_key(StreamRef::id);
        self.queues.dedup_by_key(|queue| queue.id());
        if missing.is_empty() || !store.streams.is_clustered() {
            Stage::Done
        } else {
            Stage::LookUpQueues(missing)
        }
    }
}

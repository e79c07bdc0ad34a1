//! Exchanges and bindings of each account (a virtual host, to AMQP), which all nodes know.
//!
//! Owns where they are kept, how a node follows them, and by what it routes. It must never know about connections, permissions or
//! frames, nor what a queue is: queues are names. Which binding fits which message is `mainstem-exchanges`' business.
//!
//! Bindings and alternate exchanges record their [`Owners`]. Those that the [`Authorizer`] rejects are listed, but route nothing.
//!
//! Each exchange and each binding is a message of the account's stream `$EXCHANGES` ([`row`]). A node reads it whole once, when it
//! learns of the stream, and then [follows](follow) it; messages are routed in memory ([`view`]).
//!
//! **What was answered holds on all nodes.** A [change](change) returns when its row is safe on a majority, and when each other node
//! has said that it routes by it. A node that can not be reached stops routing by itself ([`lease`]): whoever changes something waits
//! for that, 6.5 s at most, and not at all where it has stopped already.
//!
//! | what | bound | at the bound |
//! |---|---|---|
//! | exchanges, bindings of an account | [`Limits`] | [`Refusal::TooMany`]; changes that are on their way at once may go beyond |
//! | names, binding keys; arguments | 255 bytes; 16 KiB | [`Refusal::TooLong`] |
//! | changes of an account that are on their way on a node | 1,024 | the others wait |
//! | a node that does not hear of the stream's leader | 5 s | [`Refusal::Stale`] |
//! | a change while nobody leads the stream | 10 s | [`Refusal::Failed`] |
//!
//! A million bindings on two cores, by `cargo run --release -p mainstem-exchanges --example million`: a message to `amq.direct` is
//! routed in 0.4 µs, one to `amq.topic` in 0.6 µs. A thousand clients bind 26,000 a second. They take half a gigabyte, and a node that
//! starts reads them in 20 s.

mod catalog;
mod change;
mod exchange;
mod follow;
mod hub;
mod lease;
pub mod matching;
mod others;
mod owners;
mod question;
mod refusal;
mod row;
mod rows;
mod sweep;
mod topic;
mod topology;
mod view;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

pub use crate::matching::Message;
use bytes::Bytes;
use foldhash::HashMap;
use mainstem_record::Writer;
use mainstem_streams::Streams;
use mainstem_streams::error::Error;
use mainstem_streams::table::{Mode, Query};
use tokio::runtime::Handle;

pub use crate::exchange::{Binding, Destination, Exchange};
pub use crate::hub::{Limits, STREAM};
pub use crate::owners::{Authorizer, Link, Owners};
pub use crate::refusal::Refusal;
pub use crate::row::Place;
pub use crate::topic::{TopicChange, TopicObserver};
pub use crate::topology::Topology;

use crate::hub::Hub;
use crate::question::Question;

/// How long it may take until an account's exchanges are known, when they are asked for first.
const PATIENCE: Duration = Duration::from_secs(30);

/// The topologies of a node. There is one of this for each start of streams.
pub struct Topologies {
    hub: Arc<Hub>,
    runtime: Handle,
    known: Mutex<HashMap<Box<str>, Arc<Topology>>>,
}

impl Topologies {
    /// Tasks are run by `runtime`, for as long as this lives.
    pub fn new(streams: Arc<Streams>, runtime: Handle) -> Arc<Self> {
        Arc::new(Self {
            hub: Arc::new(Hub::new(streams)),
            runtime,
            known: Mutex::default(),
        })
    }

    /// Call it once, before any topology is loaded.
    pub fn set_authorizer(&self, authorizer: Arc<dyn Authorizer>) {
        self.hub.authorizer.get_or_init(|| authorizer);
    }

    /// Asks the authorizer again about all links that have owners. This node routes by the answers when it returns.
    pub async fn reauthorize(&self) {
        for topology in self.loaded() {
            topology.reauthorize().await;
        }
    }

    /// The number of suspended bindings and alternate exchanges.
    pub fn suspended_count(&self) -> usize {
        self.loaded()
            .iter()
            .map(|topology| topology.catalog().suspended_count())
            .sum()
    }

    fn loaded(&self) -> Vec<Arc<Topology>> {
        let known = self.known.lock();
        known.values().cloned().collect()
    }

    /// Accounts may have so much from now on. What they have stays.
    pub fn set_limits(&self, limits: Limits) {
        self.hub.set_limits(limits);
    }

    /// The exchanges and bindings of an account. They are read when they are asked for first, and followed from then on: whoever routes
    /// by them keeps this.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: nobody leads their stream.
    pub async fn of(&self, account: &str) -> Result<Arc<Topology>, Error> {
        if !self.hub.streams.is_enabled(account) {
            // Fails at once if there is nothing to follow.
            self.hub.stream(account).await?;
        }
        let topology = self.follow(account);
        let refreshed = tokio::time::timeout(PATIENCE, topology.refreshed()).await;
        refreshed.map_err(|_| Error::NotAvailable)?;
        Ok(topology)
    }

    /// Call it before any account is followed.
    pub fn observe_topic(&self, observer: TopicObserver) {
        self.hub.observer.get_or_init(|| observer);
    }

    /// Like [`of`](Self::of), but does not wait until they are read.
    pub fn follow(&self, account: &str) -> Arc<Topology> {
        let mut known = self.known.lock();
        if let Some(topology) = known.get(account) {
            return Arc::clone(topology);
        }
        let topology = Arc::new(Topology::new(&self.hub, account));
        known.insert(account.into(), Arc::clone(&topology));
        self.runtime.spawn(follow::run(Arc::downgrade(&topology)));
        self.runtime.spawn(sweep::run(Arc::downgrade(&topology)));
        topology
    }

    fn known(&self, account: &str) -> Option<Arc<Topology>> {
        let known = self.known.lock();
        known.get(account).cloned()
    }

    /// Answers the topologies of another node; `None`: they have to ask elsewhere.
    pub async fn answer(self: Arc<Self>, question: Bytes) -> Option<Bytes> {
        let Ok((account, question)) = Question::decode(&question) else {
            tracing::warn!("cannot decode a topology request from another node");
            return None;
        };
        match question {
            Question::Routes { seq } => {
                if let Some(topology) = self.known(account) {
                    topology.routes(seq).await;
                }
                Some(Bytes::new())
            }
            Question::Confirm { node } => {
                // Whoever leads the stream looks after it.
                self.follow(account);
                let height = self.hub.height_for(account, node).await;
                height.ok().map(hub::Height::encode)
            }
            Question::Left { node } => {
                let left = self.hub.left_here(account, node).ok()?;
                let mut answer = Vec::new();
                answer.put_varint(left.as_millis() as u64);
                Some(answer.into())
            }
            Question::Read { from } => {
                let query = Query {
                    mode: Mode::Wait,
                    from,
                    most: rows::PAGE_ROWS,
                    ..Query::default()
                };
                let page = rows::TABLE
                    .of(&self.hub.streams, account)
                    .read_local(&query)
                    .await;
                page.ok().as_ref().map(rows::encode)
            }
        }
    }
}

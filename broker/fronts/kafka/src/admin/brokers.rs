//! Where clients reach the nodes that speak Kafka. Each says its own address; the others ask, and remember it for a moment.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::{Error, Streams};
pub(crate) use mainstem_topics::broker_id as id_of;
use mainstem_topics::calls;
use tokio::time::{Instant, timeout};

use crate::connection::Context;
use crate::front::Front;

/// How long an answer is good, and how long one is waited for.
const GOOD: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(1);

/// A node, as clients know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
}

/// The other nodes, as they said last.
#[derive(Default)]
pub(crate) struct Brokers(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// Also of nodes that can not be reached now.
    said: BTreeMap<u64, Broker>,
    /// When which nodes were asked.
    asked: Option<(Instant, Vec<Reached>)>,
}

/// A node, and the address by which this one reaches it.
type Reached = (u64, Box<str>);

impl Known {
    /// The brokers that clients are told of, where this node reaches so many of `nodes`.
    fn told(&self, reached: &[Reached], nodes: usize) -> Vec<Broker> {
        // It may be this node that is cut off. Clients forget who is not named, and would have nobody else to ask.
        let is_minority = 2 * (reached.len() + 1) <= nodes;
        let is_told = |node: u64| is_minority || reached.iter().any(|(other, _)| *other == node);
        let told = self.said.iter().filter(|(node, _)| is_told(**node));
        told.map(|(_, broker)| broker.clone()).collect()
    }
}

impl Context<'_> {
    /// The reachable nodes, this one first.
    pub(crate) async fn brokers(&self) -> Vec<Broker> {
        let front = &self.client.front;
        front.brokers.all(front, self.streams, self.client.local).await
    }
}

impl Brokers {
    /// The nodes that can be reached from here, this one first. `local`: the address that the client came by.
    pub(crate) async fn all(&self, front: &Front, streams: &Streams, local: SocketAddr) -> Vec<Broker> {
        let (host, port) = reached_at(front, local);
        let own = Broker {
            id: id_of(streams.node_id()),
            host,
            port,
        };
        let mut all = vec![own];
        if streams.is_clustered() {
            all.extend(self.others(streams).await);
        }
        all
    }

    async fn others(&self, streams: &Streams) -> Vec<Broker> {
        let (reached, nodes) = (streams.others(), streams.node_ids());
        let is_good = |(at, asked): &(Instant, Vec<Reached>)| at.elapsed() < GOOD && *asked == reached;
        if !self.lock().asked.as_ref().is_some_and(is_good) {
            let answers = join_all(reached.iter().map(|other| ask(streams, other))).await;
            let mut known = self.lock();
            for ((node, _), answer) in reached.iter().zip(answers) {
                match answer {
                    Ok(Some(broker)) => drop(known.said.insert(*node, broker)),
                    Ok(None) => drop(known.said.remove(node)),
                    // One that is busy is where it was.
                    Err(_) => {}
                }
            }
            known.said.retain(|node, _| nodes.contains(node));
            known.asked = Some((Instant::now(), reached.clone()));
        }
        self.lock().told(&reached, nodes.len())
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Where another node takes clients; `None`: it takes none.
async fn ask(streams: &Streams, (node, address): &Reached) -> Result<Option<Broker>, Error> {
    let asked = timeout(PATIENCE, streams.ask_front(*node, calls::address())).await;
    let answer = asked.map_err(|_| Error::OutcomeUnknown)??;
    Ok(answer.and_then(|answer| {
        let (host, port) = calls::read_address(&answer)?;
        // One that listens on all its addresses is reached as other nodes reach it.
        let host = match host.is_empty() {
            true => address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned(),
            false => host,
        };
        let id = id_of(*node);
        Some(Broker { id, host, port })
    }))
}

/// What this node tells a client that came by this address.
pub(crate) fn reached_at(front: &Front, local: SocketAddr) -> (String, u16) {
    advertised(front).unwrap_or_else(|| (local.ip().to_string(), local.port()))
}

/// What the configuration tells clients.
fn advertised(front: &Front) -> Option<(String, u16)> {
    let config = front.config.load();
    let advertise = config.advertise.as_deref()?;
    let bound = front.listening().client.map_or(0, |addr| addr.port());
    let parts = advertise
        .rsplit_once(':')
        .filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
    let (host, port) = match parts {
        Some((host, port)) => (host, port.parse().unwrap_or(bound)),
        None => (advertise, bound),
    };
    Some((host.trim_matches(['[', ']']).to_owned(), port))
}

/// What this node tells others; `None`: it does not listen. An empty host: they know one.
pub(crate) fn own_address(front: &Front) -> Option<(String, u16)> {
    let bound = front.listening().client?;
    Some(advertised(front).unwrap_or_else(|| {
        let host = match bound.ip().is_unspecified() {
            true => String::new(),
            false => bound.ip().to_string(),
        };
        (host, bound.port())
    }))
}

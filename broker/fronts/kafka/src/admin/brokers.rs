//! Broker discovery. Each node reports its own Kafka addresses on request, and its peers cache them briefly.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::{Error, Streams};
pub(crate) use mainstem_topics::broker_id as id_of;
use mainstem_topics::calls::{self, Advertised};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use crate::connection::Context;

/// How long peers' addresses are cached.
const GOOD: Duration = Duration::from_secs(2);
const PATIENCE: Duration = Duration::from_secs(1);

/// A node as advertised to clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) rack: Option<String>,
}

/// Cache of the other nodes' advertised addresses.
#[derive(Default)]
pub(crate) struct Brokers(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The last addresses reported by each node, including nodes that are currently unreachable.
    said: BTreeMap<u64, Advertised>,
    /// The time of the last refresh, and the peers that it queried.
    asked: Option<(Instant, Vec<Reached>)>,
}

/// A reachable node's ID and cluster address.
type Reached = (u64, Box<str>);

impl Known {
    /// Returns the peers to advertise on `listener`, omitting those that do not have it. `nodes` is the cluster size.
    fn told(&self, reached: &[Reached], nodes: usize, listener: usize) -> Vec<Broker> {
        // In a minority, this node may be the partitioned one. Clients forget unlisted brokers and would have no other to try,
        // so list them all.
        let is_minority = 2 * (reached.len() + 1) <= nodes;
        let is_told = |node: u64| is_minority || reached.iter().any(|(other, _)| *other == node);
        let told = self.said.iter().filter(|(node, _)| is_told(**node));
        told.filter_map(|(node, advertised)| {
            let (host, port) = advertised.listeners[listener].clone()?;
            Some(Broker {
                id: id_of(*node),
                host,
                port,
                rack: advertised.rack.clone(),
            })
        })
        .collect()
    }
}

impl Context<'_> {
    /// The reachable nodes, this one first, with their addresses for the listener that the client used.
    pub(crate) async fn brokers(&self) -> Vec<Broker> {
        let (client, front) = (self.client, &self.client.front);
        let (host, port) = client.listener.address(front, client.local);
        let mut all = vec![Broker {
            id: id_of(self.streams.node_id()),
            host,
            port,
            rack: front.rack.clone(),
        }];
        if self.streams.is_clustered() {
            let listener = client.listener.index(front, client.local);
            all.extend(front.brokers.others(self.streams, listener).await);
        }
        all
    }
}

impl Brokers {
    async fn others(&self, streams: &Streams, listener: usize) -> Vec<Broker> {
        let (reached, nodes) = (streams.others(), streams.node_ids());
        let is_good = |(at, asked): &(Instant, Vec<Reached>)| at.elapsed() < GOOD && *asked == reached;
        if !self.lock().asked.as_ref().is_some_and(is_good) {
            let answers = join_all(reached.iter().map(|other| ask(streams, other))).await;
            let mut known = self.lock();
            for ((node, _), answer) in reached.iter().zip(answers) {
                match answer {
                    Ok(Some(broker)) => drop(known.said.insert(*node, broker)),
                    Ok(None) => drop(known.said.remove(node)),
                    // Keep the cached address of a node that is slow to respond.
                    Err(_) => {}
                }
            }
            known.said.retain(|node, _| nodes.contains(node));
            known.asked = Some((Instant::now(), reached.clone()));
        }
        self.lock().told(&reached, nodes.len(), listener)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }
}

/// Fetches a peer's advertised addresses; `None` if it does not serve Kafka.
async fn ask(streams: &Streams, (node, address): &Reached) -> Result<Option<Advertised>, Error> {
    let asked = timeout(PATIENCE, streams.ask_front(*node, calls::address())).await;
    let answer = asked.map_err(|_| Error::OutcomeUnknown)??;
    Ok(answer.map(|answer| {
        let mut advertised = Advertised::decode(&answer);
        // A listener on all interfaces is advertised at the host by which this node reaches the other.
        let peer = address.rsplit_once(':').map_or(&**address, |(host, _)| host);
        for (host, _) in advertised.listeners.iter_mut().flatten() {
            if host.is_empty() {
                host.push_str(peer.trim_matches(['[', ']']));
            }
        }
        advertised
    }))
}

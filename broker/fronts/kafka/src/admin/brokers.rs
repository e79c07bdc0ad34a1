//! Broker discovery. Each node reports its own Kafka addresses on request, and its peers cache them briefly.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::{Error, Streams};
pub(crate) use mainstem_topics::broker_id as id_of;
use mainstem_topics::calls::{self, AdvertisedListeners};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

use crate::connection::Context;

/// How long peers' addresses are cached.
const CACHE_TTL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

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
pub(crate) struct Brokers(Mutex<BrokerCache>);

#[derive(Default)]
pub(crate) struct BrokerCache {
    /// The last addresses reported by each node, including nodes that are currently unreachable.
    pub(crate) advertised: BTreeMap<u64, AdvertisedListeners>,
    /// The time of the last refresh, and the peers that it queried.
    last_refresh: Option<(Instant, Vec<ReachablePeer>)>,
}

/// A reachable node's ID and cluster address.
type ReachablePeer = (u64, Box<str>);

impl BrokerCache {
    /// Returns the peers to advertise on `listener`, omitting those that do not have it. `nodes` is the cluster size.
    pub(crate) fn advertised_brokers(
        &self,
        reachable: &[ReachablePeer],
        nodes: usize,
        listener: usize,
    ) -> Vec<Broker> {
        // In a minority, this node may be the partitioned one. Clients forget unlisted brokers and would have no other to try,
        // so list them all.
        let is_minority = 2 * (reachable.len() + 1) <= nodes;
        let is_listed = |node: u64| is_minority || reachable.iter().any(|(other, _)| *other == node);
        let listed = self.advertised.iter().filter(|(node, _)| is_listed(**node));
        listed
            .filter_map(|(node, advertised)| {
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
        let client = self.client;
        let front = &self.client.front;
        let (host, port) = client.listener.address(front, client.local);
        let mut all = vec![Broker {
            id: id_of(self.streams.cluster().node_id()),
            host,
            port,
            rack: front.rack.clone(),
        }];
        if self.streams.is_clustered() {
            let listener = client.listener.index(front, client.local);
            all.extend(front.brokers.peer_brokers(self.streams, listener).await);
        }
        all
    }
}

impl Brokers {
    async fn peer_brokers(&self, streams: &Streams, listener: usize) -> Vec<Broker> {
        let reachable = streams.cluster().connected_peers();
        let nodes = streams.cluster().node_ids();
        let is_fresh =
            |(at, queried): &(Instant, Vec<ReachablePeer>)| at.elapsed() < CACHE_TTL && *queried == reachable;
        if !self.lock().last_refresh.as_ref().is_some_and(is_fresh) {
            let responses = join_all(reachable.iter().map(|other| fetch_advertised(streams, other))).await;
            let mut cache = self.lock();
            for ((node, _), response) in reachable.iter().zip(responses) {
                match response {
                    Ok(Some(broker)) => drop(cache.advertised.insert(*node, broker)),
                    Ok(None) => drop(cache.advertised.remove(node)),
                    // Keep the cached address of a node that is slow to respond.
                    Err(_) => {}
                }
            }
            cache.advertised.retain(|node, _| nodes.contains(node));
            cache.last_refresh = Some((Instant::now(), reachable.clone()));
        }
        self.lock().advertised_brokers(&reachable, nodes.len(), listener)
    }

    fn lock(&self) -> MutexGuard<'_, BrokerCache> {
        self.0.lock()
    }
}

/// Fetches a peer's advertised addresses; `None` if it does not serve Kafka.
async fn fetch_advertised(
    streams: &Streams,
    (node, address): &ReachablePeer,
) -> Result<Option<AdvertisedListeners>, Error> {
    let result = timeout(
        REQUEST_TIMEOUT,
        streams.cluster().call_frontend(*node, calls::address_request()),
    )
    .await;
    let response = result.map_err(|_| Error::OutcomeUnknown)??;
    Ok(response.map(|response| {
        let mut advertised = AdvertisedListeners::decode(&response);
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

//! Broker discovery. Each node reports its own Kafka addresses on request, and its peers cache them briefly.

use std::collections::BTreeMap;
use std::sync::Arc;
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
/// How long a node that is down stays in librdkafka's Metadata. This covers a restart. It is bounded because requests to all
/// brokers, such as listing groups, wait for each listed one.
pub(crate) const DOWN_LISTING_PERIOD: Duration = Duration::from_secs(60);
/// The first and the longest interval between background checks for peers that came or went.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
    /// When each node in `advertised` was first found unreachable or not accepting clients. Nodes that are up have no entry.
    pub(crate) down_since: BTreeMap<u64, Instant>,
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
        self.select(listener, |node| {
            if is_among(reachable, node) {
                !self.down_since.contains_key(&node)
            } else {
                is_minority
            }
        })
    }

    /// Returns the peers that are up, or went down less than [`DOWN_LISTING_PERIOD`] before `now`.
    pub(crate) fn recent_brokers(&self, listener: usize, now: Instant) -> Vec<Broker> {
        self.select(listener, |node| {
            self.down_since
                .get(&node)
                .is_none_or(|since| now < *since + DOWN_LISTING_PERIOD)
        })
    }

    /// Whether the nodes that are recorded as up are exactly the `reachable` ones.
    fn agrees_with(&self, reachable: &[ReachablePeer]) -> bool {
        let mut up = self
            .advertised
            .keys()
            .filter(|node| !self.down_since.contains_key(node));
        up.clone().count() == reachable.len() && up.all(|node| is_among(reachable, *node))
    }

    fn select(&self, listener: usize, is_listed: impl Fn(u64) -> bool) -> Vec<Broker> {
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

fn is_among(peers: &[ReachablePeer], node: u64) -> bool {
    peers.iter().any(|(peer, _)| *peer == node)
}

impl Context<'_> {
    /// Adds the nodes that went down recently to the `brokers` of a Metadata response, if the client is librdkafka.
    pub(crate) fn add_recent_brokers(&self, brokers: &mut Vec<Broker>) {
        let client = self.client;
        if client.is_librdkafka {
            let listener = client.listener.index(&client.front, client.local);
            let mut recent = client
                .front
                .brokers
                .lock()
                .recent_brokers(listener, Instant::now());
            recent.retain(|peer| brokers.iter().all(|listed| listed.id != peer.id));
            brokers.extend(recent);
        }
    }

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
            self.refresh(streams, &reachable).await;
            self.lock().last_refresh = Some((Instant::now(), reachable.clone()));
        }
        self.lock().advertised_brokers(&reachable, nodes.len(), listener)
    }

    /// Follows the peers while no client asks for them, because a node that is down cannot report its addresses.
    pub(crate) async fn track_peers(self: Arc<Self>, streams: Arc<Streams>) {
        let mut interval = MIN_CHECK_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            interval = MAX_CHECK_INTERVAL.min(2 * interval);
            let reachable = streams.cluster().connected_peers();
            if !self.lock().agrees_with(&reachable) {
                self.refresh(&streams, &reachable).await;
            }
        }
    }

    async fn refresh(&self, streams: &Streams, reachable: &[ReachablePeer]) {
        let responses = join_all(reachable.iter().map(|other| fetch_advertised(streams, other))).await;
        let nodes = streams.cluster().node_ids();
        let cache = &mut *self.lock();
        cache.last_refresh = None;
        let known = cache.advertised.keys().copied();
        let mut down: Vec<u64> = known.filter(|node| !is_among(reachable, *node)).collect();
        for ((node, _), response) in reachable.iter().zip(responses) {
            match response {
                Ok(Some(addresses)) => {
                    cache.advertised.insert(*node, addresses);
                    cache.down_since.remove(node);
                }
                Ok(None) => down.push(*node),
                // Keep the cached state of a node that is slow to respond.
                Err(_) => {}
            }
        }
        for node in down {
            cache.down_since.entry(node).or_insert_with(Instant::now);
        }
        cache.advertised.retain(|node, _| nodes.contains(node));
        cache
            .down_since
            .retain(|node, _| cache.advertised.contains_key(node));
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

//! Where clients reach the nodes that speak Kafka. Each says its own address; the others ask, and remember it for a moment.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use mainstem_streams::Streams;
use tokio::time::{Instant, timeout};

use crate::front::Front;
use crate::questions;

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
pub(crate) struct Brokers(Mutex<Option<Asked>>);

/// When which nodes were asked, and what came of it.
type Asked = (Instant, Vec<(u64, Box<str>)>, Arc<Vec<Broker>>);

/// A node's number among brokers, which has 31 bits: those of nodes are drawn from 64. One that is alone has none yet, and will be
/// the first one.
pub(crate) fn id_of(node: u64) -> i32 {
    ((node.max(1) ^ (node >> 32)) & i32::MAX as u64) as i32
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
            all.extend(self.others(streams).await.iter().cloned());
        }
        all
    }

    async fn others(&self, streams: &Streams) -> Arc<Vec<Broker>> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let reached = streams.others();
        let before = match known {
            Some((at, asked, brokers)) if at.elapsed() < GOOD && asked == reached => return brokers,
            known => known.map(|(.., brokers)| brokers).unwrap_or_default(),
        };
        let ask = async |(node, address): (u64, Box<str>)| {
            let asked = timeout(PATIENCE, streams.ask_front(node, questions::address())).await;
            // One that is busy is where it was.
            let Ok(Ok(answer)) = asked else {
                return before.iter().find(|broker| broker.id == id_of(node)).cloned();
            };
            let (host, port) = questions::read_address(&answer?)?;
            // One that listens on all its addresses is reached as other nodes reach it.
            let host = match host.is_empty() {
                true => address.rsplit_once(':')?.0.trim_matches(['[', ']']).to_owned(),
                false => host,
            };
            let id = id_of(node);
            Some(Broker { id, host, port })
        };
        let mut brokers: Vec<Broker> = join_all(reached.clone().into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .collect();
        if 2 * (reached.len() + 1) <= streams.node_count() {
            // It may be this node that is cut off. Clients forget who is not named, and would have nobody else to ask.
            for old in before.iter() {
                if !brokers.iter().any(|new| new.id == old.id) {
                    brokers.push(old.clone());
                }
            }
        }
        let brokers = Arc::new(brokers);
        let now = (Instant::now(), reached, Arc::clone(&brokers));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(now);
        brokers
    }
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

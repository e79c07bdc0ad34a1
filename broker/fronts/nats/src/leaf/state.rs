//! The node's leaf state, which all workers share.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use front_common::ConnectionCount;
use mainstem_core::Traffic;
use mainstem_core::account::AccountId;
use parking_lot::Mutex;

use super::config::LeafConfig;
use super::remote::Remote;
use super::status::{LeafCounters, RemoteSnapshot};

/// How long, and for how many servers, to remember a payload limit inferred from a server's rejection of a message.
const LEARNED_LIMIT_LIFETIME: Duration = Duration::from_secs(600);
const MAX_LEARNED_LIMITS: usize = 1024;

#[derive(Default)]
pub struct LeafNodes {
    pub config: ArcSwap<LeafConfig>,
    pub counters: LeafCounters,
    pub(super) open_connections: ConnectionCount,
    pub(super) listening: Mutex<Option<SocketAddr>>,
    /// The `host:port` of the cluster's leaf ports.
    pub(super) urls: ArcSwap<Vec<String>>,
    pub(super) remotes: Mutex<Vec<Arc<Remote>>>,
    pub(super) closed_traffic: Mutex<Traffic>,
    /// The suffix that makes the default cluster name unique on leaf links. 0 if the cluster has another name.
    pub(super) cluster_id: AtomicU64,
    accounts: Mutex<HashMap<String, AccountLinks>>,
    /// The payload limits inferred for peers, by account and [server](super::link::Linked::server_key).
    learned_limits: Mutex<HashMap<(AccountId, String), (usize, Instant)>>,
}

/// Identifies an inbound peer. A peer has at most one link to each local account.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Dialer {
    /// The peer's user, name, cluster and account, which clones of one image have in common.
    pub names: [String; 4],
    /// The ID of the peer's process.
    pub server_id: String,
}

/// A connection's worker and ID.
pub(super) type Place = (usize, u64);

#[derive(Default)]
struct AccountLinks {
    ids: BTreeSet<u64>,
    accepted: HashMap<Dialer, Place>,
}

/// The account has as many links as its JWT allows.
pub(super) struct AccountFull;

impl LeafNodes {
    pub fn listening(&self) -> Option<SocketAddr> {
        *self.listening.lock()
    }

    /// Sets the ID that distinguishes this cluster from others of the same name. Outbound links that announced a different ID are
    /// closed when links are next revalidated.
    pub fn set_cluster_id(&self, id: u64) {
        self.cluster_id.store(id, Ordering::Relaxed);
    }

    /// The configured remotes, in their order.
    pub fn remotes(&self) -> Vec<RemoteSnapshot> {
        self.remotes
            .lock()
            .iter()
            .map(|remote| remote.snapshot())
            .collect()
    }

    pub fn link_count(&self) -> usize {
        self.accounts.lock().values().map(|links| links.ids.len()).sum()
    }

    pub fn account_link_count(&self, account: &str) -> usize {
        self.accounts
            .lock()
            .get(account)
            .map_or(0, |links| links.ids.len())
    }

    pub fn traffic_of_closed(&self) -> Traffic {
        *self.closed_traffic.lock()
    }

    /// The account of the link with this ID.
    pub(crate) fn account_of(&self, id: u64) -> Option<String> {
        let accounts = self.accounts.lock();
        let found = accounts.iter().find(|(_, links)| links.ids.contains(&id));
        found.map(|(account, _)| account.clone())
    }

    /// Registers a link in its account, and returns the same peer's earlier link, if the new link replaces one.
    pub(super) fn add_link(
        &self,
        account: &str,
        place: Place,
        dialer: Option<&Dialer>,
        limit: usize,
    ) -> Result<Option<Place>, AccountFull> {
        let mut accounts = self.accounts.lock();
        let links = accounts.entry(account.to_owned()).or_default();
        let replaced = dialer.and_then(|dialer| links.accepted.get(dialer)).copied();
        match replaced {
            Some((_, id)) => drop(links.ids.remove(&id)),
            None if links.ids.len() >= limit => return Err(AccountFull),
            None => {}
        }
        links.ids.insert(place.1);
        links
            .accepted
            .extend(dialer.map(|dialer| (dialer.clone(), place)));
        Ok(replaced)
    }

    /// Returns the links of other processes with the dialer's names. Each is a clone's, or is left from before a restart.
    pub(super) fn namesakes(&self, account: &str, dialer: &Dialer) -> Vec<Place> {
        let accounts = self.accounts.lock();
        let accepted = accounts
            .get(account)
            .into_iter()
            .flat_map(|links| &links.accepted);
        accepted
            .filter(|(other, _)| other.names == dialer.names && other.server_id != dialer.server_id)
            .map(|(_, place)| *place)
            .collect()
    }

    pub(super) fn remove_link(&self, account: &str, id: u64, dialer: Option<&Dialer>) {
        if let Some(links) = self.accounts.lock().get_mut(account)
            && links.ids.remove(&id)
            && let Some(dialer) = dialer
        {
            links.accepted.remove(dialer);
        }
    }

    /// Whether link `id` exceeds the account's link limit, because at least `limit` links are older.
    pub(super) fn is_beyond(&self, account: &str, id: u64, limit: usize) -> bool {
        let accounts = self.accounts.lock();
        let links = accounts.get(account).filter(|links| links.ids.len() > limit);
        links.is_some_and(|links| links.ids.range(..id).count() >= limit)
    }

    /// The payload limit to assume for a server that has refused a message.
    pub(super) fn learned_limit(&self, account: AccountId, server: &str) -> Option<usize> {
        let limits = self.learned_limits.lock();
        let (limit, at) = limits.get(&(account, server.to_owned()))?;
        (at.elapsed() < LEARNED_LIMIT_LIFETIME).then_some(*limit)
    }

    /// Records that a server refused a message of at most `exceeded` bytes, and returns the payload limit for its next link: the
    /// next lower power of two, because limits are usually powers of two.
    pub(super) fn learn_limit(&self, account: AccountId, server: &str, exceeded: usize) -> usize {
        let limit = 1 << exceeded.saturating_sub(1).max(1).ilog2();
        let mut limits = self.learned_limits.lock();
        limits.retain(|_, (_, at)| at.elapsed() < LEARNED_LIMIT_LIFETIME);
        let key = (account, server.to_owned());
        if limits.len() < MAX_LEARNED_LIMITS || limits.contains_key(&key) {
            limits.insert(key, (limit, Instant::now()));
        }
        limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_needs_no_room_and_outlives_the_old_link() {
        let nodes = LeafNodes::default();
        let dialer = Dialer {
            names: ["user", "edge", "edge", "A"].map(str::to_owned),
            server_id: "N".to_owned(),
        };
        let add = |id, dialer| nodes.add_link("A", (0, id), dialer, 1).ok();
        assert_eq!(add(1, Some(&dialer)), Some(None));
        assert_eq!(add(2, None), None);
        assert_eq!(add(3, Some(&dialer)), Some(Some((0, 1))));
        nodes.remove_link("A", 1, Some(&dialer));
        assert_eq!(add(4, Some(&dialer)), Some(Some((0, 3))));
        assert!(nodes.is_beyond("A", 4, 0) && !nodes.is_beyond("A", 4, 1));
        assert_eq!(nodes.link_count(), 1);
    }

    #[test]
    fn a_learned_limit_is_the_next_lower_power_of_two() {
        let nodes = LeafNodes::default();
        let account = mainstem_core::account::Accounts::default().global().id;
        let learned = [1024, 1000, 0].map(|exceeded| nodes.learn_limit(account, "N", exceeded));
        assert_eq!(learned, [512, 512, 1]);
        assert_eq!(
            [
                nodes.learned_limit(account, "N"),
                nodes.learned_limit(account, "M")
            ],
            [Some(1), None]
        );
    }
}

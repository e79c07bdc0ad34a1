//! Accounts: every subject belongs to one, and nothing crosses from one to another.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::config::{AccountConfig, GLOBAL_ACCOUNT};
use crate::counters::Counters;
use crate::interest::{Members, NodeInterest};
use crate::message::Run;
use crate::peers::Peers;
use crate::subject;
use crate::tap::{self, Source, Tap, TapId, TapInterest};

/// Place of an account in the node's list; never used again for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AccountId(pub u32);

/// One subject space.
pub struct Account {
    pub id: AccountId,
    pub name: String,
    pub interest: NodeInterest,
    /// Records by Kafka topic.
    pub topics: Counters,
    /// Messages by exchange.
    pub exchanges: Counters,
    /// Repeated deliveries by queue, as `consumed`.
    pub redeliveries: Counters,
    limits: ArcSwap<AccountConfig>,
    connections: AtomicU32,
    subscriptions: AtomicU32,
    /// Taps that ever were.
    taps: AtomicU64,
    /// Who is told of changes of interest.
    peers: Arc<Peers>,
}

impl Account {
    /// Takes a place for one more connection, if the account has one left.
    pub(crate) fn try_connect(&self) -> bool {
        let limit = self.limits.load().max_connections.unwrap_or(u32::MAX);
        try_add(&self.connections, limit)
    }

    /// Gives a connection's place back.
    pub(crate) fn disconnect(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Releases one connection if the account exceeds its limit, which a reload may have lowered.
    pub(crate) fn try_evict(&self) -> bool {
        let limit = self.limits.load().max_connections.unwrap_or(u32::MAX);
        let evict = |count: u32| (count > limit).then(|| count - 1);
        self.connections
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, evict)
            .is_ok()
    }

    /// Takes a place for one more subscription, if the account has one left.
    pub fn try_subscribe(&self) -> bool {
        let limit = self.limits.load().max_subscriptions.unwrap_or(u32::MAX);
        try_add(&self.subscriptions, limit)
    }

    /// Gives a subscription's place back.
    pub fn unsubscribe(&self) {
        self.subscriptions.fetch_sub(1, Ordering::Relaxed);
    }

    /// Connections now.
    pub fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Subscriptions now.
    pub fn subscriptions(&self) -> u32 {
        self.subscriptions.load(Ordering::Relaxed)
    }

    /// Has `tap` take what is published to the subjects that `filter` matches, from the next run on. `None`: the
    /// filter cannot match anything.
    pub fn add_tap(&self, filter: &[u8], tap: Arc<dyn Tap>) -> Option<TapId> {
        if !subject::is_insertable(filter) {
            return None;
        }
        let number = self.taps.fetch_add(1, Ordering::Relaxed);
        if self.interest.add_tap(filter, TapInterest { number, tap }) {
            self.peers.tell(self.id, filter, None);
        }
        Some(TapId {
            filter: Box::from(filter),
            number,
        })
    }

    /// Takes a tap away; a run that is on its way may still reach it.
    pub fn remove_tap(&self, id: &TapId) {
        if self.interest.remove_tap(&id.filter, id.number) {
            self.peers.tell(self.id, &id.filter, None);
        }
    }

    /// Has the taps of a run's subject take it, and nobody else: it was published at a node that has none of them. Those that are
    /// [shared](Tap::is_shared) have it already. `false`: there is none.
    pub fn give_to_taps(&self, source: Source, run: &Run<'_>) -> bool {
        let mut taps = Vec::new();
        self.interest
            .visit(run.subject, |interest| tap::add_once(&mut taps, &interest.taps));
        taps.retain(|tap| !tap.is_shared());
        tap::give(&taps, source, run);
        taps.iter().any(|tap| tap.responds(run))
    }

    /// A worker's first plain subscription to `filter` came, or its last one went.
    pub(crate) fn set_plain(&self, filter: &[u8], worker: usize, wanted: bool) {
        if self.interest.set_plain(filter, worker, wanted) {
            self.peers.tell(self.id, filter, None);
        }
    }

    /// A worker's first member of a queue group came. Returns the count to keep, set to one.
    pub(crate) fn add_queue(&self, filter: &[u8], name: &Arc<[u8]>, worker: usize) -> Arc<Members> {
        let members = self.interest.add_queue(filter, name, worker);
        self.members_changed(filter, name, &members);
        members
    }

    /// A worker's last member of a queue group went.
    pub(crate) fn remove_queue(&self, filter: &[u8], name: &[u8], worker: usize, members: &Arc<Members>) {
        self.interest.remove_queue(filter, name, worker);
        self.members_changed(filter, name, members);
    }

    /// A worker's queue group has more members, or fewer.
    pub(crate) fn members_changed(&self, filter: &[u8], name: &[u8], members: &Arc<Members>) {
        self.peers.tell(self.id, filter, Some((name, members)));
    }

    /// Somebody subscribes to the subject, on any worker of any node.
    pub fn has_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_subscribers(subject)
    }

    /// The same, but for those who subscribe to everything, as people do to see what there is.
    pub fn has_named_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_named_subscribers(subject)
    }

    /// Whether a subscriber or a tap would get a message on this subject.
    pub fn has_receivers(&self, subject: &[u8]) -> bool {
        let mut is_tapped = false;
        self.interest
            .visit(subject, |interest| is_tapped |= !interest.taps.is_empty());
        is_tapped || self.has_interest(subject)
    }

    /// Whether a subscription without wildcards has this subject.
    pub fn has_exact_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_exact_subscribers(subject)
    }

    /// Subscriptions of one connection, where the account has a limit of its own.
    pub fn max_subscriptions_per_connection(&self) -> Option<u32> {
        self.limits.load().max_subscriptions_per_connection
    }

    /// Largest payload in bytes, where the account has a limit of its own.
    pub fn max_payload_bytes(&self) -> Option<u32> {
        self.limits.load().max_payload_bytes
    }
}

fn try_add(count: &AtomicU32, limit: u32) -> bool {
    count
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |count| {
            (count < limit).then_some(count + 1)
        })
        .is_ok()
}

/// All accounts of the node. Reading takes no lock; an account, once there, stays until the process ends.
pub struct Accounts {
    list: ArcSwap<Vec<Arc<Account>>>,
    names: Mutex<HashMap<String, AccountId>>,
    peers: Arc<Peers>,
}

impl Default for Accounts {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl Accounts {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        let accounts = Self {
            list: ArcSwap::default(),
            names: Mutex::default(),
            peers,
        };
        accounts.get_or_create(GLOBAL_ACCOUNT);
        accounts
    }

    /// The account with this id.
    pub fn get(&self, id: AccountId) -> Option<Arc<Account>> {
        self.list.load().get(id.0 as usize).cloned()
    }

    /// The account for users without one.
    pub fn global(&self) -> Arc<Account> {
        self.get_or_create(GLOBAL_ACCOUNT)
    }

    /// All accounts, in the order they came.
    pub fn all(&self) -> Arc<Vec<Arc<Account>>> {
        self.list.load_full()
    }

    /// All accounts, those included that are being created: whoever creates one later sees what the caller did before.
    pub(crate) fn all_settled(&self) -> Arc<Vec<Arc<Account>>> {
        let _turn = self.names.lock();
        self.all()
    }

    /// The account of this name.
    pub fn get_or_create(&self, name: &str) -> Arc<Account> {
        let mut names = self.names.lock();
        let list = self.list.load();
        if let Some(account) = names.get(name).and_then(|id| list.get(id.0 as usize)) {
            return Arc::clone(account);
        }
        let account = Arc::new(Account {
            id: AccountId(list.len() as u32),
            name: name.to_owned(),
            interest: NodeInterest::default(),
            limits: ArcSwap::from_pointee(AccountConfig {
                name: name.to_owned(),
                ..AccountConfig::default()
            }),
            connections: AtomicU32::new(0),
            subscriptions: AtomicU32::new(0),
            taps: AtomicU64::new(0),
            topics: Counters::default(),
            exchanges: Counters::default(),
            redeliveries: Counters::default(),
            peers: Arc::clone(&self.peers),
        });
        let mut longer = Vec::clone(&list);
        longer.push(Arc::clone(&account));
        self.list.store(Arc::new(longer));
        names.insert(name.to_owned(), account.id);
        account
    }

    /// Creates what is missing and sets the limits of the rest.
    pub fn configure(&self, configs: &[AccountConfig]) {
        let configured: HashSet<&str> = configs.iter().map(|config| &*config.name).collect();
        for account in self
            .all()
            .iter()
            .filter(|account| !configured.contains(&*account.name))
        {
            account.limits.store(Arc::default());
        }
        for config in configs {
            self.get_or_create(&config.name)
                .limits
                .store(Arc::new(config.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_ids_and_limits_hold() {
        let accounts = Accounts::default();
        let a = accounts.get_or_create("A");
        assert_eq!(accounts.get_or_create("A").id, a.id);
        assert_ne!(accounts.global().id, a.id);
        accounts.configure(&[AccountConfig {
            name: "A".into(),
            max_connections: Some(1),
            ..Default::default()
        }]);
        assert!(a.try_connect());
        assert!(!a.try_connect());
        a.disconnect();
        assert!(a.try_connect());
    }
}

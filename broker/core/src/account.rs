//! Accounts: isolated subject namespaces, between which messages cross only through [imports](crate::imports).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use send_sync::SendSync;

use crate::config::{AccountConfig, GLOBAL_ACCOUNT};
use crate::counters::Counters;
use crate::imports::{AccountImports, NodeImports};
use crate::interest::{Members, NodeInterest};
use crate::limits::{Limit, Usage};
use crate::message::Run;
use crate::peers::Peers;
use crate::subject;
use crate::tap::{self, Source, Tap, TapId, TapInterest};

/// An account's index in the node's list. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AccountId(pub u32);

/// One subject namespace, with its interest, limits and counters.
#[derive(SendSync)]
pub struct Account {
    pub id: AccountId,
    pub name: String,
    pub interest: NodeInterest,
    /// Record counts by Kafka topic.
    pub topics: Counters,
    /// Message counts by AMQP exchange.
    pub exchanges: Counters,
    /// Redelivery counts by queue, kept in each counter's `consumed` field.
    pub redeliveries: Counters,
    limits: ArcSwap<AccountConfig>,
    pub(crate) imports: AccountImports,
    connections: AtomicU32,
    subscriptions: AtomicU32,
    /// Number of taps ever added, which provides their IDs.
    next_tap_id: AtomicU64,
    /// The other nodes, which are notified when the account's subscription interest changes.
    peers: Arc<Peers>,
}

impl Account {
    /// The account's current configuration, from whichever source.
    pub fn config(&self) -> Arc<AccountConfig> {
        self.limits.load_full()
    }

    /// Whether a queue group's members on other nodes get only the messages that none on this node takes.
    pub(crate) fn prefers_local_members(&self, group: &[u8]) -> bool {
        self.peers.prefers_local_members.load(Ordering::Relaxed) || crate::reserved::is_fixture_group(group)
    }

    /// Counts a new connection. Returns false if the account is at its limit.
    pub(crate) fn try_connect(&self) -> bool {
        let limit = self.limits.load().max_connections.unwrap_or(u32::MAX);
        let fits = try_add(&self.connections, limit);
        if !fits {
            Limit::AccountConnections.report_in(&self.name, "refused a connection");
        }
        fits
    }

    pub(crate) fn disconnect(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    /// Releases one connection if the account exceeds its limit, which a reload may have lowered.
    pub(crate) fn try_evict(&self) -> bool {
        let limit = self.limits.load().max_connections.unwrap_or(u32::MAX);
        let evict = |count: u32| (count > limit).then(|| count - 1);
        self.connections
            .try_update(Ordering::Relaxed, Ordering::Relaxed, evict)
            .inspect(|_| Limit::AccountConnections.report_in(&self.name, "closed a connection"))
            .is_ok()
    }

    /// Counts a new subscription. Returns false if the account is at its limit.
    pub fn try_subscribe(&self) -> bool {
        let limit = self.limits.load().max_subscriptions.unwrap_or(u32::MAX);
        let fits = try_add(&self.subscriptions, limit);
        if !fits {
            Limit::AccountSubscriptions.report_in(&self.name, "refused a subscription");
        }
        fits
    }

    pub fn unsubscribe(&self) {
        self.subscriptions.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    pub fn subscriptions(&self) -> u32 {
        self.subscriptions.load(Ordering::Relaxed)
    }

    pub(crate) fn limit_usage(&self) -> impl Iterator<Item = Usage> {
        let limits = self.limits.load();
        let usage =
            |limit, used: u32, max: Option<u32>| Usage::new(limit, Some(&self.name), used.into(), max?);
        [
            usage(
                Limit::AccountConnections,
                self.connections(),
                limits.max_connections,
            ),
            usage(
                Limit::AccountSubscriptions,
                self.subscriptions(),
                limits.max_subscriptions,
            ),
        ]
        .into_iter()
        .flatten()
    }

    /// Adds a tap that captures messages matching `filter`, starting with the next run. Returns `None` if the filter cannot
    /// match anything.
    pub fn add_tap(&self, filter: &[u8], tap: Arc<dyn Tap>) -> Option<TapId> {
        if !subject::is_insertable(filter) {
            return None;
        }
        let number = self.next_tap_id.fetch_add(1, Ordering::Relaxed);
        if self.interest.add_tap(filter, TapInterest { number, tap }) {
            self.peers.notify_interest(self.id, filter, None);
        }
        Some(TapId {
            filter: Box::from(filter),
            number,
        })
    }

    /// Removes a tap. A run that is already in flight may still reach it.
    pub fn remove_tap(&self, id: &TapId) {
        if self.interest.remove_tap(&id.filter, id.number) {
            self.peers.notify_interest(self.id, &id.filter, None);
        }
    }

    /// Delivers a run to the matching taps only, on behalf of a node that has no such taps. [Shared](Tap::is_shared) taps
    /// already got it there, and are skipped. Returns whether any tap will respond.
    pub fn deliver_to_taps(&self, source: Source, run: &Run<'_>) -> bool {
        let mut taps = Vec::new();
        self.interest
            .visit(run.subject, |interest| tap::add_once(&mut taps, &interest.taps));
        taps.retain(|tap| !tap.is_shared());
        tap::deliver(&taps, source, None, run);
        taps.iter().any(|tap| tap.responds(run))
    }

    /// Records that a worker gained its first plain subscription to `filter`, or lost its last.
    pub(crate) fn set_plain_interest(&self, filter: &[u8], worker: usize, wanted: bool) {
        if self.interest.set_plain(filter, worker, wanted) {
            self.peers.notify_interest(self.id, filter, None);
        }
    }

    /// Records a worker's first member of a queue group. Returns the worker's member count, initially one.
    pub(crate) fn add_queue(&self, filter: &[u8], name: &Arc<[u8]>, worker: usize) -> Arc<Members> {
        let members = self.interest.add_queue(filter, name, worker);
        self.members_changed(filter, name, &members);
        members
    }

    /// Records that a worker lost its last member of a queue group.
    pub(crate) fn remove_queue(&self, filter: &[u8], name: &[u8], worker: usize, members: &Arc<Members>) {
        self.interest.remove_queue(filter, name, worker);
        self.members_changed(filter, name, members);
    }

    /// Notifies peers and leaf links that a worker's member count in a queue group has changed.
    pub(crate) fn members_changed(&self, filter: &[u8], name: &[u8], members: &Arc<Members>) {
        self.interest.feeds.changed(filter);
        self.peers.notify_interest(self.id, filter, Some((name, members)));
    }

    /// Whether the subject has a subscriber on any worker of any node, also behind a stream import or as a pending reply.
    pub fn has_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_subscribers(subject)
            || self.any_importer(subject, |account, subject| {
                account.interest.has_subscribers(subject)
            })
    }

    /// Like [`has_interest`](Self::has_interest), but ignores other accounts, and catch-all subscriptions such as those used for
    /// debugging.
    pub fn has_named_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_named_subscribers(subject)
    }

    /// Whether a subscriber, a tap or another account would get a message on this subject.
    pub fn has_receivers(&self, subject: &[u8]) -> bool {
        let mut is_tapped = false;
        self.interest
            .visit(subject, |interest| is_tapped |= !interest.taps.is_empty());
        is_tapped || self.interest.has_subscribers(subject) || self.any_importer(subject, |_, _| true)
    }

    /// Whether a subscription without wildcards has this subject.
    pub fn has_exact_interest(&self, subject: &[u8]) -> bool {
        self.interest.has_exact_subscribers(subject)
    }

    /// Whether a push consumer's deliver subject has a subscription without wildcards, here or behind a stream import. The
    /// subscription must be in the queue group `group`, or in no group if that is `None`.
    pub fn has_push_subscriber(&self, subject: &[u8], group: Option<&[u8]>) -> bool {
        self.interest.has_exact_member(subject, group)
            || self.any_importer(subject, |account, subject| {
                account.interest.has_exact_member(subject, group)
            })
    }

    /// Returns the account's own limit on subscriptions per connection, if any.
    pub fn max_subscriptions_per_connection(&self) -> Option<u32> {
        self.limits.load().max_subscriptions_per_connection
    }

    /// Returns the account's own payload limit, if any.
    pub fn max_payload_bytes(&self) -> Option<u32> {
        self.limits.load().max_payload_bytes
    }
}

fn try_add(count: &AtomicU32, limit: u32) -> bool {
    count
        .try_update(Ordering::Relaxed, Ordering::Relaxed, |count| {
            (count < limit).then_some(count + 1)
        })
        .is_ok()
}

type CreationHook = Box<dyn Fn(&Arc<Account>) + Send>;

/// All accounts of the node. Lookup by ID takes no lock, and accounts are never removed.
pub struct Accounts {
    list: Arc<ArcSwap<Vec<Arc<Account>>>>,
    pub(crate) imports: Arc<NodeImports>,
    names: Mutex<HashMap<String, AccountId>>,
    /// Locked after `names`.
    creation_hooks: Mutex<Vec<CreationHook>>,
    peers: Arc<Peers>,
}

impl Default for Accounts {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl Accounts {
    pub(crate) fn new(peers: Arc<Peers>) -> Self {
        let list = Arc::default();
        let accounts = Self {
            imports: NodeImports::new(&list),
            list,
            names: Mutex::default(),
            creation_hooks: Mutex::default(),
            peers,
        };
        accounts.get_or_create(GLOBAL_ACCOUNT);
        accounts
    }

    pub fn get(&self, id: AccountId) -> Option<Arc<Account>> {
        self.list.load().get(id.0 as usize).cloned()
    }

    /// Returns the default account, for users that have none configured.
    pub fn global(&self) -> Arc<Account> {
        self.get_or_create(GLOBAL_ACCOUNT)
    }

    /// Returns all accounts in creation order.
    pub fn all(&self) -> Arc<Vec<Arc<Account>>> {
        self.list.load_full()
    }

    /// Like [`all`](Self::all), but serialized with account creation: any account that is not returned is created after the
    /// caller's earlier writes are visible.
    pub(crate) fn all_synchronized(&self) -> Arc<Vec<Arc<Account>>> {
        let _guard = self.names.lock();
        self.all()
    }

    /// Looks up an account without creating it.
    pub fn by_name(&self, name: &str) -> Option<Arc<Account>> {
        let id = *self.names.lock().get(name)?;
        self.get(id)
    }

    /// Calls `hook` once for each existing and each future account. It must not look up accounts by name.
    pub fn on_create(&self, hook: impl Fn(&Arc<Account>) + Send + 'static) {
        let _guard = self.names.lock();
        self.all().iter().for_each(&hook);
        self.creation_hooks.lock().push(Box::new(hook));
    }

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
            imports: AccountImports::new(&self.imports),
            connections: AtomicU32::new(0),
            subscriptions: AtomicU32::new(0),
            next_tap_id: AtomicU64::new(0),
            topics: Counters::default(),
            exchanges: Counters::default(),
            redeliveries: Counters::default(),
            peers: Arc::clone(&self.peers),
        });
        let mut extended = Vec::clone(&list);
        extended.push(Arc::clone(&account));
        self.list.store(Arc::new(extended));
        names.insert(name.to_owned(), account.id);
        self.creation_hooks.lock().iter().for_each(|hook| hook(&account));
        account
    }

    /// Creates missing accounts and applies the configured limits, mappings, exports and imports. Accounts that are no longer
    /// configured lose theirs.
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
            let account = self.get_or_create(&config.name);
            if **account.limits.load() != *config {
                account.limits.store(Arc::new(config.clone()));
            }
        }
        self.compile_tables(configs);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_ids_are_stable_and_limits_apply() {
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

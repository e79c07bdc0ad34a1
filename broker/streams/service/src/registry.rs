//! Lock-free lookup of streams by name and by ID.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use foldhash::fast::FixedState;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::account::AccountUsage;
use crate::command::StreamId;
use crate::config::Storage;
use crate::delivery::{Disconnects, SubscriptionWaiters};
use crate::handle::StreamRef;
use crate::ingress::RedirectLock;
use crate::machine::{UsageDelta, View};
use crate::options::Options;
use crate::share::DeadRecordReports;
use crate::types::AccountLimits;

/// Shards per table. A change copies one shard, which holds about 100 entries with 100,000 streams.
const SHARDS: usize = 1024;

type StreamsByName = HashMap<(Arc<str>, Arc<str>), StreamRef, FixedState>;
type StreamsById = HashMap<StreamId, StreamRef, FixedState>;

/// All streams of a node. Readers take no lock.
pub(crate) struct Registry {
    by_name: Vec<ArcSwap<StreamsByName>>,
    by_id: Vec<ArcSwap<StreamsById>>,
    accounts: Mutex<HashMap<Arc<str>, Arc<AccountUsage>>>,
    default_limits: ArcSwap<AccountLimits>,
    node_usage: Arc<AccountUsage>,
    pub(crate) memory_growth: watch::Sender<()>,
    /// Whether a task [checks](crate::Streams::check_memory_growth) each announcement of `memory_growth`.
    pub(crate) is_growth_checked: AtomicBool,
    /// Serializes changes.
    write_lock: Mutex<()>,
    deferred_streams: Mutex<BTreeSet<StreamId>>,
    subscription_waiters: Arc<SubscriptionWaiters>,
    dead_record_reports: DeadRecordReports,
    disconnects: Disconnects,
    redirect_lock: Arc<RedirectLock>,
}

impl Registry {
    pub(crate) fn new(options: &Options) -> Self {
        let node_usage = Arc::new(AccountUsage::new(AccountLimits {
            max_memory_bytes: options.max_memory_bytes,
            max_store_bytes: options.max_store_bytes,
            ..AccountLimits::default()
        }));
        let accounts = options
            .account_limits
            .iter()
            .map(|(name, limits)| (Arc::from(&**name), Arc::new(AccountUsage::new(*limits))))
            .collect();
        Self {
            by_name: (0..SHARDS).map(|_| ArcSwap::default()).collect(),
            by_id: (0..SHARDS).map(|_| ArcSwap::default()).collect(),
            accounts: Mutex::new(accounts),
            default_limits: ArcSwap::from_pointee(options.default_limits),
            node_usage,
            memory_growth: watch::Sender::default(),
            is_growth_checked: AtomicBool::new(false),
            write_lock: Mutex::new(()),
            deferred_streams: Mutex::default(),
            subscription_waiters: Arc::default(),
            dead_record_reports: DeadRecordReports::default(),
            disconnects: Disconnects::default(),
            redirect_lock: Arc::default(),
        }
    }

    /// Returns the limits on the streams of all accounts together.
    pub(crate) fn node_limits(&self) -> AccountLimits {
        self.node_usage.limits()
    }

    pub(crate) fn set_node_limits(&self, max_memory_bytes: i64, max_store_bytes: i64) {
        self.node_usage.set_limits(AccountLimits {
            max_memory_bytes,
            max_store_bytes,
            ..AccountLimits::default()
        });
    }

    pub(crate) fn find(&self, account: &str, name: &str) -> Option<StreamRef> {
        let shard = self.by_name[name_shard(account, name)].load();
        shard.get(&(account, name) as &dyn NameKey).cloned()
    }

    pub(crate) fn by_id(&self, id: StreamId) -> Option<StreamRef> {
        self.by_id[id.0 as usize % SHARDS].load().get(&id).cloned()
    }

    /// Adds the state machine's size changes to account usage. This runs under the machine's lock, so a caller that finds no
    /// changes knows that all have been counted.
    pub(crate) fn record_usage(&self, view: &mut View) {
        self.apply_usage_deltas(view.take_usage_deltas());
    }

    /// Subtracts all of a state machine's data from account usage, before its state is discarded.
    pub(crate) fn release_usage(&self, view: &mut View) {
        self.apply_usage_deltas(view.release_usage());
    }

    fn apply_usage_deltas(&self, grown: Vec<UsageDelta>) {
        for UsageDelta {
            account,
            storage,
            bytes,
        } in grown
        {
            for usage in [&self.usage(&account), &self.node_usage] {
                usage.add(storage, bytes);
                if storage == Storage::Memory && bytes > 0 {
                    self.announce_memory_growth(usage, bytes as u64);
                }
            }
        }
    }

    fn announce_memory_growth(&self, usage: &AccountUsage, bytes: u64) {
        let steps = usage.count_memory_growth(bytes);
        if steps == 0 {
            return;
        }
        if self.is_growth_checked.load(Ordering::Relaxed) {
            usage.unchecked_steps.fetch_add(steps, Ordering::Relaxed);
        }
        self.memory_growth.send_replace(());
    }

    /// Streams that are not registered yet because their group is not known.
    pub(crate) fn deferred_streams(&self) -> MutexGuard<'_, BTreeSet<StreamId>> {
        self.deferred_streams.lock()
    }

    pub(crate) fn insert(&self, stream: &StreamRef) {
        let _guard = self.write_lock.lock();
        let account = stream.account();
        let name = stream.name();
        update_shard(&self.by_name[name_shard(account, name)], |names| {
            names.insert((Arc::clone(account), Arc::clone(name)), stream.clone());
        });
        update_shard(&self.by_id[stream.id().0 as usize % SHARDS], |by_id| {
            by_id.insert(stream.id(), stream.clone());
        });
    }

    pub(crate) fn remove(&self, stream: &StreamRef) {
        let _guard = self.write_lock.lock();
        let key = (Arc::clone(stream.account()), Arc::clone(stream.name()));
        update_shard(&self.by_name[name_shard(&key.0, &key.1)], |names| {
            if names
                .get(&key)
                .is_some_and(|registered| registered.id() == stream.id())
            {
                names.remove(&key);
            }
        });
        update_shard(&self.by_id[stream.id().0 as usize % SHARDS], |by_id| {
            by_id.remove(&stream.id());
        });
    }

    /// Returns the push consumers that wait for a subscriber, by deliver subject.
    pub(crate) fn subscription_waiters(&self) -> &Arc<SubscriptionWaiters> {
        &self.subscription_waiters
    }

    pub(crate) fn disconnects(&self) -> &Disconnects {
        &self.disconnects
    }

    pub(crate) fn dead_record_reports(&self) -> &DeadRecordReports {
        &self.dead_record_reports
    }

    /// Returns the combined usage of all accounts, with the node's limits.
    pub(crate) fn node_usage(&self) -> Arc<AccountUsage> {
        Arc::clone(&self.node_usage)
    }

    /// Returns the lock that orders publishes against stream redirects.
    pub(crate) fn redirect_lock(&self) -> Arc<RedirectLock> {
        Arc::clone(&self.redirect_lock)
    }

    /// Replaces the account limits. Accounts that are not listed get `default`.
    pub(crate) fn set_limits(&self, default: AccountLimits, limits: &[(Box<str>, AccountLimits)]) {
        self.default_limits.store(Arc::new(default));
        for (name, limits) in limits {
            self.usage(name).set_limits(*limits);
        }
        let accounts = self.accounts.lock();
        for (name, usage) in accounts.iter() {
            if !limits.iter().any(|(named, _)| **named == **name) {
                usage.set_limits(default);
            }
        }
    }

    /// Returns the name and usage of each known account.
    pub(crate) fn accounts(&self) -> Vec<(Arc<str>, Arc<AccountUsage>)> {
        self.accounts.lock().clone().into_iter().collect()
    }

    pub(crate) fn usage(&self, account: &str) -> Arc<AccountUsage> {
        self.account(account).1
    }

    /// Returns an account's interned name and its usage, creating both on first use.
    pub(crate) fn account(&self, name: &str) -> (Arc<str>, Arc<AccountUsage>) {
        let mut accounts = self.accounts.lock();
        if let Some((name, usage)) = accounts.get_key_value(name) {
            return (Arc::clone(name), Arc::clone(usage));
        }
        let account = (
            Arc::from(name),
            Arc::new(AccountUsage::new(**self.default_limits.load())),
        );
        accounts.insert(Arc::clone(&account.0), Arc::clone(&account.1));
        account
    }
}

fn update_shard<M: Clone>(shard: &ArcSwap<M>, change: impl FnOnce(&mut M)) {
    let mut map = M::clone(&shard.load());
    change(&mut map);
    shard.store(Arc::new(map));
}

fn name_shard(account: &str, name: &str) -> usize {
    FixedState::default().hash_one((account, name)) as usize % SHARDS
}

/// An owned or borrowed `(account, name)` key, so that lookups need not allocate.
trait NameKey {
    fn pair(&self) -> (&str, &str);
}

impl NameKey for (Arc<str>, Arc<str>) {
    fn pair(&self) -> (&str, &str) {
        (&self.0, &self.1)
    }
}

impl NameKey for (&str, &str) {
    fn pair(&self) -> (&str, &str) {
        *self
    }
}

impl<'a> std::borrow::Borrow<dyn NameKey + 'a> for (Arc<str>, Arc<str>) {
    fn borrow(&self) -> &(dyn NameKey + 'a) {
        self
    }
}

impl std::hash::Hash for dyn NameKey + '_ {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.pair().hash(state);
    }
}

impl PartialEq for dyn NameKey + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.pair() == other.pair()
    }
}

impl Eq for dyn NameKey + '_ {}

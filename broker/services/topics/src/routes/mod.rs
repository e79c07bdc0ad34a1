//! The topic settings `mainstem.from` and `mainstem.to`, which connect topics to subjects.
//!
//! The metadata of partition 0 decides for the whole topic. Every node derives its routes from it and from the owners' current
//! permissions.

mod capture;
mod chunk;
pub(crate) mod forwarder;
mod groups;
mod partitioner;
mod pattern;
pub(crate) mod position;
pub(crate) mod rules;
mod stats;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use foldhash::{HashMap, HashSet};
use mainstem_auth::{Access, OwnedRoute, RouteKind};
use mainstem_core::Node;
use mainstem_core::auth::Principal;
use mainstem_core::imports::{Mapped, seed_of};
use mainstem_routing::Router;
use mainstem_rpc::http::Identity;
use mainstem_schema_registry::Registry;
use mainstem_streams::config::StreamConfig;
use mainstem_streams::{StreamRef, Streams};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Semaphore, watch};

use self::capture::Capture;
pub use self::partitioner::Partitioner;
use self::pattern::Pattern;
use self::rules::{FROM, Route, TO};
use self::stats::{SkipReason, Stats};
use crate::schemas::SchemaSource;
use crate::topic::{self, Topic};

/// Maximum chunks in flight per node, which bounds memory, and per topic, so that one stalled destination does not block the
/// others.
const MAX_NODE_CHUNKS: usize = 64;
const MAX_TOPIC_CHUNKS: usize = 16;
/// Maximum position requests in flight per node. The coordinator serializes those of one topic.
const MAX_POSITION_REQUESTS: usize = 16;

/// A node's routed topics. It is created before the stream service starts, to learn of the existing ones.
pub struct TopicRoutes {
    router: Arc<Router>,
    node: Arc<Node>,
    pub(crate) access: Arc<Access>,
    streams: Arc<OnceLock<Weak<Streams>>>,
    pub(crate) registry: Registry,
    stats: Stats,
    accounts: Mutex<HashMap<Arc<str>, Entries>>,
    /// The accounts that lost a partition since their offsets were last checked.
    pub(crate) deletions: Mutex<HashSet<Arc<str>>>,
    changes: watch::Sender<()>,
    /// Set once any account has a stream for offsets and transactions.
    pub(crate) has_offsets_stream: watch::Sender<bool>,
    chunks: Semaphore,
    position_requests: Semaphore,
    /// Counts the stalled forwarders by its reference count: each holds a clone.
    stalled: Arc<()>,
    /// Whether [`reauthorize`](Self::reauthorize) has been called. Before that, the managed users may not be loaded.
    knows_users: AtomicBool,
}

/// An account's routed topics, by name.
type Entries = HashMap<String, RoutedTopic>;

struct RoutedTopic {
    route: Arc<Route>,
    /// `None` if `mainstem.to` is absent or suspended.
    outbound: Option<Arc<Outbound>>,
    suspended: Vec<&'static str>,
}

struct Outbound {
    template: Pattern,
    /// The topic's ID, if it also captures or has sources. Forwarded records are marked with it to detect loops.
    via: Option<u64>,
    owner: Principal,
    chunks: Semaphore,
}

impl Outbound {
    fn subject_for(&self, key: Option<&[u8]>) -> Result<Vec<u8>, SkipReason> {
        self.permitted(self.template.subject_for(key)?)
    }

    fn permitted(&self, subject: Vec<u8>) -> Result<Vec<u8>, SkipReason> {
        self.owner
            .may_publish(&subject)
            .then_some(subject)
            .ok_or(SkipReason::Denied)
    }

    /// The subject of the record with sequence `seq`, after the account's mappings.
    fn mapped_subject_for(&self, key: Option<&[u8]>, seq: u64) -> Result<Vec<u8>, SkipReason> {
        let subject = self.template.subject_for(key)?;
        let subject = match self
            .owner
            .account()
            .map(&subject, Some(seed_of(&seq.to_le_bytes())))
        {
            Mapped::Same => subject,
            Mapped::To(mapped) => mapped,
            Mapped::Dropped => return Err(SkipReason::Mapping),
            Mapped::Refused => return Err(SkipReason::Denied),
        };
        self.permitted(subject)
    }
}

/// Forwarding statistics for monitoring.
pub struct RouteReport {
    pub forwarded: u64,
    /// Number of records that were not forwarded, by reason.
    pub skipped: Vec<(&'static str, u64)>,
    pub stalled: u64,
    pub suspended: u64,
}

impl TopicRoutes {
    /// The principal of a client that another node has authenticated. One without a user was authorized there.
    pub(crate) fn principal(&self, identity: &Identity) -> Option<Principal> {
        let account = self.node.accounts.get_or_create(&identity.account);
        match &identity.user {
            Some(user) => self.access.owner_principal(user, &account, None),
            None => Some(Principal::service("reader", account, None)),
        }
    }

    /// The principal of a route with this grant, which is unrestricted without one. `None` if the route is suspended.
    pub(crate) fn owner(&self, account: &str, grant: Option<&str>) -> Option<Principal> {
        let account = self.node.accounts.get_or_create(account);
        match grant {
            Some(grant) => self.access.route_principal(grant, &account),
            None => Some(Principal::service("route", account, None)),
        }
    }

    /// The settings `mainstem.from` and `mainstem.to` of an account's topics, if they have owners.
    pub fn owned_routes(&self, account: &str) -> Vec<OwnedRoute> {
        let mut routes = Vec::new();
        for (name, entry) in self.lock().get(account).into_iter().flatten() {
            for (kind, setting) in [(RouteKind::TopicFrom, FROM), (RouteKind::TopicTo, TO)] {
                let route = Arc::clone(&entry.route);
                let Some(grant) = rules::owner(&route.topic.config, setting) else {
                    continue;
                };
                routes.push(OwnedRoute {
                    kind,
                    resource: name.clone(),
                    grants: vec![grant.to_owned()],
                    permits: Box::new(move |owner| rules::permits(owner, &route.topic, setting)),
                });
            }
        }
        routes
    }

    pub fn new(router: &Arc<Router>, node: &Arc<Node>, access: &Arc<Access>) -> Arc<Self> {
        Arc::new(Self {
            router: Arc::clone(router),
            node: Arc::clone(node),
            access: Arc::clone(access),
            streams: Arc::default(),
            registry: Registry::default(),
            stats: Stats::default(),
            accounts: Mutex::default(),
            deletions: Mutex::default(),
            changes: watch::Sender::default(),
            has_offsets_stream: watch::Sender::default(),
            chunks: Semaphore::new(MAX_NODE_CHUNKS),
            position_requests: Semaphore::new(MAX_POSITION_REQUESTS),
            stalled: Arc::default(),
            knows_users: AtomicBool::new(false),
        })
    }

    pub(crate) fn open(&self, streams: &Arc<Streams>) {
        self.streams.get_or_init(|| Arc::downgrade(streams));
        self.registry.open(streams);
    }

    /// Updates a topic's routes and forwarders after one of its streams was created, changed or deleted (`config` is `None`).
    pub fn stream_changed(&self, stream: &StreamRef, config: Option<&Arc<StreamConfig>>) {
        if stream.name()[..] == *crate::groups::offsets::STREAM {
            self.has_offsets_stream.send_replace(true);
        }
        if config.is_some() && stream.name()[..] == *mainstem_schema_registry::STREAM {
            let source = SchemaSource(self.registry.validator(stream.account()));
            self.router
                .routes(stream.account())
                .set_source(stream, Arc::new(source));
        }
        let Some((name, partition)) = topic::partition_of(stream.name()) else {
            return;
        };
        let account = stream.account();
        if config.is_none() {
            self.deletions.lock().insert(Arc::clone(account));
            if partition == 0 {
                self.node.accounts.get_or_create(account).topics.forget(&name);
            }
        }
        let mut accounts = self.lock();
        let entries = accounts.entry(Arc::clone(account)).or_default();
        let topic = config
            .filter(|config| rules::is_routed(config))
            .and_then(|config| Topic::from_stream(stream, config))
            .filter(Topic::is_created_as_topic);
        let before = entries.get(&name).map(|entry| Arc::clone(&entry.route));
        let mut is_suspended = false;
        match (topic, &before) {
            (None, None) => return,
            (Some(topic), Some(before))
                if (topic.id, &topic.config) == (before.topic.id, &before.topic.config) =>
            {
                return;
            }
            (Some(topic), _) => {
                let suspended = entries
                    .remove(&name)
                    .map(|entry| entry.suspended)
                    .unwrap_or_default();
                let mut entry = RoutedTopic {
                    route: Arc::new(Route::new(topic)),
                    outbound: None,
                    suspended,
                };
                let relays = if entry.route.is_relay() {
                    relays(entries)
                } else {
                    Vec::new()
                };
                self.apply(account, &mut entry, &relays);
                is_suspended = entry.route.is_relay() && entry.outbound.is_none();
                entries.insert(name, entry);
            }
            (None, Some(before)) if topic::first_stream_id(&before.topic.id) == stream.id() => {
                self.router.routes(account).unset(&route_key(&name));
                entries.remove(&name);
            }
            // A different partition changed, which may need a forwarder.
            (None, Some(_)) => return self.changes.send_replace(()),
        }
        // The change may have closed or broken a cycle. Nodes learn of topics in any order, so each suspends all of a cycle's topics.
        if is_suspended || before.is_some_and(|before| before.is_relay()) {
            let relays = relays(entries);
            entries
                .values_mut()
                .filter(|entry| entry.route.is_relay())
                .for_each(|entry| self.apply(account, entry, &relays));
        }
        self.changes.send_replace(());
    }

    /// Activates the routes once the users are loaded, and suspends or resumes them after each change of those.
    pub fn reauthorize(&self) {
        self.knows_users.store(true, Ordering::Relaxed);
        for (account, entries) in self.lock().iter_mut() {
            let relays = relays(entries);
            entries
                .values_mut()
                .for_each(|entry| self.apply(account, entry, &relays));
        }
        self.changes.send_replace(());
    }

    /// The subject to which `mainstem.to` sends a record with this key, or why it does not. `None` without that setting.
    pub fn destination(
        &self,
        account: &str,
        topic: &Topic,
        key: Option<&[u8]>,
    ) -> Option<Result<Vec<u8>, &'static str>> {
        topic.config.metadata.get(TO)?;
        let Some(outbound) = self.outbound(account, topic) else {
            return Some(Err("it is suspended"));
        };
        Some(outbound.subject_for(key).map_err(|reason| match reason {
            SkipReason::NoKey => "its subject needs a record key",
            SkipReason::Denied => "its owner lacks permission",
            _ => "the key is not valid in a subject",
        }))
    }

    pub fn report(&self) -> RouteReport {
        RouteReport {
            forwarded: self.stats.forwarded.load(Ordering::Relaxed),
            skipped: self.stats.skipped(),
            stalled: Arc::strong_count(&self.stalled) as u64 - 1,
            suspended: self
                .lock()
                .values()
                .flat_map(HashMap::values)
                .map(|entry| entry.suspended.len() as u64)
                .sum(),
        }
    }

    /// Activates or suspends a topic's routing settings on this node.
    fn apply(&self, account: &str, entry: &mut RoutedTopic, relays: &[Arc<Route>]) {
        if !self.knows_users.load(Ordering::Relaxed) {
            return;
        }
        let route = &entry.route;
        let was_suspended = std::mem::take(&mut entry.suspended);
        let topic = &route.topic.name;
        let [capturer, sender] = [FROM, TO].map(|setting| {
            route.topic.config.metadata.get(setting)?;
            let authorized = self.authorize(account, route, setting, relays);
            let owner = rules::owner(&route.topic.config, setting).map(mainstem_auth::owner_name);
            let owner = owner.as_deref();
            match (&authorized, was_suspended.contains(&setting)) {
                (Err(reason), false) => {
                    tracing::warn!(account, topic, owner, "{setting} is suspended: {reason}")
                }
                (Ok(_), true) => tracing::info!(account, topic, owner, "{setting} is resumed"),
                _ => {}
            }
            entry.suspended.extend(authorized.is_err().then_some(setting));
            authorized.ok()
        });
        let table = self.router.routes(account);
        let filters = route.from.iter().map(|from| from.filter.clone());
        match capturer.filter(|_| !route.topic.config.metadata.contains_key(rules::INCOMPLETE)) {
            Some(_) => table.set(
                &route_key(topic),
                filters.collect(),
                Arc::new(Capture::new(self, account, route)),
            ),
            None => table.unset(&route_key(topic)),
        }
        entry.outbound = route.to.clone().zip(sender).map(|(template, owner)| {
            Arc::new(Outbound {
                template,
                owner,
                via: (route.is_relay() || route.topic.config.origins().next().is_some())
                    .then(|| topic::first_stream_id(&route.topic.id).0),
                chunks: Semaphore::new(MAX_TOPIC_CHUNKS),
            })
        });
    }

    /// The principal that a setting acts as, or why it is suspended.
    fn authorize(
        &self,
        account: &str,
        route: &Route,
        setting: &str,
        relays: &[Arc<Route>],
    ) -> Result<Principal, &'static str> {
        // Concurrent changes, and changes through the JetStream API, bypass validation.
        if rules::patterns(&route.topic.config, setting).is_empty() {
            return Err("its value is invalid");
        }
        if setting == TO && route.is_relay() && route.find_cycle(relays).is_some() {
            return Err("it is part of a routing cycle");
        }
        self.owner(account, rules::owner(&route.topic.config, setting))
            .filter(|owner| rules::permits(owner, &route.topic, setting))
            .ok_or("its owner lacks permission")
    }

    fn relays(&self, account: &str) -> Vec<Arc<Route>> {
        self.lock().get(account).map(relays).unwrap_or_default()
    }

    fn outbound(&self, account: &str, topic: &Topic) -> Option<Arc<Outbound>> {
        self.lock()
            .get(account)?
            .get(&topic.name)
            .filter(|entry| entry.route.topic.id == topic.id)?
            .outbound
            .clone()
    }

    /// The topics with `mainstem.to`, with their accounts.
    fn forwarded_topics(&self) -> Vec<(Arc<str>, Arc<Route>)> {
        let accounts = self.lock();
        let all = accounts
            .iter()
            .flat_map(|(account, entries)| entries.values().map(move |entry| (account, &entry.route)));
        all.filter(|(_, route)| route.to.is_some())
            .map(|(account, route)| (Arc::clone(account), Arc::clone(route)))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Entries>> {
        self.accounts.lock()
    }
}

fn relays(entries: &Entries) -> Vec<Arc<Route>> {
    entries
        .values()
        .map(|entry| &entry.route)
        .filter(|route| route.is_relay())
        .cloned()
        .collect()
}

fn route_key(topic: &str) -> String {
    format!("topic/{topic}")
}

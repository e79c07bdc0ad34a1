//! Suspends bindings, dead-lettering and durable subscriptions whose owners have lost the permission for them. Only the owners
//! are stored: each node decides at startup, and whenever the users change.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use mainstem_auth::{Access, OwnedRoute, RouteKind};
use mainstem_core::Node;
use mainstem_core::auth::Principal;
use mainstem_exchanges::{Authorizer, Destination, Link, Owners, log_change};
use mainstem_streams::StreamRef;
use mainstem_streams::command::StreamId;
use mainstem_streams::config::{Metadata, StreamConfig};
use mainstem_streams::error::Error;
use parking_lot::Mutex;

use crate::commands::QueueCommand;
use crate::policies::ExchangePolicies;
use crate::queues::Queues;
use crate::{names, owned_routes, permissions, policies};

/// The metadata key for the users who declared a queue.
const OWNERS_KEY: &str = "mainstem.queue.users";

pub(crate) fn owners_of(metadata: &Metadata) -> Owners {
    metadata
        .get(OWNERS_KEY)
        .map_or_else(Owners::default, |text| Owners::decode(text.as_bytes()))
}

pub(crate) fn set_owners(metadata: &mut Metadata, owners: &Owners) {
    if owners.is_empty() {
        metadata.remove(OWNERS_KEY);
    } else {
        metadata.insert(OWNERS_KEY.into(), owners.as_str().into());
    };
}

pub(crate) struct Suspensions {
    pub(crate) node: Arc<Node>,
    pub(crate) access: Arc<Access>,
    /// Cache by account and user, cleared on reload. It exists because permissions with `%u` are compiled on each lookup.
    principals: Mutex<HashMap<(String, String), Option<Principal>>>,
    subscriptions: SuspendedQueues,
    dead_letters: SuspendedQueues,
    /// Each account's policies that set alternate exchanges.
    exchange_policies: ArcSwap<HashMap<Arc<str>, Arc<ExchangePolicies>>>,
}

/// The queues for which one kind of forwarding is suspended.
#[derive(Default)]
struct SuspendedQueues {
    queues: ArcSwap<HashSet<StreamId>>,
    writer: Mutex<()>,
}

impl SuspendedQueues {
    fn count(&self) -> usize {
        self.queues.load().len()
    }

    fn contains(&self, queue: StreamId) -> bool {
        self.queues.load().contains(&queue)
    }

    /// Sets whether `queue` is suspended to the result of `decide`, which gets the old state, and returns it. `decide` runs
    /// under the lock, so that an older decision never replaces a newer one.
    fn update(&self, queue: StreamId, decide: impl FnOnce(bool) -> bool) -> bool {
        let _writer = self.writer.lock();
        let was_suspended = self.contains(queue);
        let is_suspended = decide(was_suspended);
        if is_suspended != was_suspended {
            let mut queues = HashSet::clone(&self.queues.load());
            queues.remove(&queue);
            queues.extend(is_suspended.then_some(queue));
            self.queues.store(Arc::new(queues));
        }
        is_suspended
    }
}

impl Suspensions {
    pub(crate) fn new(node: &Arc<Node>, access: Arc<Access>) -> Self {
        Self {
            node: Arc::clone(node),
            access,
            principals: Mutex::default(),
            subscriptions: SuspendedQueues::default(),
            dead_letters: SuspendedQueues::default(),
            exchange_policies: ArcSwap::default(),
        }
    }

    /// The owners who still have access to the account.
    pub(crate) fn principals(&self, account: &str, owners: &Owners) -> Vec<Principal> {
        owners
            .names()
            .filter_map(|grant| self.principal(account, grant))
            .collect()
    }

    fn principal(&self, account: &str, grant: String) -> Option<Principal> {
        let look_up = |(_, grant): &(String, String)| {
            self.access
                .route_principal(grant, &self.node.accounts.get_or_create(account))
        };
        let mut cache = self.principals.lock();
        cache
            .entry((account.to_owned(), grant))
            .or_insert_with_key(look_up)
            .clone()
    }

    /// Whether the route has owners, and none of them is permitted to forward its messages.
    fn is_denied(&self, account: &str, route: &OwnedRoute) -> bool {
        let mut owners = route
            .grants
            .iter()
            .filter_map(|grant| self.principal(account, grant.clone()));
        !route.grants.is_empty() && !owners.any(|owner| (route.permits)(&owner))
    }

    pub(crate) fn exchange_policies(&self, account: &str) -> Option<Arc<ExchangePolicies>> {
        self.exchange_policies.load().get(account).cloned()
    }
}

impl Authorizer for Suspensions {
    fn permits(&self, account: &str, owners: &Owners, link: Link<'_>) -> bool {
        self.principals(account, owners)
            .iter()
            .any(|owner| permissions::keep_binding(owner, link).is_ok())
    }

    fn alternate(&self, account: &str, source: &str) -> Option<Box<str>> {
        let policies = self.exchange_policies.load();
        let (policy, alternate) = policies.get(account)?.alternate(source)?;
        let owners = Owners::of(policy.owner.as_deref());
        let link = Link {
            source,
            destination: Destination::Exchange(alternate),
            key: None,
        };
        (owners.is_empty() || self.permits(account, &owners, link)).then(|| alternate.into())
    }
}

impl Queues {
    /// Whether a durable subscription's queue is suspended from collecting its topics. Cheap enough to call for each message.
    pub fn is_suspended(&self, queue: &StreamRef) -> bool {
        self.suspensions.subscriptions.contains(queue.id())
    }

    /// Suspensions on this node, by kind. Alternate exchanges count as bindings.
    pub fn suspended_counts(&self) -> [(&'static str, usize); 3] {
        [
            (
                "binding",
                self.topologies()
                    .map_or(0, |topologies| topologies.suspended_count()),
            ),
            ("dead_letter", self.suspensions.dead_letters.count()),
            ("subscription", self.suspensions.subscriptions.count()),
        ]
    }

    /// Implements [`StreamEvents::stream_changed`](mainstem_streams::StreamEvents::stream_changed). Call it before routing to
    /// the stream.
    pub fn stream_changed(self: &Arc<Self>, stream: &StreamRef, config: Option<&StreamConfig>) {
        if &**stream.name() == policies::POLICY_STREAM {
            let policies = config
                .and_then(|config| ExchangePolicies::from_metadata(&config.metadata))
                .map(Arc::new);
            self.suspensions.exchange_policies.rcu(|all| {
                let mut all = HashMap::clone(all);
                all.remove(stream.account());
                all.extend(
                    policies
                        .clone()
                        .map(|policies| (Arc::clone(stream.account()), policies)),
                );
                all
            });
        }
        if names::is_queue(stream) {
            self.sweep_inbox.on_queue_changed(stream, config);
            if config.is_none() {
                let account = self.suspensions.node.accounts.get_or_create(stream.account());
                account.redeliveries.forget(names::name_of(stream));
            }
        }
        if config.is_none() {
            self.declaration_times().remove(&stream.id());
            self.suspensions.subscriptions.update(stream.id(), |_| false);
            self.suspensions.dead_letters.update(stream.id(), |_| false);
        } else if names::is_queue(stream) {
            self.reauthorize_queue(stream);
        }
        self.update_routes(stream, config);
    }

    /// Re-checks all owned queues, bindings and alternate exchanges after a reload.
    pub async fn reauthorize(&self) {
        self.suspensions.principals.lock().clear();
        self.reauthorize_queues();
        if let Ok(topologies) = self.topologies() {
            topologies.reauthorize().await;
        }
    }

    pub(crate) fn reauthorize_queues(&self) {
        let Ok(streams) = self.streams() else { return };
        for account in streams.accounts() {
            for name in streams
                .stream_names(&account, Some("$QUEUE.>"), 0, usize::MAX)
                .items
            {
                if let Ok(queue) = streams.find(&account, &name) {
                    self.reauthorize_queue(&queue);
                }
            }
        }
    }

    fn reauthorize_queue(&self, queue: &StreamRef) {
        self.reauthorize_dead_lettering(queue);
        self.update_suspension(
            &self.suspensions.subscriptions,
            RouteKind::Subscription,
            queue,
            |config| Vec::from_iter(owned_routes::subscription(config)),
        );
    }

    /// Re-checks dead-lettering and returns whether it is suspended.
    pub(crate) fn reauthorize_dead_lettering(&self, queue: &StreamRef) -> bool {
        self.update_suspension(
            &self.suspensions.dead_letters,
            RouteKind::DeadLetter,
            queue,
            owned_routes::dead_lettering,
        )
    }

    fn update_suspension(
        &self,
        suspended: &SuspendedQueues,
        kind: RouteKind,
        queue: &StreamRef,
        routes: fn(&StreamConfig) -> Vec<OwnedRoute>,
    ) -> bool {
        suspended.update(queue.id(), |was_suspended| {
            let account = queue.account();
            let Some(config) = self
                .streams()
                .ok()
                .and_then(|streams| streams.config(account, queue.name()))
            else {
                return false;
            };
            let denied = routes(&config)
                .into_iter()
                .find(|route| self.suspensions.is_denied(account, route));
            let is_suspended = denied.is_some();
            if is_suspended != was_suspended {
                log_change(
                    denied.into_iter().flat_map(|route| route.grants),
                    account,
                    &format_args!("{kind} {:?}", names::name_of(queue)),
                    is_suspended,
                );
            }
            is_suspended
        })
    }

    /// Adds `user` to the owners of the queue's dead-lettering and subscriptions.
    pub(crate) async fn add_owner(&self, queue: &StreamRef, user: Option<&str>) -> Result<(), Error> {
        let streams = self.streams()?;
        let metadata = streams
            .metadata(queue.account(), queue.name())
            .unwrap_or_default();
        if owners_of(&metadata).after_redeclaration(user).is_some() {
            self.call_with(queue, QueueCommand::AddOwner, user.map(str::as_bytes).as_slice())
                .await?;
            streams.cluster().refresh().await?;
            self.reauthorize_queue(queue);
        }
        Ok(())
    }

    pub(crate) async fn add_owner_on_leader(
        &self,
        account: &str,
        stream: &str,
        user: Option<&str>,
    ) -> Result<(), Error> {
        let _guard = self.config_update_lock.lock().await;
        let streams = self.streams()?;
        streams.cluster().refresh().await?;
        let mut config = (*streams.config(account, stream).ok_or(Error::StreamNotFound)?).clone();
        if let Some(owners) = owners_of(&config.metadata).after_redeclaration(user) {
            set_owners(&mut config.metadata, &owners);
            streams.update_stream(account, config, false).await?;
        }
        Ok(())
    }
}

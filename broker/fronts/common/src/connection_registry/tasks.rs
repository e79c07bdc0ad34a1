//! Registry of connections that run as standalone tasks, which the workers do not track.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use mainstem_auth::Login;
use mainstem_core::account::AccountId;
use mainstem_core::auth::Principal;
use mainstem_core::client_events::{ClientDetails, ClientEvent, ClientEvents};
use mainstem_core::{Node, Traffic};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::{Client, ClientProfile, SubscriptionInfo, Totals, Visitor, truncate_name};
use crate::events::{self, reason};

/// The open task-based connections of one frontend. Lock order: the registry, then an entry.
#[derive(Default)]
pub struct Registry(Mutex<Connections>);

#[derive(Default)]
struct Connections {
    open: HashMap<u64, Arc<Entry>>,
    closed_traffic: HashMap<AccountId, Traffic>,
    /// The open connections that have recent traffic.
    active: HashSet<u64>,
    /// The recent traffic of closed connections.
    recent_traffic: HashMap<AccountId, Traffic>,
}

struct Entry {
    peer: SocketAddr,
    is_tls: bool,
    since: SystemTime,
    kicked: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    principal: Option<Principal>,
    name: String,
    subscriptions: Vec<SubscriptionInfo>,
    traffic: Traffic,
    /// The part of `traffic` that has not been [taken](Registry::take_recent_traffic).
    recent_traffic: Option<Traffic>,
    close_reason: Option<String>,
}

/// Keeps a connection registered until dropped.
pub struct Registration {
    registry: Arc<Registry>,
    id: u64,
    entry: Arc<Entry>,
    traffic_began: Arc<Notify>,
    events: Arc<ClientEvents>,
    /// The protocol's name, if connects and disconnects are reported.
    reported_as: Option<&'static str>,
}

impl Registry {
    pub fn register(self: &Arc<Self>, node: &Node, peer: SocketAddr, is_tls: bool) -> Registration {
        let id = node.next_conn_id();
        let entry = Arc::new(Entry {
            peer,
            is_tls,
            since: SystemTime::now(),
            kicked: Notify::new(),
            state: Mutex::default(),
        });
        self.0.lock().open.insert(id, Arc::clone(&entry));
        Registration {
            registry: Arc::clone(self),
            id,
            entry,
            traffic_began: Arc::clone(&node.traffic_began),
            events: Arc::clone(&node.client_events),
            reported_as: None,
        }
    }

    /// The number of open connections, including those that have not logged in.
    pub fn open_count(&self) -> usize {
        self.0.lock().open.len()
    }

    /// Totals of one account, or of all accounts if `None`.
    pub fn totals(&self, account: Option<AccountId>) -> Totals {
        let is_wanted = |id: AccountId| account.is_none_or(|wanted| wanted == id);
        let connections = self.0.lock();
        let mut sum = Totals::default();
        connections
            .closed_traffic
            .iter()
            .filter(|(id, _)| is_wanted(**id))
            .for_each(|(_, closed)| sum.traffic.add(closed));
        for entry in connections.open.values() {
            let state = entry.state.lock();
            if state
                .principal
                .as_ref()
                .is_some_and(|principal| is_wanted(principal.account().id))
            {
                sum.connections += 1;
                sum.traffic.add(&state.traffic);
            }
        }
        sum
    }

    /// Takes the traffic since the last call. Idle connections are not visited.
    pub fn take_recent_traffic(&self) -> HashMap<AccountId, Traffic> {
        let mut connections = self.0.lock();
        let mut all = std::mem::take(&mut connections.recent_traffic);
        let active = std::mem::take(&mut connections.active);
        for entry in active.iter().filter_map(|id| connections.open.get(id)) {
            entry.state.lock().move_recent_traffic(&mut all);
        }
        all
    }

    pub(super) fn visit(&self, ids: Option<&[u64]>, visit: Visitor<'_>) {
        let visit_entry = |(&id, entry): (&u64, &Arc<Entry>)| {
            let state = entry.state.lock();
            if let Some(principal) = &state.principal {
                visit(&Client {
                    id,
                    principal,
                    profile: ClientProfile {
                        name: &state.name,
                        subscriptions: state.subscriptions.len(),
                        ..ClientProfile::default()
                    },
                    peer: entry.peer,
                    is_tls: entry.is_tls,
                    is_websocket: false,
                    since: entry.since,
                    last_activity: None,
                    pending_bytes: 0,
                    traffic: state.traffic,
                    subscriptions: &|limit| state.subscriptions.iter().take(limit).cloned().collect(),
                    channels: &Vec::new,
                });
            }
        };
        let connections = self.0.lock();
        match ids {
            Some(ids) => ids
                .iter()
                .filter_map(|id| connections.open.get_key_value(id))
                .for_each(visit_entry),
            None => connections.open.iter().for_each(visit_entry),
        }
    }

    pub(super) fn kick(&self, id: u64) {
        if let Some(entry) = self.0.lock().open.get(&id) {
            entry.kicked.notify_one();
        }
    }
}

impl State {
    fn move_recent_traffic(&mut self, to: &mut HashMap<AccountId, Traffic>) {
        if let (Some(traffic), Some(principal)) = (self.recent_traffic.take(), &self.principal) {
            to.entry(principal.account().id).or_default().add(&traffic);
        }
    }
}

impl Registration {
    /// Reports the connection's logins and its end as [events](crate::events) of `protocol`.
    #[must_use]
    pub fn reported_as(mut self, protocol: &'static str) -> Self {
        self.reported_as = Some(protocol);
        self
    }

    /// Sets the connection's user, which makes it visible in listings. Traffic under a previous user stays with that user's
    /// account.
    pub fn identify(&self, principal: &Principal, name: &str) {
        let mut connections = self.registry.0.lock();
        let is_same = self.entry.state.lock().principal.as_ref().is_some_and(|before| {
            before.user() == principal.user() && before.account().id == principal.account().id
        });
        let mut state = if is_same {
            self.entry.state.lock()
        } else {
            self.move_traffic_to_closed(&mut connections)
        };
        (state.principal, state.name) = (Some(principal.clone()), truncate_name(name).to_owned());
        if let Some(protocol) = self.reported_as.filter(|_| !is_same) {
            let event = ClientEvent::Connect(principal.account());
            self.events.report(event, || self.describe(protocol, &state));
        }
    }

    /// As [`events::watch_login`].
    pub fn watch_login<T: 'static>(&self, protocol: &'static str, user: &str, login: Login<T>) -> Login<T> {
        events::watch_login(&self.events, protocol, user, login, || ClientDetails {
            id: self.id,
            ..ClientDetails::new(protocol, self.entry.peer.ip(), self.entry.since)
        })
    }

    /// Reports a login whose credentials cannot be read.
    pub fn report_malformed_login(&self, protocol: &'static str) {
        self.watch_login(protocol, "", events::REFUSED);
    }

    /// Sets the reason in the disconnect event.
    pub fn set_close_reason(&self, reason: &str) {
        self.entry.state.lock().close_reason = Some(truncate_name(reason).to_owned());
    }

    fn describe(&self, protocol: &'static str, state: &State) -> ClientDetails {
        ClientDetails {
            id: self.id,
            principal: state.principal.clone(),
            name: state.name.clone(),
            traffic: state.traffic,
            ..ClientDetails::new(protocol, self.entry.peer.ip(), self.entry.since)
        }
    }

    pub fn set_subscriptions(&self, subscriptions: Vec<SubscriptionInfo>) {
        self.entry.state.lock().subscriptions = subscriptions;
    }

    pub fn count_traffic(&self, add: impl Fn(&mut Traffic)) {
        let mut state = self.entry.state.lock();
        let was_idle = state.recent_traffic.is_none();
        add(&mut state.traffic);
        add(state.recent_traffic.get_or_insert_default());
        drop(state);
        if was_idle {
            self.registry.0.lock().active.insert(self.id);
            self.traffic_began.notify_one();
        }
    }

    /// Completes when an operator disconnects the client. Cancel safe.
    pub async fn kicked(&self) {
        self.entry.kicked.notified().await;
    }

    fn move_traffic_to_closed(&self, connections: &mut Connections) -> MutexGuard<'_, State> {
        let mut state = self.entry.state.lock();
        if let Some((protocol, principal)) = self.reported_as.zip(state.principal.as_ref()) {
            let reason = state.close_reason.as_deref().unwrap_or(reason::CLIENT_CLOSED);
            let describe = || ClientDetails {
                reason: reason.to_owned(),
                ..self.describe(protocol, &state)
            };
            self.events
                .report(ClientEvent::Disconnect(principal.account()), describe);
        }
        if state.principal.is_some() {
            state.move_recent_traffic(&mut connections.recent_traffic);
        }
        if let Some(principal) = state.principal.take() {
            connections
                .closed_traffic
                .entry(principal.account().id)
                .or_default()
                .add(&std::mem::take(&mut state.traffic));
        }
        state
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut connections = self.registry.0.lock();
        drop(self.move_traffic_to_closed(&mut connections));
        connections.open.remove(&self.id);
        connections.active.remove(&self.id);
    }
}

//! The connected clients, for the store's listings and the administration service.

use std::sync::Arc;

use front_common::Pair;
use jiff::Timestamp;
use mainstem_core::Node;
use mainstem_core::account::AccountId;
use mainstem_monitoring::BoxFuture;
use mainstem_mqtt_store::admin::clients::{Cursor, Wanted};
use mainstem_mqtt_store::admin::directory::{is_digest, name_of};
use mainstem_mqtt_store::admin::shown::{Found, Shown, State, listed, time};
use mainstem_mqtt_store::admin::{Frontend, Order};
use mainstem_mqtt_store::store::Store;
use wire_mqtt::ReasonCode;

use super::trace::{self, version_name};
use crate::connection::authentication::owner_name;
use crate::connection::dispatch::Session;
use crate::connection::{Local, WithClient};
use crate::consume::outbox::State as Feed;
use crate::error::CloseReason;
use crate::front::Front;

impl Frontend for Front {
    fn store(&self) -> Option<Arc<Store>> {
        self.store()
    }

    fn connected_page<'a>(
        &'a self,
        wanted: &'a Wanted,
        from: u64,
        limit: usize,
    ) -> BoxFuture<'a, (Vec<Found>, Option<Cursor>)> {
        Box::pin(connected(self, wanted, from, limit))
    }

    fn connected_names(&self, account: AccountId) -> BoxFuture<'_, Vec<String>> {
        Box::pin(connected_names(self, account))
    }

    fn describe(
        &self,
        account: AccountId,
        names: &[String],
        subscriptions: bool,
    ) -> BoxFuture<'_, Vec<Found>> {
        let names = names.to_vec();
        let connected = move |_: &_| {
            let Some(local) = Local::current() else {
                return Vec::new();
            };
            let find = |name: &String| {
                let pair = local.pair(connection_of(&local, account, name)?)?;
                Some(describe(&pair, subscriptions)?.named(name))
            };
            names.iter().filter_map(find).collect()
        };
        Box::pin(async move { self.node.ask_all(connected).await.into_iter().flatten().collect() })
    }

    fn waiting<'a>(&'a self, account: &'a str, client_id: &'a str) -> BoxFuture<'a, Option<u64>> {
        Box::pin(self.waiting(account, client_id))
    }

    fn cut<'a>(&'a self, account: AccountId, client_id: &'a str, forget: bool) -> BoxFuture<'a, usize> {
        Box::pin(cut(&self.node, account, client_id, forget))
    }

    fn trace<'a>(&'a self, node_name: &'a str, order: Order) -> BoxFuture<'a, Result<bool, &'static str>> {
        Box::pin(trace::begin(&self.traces, &self.node, node_name, order))
    }
}

async fn connected(front: &Front, wanted: &Wanted, from: u64, limit: usize) -> (Vec<Found>, Option<Cursor>) {
    let account = wanted.account.as_ref().map(|account| account.id);
    let (client_id, subscriptions) = (wanted.client_id.clone(), wanted.subscriptions);
    let find = move |_: &_| connected_here((account, client_id.as_deref()), from, limit + 1, subscriptions);
    let mut all: Vec<Found> = front.node.ask_all(find).await.into_iter().flatten().collect();
    all.sort_by_key(|found| found.shown.connection);
    let next = all.get(limit).map(|found| found.at);
    all.truncate(limit);
    (all, next)
}

/// The calling worker's first `max` clients with a connection ID of at least `from`.
fn connected_here(
    (account, client_id): (Option<AccountId>, Option<&str>),
    from: u64,
    most: usize,
    subscriptions: bool,
) -> Vec<Found> {
    let Some(local) = Local::current() else {
        return Vec::new();
    };
    let mut conns: Vec<u64> = {
        let clients = local.own.clients.borrow();
        let is_wanted = |((of, id), conn): &(&(AccountId, Box<str>), &u64)| {
            **conn >= from
                && account.is_none_or(|only| only == *of)
                && client_id.is_none_or(|only| only == &**id)
        };
        let wanted = clients.iter().filter(is_wanted);
        wanted.map(|(_, conn)| *conn).collect()
    };
    if conns.len() > most {
        conns.select_nth_unstable(most);
        conns.truncate(most);
    }
    let pairs = conns.into_iter().filter_map(|conn| local.pair(conn));
    pairs.filter_map(|pair| describe(&pair, subscriptions)).collect()
}

/// The names of the clients connected to this node.
async fn connected_names(front: &Front, account: AccountId) -> Vec<String> {
    let names = move |_: &_| {
        let Some(local) = Local::current() else {
            return Vec::new();
        };
        let clients = local.own.clients.borrow();
        clients
            .keys()
            .filter(|(of, _)| *of == account)
            .map(|(_, id)| name_of(id).into_owned())
            .collect()
    };
    front.node.ask_all(names).await.into_iter().flatten().collect()
}

/// Finds the calling worker's connection for a name or a client ID.
fn connection_of(local: &Local, account: AccountId, name: &str) -> Option<u64> {
    let clients = local.own.clients.borrow();
    let by_digest = || {
        clients
            .iter()
            .find(|((of, id), _)| *of == account && name_of(id) == name)
    };
    clients
        .get(&(account, name.into()))
        .or_else(|| Some(is_digest(name).then(by_digest)??.1))
        .copied()
}

/// Describes a client connected to the calling worker.
fn describe(pair: &Pair<Session>, subscriptions: bool) -> Option<Found> {
    let facts = &pair.connection.facts;
    pair.connection.with_client(|client| {
        let outbox = &client.outbox;
        // A client on live delivery has no backlog beyond its in-memory queue.
        let is_behind = matches!(outbox.state, Feed::Behind | Feed::Reading);
        let filters = match is_behind {
            true => client
                .stored_filters()
                .flat_map(|stored| stored.filters)
                .collect(),
            false => Vec::new(),
        };
        let list = client
            .subscriptions
            .iter()
            .map(|(filter, options)| (&**filter, *options));
        Found {
            account: Arc::clone(client.principal.account()),
            filters,
            at: Cursor::Connection(pair.conn.id()),
            shown: Shown {
                client_id: client.id.to_string(),
                state: State::Connected,
                account: client.principal.account().name.clone(),
                user: owner_name(&client.principal).map(str::to_owned),
                connection: Some(pair.conn.id()),
                address: Some(facts.peer.to_string()),
                protocol: Some(version_name(client.version)),
                since: time(Timestamp::try_from(facts.started_at).ok()),
                // The timeout is 1.5 times the keep alive.
                keep_alive_s: Some(
                    client
                        .patience
                        .map_or(0, |patience| patience.as_millis() as u64 / 1_500),
                ),
                expiry_s: client.expiry_s,
                will_topic: client.will.as_ref().map(|will| will.topic.to_string()),
                subscriptions: client.subscriptions.len(),
                subscriptions_list: subscriptions.then(|| listed(list)),
                inflight: outbox.open.len(),
                queued: outbox.queued(),
                waiting: Some(0).filter(|_| !is_behind),
                cursor: outbox.cursor,
                pending_bytes: pair.conn.pending_bytes(),
            },
        }
    })
}

/// Disconnects the client if it is on this node, and returns the number of connections closed. With `end_session`, its session
/// ends too.
async fn cut(node: &Node, account: AccountId, client_id: &str, forget: bool) -> usize {
    let client_id: Box<str> = client_id.into();
    let close = move |_: &_| {
        let Some(local) = Local::current() else { return 0 };
        let Some(pair) = connection_of(&local, account, &client_id).and_then(|conn| local.pair(conn)) else {
            return 0;
        };
        if forget {
            pair.connection.with_client(|client| client.expiry_s = 0);
        }
        pair.connection
            .close(CloseReason::code(ReasonCode::ADMINISTRATIVE_ACTION));
        1_usize
    };
    node.ask_all(close).await.into_iter().sum()
}

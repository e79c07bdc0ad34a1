//! The connected clients, for the store's listings and the administration service.

use std::sync::Arc;

use front_common::ConnectionPair;
use jiff::Timestamp;
use mainstem_core::Node;
use mainstem_core::account::AccountId;
use mainstem_monitoring::BoxFuture;
use mainstem_mqtt_store::admin::client_info::{
    ClientEntry, ClientInfo, State, format_time, list_subscriptions,
};
use mainstem_mqtt_store::admin::clients::{ClientQuery, Cursor};
use mainstem_mqtt_store::admin::directory::{is_digest, session_name};
use mainstem_mqtt_store::admin::{Frontend, TraceRequest};
use mainstem_mqtt_store::store::Store;
use wire_mqtt::ReasonCode;

use super::trace::{self, version_name};
use crate::connection::authentication::owner_name;
use crate::connection::dispatch::Session;
use crate::connection::{Local, WithClient};
use crate::consume::outbox::FeedState as Feed;
use crate::error::CloseReason;
use crate::front::Front;

impl Frontend for Front {
    fn store(&self) -> Option<Arc<Store>> {
        self.store()
    }

    fn connected_page<'a>(
        &'a self,
        wanted: &'a ClientQuery,
        from: u64,
        limit: usize,
    ) -> BoxFuture<'a, (Vec<ClientEntry>, Option<Cursor>)> {
        Box::pin(list_connected(self, wanted, from, limit))
    }

    fn connected_names(&self, account: AccountId) -> BoxFuture<'_, Vec<String>> {
        Box::pin(connected_names(self, account))
    }

    fn describe(
        &self,
        account: AccountId,
        names: &[String],
        subscriptions: bool,
    ) -> BoxFuture<'_, Vec<ClientEntry>> {
        let names = names.to_vec();
        let connected = move |_: &_| {
            let Some(local) = Local::current() else {
                return Vec::new();
            };
            let find = |name: &String| {
                let pair = local.pair(connection_of(&local, account, name)?)?;
                Some(describe(&pair, subscriptions)?.with_client_id(name))
            };
            names.iter().filter_map(find).collect()
        };
        Box::pin(async move {
            self.node
                .query_workers(connected)
                .await
                .into_iter()
                .flatten()
                .collect()
        })
    }

    fn count_unacked<'a>(&'a self, account: &'a str, client_id: &'a str) -> BoxFuture<'a, Option<u64>> {
        Box::pin(self.session_backlog(account, client_id))
    }

    fn disconnect<'a>(
        &'a self,
        account: AccountId,
        client_id: &'a str,
        end_session: bool,
    ) -> BoxFuture<'a, usize> {
        Box::pin(disconnect(&self.node, account, client_id, end_session))
    }

    fn trace<'a>(
        &'a self,
        node_name: &'a str,
        order: TraceRequest,
    ) -> BoxFuture<'a, Result<bool, &'static str>> {
        Box::pin(trace::begin(&self.traces, &self.node, node_name, order))
    }
}

async fn list_connected(
    front: &Front,
    query: &ClientQuery,
    from: u64,
    limit: usize,
) -> (Vec<ClientEntry>, Option<Cursor>) {
    let account = query.account.as_ref().map(|account| account.id);
    let client_id = query.client_id.clone();
    let subscriptions = query.subscriptions;
    let find =
        move |_: &_| connected_on_worker((account, client_id.as_deref()), from, limit + 1, subscriptions);
    let mut all: Vec<ClientEntry> = front
        .node
        .query_workers(find)
        .await
        .into_iter()
        .flatten()
        .collect();
    all.sort_by_key(|found| found.info.connection);
    let next = all.get(limit).map(|found| found.page_cursor);
    all.truncate(limit);
    (all, next)
}

/// The calling worker's first `max` clients with a connection ID of at least `from`.
fn connected_on_worker(
    (account, client_id): (Option<AccountId>, Option<&str>),
    from: u64,
    max: usize,
    subscriptions: bool,
) -> Vec<ClientEntry> {
    let Some(local) = Local::current() else {
        return Vec::new();
    };
    let mut conns: Vec<u64> = {
        let clients = local.state.clients.borrow();
        let is_selected = |((client_account, id), conn): &(&(AccountId, Box<str>), &u64)| {
            **conn >= from
                && account.is_none_or(|only| only == *client_account)
                && client_id.is_none_or(|only| only == &**id)
        };
        let selected = clients.iter().filter(is_selected);
        selected.map(|(_, conn)| *conn).collect()
    };
    if conns.len() > max {
        conns.select_nth_unstable(max);
        conns.truncate(max);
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
        let clients = local.state.clients.borrow();
        clients
            .keys()
            .filter(|(of, _)| *of == account)
            .map(|(_, id)| session_name(id).into_owned())
            .collect()
    };
    front
        .node
        .query_workers(names)
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Finds the calling worker's connection for a name or a client ID.
fn connection_of(local: &Local, account: AccountId, name: &str) -> Option<u64> {
    let clients = local.state.clients.borrow();
    let by_digest = || {
        clients
            .iter()
            .find(|((client_account, id), _)| *client_account == account && session_name(id) == name)
    };
    clients
        .get(&(account, name.into()))
        .or_else(|| Some(is_digest(name).then(by_digest)??.1))
        .copied()
}

/// Describes a client connected to the calling worker.
fn describe(pair: &ConnectionPair<Session>, subscriptions: bool) -> Option<ClientEntry> {
    let facts = &pair.connection.info;
    pair.connection.with_client(|client| {
        let outbox = &client.outbox;
        // Only a client that reads from the stream has a backlog there; one on live delivery has just its in-memory queue.
        let is_behind = matches!(outbox.state, Feed::Behind | Feed::Reading);
        let filters = if is_behind {
            client
                .stream_subscriptions()
                .flat_map(|stored| stored.filters)
                .collect()
        } else {
            Vec::new()
        };
        let list = client
            .subscriptions
            .iter()
            .map(|(filter, options)| (&**filter, *options));
        ClientEntry {
            account: Arc::clone(client.principal.account()),
            filters,
            page_cursor: Cursor::Connection(pair.conn.id()),
            info: ClientInfo {
                client_id: client.id.to_string(),
                state: State::Connected,
                account: client.principal.account().name.clone(),
                user: owner_name(&client.principal).map(str::to_owned),
                connection: Some(pair.conn.id()),
                address: Some(facts.peer.to_string()),
                protocol: Some(version_name(client.version).to_owned()),
                since: format_time(Timestamp::try_from(facts.started_at).ok()),
                // The timeout is 1.5 times the keep alive.
                keep_alive_s: Some(
                    client
                        .keep_alive_timeout
                        .map_or(0, |timeout| timeout.as_millis() as u64 / 1_500),
                ),
                expiry_s: client.expiry_s,
                will_topic: client.will.as_ref().map(|will| will.topic.to_string()),
                subscriptions: client.subscriptions.len(),
                subscriptions_list: subscriptions.then(|| list_subscriptions(list)),
                inflight: outbox.in_flight.len(),
                queued: outbox.queued(),
                waiting: (!is_behind).then_some(0),
                cursor: outbox.cursor,
                pending_bytes: pair.conn.pending_bytes(),
            },
        }
    })
}

/// Disconnects the client if it is on this node, and returns the number of connections closed. With `end_session`, its session
/// ends too.
async fn disconnect(node: &Node, account: AccountId, client_id: &str, end_session: bool) -> usize {
    let client_id: Box<str> = client_id.into();
    let close = move |_: &_| {
        let Some(local) = Local::current() else { return 0 };
        let Some(pair) = connection_of(&local, account, &client_id).and_then(|conn| local.pair(conn)) else {
            return 0;
        };
        if end_session {
            pair.connection.with_client(|client| client.expiry_s = 0);
        }
        pair.connection
            .close(CloseReason::code(ReasonCode::ADMINISTRATIVE_ACTION));
        1_usize
    };
    node.query_workers(close).await.into_iter().sum()
}

//! `/amqpz`: this node's connections, with their channels and consumers.

use std::sync::Arc;

use front_common::connection_registry::InspectSession;
use front_common::{ConnectionPair, Local};
use mainstem_monitoring::{Handler, Reply, Request, handler as of_function};
use serde::Serialize;

use crate::connection::WithClient;
use crate::connection::dispatch::Session;
use crate::consume::deliver::DeliveryKind;
use crate::front::Front;

/// Default and maximum number of connections per page.
const DEFAULT_PAGE_SIZE: usize = 256;
const MAX_PAGE_SIZE: usize = 1_024;
/// Maximum number of consumers listed per connection.
const MAX_CONSUMERS: usize = 1_024;

#[derive(Serialize)]
struct Amqpz {
    node: String,
    now: String,
    /// Number of connections on this node.
    connected: usize,
    connections: Vec<ConnectionInfo>,
    /// The `after` parameter for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
}

#[derive(Serialize)]
struct ConnectionInfo {
    connection: u64,
    account: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    address: String,
    /// The AMQP version: `0-9-1` or `1.0`.
    version: &'static str,
    tls: bool,
    since: String,
    channels: usize,
    consumers: usize,
    /// Messages delivered and not yet acknowledged.
    unacknowledged: usize,
    /// Published messages that are not yet stored.
    unconfirmed: usize,
    /// Bytes waiting to be written to the socket.
    pending_bytes: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    consumer_list: Vec<Consumer>,
}

#[derive(Serialize)]
struct Consumer {
    channel: u16,
    tag: Box<str>,
    queue: Box<str>,
    no_ack: bool,
    unacknowledged: usize,
}

#[derive(Clone)]
struct ConnectionQuery {
    account: Option<Box<str>>,
    consumers: bool,
    after: u64,
    limit: usize,
}

/// Creates the `/amqpz` handler.
pub(crate) fn handler(front: &Arc<Front>, node: String) -> Handler {
    let front = Arc::clone(front);
    of_function(move |request| {
        let front = Arc::clone(&front);
        let node = node.clone();
        async move {
            let options = match parse_query(&request) {
                Ok(options) => options,
                Err(problem) => return Reply::error(400, problem),
            };
            let limit = options.limit;
            let per_worker = front.node.query_workers(move |_| list_on_worker(&options)).await;
            let mut connections: Vec<ConnectionInfo> = per_worker.into_iter().flatten().collect();
            connections.sort_by_key(|info| info.connection);
            let has_more = connections.len() > limit;
            connections.truncate(limit);
            Reply::json(&Amqpz {
                node,
                now: jiff::Timestamp::now().to_string(),
                connected: front.open_connections.count(),
                next: connections
                    .last()
                    .filter(|_| has_more)
                    .map(|last| last.connection),
                connections,
            })
        }
    })
}

fn parse_query(request: &Request) -> Result<ConnectionQuery, String> {
    let query = &request.query;
    let number = |name| query.uint(name).map_err(|problem| problem.to_string());
    let limit = usize::try_from(number("limit")?).unwrap_or(usize::MAX);
    Ok(ConnectionQuery {
        account: query.get("account").map(Into::into),
        consumers: query.bool("consumers").map_err(|problem| problem.to_string())?,
        after: number("after")?,
        limit: match limit {
            0 => DEFAULT_PAGE_SIZE,
            limit => limit.min(MAX_PAGE_SIZE),
        },
    })
}

/// This worker's first matching connections: one more than the limit, to detect a further page.
fn list_on_worker(options: &ConnectionQuery) -> Vec<ConnectionInfo> {
    let mut listed = list_version(options, describe);
    listed.extend(list_version(options, describe_amqp10));
    listed
}

fn list_version<S: front_common::Session>(
    options: &ConnectionQuery,
    describe: fn(&ConnectionPair<S>, &ConnectionQuery) -> Option<ConnectionInfo>,
) -> Vec<ConnectionInfo> {
    let mut pairs = Local::<S>::current()
        .map(|local| local.pairs())
        .unwrap_or_default();
    pairs.retain(|pair| pair.conn.id() > options.after);
    pairs.sort_by_key(|pair| pair.conn.id());
    let info = pairs.iter().filter_map(|pair| describe(pair, options));
    info.take(options.limit + 1).collect()
}

fn describe(pair: &ConnectionPair<Session>, options: &ConnectionQuery) -> Option<ConnectionInfo> {
    let facts = &pair.connection.info;
    let info = pair.connection.with_client(|client| {
        let account = &client.principal.account().name;
        if options.account.as_deref().is_some_and(|only| only != account) {
            return None;
        }
        let readers = client.readers.values();
        let consumers = readers.clone().filter_map(|reader| match &reader.kind {
            DeliveryKind::Consumer(tag) => Some(Consumer {
                channel: reader.channel,
                tag: tag.clone(),
                queue: reader.queue.clone(),
                no_ack: reader.no_ack,
                unacknowledged: reader.queue_reader.unacked_count(),
            }),
            DeliveryKind::Cancelled | DeliveryKind::Getter => None,
        });
        let max_consumers = if options.consumers { MAX_CONSUMERS } else { 0 };
        Some(ConnectionInfo {
            connection: pair.conn.id(),
            account: account.clone(),
            user: client.principal.user().map(str::to_owned),
            address: facts.peer.to_string(),
            version: "0-9-1",
            tls: facts.tls.is_some(),
            since: jiff::Timestamp::try_from(facts.started_at)
                .unwrap_or_default()
                .to_string(),
            channels: client.channels.len(),
            consumers: consumers.clone().count(),
            unacknowledged: readers.map(|reader| reader.queue_reader.unacked_count()).sum(),
            unconfirmed: client.pending.operations.len(),
            pending_bytes: pair.conn.pending_bytes(),
            consumer_list: consumers.take(max_consumers).collect(),
        })
    });
    info.flatten()
}

/// Describes an AMQP 1.0 connection, whose sessions count as channels and whose receiving links as consumers.
fn describe_amqp10(
    pair: &ConnectionPair<front_amqp10::ConnectionState>,
    options: &ConnectionQuery,
) -> Option<ConnectionInfo> {
    let facts = &pair.connection.info;
    let state = pair.connection.session.borrow();
    let principal = state.principal()?;
    let account = &principal.account().name;
    if options.account.as_deref().is_some_and(|only| only != account) {
        return None;
    }
    let profile = state.profile(&pair.conn);
    let consumers = state.consumers().map(|consumer| Consumer {
        channel: consumer.info.channel,
        tag: consumer.info.id.into(),
        queue: consumer.info.target.into(),
        no_ack: !consumer.info.acknowledges,
        unacknowledged: consumer.unsettled,
    });
    let max_consumers = if options.consumers { MAX_CONSUMERS } else { 0 };
    Some(ConnectionInfo {
        connection: pair.conn.id(),
        account: account.clone(),
        user: principal.user().map(str::to_owned),
        address: facts.peer.to_string(),
        version: "1.0",
        tls: facts.tls.is_some(),
        since: jiff::Timestamp::try_from(facts.started_at)
            .unwrap_or_default()
            .to_string(),
        channels: profile.channels,
        consumers: profile.subscriptions,
        unacknowledged: profile.unacknowledged,
        unconfirmed: state.channels().iter().map(|channel| channel.unconfirmed).sum(),
        pending_bytes: pair.conn.pending_bytes(),
        consumer_list: consumers.take(max_consumers).collect(),
    })
}

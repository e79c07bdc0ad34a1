//! Routes a message to its queues.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_core::telemetry::reason;
use mainstem_exchanges::{Delays, Held, Message, Topology};
use mainstem_queues::{Backend, operations, stream_name_of, topics};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_amqp::{Properties, ReplyCode, Table, Value, encode};

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;
use crate::publish::{self, Content};
use crate::publish::{authorization, delayed, replies, topic};
use crate::session::queue::{self, run_task};

/// Headers with additional routing keys. `BCC` is removed before delivery.
const CC: &str = "CC";
const BCC: &str = "BCC";
/// Limit on the total size of the `CC` and `BCC` routing keys. Each counts one extra byte, so that empty keys are limited too,
/// since every key is routed separately.
const MAX_EXTRA_KEYS_BYTES: usize = 16 << 10;

/// Finds the queues of a message, and continues with [`publish::on_routed`].
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
) -> Result<(), Refusal> {
    replies::set_reply_address(conn, number, &mut content)?;
    replies::resolve_subject(&mut content);
    if content.exchange.is_empty() && replies::is_reply(&content.key) {
        let published = replies::publish_reply(connection, conn, number, &mut content);
        content.receive.authorize(published.is_ok());
        return published;
    }
    if content.has_headers {
        content.extra_routing_keys = extract_extra_keys(&mut content)?;
    }
    if &*content.exchange == topics::EXCHANGE && !topic::map_keys(connection, &mut content)? {
        content.receive.lose_to_mapping();
        return publish::on_routed(connection, conn, number, content, Vec::new());
    }
    if let Err(refusal) = authorization::check_publish(connection, &content) {
        if !authorization::admit_response(conn, &content) {
            content.receive.deny();
            return Err(refusal);
        }
        content.is_response = true;
    }
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    route(connection, conn, number, content, store)
}

fn route(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: Content,
    store: Arc<Backend>,
) -> Result<(), Refusal> {
    if content.exchange.is_empty() {
        let names = content.keys().map(|key| String::from_utf8_lossy(key).into());
        let names = names.collect();
        return send_to_queues(connection, conn, number, content, (store, names));
    }
    match connection.with_client(|client| client.topology.clone()).flatten() {
        Some(topology) => route_by_exchange(connection, conn, number, content, &topology),
        None => {
            let account = queue::account(connection);
            let work = async move { Ok(operations::topology(&store, &account).await?) };
            let then = move |connection: &Connection, conn: &Rc<Conn>, topology: Arc<Topology>| {
                connection.with_client(|client| client.topology = Some(Arc::clone(&topology)));
                route_by_exchange(connection, conn, number, content, &topology)
            };
            run_task(connection, (number, publish::BASIC_PUBLISH), work, then)
        }
    }
}

/// Returns the routing keys in the `CC` and `BCC` headers, and removes `BCC` from the message.
fn extract_extra_keys(content: &mut Content) -> Result<Vec<Box<[u8]>>, Refusal> {
    let properties = Properties::parse(&content.properties).unwrap_or_default();
    let Some(table) = properties.headers else {
        return Ok(Vec::new());
    };
    let mut more = Vec::new();
    let mut bytes = 0;
    for name in [CC, BCC] {
        let bad = || Refusal::precondition(format!("header '{name}' is not a list of routing keys"));
        match table.get(name) {
            None => {}
            Some(Value::Array(keys)) => {
                for key in keys.iter() {
                    let Value::Text(key) = key else { return Err(bad()) };
                    bytes += key.len() + 1;
                    if bytes > MAX_EXTRA_KEYS_BYTES {
                        let text = format!("CC and BCC exceed the limit of {MAX_EXTRA_KEYS_BYTES} bytes");
                        return Err(Refusal::precondition(text));
                    }
                    more.push(key.into());
                    content.cc_count += usize::from(name == CC);
                }
            }
            Some(_) => return Err(bad()),
        }
    }
    if table.get(BCC).is_some() {
        let fields: Vec<_> = table
            .iter()
            .filter(|(name, _)| name.0 != BCC.as_bytes())
            .map(|(name, value)| (String::from_utf8_lossy(name.0), value))
            .collect();
        let mut buffer = Vec::new();
        let mut raw = Vec::new();
        let fields = fields.iter().map(|(name, value)| (&**name, *value));
        let headers = Some(Table::build(&mut buffer, fields));
        encode::properties(
            &mut raw,
            &Properties {
                headers,
                ..properties
            },
        );
        content.properties = raw;
    }
    Ok(more)
}

fn route_by_exchange(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    topology: &Arc<Topology>,
) -> Result<(), Refusal> {
    let vhost = || {
        connection
            .with_client(|client| client.vhost.clone())
            .unwrap_or_default()
    };
    if topology.is_internal(&content.exchange) {
        content.receive.explain(reason::INVALID_DESTINATION);
        let text = format!(
            "cannot publish to internal exchange '{}' in vhost '{}'",
            content.exchange,
            vhost()
        );
        return Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text));
    }
    let mut held = Held::default();
    let mut names: Vec<Box<str>> = Vec::new();
    let found = {
        let keys: Vec<&[u8]> = content.keys().collect();
        let message = Message {
            keys: &keys,
            properties: &Properties::parse(&content.properties).unwrap_or_default(),
        };
        let delays = if content.skips_delays {
            Delays::BEFORE_FORMAT_7
        } else {
            Delays::Hold(&mut held)
        };
        topology.route(&content.exchange, &message, delays, |name| {
            names.push(name.into())
        })
    };
    match found {
        Ok(reaches_topic) if held.exchanges.is_empty() => {
            route_to_subjects(connection, conn, number, content, names, reaches_topic)
        }
        Ok(reaches_topic) => {
            let topology = Arc::clone(topology);
            let then = move |connection: &Connection, conn: &Rc<Conn>, mut content: Content| {
                if content.delay.is_some() {
                    return route_to_subjects(connection, conn, number, content, names, reaches_topic);
                }
                content.skips_delays = true;
                route_by_exchange(connection, conn, number, content, &topology)
            };
            delayed::prepare(connection, conn, number, content, held, then)
        }
        // This node's topology may be stale after a partition. Refresh it and route again.
        Err(mainstem_exchanges::Refusal::Stale) => {
            let topology = Arc::clone(topology);
            let work = async move {
                topology.wait_until_current().await;
                Ok(topology)
            };
            let then = move |connection: &Connection, conn: &Rc<Conn>, topology: Arc<Topology>| {
                route_by_exchange(connection, conn, number, content, &topology)
            };
            run_task(connection, (number, publish::BASIC_PUBLISH), work, then)
        }
        Err(refusal) => {
            if matches!(refusal, mainstem_exchanges::Refusal::NoExchange(_)) {
                content.receive.explain(reason::NOT_FOUND);
            }
            Err(operations::from_topology_refusal(&refusal, &vhost()).into())
        }
    }
}

/// Sets the subjects of a message that reaches `amq.topic`, and continues with [`send_to_queues`].
fn route_to_subjects(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    mut names: Vec<Box<str>>,
    reaches_topic: bool,
) -> Result<(), Refusal> {
    content.subjects.original = reaches_topic
        .then(|| topics::routed_subject(&content.key))
        .flatten();
    if reaches_topic {
        topic::remove_forged_info(connection, &mut content);
    }
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    if !reaches_topic || content.extra_routing_keys.is_empty() {
        return send_to_queues(connection, conn, number, content, (store, names));
    }
    let account = queue::account(connection);
    let keys: Vec<Box<[u8]>> = content.keys().map(Box::from).collect();
    let work = async move {
        let found = store.queues.route_cc_keys(&account, &keys, &mut names).await;
        content.subjects.copies = found.map_err(|error| {
            Refusal::new(
                ReplyCode::RESOURCE_ERROR,
                format!("cannot route the message: {error}"),
            )
        })?;
        Ok((content, (store, names)))
    };
    run_task(
        connection,
        (number, publish::BASIC_PUBLISH),
        work,
        move |connection, conn, (content, found)| send_to_queues(connection, conn, number, content, found),
    )
}

/// Sends the message to those of the named queues that exist, and to its delay queue.
fn send_to_queues(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: Content,
    (store, names): (Arc<Backend>, Vec<Box<str>>),
) -> Result<(), Refusal> {
    let account = queue::account(connection);
    let mut queues = Vec::new();
    let mut missing = Vec::new();
    for name in &names {
        let stream = stream_name_of(name);
        match store.streams.find(&account, &stream) {
            Ok(stream) => queues.push(stream),
            Err(_) => missing.push(stream),
        }
    }
    queues.extend(content.delay.as_ref().map(|delay| delay.queue.clone()));
    queues.sort_unstable_by_key(StreamRef::id);
    queues.dedup_by_key(|queue| queue.id());
    // In a cluster, another node may have just created a missing queue.
    missing.retain(|_| store.streams.is_clustered());
    if missing.is_empty() {
        return topic::find_receivers(connection, conn, number, content, queues);
    }
    let work = async move {
        for stream in &missing {
            match store.streams.look_up(&account, stream).await {
                Ok(stream) => queues.push(stream),
                Err(Error::StreamNotFound) => {}
                Err(error) => {
                    let text = format!("cannot route the message: {error}");
                    return Err(Refusal::new(ReplyCode::RESOURCE_ERROR, text));
                }
            }
        }
        Ok(queues)
    };
    run_task(
        connection,
        (number, publish::BASIC_PUBLISH),
        work,
        move |connection, conn, queues| topic::find_receivers(connection, conn, number, content, queues),
    )
}

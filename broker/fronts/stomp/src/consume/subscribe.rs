//! SUBSCRIBE and UNSUBSCRIBE.

use std::borrow::Cow;
use std::rc::Rc;
use std::str::FromStr;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_queues::{Life, MAX_SELECTOR_BYTES, OFFSET, Offset, StreamFilter, Wish, permissions, topics};
use mainstem_streams::StreamRef;
use mainstem_streams::error::Error;
use wire_stomp::selector::Selector;
use wire_stomp::{AckMode, Frame, Version};

use crate::connection::dispatch::{self, Step, Then, Turn, done};
use crate::connection::{Connection, WithClient};
use crate::consume::deliver;
use crate::consume::encoder::{Id, Live};
use crate::consume::selectors::Selection;
use crate::error::{CloseReason, Kind, Refusal};
use crate::session::client::Subscribed;
use crate::session::destination::{self, Destination, MAX_QUEUE_BYTES, Route, TEMPORARY};
use crate::session::queue::flag;
use crate::session::{exchanges, queue};

pub(crate) fn subscribe(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<Turn, Refusal> {
    let text = frame.require("destination")?;
    let (key, has_id) = key_of(connection, frame)?;
    let (is_known, count) = connection
        .with_client(|client| {
            (
                client.subscriptions.contains_key(&*key),
                client.subscriptions.len(),
            )
        })
        .unwrap_or_default();
    if is_known {
        return Err(Refusal::session(format!("subscription {key:?} already exists")));
    }
    if count >= connection.local.front.config.load().max_subscriptions {
        return Err(Refusal::session(
            "too many subscriptions (stomp.max_subscriptions)",
        ));
    }
    let written = frame.headers.get("selector").filter(|text| !text.is_empty());
    let selector = written.as_deref().map(Selector::parse).transpose()?;
    let select = |for_leader| {
        selector
            .clone()
            .map(|selector| Selection { selector, for_leader })
    };
    let mode = frame.ack_mode()?;
    let read = |wish, for_leader| read(connection, conn, frame, wish, (&key, has_id), select(for_leader));
    let bind = |route: Route| {
        let wish = bound(connection, conn, frame, &key, &route)?;
        match exchanges::bind(connection, conn, frame, (&wish, &route))? {
            true => read(wish, None),
            false => Ok(None),
        }
    };
    let subscribed = match Destination::parse(&text)? {
        Destination::Reply(_) => return Err(Refusal::Destination(text.into(), "does not support SUBSCRIBE")),
        Destination::Topic(name) if needs_binding(connection, conn, frame, &name)? => {
            bind(topic_route(&name))?.map(Subscribed::Own)
        }
        Destination::Topic(name) => {
            let filters = destination::filters_of(&name)?;
            if filters
                .iter()
                .any(|filter| filter.starts_with(b"$") || !conn.may_subscribe(filter, None))
            {
                return Err(Refusal::Forbidden(text.into()));
            }
            if is_durable(frame) {
                read(named(frame, &key, &name, filters)?, None)?.map(Subscribed::Own)
            } else {
                let live = Live {
                    key: &key,
                    has_id,
                    acks: mode != AckMode::Auto,
                    selects: selector.is_some(),
                    ..Live::default()
                };
                Some(Subscribed::Live {
                    ids: listen(connection, conn, &filters, live)?,
                    selector,
                    takes_acks: live.acks,
                })
            }
        }
        Destination::Exchange(route) => bind(route)?.map(Subscribed::Own),
        Destination::Queue(wish) => {
            if written
                .as_ref()
                .is_some_and(|text| text.len() > MAX_SELECTOR_BYTES)
            {
                let why = format!("queue selector exceeds the limit of {MAX_SELECTOR_BYTES} bytes");
                return Err(Refusal::session(why));
            }
            let life = Life {
                owner: exclusive(connection, conn, frame)?,
                ..queue::life(frame)
            };
            read(Wish { life, ..wish }, written.as_deref().map(Into::into))?.map(Subscribed::Queue)
        }
    };
    let Some(subscribed) = subscribed else {
        return Ok(Turn::Again);
    };
    connection.with_client(|client| client.subscriptions.insert(key, subscribed));
    let turn = done(connection, conn, frame);
    consumers::pump(connection, conn);
    Ok(turn)
}

fn topic_route(name: &str) -> Route {
    let parent = name
        .strip_suffix('>')
        .filter(|parent| parent.is_empty() || parent.ends_with('.'));
    Route {
        exchange: topics::EXCHANGE.into(),
        key: parent.map_or_else(|| name.into(), |parent| format!("{parent}*.#").into()),
    }
}

/// Whether a topic subscription needs a queue that is bound to `amq.topic`.
fn needs_binding(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    name: &str,
) -> Result<bool, Refusal> {
    let has_inner_wildcard = name.rsplit('.').skip(1).any(|level| level == "#");
    if has_inner_wildcard || is_durable(frame) {
        return Ok(has_inner_wildcard);
    }
    if frame.headers.get("x-queue-name").is_some() {
        return Ok(true);
    }
    let (Some(store), AckMode::Client | AckMode::ClientIndividual) =
        (connection.local.front.store(), frame.ack_mode()?)
    else {
        return Ok(false);
    };
    // NACK and prefetch also need a queue. A client that is not permitted to declare one gets a live subscription instead.
    let wish = bound(connection, conn, frame, "", &topic_route(name))?;
    let is_permitted = connection.with_client(|client| {
        let who = &client.principal;
        store.streams.is_enabled(&who.account().name)
            && store.queues.check_subscription(who, &wish).is_ok()
            && permissions::declare_queue(who, &wish).is_ok()
    });
    Ok(is_permitted == Some(true) && name.len() < wire_amqp::MAX_SHORT_BYTES)
}

/// Returns the queue declaration for a subscription to an exchange.
fn bound(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    key: &str,
    route: &Route,
) -> Result<Wish, Refusal> {
    let mut wish = match is_durable(frame) || frame.headers.get("x-queue-name").is_some() {
        true => named(
            frame,
            key,
            &format!("{}/{}", route.exchange, route.key),
            Vec::new(),
        )?,
        false => exchanges::temporary(connection, conn)?,
    };
    wish.life.owner = wish.life.owner.or(exclusive(connection, conn, frame)?);
    wish.binding = Some((route.exchange.clone(), route.key.clone()));
    Ok(wish)
}

fn exclusive(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<Option<Box<str>>, Refusal> {
    (flag(frame, "exclusive") == Some(true))
        .then(|| exchanges::own(connection, conn))
        .transpose()
}

/// Starts consuming a queue, and returns the reader's number. `None`: a lookup is pending, and the frame must be retried.
fn read(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    wish: Wish,
    (key, has_id): (&str, bool),
    selection: Option<Selection>,
) -> Result<Option<u32>, Refusal> {
    let destination = frame.require("destination")?;
    let wanted = deliver::Wanted {
        key: has_id.then(|| key.into()),
        destination: (&*destination).into(),
        mode: frame.ack_mode()?,
        prefetch: number_of(frame, "prefetch-count", "a number of messages, or 0 for no limit")?,
        priority: number_of(frame, "x-priority", "a number")?,
        offset: offset(frame)?,
        filter: StreamFilter {
            values: frame
                .headers
                .get(StreamFilter::VALUES)
                .unwrap_or_default()
                .split_terminator(',')
                .map(Box::from)
                .collect(),
            match_unfiltered: flag(frame, StreamFilter::MATCH_UNFILTERED) == Some(true),
        },
        selection,
    };
    let Some(stream) = queue::readable(connection, conn, frame, wish.clone())? else {
        return Ok(None);
    };
    if let Some(store) = connection
        .local
        .front
        .store()
        .filter(|store| store.queues.is_log(&stream))
    {
        match connection
            .with_client(|client| client.exchanges.is_readable.take())
            .flatten()
        {
            Some(true) => {}
            Some(false) => {
                return Err(Refusal::Destination(
                    destination.into(),
                    "has no running replica on this node",
                ));
            }
            None => {
                let work = async move { Ok(store.queues.is_readable_here(&stream).await) };
                return exchanges::step(connection, frame, work, |known, found| {
                    known.is_readable = Some(found)
                })
                .map(|()| None);
            }
        }
    }
    deliver::begin(connection, conn, (wish, stream), wanted).map(Some)
}

/// Returns the queue declaration for a subscription that is durable, or shared through `x-queue-name`.
fn named(frame: &Frame<'_>, key: &str, topic: &str, topics: Vec<Vec<u8>>) -> Result<Wish, Refusal> {
    let name = match frame.headers.get("x-queue-name") {
        Some(name) => name.into_owned(),
        None => format!("{key}@{topic}"),
    };
    if name.len() > MAX_QUEUE_BYTES {
        let why = "combined with the id is too long for a durable subscription name";
        return Err(Refusal::Destination(topic.into(), why));
    }
    Ok(Wish {
        name: name.into(),
        is_made: true,
        life: Life {
            is_transient: !is_durable(frame),
            is_auto_delete: flag(frame, "auto-delete").unwrap_or(!is_durable(frame)),
            owner: None,
        },
        is_implicit: !topics.is_empty() && frame.headers.get("x-queue-name").is_none(),
        topics,
        ..Wish::default()
    })
}

/// Returns the subscription's key, and whether it is an `id` header. STOMP 1.0 may omit `id`, and then the key is the
/// destination.
fn key_of(connection: &Connection, frame: &Frame<'_>) -> Result<(Box<str>, bool), Refusal> {
    let version = connection.session.borrow().version;
    match frame.headers.get("id").filter(|id| !id.is_empty()) {
        Some(id) if id.starts_with(TEMPORARY) => {
            Err(Refusal::session(format!("id must not start with {TEMPORARY}")))
        }
        Some(id) => Ok(((&*id).into(), true)),
        None if version == Some(Version::V1_0)
            && flag(frame, "durable").or(flag(frame, "persistent")) != Some(true) =>
        {
            Ok(((&*frame.require("destination")?).into(), false))
        }
        None => Ok(((&*frame.require("id")?).into(), true)),
    }
}

fn is_durable(frame: &Frame<'_>) -> bool {
    flag(frame, "durable") == Some(true)
        || flag(frame, "persistent") == Some(true)
        || flag(frame, "auto-delete") == Some(false)
}

/// Parses the start position for a stream queue.
fn offset(frame: &Frame<'_>) -> Result<Offset, Refusal> {
    let Some(text) = frame.headers.get(OFFSET) else {
        return Ok(Offset::default());
    };
    let what = "first, last, next, offset=5, timestamp=1700000000 or an interval such as 7D";
    Offset::read(text.trim())
        .ok_or_else(|| Refusal::session(format!("invalid {OFFSET} {text:?}: expected {what}")))
}

/// Parses a numeric header; 0 if it is absent.
fn number_of<N: FromStr + Default>(frame: &Frame<'_>, name: &str, what: &str) -> Result<N, Refusal> {
    let Some(text) = frame.headers.get(name) else {
        return Ok(N::default());
    };
    let bad = |_| Refusal::session(format!("invalid {name} {text:?}: expected {what}"));
    text.trim().parse().map_err(bad)
}

/// Subscribes to live subjects, and returns the subscriptions' IDs in the core.
fn listen(
    connection: &Connection,
    conn: &Rc<Conn>,
    filters: &[Vec<u8>],
    live: Live<'_>,
) -> Result<Vec<Vec<u8>>, Refusal> {
    let mut ids = Vec::new();
    for (at, filter) in filters.iter().enumerate() {
        let is_wild = matches!(filter.split(|&byte| byte == b'.').next(), Some(b"*" | b">"));
        let id = Id::Live(Live {
            is_wild,
            is_second: at > 0,
            ..live
        });
        let subscribed = connection.local.worker.subscribe(conn, filter, None, &id.write());
        subscribed.map_err(|error| Refusal::session(format!("cannot create the subscription: {error:?}")))?;
        ids.push(id.write());
    }
    Ok(ids)
}

/// Whether all subscriptions are still permitted after a reload. For live wildcards, the core filters out denied subjects.
pub(crate) fn recheck(connection: &Connection, conn: &Rc<Conn>) -> bool {
    let ids = connection.with_client(|client| {
        // The cached queues were declared under the old permissions.
        client.queues.clear();
        let ids = client
            .subscriptions
            .values()
            .filter_map(|subscribed| match subscribed {
                Subscribed::Live { ids, .. } => Some(ids),
                _ => None,
            });
        ids.flatten().cloned().collect::<Vec<_>>()
    });
    let mut live = ids.iter().flatten().filter_map(|id| conn.subscription(id));
    live.all(|subscription| conn.may_subscribe(subscription.filter(), None))
        && consumers::recheck(connection).is_ok()
}

pub(crate) fn unsubscribe(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<Turn, Refusal> {
    let (key, _) = key_of(connection, frame)?;
    if let Some(paused) = frame
        .headers
        .get("x-paused")
        .filter(|_| connection.facts.embedded.is_some())
    {
        connection.with_client(|client| {
            if let Some(Subscribed::Queue(number) | Subscribed::Own(number)) = client.subscriptions.get(&*key)
                && let Some(reader) = client.readers.get_mut(number)
            {
                reader.is_paused = paused == "true";
            }
        });
        consumers::pump(connection, conn);
        return Ok(done(connection, conn, frame));
    }
    match connection
        .with_client(|client| client.subscriptions.remove(&*key))
        .flatten()
    {
        None => return Err(Refusal::session(format!("subscription {key:?} not found"))),
        Some(Subscribed::Live { ids, .. }) => {
            for subscription in ids.iter().filter_map(|id| conn.subscription(id)) {
                connection.local.worker.unsubscribe(&subscription);
            }
        }
        Some(Subscribed::Queue(number)) => drop(deliver::end(connection, conn, number)),
        Some(Subscribed::Own(number)) => {
            // As with RabbitMQ, a durable queue is deleted only if the client repeats the header.
            let is_deleted = |(wish, _): &(Wish, StreamRef)| is_temporary(wish) || is_durable(frame);
            if let Some(queue) = deliver::end(connection, conn, number).filter(is_deleted) {
                return Ok(delete(connection, frame, queue));
            }
        }
    }
    Ok(done(connection, conn, frame))
}

fn is_temporary(wish: &Wish) -> bool {
    wish.is_implicit && wish.life.owner.is_some()
}

/// Deletes a subscription's queue with its messages, and then sends the receipt.
fn delete(connection: &Connection, frame: &Frame<'_>, (wish, queue): (Wish, StreamRef)) -> Turn {
    let receipt = frame.receipt().map(Cow::into_owned);
    let principal = connection.with_client(|client| client.principal.clone());
    let (Some(store), Some(principal)) = (connection.local.front.store(), principal) else {
        return Turn::Done;
    };
    connection.with_client(|client| client.exclusive.remove(&wish.name));
    let deleting = store.runtime.clone().spawn(async move {
        match is_temporary(&wish) {
            true => Ok(store.queues.expire(&queue).await?),
            false => store.queues.delete(&principal, &wish, &queue).await,
        }
    });
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let deleted = deleting.await.unwrap_or(Err(Error::NotAvailable.into()));
        let then: Then = Box::new(move |connection, conn| match deleted {
            Ok(()) => {
                connection.with_client(|client| client.queues.clear());
                dispatch::receipt(connection, conn, receipt.as_deref());
                Ok(())
            }
            Err(error) => {
                let why = format!("failed to delete the subscription's queue: {error}");
                Err(CloseReason::told(Kind::Refused, why, receipt.map(Into::into)))
            }
        });
        then
    }));
    Turn::Done
}

//! SUBSCRIBE and UNSUBSCRIBE.

use std::borrow::Cow;
use std::rc::Rc;
use std::str::FromStr;

use front_queues::consumers;
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use mainstem_queues::{
    Lifetime, MAX_SELECTOR_BYTES, OFFSET, Offset, QueueDeclaration, StreamFilter, permissions, topics,
};
use mainstem_selector::Selector;
use mainstem_streams::error::Error;
use mainstem_streams::{StreamRef, TrustedClock};
use wire_stomp::{AckMode, Frame, Version};

use crate::connection::dispatch::{self, Continuation, FrameStatus, PendingTask, complete_frame};
use crate::connection::{Connection, WithClient};
use crate::consume::deliver;
use crate::consume::encoder::{LiveSubscription, SubscriptionId};
use crate::consume::selectors::Selection;
use crate::error::{CloseReason, Kind, Refusal};
use crate::session::client::Subscribed;
use crate::session::destination::{self, Destination, MAX_QUEUE_NAME_BYTES, Route, TEMP_QUEUE_PREFIX};
use crate::session::queue::flag;
use crate::session::{exchanges, queue};

pub(crate) fn subscribe(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<FrameStatus, Refusal> {
    let text = frame.require("destination")?;
    let (key, has_id) = subscription_key(connection, frame)?;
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
    if !conn.allows_subscription(count) {
        return Err(Refusal::session("too many subscriptions (the JWT's subs limit)"));
    }
    if count >= connection.local.front.config.load().max_subscriptions {
        Limit::StompSubscriptions.report("refused a subscription");
        return Err(Refusal::session(
            "too many subscriptions (stomp.max_subscriptions)",
        ));
    }
    let selector_text = frame.headers.get("selector").filter(|text| !text.is_empty());
    let selector = selector_text.as_deref().map(Selector::parse).transpose()?;
    let select = |for_leader| {
        selector.clone().map(|selector| Selection {
            selector,
            leader_selector: for_leader,
        })
    };
    let mode = frame.ack_mode()?;
    let read = |declaration, for_leader| {
        start_reader(
            connection,
            conn,
            frame,
            declaration,
            (&key, has_id),
            select(for_leader),
        )
    };
    let bind = |route: Route| {
        // Invalid headers must leave neither a binding nor a queue that counts as consumed.
        parse_options(&connection.local.front.clock, frame, (&key, has_id), None)?;
        let declaration = bound_queue(connection, conn, frame, &key, &route)?;
        if exchanges::bind(connection, conn, frame, (&declaration, &route))? {
            read(declaration, None)
        } else {
            Ok(None)
        }
    };
    let subscribed = match Destination::parse(&text)? {
        Destination::Reply(_) => return Err(Refusal::Destination(text.into(), "does not support SUBSCRIBE")),
        Destination::Topic(name) if needs_bound_queue(connection, conn, frame, &name)? => {
            bind(topic_route(&name))?.map(Subscribed::Dedicated)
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
                read(named_queue(frame, &key, &name, filters)?, None)?.map(Subscribed::Dedicated)
            } else {
                let live = LiveSubscription {
                    key: &key,
                    has_id,
                    has_ack_header: mode != AckMode::Auto,
                    has_selector: selector.is_some(),
                    ..LiveSubscription::default()
                };
                Some(Subscribed::Live {
                    ids: subscribe_live(connection, conn, &filters, live)?,
                    selector,
                    takes_acks: live.has_ack_header,
                })
            }
        }
        Destination::Exchange(route) => bind(route)?.map(Subscribed::Dedicated),
        Destination::Queue(declaration) => {
            if selector_text
                .as_ref()
                .is_some_and(|text| text.len() > MAX_SELECTOR_BYTES)
            {
                let reason = format!("queue selector exceeds the limit of {MAX_SELECTOR_BYTES} bytes");
                return Err(Refusal::session(reason));
            }
            let life = Lifetime {
                owner: exclusive_owner(connection, conn, frame)?,
                ..queue::lifetime(frame)
            };
            read(
                QueueDeclaration {
                    lifetime: life,
                    ..declaration
                },
                selector_text.as_deref().map(Into::into),
            )?
            .map(Subscribed::Queue)
        }
    };
    let Some(subscribed) = subscribed else {
        return Ok(FrameStatus::Retry);
    };
    connection.with_client(|client| client.subscriptions.insert(key, subscribed));
    let status = complete_frame(connection, conn, frame);
    consumers::pump(connection, conn);
    Ok(status)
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
fn needs_bound_queue(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    name: &str,
) -> Result<bool, Refusal> {
    let has_inner_wildcard = name.rsplit('.').skip(1).any(|segment| segment == "#");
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
    let declaration = bound_queue(connection, conn, frame, "", &topic_route(name))?;
    let is_permitted = connection.with_client(|client| {
        let principal = &client.principal;
        store.streams.is_enabled(&principal.account().name)
            && store.queues.check_subscription(principal, &declaration).is_ok()
            && permissions::declare_queue(principal, &declaration).is_ok()
    });
    Ok(is_permitted == Some(true) && name.len() < wire_amqp::MAX_SHORT_STRING_BYTES)
}

/// Returns the queue declaration for a subscription to an exchange.
fn bound_queue(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    key: &str,
    route: &Route,
) -> Result<QueueDeclaration, Refusal> {
    let mut declaration = if is_durable(frame) || frame.headers.get("x-queue-name").is_some() {
        named_queue(
            frame,
            key,
            &format!("{}/{}", route.exchange, route.key),
            Vec::new(),
        )?
    } else {
        exchanges::temporary_queue(connection, conn)?
    };
    declaration.lifetime.owner = declaration
        .lifetime
        .owner
        .or(exclusive_owner(connection, conn, frame)?);
    declaration.binding = Some((route.exchange.clone(), route.key.clone()));
    Ok(declaration)
}

fn exclusive_owner(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
) -> Result<Option<Box<str>>, Refusal> {
    (flag(frame, "exclusive") == Some(true))
        .then(|| exchanges::register_owner(connection, conn))
        .transpose()
}

fn parse_options(
    clock: &TrustedClock,
    frame: &Frame<'_>,
    (key, has_id): (&str, bool),
    selection: Option<Selection>,
) -> Result<deliver::SubscribeOptions, Refusal> {
    Ok(deliver::SubscribeOptions {
        key: has_id.then(|| key.into()),
        destination: (&*frame.require("destination")?).into(),
        mode: frame.ack_mode()?,
        prefetch: numeric_header(frame, "prefetch-count", "a number of messages, or 0 for no limit")?,
        priority: numeric_header(frame, "x-priority", "a number")?,
        offset: parse_offset(frame, clock)?,
        filter: StreamFilter {
            values: frame
                .headers
                .get(StreamFilter::VALUES)
                .unwrap_or_default()
                .split_terminator(',')
                .map(Box::from)
                .collect(),
            match_unfiltered: flag(frame, StreamFilter::MATCH_UNFILTERED) == Some(true),
            condition: None,
        },
        selection,
    })
}

/// Starts consuming a queue, and returns the reader's number. `None`: a lookup is pending, and the frame must be retried.
fn start_reader(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    declaration: QueueDeclaration,
    key: (&str, bool),
    selection: Option<Selection>,
) -> Result<Option<u32>, Refusal> {
    let destination = frame.require("destination")?;
    let options = parse_options(&connection.local.front.clock, frame, key, selection)?;
    let Some(stream) = queue::find_for_subscribe(connection, conn, frame, declaration.clone())? else {
        return Ok(None);
    };
    if let Some(store) = connection
        .local
        .front
        .store()
        .filter(|store| store.queues.is_stream_queue(&stream))
    {
        match connection
            .with_client(|client| client.lookups.is_readable.take())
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
                let work = async move {
                    Ok::<_, mainstem_streams::Error>(store.queues.is_readable_here(&stream).await)
                };
                return exchanges::spawn_pending(connection, frame, work, |client, found| {
                    client.lookups.is_readable = Some(found)
                })
                .map(|()| None);
            }
        }
    }
    deliver::start_queue_reader(connection, conn, (declaration, stream.clone()), options)
        .inspect_err(|_| consumers::on_refused(connection, &stream))
        .map(Some)
}

/// Returns the queue declaration for a subscription that is durable, or shared through `x-queue-name`.
fn named_queue(
    frame: &Frame<'_>,
    key: &str,
    topic: &str,
    topics: Vec<Vec<u8>>,
) -> Result<QueueDeclaration, Refusal> {
    let name = match frame.headers.get("x-queue-name") {
        Some(name) => name.into_owned(),
        None => format!("{key}@{topic}"),
    };
    if name.len() > MAX_QUEUE_NAME_BYTES {
        let reason = "combined with the id is too long for a durable subscription name";
        return Err(Refusal::Destination(topic.into(), reason));
    }
    Ok(QueueDeclaration {
        name: name.into(),
        create_if_missing: true,
        lifetime: Lifetime {
            is_transient: !is_durable(frame),
            is_auto_delete: flag(frame, "auto-delete").unwrap_or(!is_durable(frame)),
            owner: None,
        },
        is_implicit: !topics.is_empty() && frame.headers.get("x-queue-name").is_none(),
        topics,
        ..QueueDeclaration::default()
    })
}

/// Returns the subscription's key, and whether it is an `id` header. STOMP 1.0 may omit `id`, and then the key is the
/// destination.
fn subscription_key(connection: &Connection, frame: &Frame<'_>) -> Result<(Box<str>, bool), Refusal> {
    let version = connection.session.borrow().version;
    match frame.headers.get("id").filter(|id| !id.is_empty()) {
        Some(id) if id.starts_with(TEMP_QUEUE_PREFIX) => Err(Refusal::session(format!(
            "id must not start with {TEMP_QUEUE_PREFIX}"
        ))),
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
fn parse_offset(frame: &Frame<'_>, clock: &TrustedClock) -> Result<Offset, Refusal> {
    let Some(text) = frame.headers.get(OFFSET) else {
        return Ok(Offset::default());
    };
    let expected = "first, last, next, offset=5, timestamp=1700000000 or an interval such as 7D";
    Offset::parse(text.trim(), clock)
        .ok_or_else(|| Refusal::session(format!("invalid {OFFSET} {text:?}: expected {expected}")))
}

/// Parses a numeric header; 0 if it is absent.
fn numeric_header<N: FromStr + Default>(frame: &Frame<'_>, name: &str, expected: &str) -> Result<N, Refusal> {
    let Some(text) = frame.headers.get(name) else {
        return Ok(N::default());
    };
    let bad = |_| Refusal::session(format!("invalid {name} {text:?}: expected {expected}"));
    text.trim().parse().map_err(bad)
}

/// Subscribes to live subjects, and returns the subscriptions' IDs in the core.
fn subscribe_live(
    connection: &Connection,
    conn: &Rc<Conn>,
    filters: &[Vec<u8>],
    live: LiveSubscription<'_>,
) -> Result<Vec<Vec<u8>>, Refusal> {
    let mut ids = Vec::new();
    for (at, filter) in filters.iter().enumerate() {
        let starts_with_wildcard = matches!(filter.split(|&byte| byte == b'.').next(), Some(b"*" | b">"));
        let id = SubscriptionId::LiveSubscription(LiveSubscription {
            starts_with_wildcard,
            is_second_filter: at > 0,
            ..live
        });
        let subscribed = connection.local.worker.subscribe(conn, filter, None, &id.write());
        subscribed.map_err(|error| Refusal::session(format!("cannot create the subscription: {error:?}")))?;
        ids.push(id.write());
    }
    Ok(ids)
}

/// Whether all subscriptions are still permitted after a reload. For live wildcards, the core filters out denied subjects.
pub(crate) fn recheck_permissions(connection: &Connection, conn: &Rc<Conn>) -> bool {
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
) -> Result<FrameStatus, Refusal> {
    let (key, _) = subscription_key(connection, frame)?;
    if let Some(paused) = frame
        .headers
        .get("x-paused")
        .filter(|_| connection.info.embedded.is_some())
    {
        connection.with_client(|client| {
            if let Some(Subscribed::Queue(number) | Subscribed::Dedicated(number)) =
                client.subscriptions.get(&*key)
                && let Some(reader) = client.readers.get_mut(number)
            {
                reader.is_paused = paused == "true";
            }
        });
        consumers::pump(connection, conn);
        return Ok(complete_frame(connection, conn, frame));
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
        Some(Subscribed::Dedicated(number)) => {
            // As with RabbitMQ, a durable queue is deleted only if the client repeats the header.
            let is_deleted = |(declaration, _): &(QueueDeclaration, StreamRef)| {
                is_temporary(declaration) || is_durable(frame)
            };
            if let Some(queue) = deliver::end(connection, conn, number).filter(is_deleted) {
                return Ok(delete_queue(connection, frame, queue));
            }
        }
    }
    Ok(complete_frame(connection, conn, frame))
}

fn is_temporary(declaration: &QueueDeclaration) -> bool {
    declaration.is_implicit && declaration.lifetime.owner.is_some()
}

/// Deletes a subscription's queue with its messages, and then sends the receipt.
fn delete_queue(
    connection: &Connection,
    frame: &Frame<'_>,
    (declaration, queue): (QueueDeclaration, StreamRef),
) -> FrameStatus {
    let receipt = frame.receipt().map(Cow::into_owned);
    let principal = connection.with_client(|client| client.principal.clone());
    let (Some(store), Some(principal)) = (connection.local.front.store(), principal) else {
        return FrameStatus::Done;
    };
    connection.with_client(|client| client.exclusive_queues.remove(&declaration.name));
    let deleting = store.runtime.clone().spawn(async move {
        if is_temporary(&declaration) {
            Ok(store.queues.expire(&queue).await?)
        } else {
            store.queues.delete(&principal, &declaration, &queue).await
        }
    });
    connection.session.borrow_mut().pending_task = Some(PendingTask::new(async move {
        let deleted = deleting.await.unwrap_or(Err(Error::NotAvailable.into()));
        let continuation: Continuation = Box::new(move |connection, conn| match deleted {
            Ok(()) => {
                connection.with_client(|client| client.queues.clear());
                dispatch::send_receipt(connection, conn, receipt.as_deref());
                Ok(())
            }
            Err(error) => {
                let reason = format!("failed to delete the subscription's queue: {error}");
                Err(CloseReason::with_error(
                    Kind::Refused,
                    reason,
                    receipt.map(Into::into),
                ))
            }
        });
        continuation
    }));
    FrameStatus::Done
}

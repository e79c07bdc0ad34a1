//! Routes a published message to its queues and subjects, and pauses the connection during asynchronous routing lookups.

use front_queues::amqp::MAX_EXTRA_KEYS_BYTES;
use front_queues::count;
use front_queues::publish::{
    Content, EarlyOutcome, PublishError, Route, RouteStatus, check_copy_limit, count_message, replies, ticket,
};
use mainstem_core::limits::Limit;
use mainstem_message::amqp10::{self, Address};
use wire_amqp::MAX_SHORT_STRING_BYTES;
use wire_amqp10::{Message, Value, condition};

use super::outcomes::{self, Operation, Outcome, conclude};
use super::transfers::Delivery;
use crate::connection::Context;
use crate::error::Refusal;
use crate::session::link;
use crate::session::nodes::NamedQueue;
use crate::transactions;

/// Maximum combined size of a message's annotations, properties and footer. They must fit in one frame when the message is
/// converted to AMQP 0-9-1.
const MAX_SECTIONS_BYTES: usize = 96 << 10;
const MAX_DELAY_MS: u64 = 366 * 24 * 3600 * 1000;

/// State of a published message while it is being routed.
struct Publish {
    delivery: Delivery,
    content: Content,
    /// What to do if the message has no destination.
    unroutable: Unroutable,
    /// Delivery delay not yet applied to the message; 0 if there is none.
    delay_ms: u64,
}

enum Unroutable {
    /// The unroutable message is settled with the `released` outcome.
    Release,
    /// The unroutable message is accepted, because it is addressed to a JMS topic, which may have no subscribers.
    Accept,
    /// The publisher's link is detached, because its target queue was deleted.
    EndLink,
    /// The queue named by the message's `to` address is looked up, and created if allowed. If that fails, the message is
    /// rejected.
    Resolve(NamedQueue),
}

fn to_refusal(cx: Context<'_>, error: PublishError) -> Refusal {
    match cx.requester() {
        Ok(requester) => error.into_operation_error(&requester).into(),
        Err(refusal) => refusal,
    }
}

/// Publishes a message to its link's `target`, or to the message's `to` address if the link has no target. If an error is
/// returned, the caller rejects the message.
pub(super) fn publish(
    cx: Context<'_>,
    delivery: Delivery,
    target: Option<&Address>,
    message: &Message<'_>,
) -> Result<(), Refusal> {
    let (route, unroutable) = route_of(target, message)?;
    let is_mandatory = !delivery.is_settled && !matches!(unroutable, Unroutable::Accept);
    let mut content = Content::new(route, is_mandatory);
    let sections = amqp10::stored_sections(message);
    if sections.len() > MAX_SECTIONS_BYTES {
        let text = format!(
            "a message's annotations, properties and footer are limited to {MAX_SECTIONS_BYTES} bytes"
        );
        Limit::AmqpMessage.report(&text);
        return Err(Refusal::new(condition::RESOURCE_LIMIT_EXCEEDED, text));
    }
    content.sections = Some(sections);
    content.properties = amqp10::to_basic_properties(message);
    content.has_headers = !message.application_properties.is_empty() || !message.annotations.is_empty();
    content.user = message
        .properties
        .user_id
        .filter(|user| !user.is_empty())
        .map(Box::from);
    content.priority = amqp10::priority(message);
    content.body = amqp10::payload(message.body).to_vec();
    content.begin_span(cx.connection, cx.conn);
    check_payload(cx, &content)?;
    content
        .check_user(cx.connection)
        .map_err(|error| to_refusal(cx, error))?;

    replies::resolve_subject(&mut content.route);
    let mut publish = Publish {
        delivery,
        content,
        unroutable,
        delay_ms: delay_ms(cx, message)?,
    };
    if replies::inbox_of(&publish.content.route).is_some() {
        if publish.delay_ms > 0 {
            return Err(Refusal::unsupported("delaying a direct reply"));
        }
        return on_routed(cx, delivery, publish.content, Outcome::Accepted);
    }
    if publish
        .content
        .admit(cx.connection, cx.conn)
        .map_err(|error| to_refusal(cx, error))?
    {
        advance(cx, publish)
    } else {
        // The account's subject mappings have dropped the message.
        publish.content.receive.accept();
        on_routed(cx, delivery, publish.content, Outcome::Accepted)
    }
}

fn route_of(target: Option<&Address>, message: &Message<'_>) -> Result<(Route, Unroutable), Refusal> {
    let is_jms_topic = amqp10::is_jms_topic(message, "x-opt-jms-dest");
    let own_address;
    let address = match target {
        Some(address) => address,
        None => {
            let to = message.properties.to;
            own_address = Address::parse(
                to.ok_or_else(|| Refusal::invalid("the link has no target, so a message needs `to`"))?,
                is_jms_topic,
            )?;
            &own_address
        }
    };
    let (exchange, key) = match address {
        Address::Queue { name, .. } => ("", &**name),
        Address::Exchange { name, key } => (
            &**name,
            key.as_deref().or(message.properties.subject).unwrap_or_default(),
        ),
    };
    if key.len() > MAX_SHORT_STRING_BYTES {
        return Err(Refusal::invalid(
            "a subject that is a routing key is limited to 255 bytes",
        ));
    }
    let mut route = Route::new(exchange.into(), key.as_bytes().into());
    route.cc_keys = extra_keys(message.annotations.get("x-cc"))?;
    let is_for_jms = message.annotations.get("x-opt-jms-dest") != Value::Null;
    let unroutable = match address {
        _ if is_jms_topic => Unroutable::Accept,
        Address::Queue { name, .. } if name.starts_with(replies::PSEUDO_QUEUE) => Unroutable::Release,
        Address::Queue { .. } if target.is_some() => Unroutable::EndLink,
        Address::Queue { name, is_declaring } if *is_declaring || is_for_jms => {
            Unroutable::Resolve(NamedQueue {
                name: name.clone(),
                is_declaring: *is_declaring,
                is_for_jms,
            })
        }
        _ => Unroutable::Release,
    };
    Ok((route, unroutable))
}

fn extra_keys(annotation: Value<'_>) -> Result<Vec<Box<[u8]>>, Refusal> {
    let keys: Option<Vec<Box<[u8]>>> = annotation
        .multiple()
        .map(|key| Some(key.text()?.as_bytes().into()))
        .collect();
    let keys = keys.ok_or_else(|| Refusal::invalid("x-cc must be a list of routing keys"))?;
    if keys.iter().map(|key| key.len() + 1).sum::<usize>() > MAX_EXTRA_KEYS_BYTES {
        return Err(Refusal::invalid(format!(
            "x-cc is limited to {MAX_EXTRA_KEYS_BYTES} bytes"
        )));
    }
    Ok(keys)
}

/// Returns the delivery delay requested by the message's `x-opt-delivery-time` or `x-opt-delivery-delay` annotation.
fn delay_ms(cx: Context<'_>, message: &Message<'_>) -> Result<u64, Refusal> {
    let milliseconds = |name: &str| match message.annotations.get(name) {
        Value::Null => Ok(None),
        Value::Timestamp(time_ms) => Ok(Some(time_ms.into())),
        value => value
            .integer()
            .map(Some)
            .ok_or_else(|| Refusal::invalid(format!("{name} must be a number of milliseconds"))),
    };
    let delay_ms = match milliseconds("x-opt-delivery-time")? {
        Some(time_ms) => time_ms - i128::from(cx.front().clock.wall_ms()),
        None => milliseconds("x-opt-delivery-delay")?.unwrap_or(0),
    };
    if delay_ms > MAX_DELAY_MS.into() {
        return Err(Refusal::invalid("a delivery delay is limited to 366 days"));
    }
    Ok(delay_ms.max(0) as u64)
}

fn check_payload(cx: Context<'_>, content: &Content) -> Result<(), Refusal> {
    let checked = cx.with_client(|client| Some(client.principal.check_payload(content.body.len())));
    let checked = checked.ok_or_else(Refusal::not_open)?;
    checked.map_err(|error| Refusal::new(condition::MESSAGE_SIZE_EXCEEDED, error.to_string()))
}

/// Rechecks the publish permission and payload size of a transaction's message, because a configuration reload may have changed
/// permissions or limits since the message was routed.
pub(crate) fn check_again(cx: Context<'_>, content: &Content) -> Result<(), Refusal> {
    if replies::inbox_of(&content.route).is_none() {
        content
            .check_permission(cx.connection)
            .map_err(|error| to_refusal(cx, error))?;
    }
    check_payload(cx, content)
}

fn advance(cx: Context<'_>, mut publish: Publish) -> Result<(), Refusal> {
    let status = publish.content.advance(cx.connection);
    if status.map_err(|error| to_refusal(cx, error))? == RouteStatus::NeedsLookup {
        return look_up(cx, publish, None);
    }
    let content = &mut publish.content;
    // An exchange routes a delayed message only when it is due, so only a message addressed to a queue needs a destination now.
    let is_routable =
        !content.is_unroutable() || (publish.delay_ms > 0 && !content.route.exchange.is_empty());
    if is_routable && publish.delay_ms > 0 {
        content.postpone(std::mem::take(&mut publish.delay_ms));
        return advance(cx, publish);
    }
    let mut outcome = Outcome::Accepted;
    if !is_routable {
        // A transaction must not commit if a message that is addressed to a single queue is unroutable.
        let needs_queue = publish.delivery.transaction.is_some() && content.route.exchange.is_empty();
        match std::mem::replace(&mut publish.unroutable, Unroutable::Release) {
            Unroutable::Release | Unroutable::EndLink if needs_queue => {
                let text = format!("no queue '{}'", String::from_utf8_lossy(&content.route.key));
                return Err(Refusal::new(condition::NOT_FOUND, text));
            }
            Unroutable::Accept => {}
            Unroutable::Release => outcome = Outcome::Released,
            Unroutable::Resolve(queue) => return look_up(cx, publish, Some(queue)),
            Unroutable::EndLink => {
                let text = format!(
                    "queue '{}' was deleted",
                    String::from_utf8_lossy(&content.route.key)
                );
                let link = publish.delivery.link;
                on_routed(cx, publish.delivery, publish.content, Outcome::Released)?;
                link::fail(cx, link, &Refusal::new(condition::RESOURCE_DELETED, text));
                return Ok(());
            }
        }
    }
    on_routed(cx, publish.delivery, publish.content, outcome)
}

/// Pauses the connection to run the message's next routing lookup, or to find or create the `missing` queue. Routing then
/// continues.
fn look_up(cx: Context<'_>, mut publish: Publish, missing: Option<NamedQueue>) -> Result<(), Refusal> {
    let requester = cx.requester()?;
    let store = cx.store()?;
    let backend = store.clone();
    let delivery = publish.delivery;
    let work = async move {
        match missing {
            Some(queue) => publish
                .content
                .route
                .queues
                .push(queue.resolve(&requester, &backend).await?),
            None => {
                let found = publish.content.look_up(&backend, requester.account()).await;
                found.map_err(|error| error.into_operation_error(&requester))?;
            }
        }
        Ok(publish)
    };
    cx.run(&store, work, move |cx, publish| {
        if let Err(refusal) = publish.and_then(|publish| advance(cx, publish)) {
            conclude(cx, delivery, Outcome::Rejected(refusal));
        }
    });
    Ok(())
}

/// Buffers a routed message in its transaction, or sends it if it has no transaction. The client receives `outcome` unless a
/// destination fails.
fn on_routed(
    cx: Context<'_>,
    delivery: Delivery,
    mut content: Content,
    outcome: Outcome,
) -> Result<(), Refusal> {
    let copied_bytes = content.copied_bytes(cx.connection);
    check_copy_limit(copied_bytes)?;
    let inbox = replies::inbox_of(&content.route);
    if inbox.is_none() {
        content.receive.accept();
        if content.receive.is_recording() && content.is_unroutable() {
            content.trace_unroutable(cx.connection, cx.conn, !delivery.is_settled);
        }
    }
    if let Some(transaction) = delivery.transaction {
        transactions::add_publish(cx, transaction, content, copied_bytes)?;
        conclude(cx, delivery, outcome);
    } else if content.outcome_count() == 0 || outcome == Outcome::Released {
        // Settle the delivery immediately: no storage outcome is expected, or the message is released because it has no receiver.
        let is_received = send(cx, &mut content, 0, !delivery.is_settled)?;
        conclude(
            cx,
            delivery,
            if inbox.is_some() && !is_received {
                Outcome::Released
            } else {
                outcome
            },
        );
    } else {
        let id = outcomes::register(
            cx,
            Operation::Publish(delivery),
            content.outcome_count(),
            content.bytes(),
        );
        send(cx, &mut content, id, !delivery.is_settled)?;
    }
    Ok(())
}

/// Submits a routed message to its destinations. The resulting [outcomes](Content::outcome_count) are recorded for the pending
/// operation `id`. Returns whether the message has a receiver.
pub(crate) fn send(
    cx: Context<'_>,
    content: &mut Content,
    id: u64,
    is_confirmed: bool,
) -> Result<bool, Refusal> {
    if let Some(inbox) = replies::inbox_of(&content.route) {
        let published = replies::publish(cx.connection, &inbox, content);
        content.receive.authorize(published.is_ok());
        return published.map_err(|error| to_refusal(cx, error));
    }
    count_message(
        cx.connection,
        Some(&content.route.exchange),
        content.route.queues.len(),
    );
    if content.is_unroutable() {
        count(&cx.front().state.unroutable);
    }
    let cache = &cx.connection.local.state.encode_cache;
    let number = outcomes::ticket_number(id, is_confirmed);
    content.send(
        cx.connection,
        cx.conn,
        ticket(cx.connection, cx.conn, number),
        is_confirmed,
        |route, properties| cache.borrow_mut().get_or_encode(route, properties),
        |outcome| {
            let refusal = match outcome {
                EarlyOutcome::NothingToStore => None,
                EarlyOutcome::Forbidden => {
                    Some(Refusal::new(condition::UNAUTHORIZED_ACCESS, "permission denied"))
                }
                EarlyOutcome::Refused(_, error) => Some(outcomes::not_stored(&error)),
            };
            outcomes::record(cx, id, refusal);
        },
    );
    Ok(!content.is_unroutable())
}

//! SEND: publishing to live subscribers and to queues.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use front_common::address;
use front_queues::publish::{
    PublishHost, QueueMessage, RouteCache, count_message, count_separate_copies, routes, ticket, to_queues,
    to_subject,
};
use mainstem_core::auth::Principal;
use mainstem_core::imports::Mapped;
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::reason;
use mainstem_core::{Conn, Node};
use mainstem_message::reply::{self, CorrelatedReply};
use mainstem_message::{stomp, with_route};
use mainstem_queues::topics::{is_reserved, map_key};
use mainstem_queues::{
    MAX_COPIED_BYTES, QueueDeclaration, Ticket, name_of, permissions, priority_of, subject_of,
    subject_of_stream,
};
use mainstem_record::Origin;
use mainstem_routing::Sender;
use mainstem_streams::{FrontId, PublishBatch, Published, StreamRef};
use wire_stomp::Frame;

use crate::connection::dispatch::{FrameStatus, PendingTask, Session, complete_frame, on_outcome};
use crate::connection::{Connection, WithClient, WorkerState};
use crate::consume::encoder::{LiveSubscription, SubscriptionId};
use crate::error::Refusal;
use crate::publish::{outcomes, spans};
use crate::session::destination::{self, Destination, TEMP_QUEUE_PREFIX, TOPIC_PREFIX};
use crate::session::{exchanges, queue, transactions};

/// Maximum length of a reply subject. Clients of other protocols cannot parse lines with longer ones.
const MAX_REPLY_BYTES: usize = 128;
/// Approximate memory per queue for a message that is stored once for several queues.
const SHARED_REFERENCE_BYTES: usize = 64;
/// Allows for the publishes in flight, which the usage of a storage limit does not include yet.
const NEAR_LIMIT_BYTES: usize = 64 << 20;

impl PublishHost for Session {
    const FRONT: FrontId = FrontId::STOMP;
    const ORIGIN: Origin = Origin::STOMP;

    fn batch(state: &WorkerState) -> &RefCell<PublishBatch> {
        &state.batch
    }

    fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        outcomes::published(node, outcomes);
    }

    fn publisher(&mut self) -> Option<(&mut RouteCache, &Principal)> {
        let client = self.client.as_deref_mut()?;
        Some((&mut client.routes, &client.principal))
    }

    fn step(&mut self) -> &mut Option<PendingTask> {
        &mut self.pending_task
    }
}

/// A message's headers and resolved destinations.
pub(crate) struct Message {
    queues: Vec<StreamRef>,
    /// Subject for live subscribers; set if the message goes to a topic.
    subject: Option<Vec<u8>>,
    from_exchange: bool,
    /// Exchange name for metrics; empty for a queue, and `None` for a topic.
    exchange: Option<Box<str>>,
    headers: Vec<u8>,
    /// Number of queues that cannot share the stored message, because they dead-letter the messages that they reject.
    separate_copies: usize,
    /// Whether a storage limit may refuse the topic's durable copies. Their outcome is then awaited even without a receipt.
    is_near_limit: bool,
}

impl Message {
    fn record_metrics(&self, connection: &Connection) {
        count_message(connection, self.exchange.as_deref(), self.queues.len());
    }

    /// Returns the number of outcomes that the message's receipt waits for.
    pub(crate) fn outcome_count(&self) -> usize {
        self.queues.len() + usize::from(self.subject.is_some())
    }

    /// Returns the memory that the message uses while in flight.
    pub(crate) fn bytes(&self, payload: &[u8]) -> usize {
        let message_bytes = self.headers.len() + payload.len();
        let parts = self.outcome_count().max(1);
        if self.queues.len() > 1 {
            message_bytes * parts.min(1 + self.separate_copies) + parts * SHARED_REFERENCE_BYTES
        } else {
            message_bytes * parts
        }
    }
}

pub(crate) fn send(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    buffer: Option<&Bytes>,
) -> Result<FrameStatus, Refusal> {
    let text = frame.require("destination")?;
    let begin = || spans::receive(connection, conn, frame, &text);
    let mapped = match map_topic(connection, &text) {
        Mapped::Same => None,
        Mapped::To(name) => Some(format!("{TOPIC_PREFIX}{}", String::from_utf8_lossy(&name))),
        Mapped::Dropped => {
            begin().lose_to_mapping();
            return Ok(complete_frame(connection, conn, frame));
        }
        Mapped::Refused => {
            begin().deny();
            return Err(Refusal::Forbidden((&*text).into()));
        }
    };
    let text = mapped.as_deref().unwrap_or(&text);
    let resolved = resolve_message(connection, conn, frame, text)
        .inspect_err(|refusal| spans::refuse(begin(), refusal))?;
    let Some(mut message) = resolved else {
        return Ok(FrameStatus::Retry);
    };
    let mut receive = begin();
    message.headers = receive.extend(message.headers);
    if receive.is_recording() && message.queues.is_empty() {
        match &message.subject {
            Some(subject) => {
                let may_be_confirmed =
                    frame.receipt().is_some() || frame.headers.get("transaction").is_some();
                Sender::new(&connection.local.worker, conn, routes(connection).as_ref()).trace_unroutable(
                    &mut receive,
                    subject,
                    may_be_confirmed,
                );
            }
            None => receive.lose(reason::UNROUTABLE),
        }
    }
    let status = send_resolved(connection, conn, (frame, buffer), text, message);
    match &status {
        Ok(_) => receive.accept(),
        Err(refusal) => spans::refuse(receive, refusal),
    }
    status
}

fn send_resolved(
    connection: &Connection,
    conn: &Rc<Conn>,
    (frame, buffer): (&Frame<'_>, Option<&Bytes>),
    text: &str,
    message: Message,
) -> Result<FrameStatus, Refusal> {
    if let Some(transaction) = frame.headers.get("transaction") {
        transactions::send(connection, &transaction, text, message, frame.body)?;
        return Ok(complete_frame(connection, conn, frame));
    }
    let receipt = frame.receipt();
    let awaits_topic = message.subject.is_some() && (receipt.is_some() || message.is_near_limit);
    if message.queues.is_empty() && !awaits_topic {
        publish(connection, conn, &message, (frame.body, buffer), None)?;
        message.record_metrics(connection);
        return Ok(complete_frame(connection, conn, frame));
    }
    let bytes = message.bytes(frame.body);
    if message.queues.len() > 1 && bytes > MAX_COPIED_BYTES {
        let reason = format!(
            "message copies for {} queues exceed the limit of {MAX_COPIED_BYTES} bytes",
            message.queues.len()
        );
        return Err(Refusal::session(reason));
    }
    let number = connection.with_client(|client| {
        client
            .receipts
            .expect(receipt.as_deref(), message.outcome_count(), bytes)
    });
    dispatch(
        connection,
        conn,
        &message,
        (frame.body, buffer),
        number.unwrap_or_default(),
    )?;
    Ok(FrameStatus::Done)
}

/// Parses a destination. A correlation ID in it is left out.
pub(super) fn parse_destination(text: &str) -> Result<Destination, Refusal> {
    match CorrelatedReply::from_destination(text) {
        Some(correlated) => Destination::parse(&reply::to_destination(&correlated.subject)),
        None => Destination::parse(text),
    }
}

/// Applies the account's mappings to a destination that is a topic. The result is the name of a topic.
fn map_topic(connection: &Connection, text: &str) -> Mapped {
    let id = connection.info.message_id();
    let mapped = connection.with_client(|client| {
        let account = client.principal.account();
        match account.has_table().then(|| parse_destination(text)) {
            Some(Ok(Destination::Topic(name) | Destination::Reply(name))) => {
                map_key(account, name.as_bytes(), &id)
            }
            _ => Mapped::Same,
        }
    });
    mapped.unwrap_or(Mapped::Same)
}

/// Parses a destination, and checks that the client may send a payload of this size to it.
pub(crate) fn authorize(
    connection: &Connection,
    conn: &Conn,
    text: &str,
    bytes: usize,
) -> Result<Destination, Refusal> {
    let destination = parse_destination(text)?;
    let session = connection.session.borrow();
    let forbidden = || Refusal::Forbidden(text.into());
    let principal = &session.client.as_ref().ok_or_else(forbidden)?.principal;
    principal
        .check_payload(bytes)
        .map_err(|error| Refusal::session(error.to_string()))?;
    let is_allowed = match &destination {
        // Check with the connection, which also tracks temporary permissions to respond.
        Destination::Topic(name) | Destination::Reply(name) => {
            !is_reserved(name.as_bytes())
                && (!conn.restricts_publish() || conn.may_publish(&destination::subject_of(name)))
        }
        Destination::Queue(declaration) => {
            permissions::publish(principal, "", declaration.name.as_bytes()).is_ok()
                || conn.may_publish(subject_of(&declaration.name).as_bytes())
        }
        Destination::Exchange(route) => {
            permissions::publish(principal, &route.exchange, route.key.as_bytes()).is_ok()
        }
    };
    is_allowed.then_some(destination).ok_or_else(forbidden)
}

/// Resolves a SEND frame's destinations and headers. `None`: a lookup is pending, and the frame must be retried.
fn resolve_message(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    text: &str,
) -> Result<Option<Message>, Refusal> {
    let user_headers = message_headers(frame)?;
    let mut exchange_route = None;
    let (queues, subject) = match authorize(connection, conn, text, frame.body.len())? {
        Destination::Topic(name) | Destination::Reply(name) => {
            (Vec::new(), Some(destination::subject_of(&name)))
        }
        Destination::Queue(declaration) => match queue::find(
            connection,
            frame,
            QueueDeclaration {
                lifetime: queue::lifetime(frame),
                ..declaration
            },
        )? {
            Some(stream) => (vec![stream], None),
            None => return Ok(None),
        },
        Destination::Exchange(route) => {
            let Some(routed) = exchanges::route(connection, frame, &route, &user_headers)? else {
                return Ok(None);
            };
            exchange_route = Some(route);
            (routed.queues, routed.subjects.original)
        }
    };
    let from_exchange = exchange_route.is_some();
    let exchange = exchange_route
        .as_ref()
        .map(|route| Box::from(&*route.exchange))
        .or_else(|| subject.is_none().then(Box::default));
    if let Some(text) = frame.headers.get("expiration")
        && text.trim().parse::<u64>().is_err()
    {
        return Err(Refusal::session(format!(
            "invalid expiration {text:?}: expected a number of milliseconds"
        )));
    }
    let mut headers = encode_headers(connection, conn, frame, user_headers)?;
    if let Some(correlated) = CorrelatedReply::from_destination(&frame.require("destination")?) {
        headers = correlated.apply(&headers);
    }
    if let Some(route) = exchange_route {
        headers = with_route(&headers, &route.exchange, route.key.as_bytes());
    }
    let separate_copies = count_separate_copies(connection, &queues);
    let is_near_limit = subject.as_deref().is_some_and(|subject| {
        let probe = mainstem_routing::Message {
            origin: Origin::STOMP,
            subject,
            headers: &headers,
            from_exchange,
            ..Default::default()
        };
        let bytes = frame.body.len() + NEAR_LIMIT_BYTES;
        routes(connection).is_some_and(|routes| routes.headroom_below(&probe, bytes).is_some())
    });
    Ok(Some(Message {
        queues,
        subject,
        from_exchange,
        exchange,
        headers,
        separate_copies,
        is_near_limit,
    }))
}

/// Returns the headers to forward with the message. Only the first of repeated headers is kept.
fn message_headers<'a>(frame: &Frame<'a>) -> Result<Vec<stomp::Header<'a>>, Refusal> {
    if frame.headers.get("message-id").is_some() {
        return Err(Refusal::session(
            "message-id is not allowed on SEND: use amqp-message-id",
        ));
    }
    let mut headers: Vec<stomp::Header<'a>> = Vec::new();
    for (name, value) in frame.message_headers() {
        if headers.iter().all(|(earlier, _)| *earlier != name) {
            headers.push((name, value));
        }
    }
    Ok(headers)
}

/// Encodes the frame's header block, replacing a `/temp-queue/` in `reply-to` with an address that responders can use.
fn encode_headers(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    user_headers: Vec<stomp::Header<'_>>,
) -> Result<Vec<u8>, Refusal> {
    let reply_to = frame.headers.get("reply-to").unwrap_or_default();
    let inbox = reply_to
        .strip_prefix(TEMP_QUEUE_PREFIX)
        .map(|name| subscribe_reply_inbox(connection, conn, &reply_to, name))
        .transpose()?;
    let headers = user_headers.into_iter().map(|(name, value)| match &inbox {
        Some(inbox) if name == "reply-to" => (name, reply::to_destination(inbox).into()),
        _ => (name, value),
    });
    let session = connection.session.borrow();
    let user = session.client.as_ref().and_then(|client| client.principal.user());
    Ok(stomp::encode(headers, user.unwrap_or("guest")))
}

/// Subscribes the connection to the inbox behind a `/temp-queue/` reply address, and returns its subject. The subscription lasts
/// as long as the connection.
fn subscribe_reply_inbox(
    connection: &Connection,
    conn: &Rc<Conn>,
    key: &str,
    name: &str,
) -> Result<Vec<u8>, Refusal> {
    let mut subject = format!(
        "_INBOX.stomp.{:x}.{}.",
        connection.local.front.process_id,
        conn.id()
    )
    .into_bytes();
    address::to_token(name.as_bytes(), &mut subject);
    if subject.len() > MAX_REPLY_BYTES {
        return Err(Refusal::Destination(key.into(), "has a name that is too long"));
    }
    let id = SubscriptionId::LiveSubscription(LiveSubscription {
        key,
        has_id: true,
        ..LiveSubscription::default()
    });
    let max_subscriptions = connection.local.front.config.load().max_subscriptions;
    if conn.subscription(&id.write()).is_none() && conn.subscription_count() >= 2 * max_subscriptions {
        Limit::StompSubscriptions.report("refused a reply subscription");
        return Err(Refusal::session(
            "too many subscriptions (stomp.max_subscriptions)",
        ));
    }
    let subscribed = connection
        .local
        .worker
        .subscribe_internal(conn, &subject, None, &id.write());
    subscribed.map_err(|error| Refusal::session(format!("cannot subscribe to {key:?}: {error:?}")))?;
    Ok(subject)
}

/// A payload, and the reference-counted buffer that contains it, if there is one.
type Payload<'a> = (&'a [u8], Option<&'a Bytes>);

/// Publishes a message to its topic, if it has one. Returns whether a stream is storing it.
fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: &Message,
    (payload, buffer): Payload<'_>,
    ticket: Option<Ticket>,
) -> Result<bool, Refusal> {
    let Some(subject) = &message.subject else {
        return Ok(false);
    };
    let routes = routes(connection);
    if ticket.is_some()
        && routes.is_none()
        && let Some(client_only) = &*connection.local.front.state.client_only_node.load()
        && let Some(account) = connection.local.front.node.accounts.get(conn.account())
        && (account.imports_service(subject) || !client_only.has_no_durable_destination(&account.name))
    {
        return Err(Refusal::session(
            "cannot confirm the message: connect to a node that has streams",
        ));
    }
    let sender = Sender {
        buffer,
        is_delegated: message.from_exchange,
        ..Sender::new(&connection.local.worker, conn, routes.as_ref())
    };
    let routed = mainstem_routing::Message {
        subject,
        headers: &message.headers,
        payload,
        at_least_once: ticket.is_some_and(|ticket| outcomes::wants_receipt(connection, ticket.number)),
        from_exchange: message.from_exchange,
        ..Default::default()
    };
    to_subject(connection, sender, &routed, &message.queues, ticket)
        .map_err(|_| Refusal::Forbidden(String::from_utf8_lossy(subject).into()))
}

/// Sends a message to its topic and queues. Their outcomes are reported for the pending frame `number`.
pub(crate) fn dispatch(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: &Message,
    payload: Payload<'_>,
    number: u64,
) -> Result<(), Refusal> {
    // Consumes a temporary permission to respond. For a topic, the core does this.
    if let [queue] = &message.queues[..]
        && !message.from_exchange
        && conn.restricts_publish()
        && !conn.admit_publish(subject_of_stream(queue).as_bytes())
    {
        return Err(Refusal::Forbidden(format!("/queue/{}", name_of(queue))));
    }
    message.record_metrics(connection);
    let ticket = ticket(connection, conn, number);
    if message.subject.is_some() {
        let ticket = (message.is_near_limit || outcomes::wants_receipt(connection, number)).then_some(ticket);
        if !publish(connection, conn, message, payload, ticket)? || ticket.is_none() {
            on_outcome(connection, conn, number);
        }
    }
    if message.queues.is_empty() {
        return Ok(());
    }
    let stored = QueueMessage {
        headers: &message.headers,
        payload: payload.0,
        priority: priority_of(&message.headers),
        delay: None,
        is_fan_out: message.from_exchange,
        has_room: false,
    };
    to_queues(connection, &message.queues, &stored, ticket, |_, error| {
        Err(Refusal::Streams(error))
    })
}

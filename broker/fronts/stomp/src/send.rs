//! SEND: to whoever subscribes now, or to queues.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::{Conn, Publisher};
use mainstem_front::address;
use mainstem_queues::topics::is_reserved;
use mainstem_queues::{MAX_COPIED_BYTES, Ticket, headers, permissions, priority_of, subject_by_priority};
use mainstem_streams::{Level2, Published, Sharing, StreamRef};
use wire_stomp::Frame;

use crate::connection::{Connection, WithClient};
use crate::destination::{self, Destination, TEMPORARY};
use crate::encoder::{Id, Live};
use crate::error::Refusal;
use crate::session::{Buffer, Step, Then, Turn, done};
use crate::{exchanges, queue, store, transactions};

/// Longer ones are no reply subjects: clients of other protocols can not read such lines.
const MAX_REPLY_BYTES: usize = 128;
/// What a queue takes of a message that it shares with others, about.
const SHARE_BYTES: usize = 64;
/// How often a publisher that is held back looks again.
const STALL_CHECK: Duration = Duration::from_millis(1);

/// A message with its way.
pub(crate) struct Message {
    pub(crate) to: To,
    reply: Vec<u8>,
    headers: Vec<u8>,
    /// It goes to several queues, and is written once for them.
    level: Option<Level2>,
    /// Those of them that get a copy all the same, since they send on what they refuse.
    apart: usize,
}

pub(crate) enum To {
    Live(Vec<u8>),
    Queues(Vec<StreamRef>),
}

impl Message {
    pub(crate) fn header_bytes(&self) -> usize {
        self.reply.len() + self.headers.len()
    }

    /// What it takes on its way to so many streams.
    pub(crate) fn bytes(&self, streams: usize, payload: &[u8]) -> usize {
        let whole = self.header_bytes() + payload.len();
        match self.level {
            Some(_) => whole * streams.min(1 + self.apart) + streams * SHARE_BYTES,
            None => whole * streams,
        }
    }

    /// The queues that get it, each with the subject that it has there.
    pub(crate) fn ways(&self, connection: &Connection, queues: &[StreamRef]) -> Vec<Way> {
        let store = connection.local.front.store();
        let streams = store.as_ref().map(|store| &*store.streams);
        let priority = priority_of(&self.headers);
        let way = |queue: &StreamRef| {
            (
                queue.clone(),
                subject_by_priority(streams, queue, priority).into_bytes(),
            )
        };
        queues.iter().map(way).collect()
    }
}

/// A stream, and the subject that a message has there.
type Way = (StreamRef, Vec<u8>);

pub(crate) fn send(
    connection: &Connection,
    conn: &Rc<Conn>,
    frame: &Frame<'_>,
    buffer: Buffer<'_>,
) -> Result<Turn, Refusal> {
    let Some(message) = message(connection, conn, frame)? else {
        return Ok(Turn::Again);
    };
    if let Some(transaction) = frame.headers.get("transaction") {
        transactions::send(
            connection,
            &transaction,
            &frame.require("destination")?,
            message,
            frame.body,
        )?;
        return Ok(done(connection, conn, frame));
    }
    let receipt = frame.receipt();
    let ways: Vec<_> = match &message.to {
        To::Queues(streams) => message.ways(connection, streams),
        To::Live(subject) => {
            // Who wants to know is told when the streams have it that capture it.
            let streams = match &receipt {
                Some(_) => captured(connection, subject),
                None => Vec::new(),
            };
            publish(
                connection,
                conn,
                &message,
                subject,
                (frame.body, buffer),
                !streams.is_empty(),
            );
            streams
                .into_iter()
                .map(|stream| (stream, subject.clone()))
                .collect()
        }
    };
    if ways.is_empty() {
        return Ok(done(connection, conn, frame));
    }
    let bytes = message.bytes(ways.len(), frame.body);
    if ways.len() > 1 && bytes > MAX_COPIED_BYTES {
        let why = format!(
            "message copies for {} queues exceed the limit of {MAX_COPIED_BYTES} bytes",
            ways.len()
        );
        return Err(Refusal::session(why));
    }
    let number =
        connection.with_client(|client| client.receipts.expect(receipt.as_deref(), ways.len(), bytes));
    store(
        connection,
        conn,
        &ways,
        (&message, frame.body),
        number.unwrap_or_default(),
    )?;
    Ok(Turn::Done)
}

/// The streams of users that capture a topic.
fn captured(connection: &Connection, subject: &[u8]) -> Vec<StreamRef> {
    let account = connection.with_client(|client| Arc::clone(client.principal.account()));
    match (connection.local.front.store(), account) {
        (Some(store), Some(account)) => store.tickets.captures.of(&account.name).streams(subject),
        _ => Vec::new(),
    }
}

/// Parses a destination, if the client may send a payload of this size there.
pub(crate) fn authorize(
    connection: &Connection,
    conn: &Conn,
    text: &str,
    bytes: usize,
) -> Result<Destination, Refusal> {
    let destination = Destination::parse(text)?;
    let session = connection.session.borrow();
    let forbidden = || Refusal::Forbidden(text.into());
    let who = &session.client.as_ref().ok_or_else(forbidden)?.principal;
    who.check_payload(bytes)
        .map_err(|error| Refusal::session(error.to_string()))?;
    let is_allowed = match &destination {
        // The connection also knows the responses that it may send.
        Destination::Topic(name) | Destination::Reply(name) => {
            !is_reserved(name.as_bytes())
                && (!conn.restricts_publish() || conn.may_publish(&destination::subject_of(name)))
        }
        Destination::Queue(wish) => permissions::publish(who, "", wish.name.as_bytes()).is_ok(),
        Destination::Exchange(route) => {
            permissions::publish(who, &route.exchange, route.key.as_bytes()).is_ok()
        }
    };
    is_allowed.then_some(destination).ok_or_else(forbidden)
}

/// What a frame says besides the payload. `None`: its queue is being looked up.
fn message(connection: &Connection, conn: &Rc<Conn>, frame: &Frame<'_>) -> Result<Option<Message>, Refusal> {
    let text = frame.require("destination")?;
    let mut place = Vec::new();
    let to = match authorize(connection, conn, &text, frame.body.len())? {
        Destination::Topic(name) | Destination::Reply(name) => To::Live(destination::subject_of(&name)),
        Destination::Queue(wish) => match queue::find(connection, frame, wish)? {
            Some(stream) => To::Queues(vec![stream]),
            None => return Ok(None),
        },
        Destination::Exchange(route) => {
            let own: Vec<_> = frame.message_headers().collect();
            let Some(streams) = exchanges::route(connection, frame, &route, &own)? else {
                return Ok(None);
            };
            place = vec![
                (headers::EXCHANGE, route.exchange),
                (headers::ROUTING_KEY, route.key),
            ];
            To::Queues(streams)
        }
    };
    if let (To::Queues(_), Some(text)) = (&to, frame.headers.get("expiration"))
        && text.trim().parse::<u64>().is_err()
    {
        return Err(Refusal::session(format!(
            "invalid expiration {text:?}: expected a number of milliseconds"
        )));
    }
    let reply_to = frame.headers.get("reply-to");
    let reply = match reply_to.as_deref() {
        Some(text) => reply_subject(connection, conn, text)?,
        None => Vec::new(),
    };
    let is_temporary = reply_to.is_some_and(|text| text.starts_with(TEMPORARY));
    let headers = frame
        .message_headers()
        .map(|(name, value)| match is_temporary && name == "reply-to" {
            true => (name, destination::of_reply(&reply).into()),
            false => (name, value),
        });
    let headers = headers.filter(|(name, _)| place.iter().all(|(of, _)| of != name));
    let place = place
        .iter()
        .map(|(name, value)| ((*name).into(), (&**value).into()));
    let headers = headers::to_block(headers.chain(place));
    let (level, apart) = match (&to, connection.local.front.store()) {
        (To::Queues(queues), Some(store)) if queues.len() > 1 => {
            let apart = queues.iter().filter(|queue| store.queues.keeps_refused(queue));
            (store.streams.try_level_2(), apart.count())
        }
        _ => (None, 0),
    };
    Ok(Some(Message {
        to,
        reply,
        headers,
        level,
        apart,
    }))
}

/// Where other protocols answer; empty: nowhere.
fn reply_subject(connection: &Connection, conn: &Rc<Conn>, text: &str) -> Result<Vec<u8>, Refusal> {
    if let Some(name) = text.strip_prefix(TEMPORARY) {
        return temporary(connection, conn, text, name);
    }
    let subject = match Destination::parse(text) {
        Ok(Destination::Topic(name) | Destination::Reply(name)) => destination::subject_of(&name),
        _ => Vec::new(),
    };
    let is_one = subject.len() <= MAX_REPLY_BYTES && !is_reserved(&subject);
    Ok(if is_one { subject } else { Vec::new() })
}

/// A place for answers that lasts as long as the connection, which gets them without asking.
fn temporary(connection: &Connection, conn: &Rc<Conn>, key: &str, name: &str) -> Result<Vec<u8>, Refusal> {
    let mut subject = format!("_INBOX.stomp.{:x}.{}.", connection.local.front.start, conn.id()).into_bytes();
    address::to_token(name.as_bytes(), &mut subject);
    if subject.len() > MAX_REPLY_BYTES {
        return Err(Refusal::Destination(key.into(), "has a name that is too long"));
    }
    let id = Id::Live(Live {
        key,
        has_id: true,
        ..Live::default()
    });
    let most = connection.local.front.config.load().max_subscriptions;
    if conn.subscription(&id.write()).is_none() && conn.subscription_count() >= 2 * most {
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

/// Gives a message to those who subscribe now. `is_stored_apart`: streams that capture it get it otherwise.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    message: &Message,
    subject: &[u8],
    (payload, buffer): (&[u8], Buffer<'_>),
    is_stored_apart: bool,
) {
    let publisher = |buffer: Buffer<'_>, reply: &[u8], header_len: usize, body: &[u8]| {
        let worker = &connection.local.worker;
        let mut publisher = Publisher::new(worker, conn, buffer.data, buffer.shared);
        if is_stored_apart {
            publisher = publisher.stored_apart();
        }
        // Whether it may was asked before.
        let _ = publisher.publish(subject, reply, header_len, body);
    };
    if message.header_bytes() == 0 {
        return publisher(buffer, b"", 0, payload);
    }
    let whole = [&message.reply[..], &message.headers, payload].concat();
    let (reply, body) = whole.split_at(message.reply.len());
    let buffer = Buffer {
        data: &whole,
        shared: None,
    };
    publisher(buffer, reply, message.headers.len(), body);
}

/// Hands a message to streams, whose answers come under `number`.
pub(crate) fn store(
    connection: &Connection,
    conn: &Rc<Conn>,
    ways: &[Way],
    (message, payload): (&Message, &[u8]),
    number: u64,
) -> Result<(), Refusal> {
    let ticket = Ticket {
        worker: connection.local.worker.index() as u16,
        conn: conn.id(),
        number,
    };
    let sharing = message
        .level
        .map(|level| connection.local.own.batch.borrow_mut().share(level));
    ways.iter()
        .try_for_each(|way| store_in(connection, way, (message, payload), sharing, ticket))
}

fn store_in(
    connection: &Connection,
    (stream, subject): &Way,
    (message, payload): (&Message, &[u8]),
    sharing: Option<Sharing>,
    ticket: Ticket,
) -> Result<(), Refusal> {
    if let Some(store) = connection.local.front.store()
        && store.queues.keeps_refused(stream)
    {
        let message = store::message(subject, &message.headers, payload);
        let tickets = Arc::clone(&store.tickets);
        let tell = move |outcomes: &mut dyn Iterator<Item = Published<'_>>| tickets.published(outcomes);
        let offer = (stream, &message, &ticket.encode()[..]);
        store.queues.offer(&store.runtime, offer, tell);
        return Ok(());
    }
    let bytes = subject.len() + message.headers.len() + payload.len();
    let mut batch = connection.local.own.batch.borrow_mut();
    let mut publishing = batch.to(stream, 1, bytes).map_err(Refusal::Streams)?;
    publishing.push_shared(
        sharing,
        &store::message(subject, &message.headers, payload),
        &ticket.encode(),
    );
    if stream.is_full() {
        let stream = stream.clone();
        connection.session.borrow_mut().step = Some(Step::new(async move {
            while stream.is_full() {
                tokio::time::sleep(STALL_CHECK).await;
            }
            let then: Then = Box::new(|_, _| Ok(()));
            then
        }));
    }
    Ok(())
}

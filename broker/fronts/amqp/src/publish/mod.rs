//! `basic.publish`: assembles a message from its frames, and sends it to the queues that its exchange and routing key select.

pub(crate) mod authorization;
pub(crate) mod confirms;
pub(crate) mod delayed;
pub(crate) mod header_cache;
pub(crate) mod outcomes;
pub(crate) mod pending;
pub(crate) mod replies;
pub(crate) mod route;
mod spans;
pub(crate) mod topic;
pub(crate) mod unconfirmed;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use front_queues::count;
use mainstem_core::Conn;
use mainstem_core::limits::Limit;
use mainstem_core::telemetry::Receive;
use mainstem_queues::topics::Subjects;
use mainstem_queues::{Delay, MAX_COPIED_BYTES, Ticket, subject_by_priority};
use mainstem_record::Origin;
use mainstem_streams::{Published, StreamRef};
use wire_amqp::{BasicPublish, BasicReturn, ContentHeader, MethodId, ReplyCode, ShortBytes, encode};

use crate::connection::blocked;
use crate::connection::dispatch::{Continuation, Step};
use crate::connection::{Connection, WithClient};
use crate::consume::deliver::write_message;
use crate::error::Refusal;
use crate::publish::pending::PendingKind;
use crate::session::channel::{Channel, Mode};

pub(crate) const BASIC_PUBLISH: MethodId = MethodId {
    class: 60,
    method: 40,
};

/// A connection may buffer this many maximum-size messages and transactions at once.
const MAX_BUFFERED_MESSAGES: usize = 4;
const SMALL_MESSAGE_BYTES: usize = 32 << 10;

/// Interval at which a stalled publisher rechecks a full queue.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A message being published.
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) exchange: Box<str>,
    pub(crate) key: Box<[u8]>,
    /// Additional routing keys from the `CC` and `BCC` headers.
    pub(crate) extra_routing_keys: Vec<Box<[u8]>>,
    /// Number of `more_keys` that come from `CC`. They precede those from `BCC`.
    cc_count: usize,
    pub(crate) is_mandatory: bool,
    /// The subjects that the message is published to, if it reaches `amq.topic`.
    pub(crate) subjects: Subjects,
    /// Whether one of `subjects` has a subscriber or a destination.
    pub(crate) has_receiver: bool,
    /// The `user-id` property.
    user: Option<Box<[u8]>>,
    /// Whether the properties include a headers table.
    pub(crate) has_headers: bool,
    /// Whether `allow_responses` admitted the message.
    pub(crate) is_response: bool,
    /// The encoded properties.
    pub(crate) properties: Vec<u8>,
    priority: Option<u8>,
    /// The copy that waits, if the message has reached a delayed exchange.
    delay: Option<Delay>,
    /// Whether the message passes delayed exchanges at once, because the cluster's format does not support its delay.
    skips_delays: bool,
    body_bytes: usize,
    pub(crate) body: Vec<u8>,
    pub(crate) receive: Receive,
}

impl Content {
    /// Returns the number of storage outcomes that the message's confirm or commit waits for: one per queue and subject.
    pub(crate) fn outcome_count(&self, queues: &[StreamRef]) -> usize {
        queues.len() + self.subjects.count()
    }

    /// The message's size, including the part of the body that has not arrived yet.
    pub(crate) fn total_bytes(&self) -> usize {
        self.key.len() + self.properties.len() + self.body_bytes
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        std::iter::once(&self.key)
            .chain(&self.extra_routing_keys)
            .map(|key| &**key)
    }

    pub(crate) fn received_bytes(&self) -> usize {
        self.key.len() + self.properties.len() + self.body.len()
    }
}

/// Handles `basic.publish`. The header and body frames follow.
pub(crate) fn on_basic_publish(
    connection: &Connection,
    number: u16,
    publish: &BasicPublish<'_>,
) -> Result<(), Refusal> {
    if publish.immediate {
        return Err(Refusal::not_implemented("immediate=true"));
    }
    let content = Content {
        exchange: String::from_utf8_lossy(publish.exchange.0).into(),
        key: publish.routing_key.0.into(),
        is_mandatory: publish.mandatory,
        ..Content::default()
    };
    connection.with_client(|client| {
        if let Some(channel) = client.channels.get_mut(&number) {
            channel.content = Some(content);
        }
    });
    Ok(())
}

pub(crate) fn on_content_header(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    header: &ContentHeader<'_>,
) -> Result<(), Refusal> {
    let max_bytes = connection.local.front.config.load().max_message_bytes;
    if header.body_bytes > max_bytes as u64 {
        Limit::AmqpMessage.report(format_args!("refused {} bytes", header.body_bytes));
        return Err(Refusal::precondition(format!(
            "message size {} is larger than configured max size {max_bytes}",
            header.body_bytes
        )));
    }
    if let Some(expiration) = header
        .properties
        .expiration
        .map(|text| String::from_utf8_lossy(text.0))
        && expiration.parse::<u64>().is_err()
    {
        let text = format!("invalid expiration '{expiration}': expected a number of milliseconds");
        return Err(Refusal::precondition(text));
    }
    let len = header.body_bytes as usize;
    authorization::check_payload(connection, len)?;
    check_buffer_limit(connection, number, len)?;
    add_frame(connection, conn, number, |content| {
        encode::properties(&mut content.properties, &header.properties);
        content.user = header.properties.user_id.map(|user| user.0.into());
        content.has_headers = header.properties.headers.is_some();
        content.priority = header.properties.priority;
        content.body_bytes = len;
        content.body.reserve_exact(len.min(SMALL_MESSAGE_BYTES));
    })
}

/// Limits the total buffered by a connection, since every channel could hold a message and a transaction. Skipped while the
/// channel holds at most `SMALL_MESSAGE_BYTES`.
fn check_buffer_limit(connection: &Connection, number: u16, len: usize) -> Result<(), Refusal> {
    let config = connection.local.front.config.load();
    let max_bytes = MAX_BUFFERED_MESSAGES * (config.max_message_bytes + config.max_transaction_bytes);
    let is_over = connection.with_client(|client| {
        let held = client.channels.get(&number).map_or(0, Channel::held_bytes);
        let all = || client.channels.values().map(Channel::held_bytes).sum::<usize>();
        held + len > SMALL_MESSAGE_BYTES && all() + len > max_bytes
    });
    if is_over != Some(true) {
        return Ok(());
    }
    let text = format!(
        "connection buffer limit of {max_bytes} bytes exceeded (derived from amqp.max_message and amqp.max_transaction)"
    );
    Limit::AmqpMessage.report(&text);
    Err(Refusal::new(ReplyCode::RESOURCE_ERROR, text))
}

pub(crate) fn on_content_body(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    chunk: &[u8],
) -> Result<(), Refusal> {
    add_frame(connection, conn, number, |content| {
        content.body.extend_from_slice(chunk)
    })
}

/// Applies a content frame, and publishes the message if it is now complete.
fn add_frame(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    apply: impl FnOnce(&mut Content),
) -> Result<(), Refusal> {
    let complete = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        let content = channel.content.as_mut()?;
        apply(content);
        (content.body.len() == content.body_bytes).then(|| channel.content.take())?
    });
    match complete.flatten() {
        Some(mut content) => {
            content.receive = spans::receive(connection, conn, &content);
            check_user(connection, &content).inspect_err(|_| content.receive.explain("wrong_user_id"))?;
            blocked::publish(connection, conn, number, content)
        }
        None => Ok(()),
    }
}

/// Checks that the `user-id` property, if set, names the authenticated user.
fn check_user(connection: &Connection, content: &Content) -> Result<(), Refusal> {
    let Some(named) = &content.user else {
        return Ok(());
    };
    let user = connection.with_client(|client| client.principal.user().map(str::to_owned));
    let user = user.flatten();
    let user = user.as_deref().unwrap_or("guest");
    if **named == *user.as_bytes() {
        Ok(())
    } else {
        Err(Refusal::precondition(format!(
            "user_id property set to '{}' but authenticated user was '{user}'",
            String::from_utf8_lossy(named)
        )))
    }
}

/// Continues after routing: adds the message to the open transaction, or sends it and registers its confirm.
pub(crate) fn on_routed(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    queues: Vec<StreamRef>,
) -> Result<(), Refusal> {
    let max_bytes = connection.local.front.config.load().max_transaction_bytes;
    let copied = copied_bytes(connection, &content, &queues)
        + content.subjects.copies.len() * content.received_bytes();
    check_copy_limit(copied)?;
    content.receive.accept();
    if content.receive.is_recording() && queues.is_empty() && !content.has_receiver {
        spans::on_unroutable(connection, conn, number, &mut content);
    }
    let parts = content.outcome_count(&queues);
    let mut content = Some(content);
    let awaited = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        match &mut channel.mode {
            Mode::Plain => {
                let new_id = || unconfirmed::operation_id(number, client.pending.reserve_id());
                Some(Ok(Some(Ok(*channel.unconfirmed_id.get_or_insert_with(new_id)))))
            }
            Mode::Transaction(transaction) => {
                let taken = content
                    .take()
                    .map(|content| transaction.publish(content, (queues.clone(), copied), max_bytes));
                taken.map(|taken| taken.map(|()| None))
            }
            Mode::Confirm(confirms) => {
                let publish = confirms.register_publish();
                if parts == 0 {
                    return Some(Ok(Some(Err(publish))));
                }
                let size = (parts, content.as_ref().map_or(0, Content::received_bytes));
                let pending = client
                    .pending
                    .register(number, PendingKind::Confirm(publish), size);
                Some(Ok(Some(Ok(pending))))
            }
        }
    });
    let awaited = awaited.flatten().transpose()?.flatten();
    let Some(content) = content else { return Ok(()) };
    send(
        connection,
        conn,
        number,
        &content,
        &queues,
        awaited.and_then(Result::ok),
    );
    if let Some(Err(publish)) = awaited {
        // The message has no destination, so confirm it now, after any `basic.return`.
        connection.with_client(|client| {
            if let Some(channel) = client.channels.get_mut(&number)
                && let Mode::Confirm(confirms) = &mut channel.mode
            {
                confirms.record_outcome(publish, false);
            }
        });
    }
    Ok(())
}

/// The extra bytes needed for queues that must store their own copy of the message.
fn copied_bytes(connection: &Connection, content: &Content, queues: &[StreamRef]) -> usize {
    let Some(store) = connection.local.front.store().filter(|_| queues.len() > 1) else {
        return 0;
    };
    let needs_copy = |queue: &&StreamRef| store.queues.dead_letters_rejected(queue);
    queues.iter().filter(needs_copy).count().min(queues.len() - 1) * content.received_bytes()
}

pub(crate) fn check_copy_limit(bytes: usize) -> Result<(), Refusal> {
    if bytes > MAX_COPIED_BYTES {
        Err(Refusal::precondition(format!(
            "per-queue message copies and those for CC and BCC keys exceed the limit of {MAX_COPIED_BYTES} bytes"
        )))
    } else {
        Ok(())
    }
}

/// Submits a message to its queues. `awaited` identifies the confirm, commit or channel that collects their outcomes. An
/// unroutable message is returned to the publisher if it is mandatory.
pub(crate) fn send(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: &Content,
    queues: &[StreamRef],
    awaited: Option<u64>,
) {
    connection.count_traffic(|traffic| traffic.in_msgs += 1);
    connection.with_client(|client| {
        client
            .principal
            .account()
            .exchanges
            .count_routed(&*content.exchange, queues.len())
    });
    if queues.is_empty() && !content.has_receiver {
        count(&connection.local.front.state.unroutable);
        if content.is_mandatory {
            return_unroutable(connection, conn, number, content);
        }
    }
    let ticket = awaited.map(|number| Ticket {
        worker: connection.local.worker.index() as u16,
        conn: conn.id(),
        number,
    });
    let ticket = ticket.map(Ticket::encode);
    let ticket = ticket.as_ref().map_or(&b""[..], |ticket| ticket);
    let awaited = awaited.filter(|id| !unconfirmed::is_unconfirmed(*id));
    for mut message in content.subjects.messages() {
        // A mandatory message is not returned to its publisher if a persistent session matches it, so it must be stored for that
        // session.
        message.at_least_once = awaited.is_some() || content.is_mandatory;
        let is_stored = topic::publish(connection, conn, content, &message, queues, ticket);
        if let Some(awaited) = awaited.filter(|_| is_stored != Some(true)) {
            outcomes::on_outcome(connection, conn, awaited, is_stored.is_none());
        }
    }
    if queues.is_empty() {
        return;
    }
    let is_direct = content.exchange.is_empty() && content.extra_routing_keys.is_empty();
    let address = (!is_direct).then_some((&*content.exchange, &*content.key));
    let headers = {
        let mut cache = connection.local.state.encode_cache.borrow_mut();
        cache.get_or_encode(address, &content.properties)
    };
    let headers = content.receive.extended(&headers).map_or(headers, Rc::from);
    let store = connection.local.front.store();
    let streams = store.as_ref().map(|store| &*store.streams);
    let headers: Rc<[u8]> = if content.extra_routing_keys.is_empty() {
        headers
    } else {
        let (cc, bcc) = content.extra_routing_keys.split_at(content.cc_count);
        mainstem_message::with_cc_keys(&headers, cc, bcc).into()
    };

    let id = connection.info.message_id();
    let sharing = (queues.len() > 1).then(|| connection.local.state.batch.borrow_mut().share());
    for stream in queues {
        let (headers, sharing) = match &content.delay {
            Some(delay) if delay.queue.id() == stream.id() => (
                delay.headers(&headers, &connection.local.front.clock).into(),
                None,
            ),
            _ => (Rc::clone(&headers), sharing),
        };
        let subject = subject_by_priority(streams, stream, content.priority).into_bytes();
        let mut message = mainstem_queues::build_publish(Origin::AMQP, &subject, &headers, &content.body);
        message.conditions.msg_id = &id;
        if let Some(store) = store
            .as_ref()
            .filter(|store| store.queues.dead_letters_rejected(stream))
        {
            let node = Arc::clone(&store.node);
            let on_published = move |outcomes: &mut dyn Iterator<Item = Published<'_>>| {
                outcomes::published(&node, outcomes);
            };
            store
                .queues
                .publish_or_dead_letter(&store.runtime, (stream, &message, ticket), on_published);
            continue;
        }
        let bytes = subject.len() + headers.len() + content.body.len();
        let refused = {
            let mut batch = connection.local.state.batch.borrow_mut();
            match batch.to(stream, 1, bytes) {
                Ok(mut publishing) => {
                    publishing.push_shared(sharing, &message, ticket);
                    None
                }
                Err(error) => Some(error),
            }
        };
        if let Some(error) = refused {
            stream.trace_refusal(&headers, &content.body, &error);
            tracing::info!(
                "{} - {stream:?} rejected a message: {error}",
                connection.label(conn)
            );
            if let Some(awaited) = awaited {
                outcomes::on_outcome(connection, conn, awaited, true);
            } else {
                unconfirmed::record_failure(&connection.local.front.state, conn.id(), &error);
            }
        }
    }
    if let Some(full) = queues.iter().find(|stream| stream.is_full()).cloned() {
        connection.session.borrow_mut().step = Some(Step::new(async move {
            while full.is_full() {
                tokio::time::sleep(STALL_POLL_INTERVAL).await;
            }
            let then: Continuation = Box::new(|_, _| Ok(()));
            then
        }));
    }
}

/// Sends `basic.return` for an unroutable mandatory message.
fn return_unroutable(connection: &Connection, conn: &Rc<Conn>, number: u16, content: &Content) {
    let max_frame_bytes = connection.with_client(|client| client.max_frame_bytes);
    let method = BasicReturn {
        reply_code: ReplyCode::NO_ROUTE as u16,
        reply_text: ReplyCode::NO_ROUTE.name(),
        exchange: ShortBytes(content.exchange.as_bytes()),
        routing_key: ShortBytes(&content.key),
    };
    connection.local.worker.enqueue(conn, |out| {
        let message = (&content.properties[..], &content.body[..]);
        write_message(
            out,
            (number, method.into()),
            message,
            max_frame_bytes.unwrap_or_default(),
        );
    });
}

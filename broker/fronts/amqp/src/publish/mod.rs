//! `basic.publish`: assembles a message from its frames, and sends it to the queues that its exchange and routing key select.

pub(crate) mod authorization;
pub(crate) mod confirms;
pub(crate) mod outcomes;
pub(crate) mod pending;
pub(crate) mod replies;
pub(crate) mod route;
pub(crate) mod unconfirmed;

use std::cell::RefCell;
use std::rc::Rc;

use front_queues::count;
use front_queues::publish::{
    Content, EarlyOutcome, PublishError, PublishHost, Route, RouteCache, check_copy_limit, count_message,
    ticket,
};
use mainstem_core::auth::Principal;
use mainstem_core::limits::Limit;
use mainstem_core::{Conn, Node};
use mainstem_record::Origin;
use mainstem_streams::{FrontId, PublishBatch, Published};
use wire_amqp::{BasicPublish, BasicReturn, ContentHeader, MethodId, ReplyCode, ShortBytes, encode};

use crate::connection::dispatch::{Session, Step};
use crate::connection::{Connection, WithClient, WorkerState, blocked};
use crate::consume::deliver::write_message;
use crate::error::Refusal;
use crate::publish::pending::PendingKind;
use crate::session::channel::{Channel, Mode};
use crate::session::queue::requester_of;

pub(crate) const BASIC_PUBLISH: MethodId = MethodId {
    class: 60,
    method: 40,
};

/// A connection may buffer this many maximum-size messages and transactions at once.
const MAX_BUFFERED_MESSAGES: usize = 4;
const SMALL_MESSAGE_BYTES: usize = 32 << 10;

impl PublishHost for Session {
    const FRONT: FrontId = FrontId::AMQP;
    const ORIGIN: Origin = Origin::AMQP;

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

    fn step(&mut self) -> &mut Option<Step> {
        &mut self.step
    }
}

/// A message whose frames are being received.
pub(crate) struct Incoming {
    content: Content,
    /// The size of the body, once the content header has announced it.
    body_bytes: usize,
}

impl Incoming {
    /// The size of the part of the body that has not arrived yet.
    pub(crate) fn missing_bytes(&self) -> usize {
        self.body_bytes.saturating_sub(self.content.body.len())
    }

    pub(crate) fn total_bytes(&self) -> usize {
        self.content.bytes() + self.missing_bytes()
    }
}

#[cold]
pub(crate) fn to_refusal(connection: &Connection, conn: &Rc<Conn>, error: PublishError) -> Refusal {
    match requester_of(connection, conn) {
        Ok(requester) => error.into_operation_error(&requester).into(),
        Err(refusal) => refusal,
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
    let exchange = String::from_utf8_lossy(publish.exchange.0).into();
    let content = Content::new(
        Route::new(exchange, publish.routing_key.0.into()),
        publish.mandatory,
    );
    connection.with_client(|client| {
        if let Some(channel) = client.channels.get_mut(&number) {
            channel.incoming = Some(Incoming {
                content,
                body_bytes: 0,
            });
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
    add_frame(connection, conn, number, |Incoming { content, body_bytes }| {
        encode::properties(&mut content.properties, &header.properties);
        content.user = header.properties.user_id.map(|user| user.0.into());
        content.has_headers = header.properties.headers.is_some();
        content.priority = header.properties.priority;
        *body_bytes = len;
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
    add_frame(connection, conn, number, |incoming| {
        incoming.content.body.extend_from_slice(chunk)
    })
}

/// Applies a content frame, and publishes the message if it is now complete.
fn add_frame(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    apply: impl FnOnce(&mut Incoming),
) -> Result<(), Refusal> {
    let complete = connection.with_client(|client| {
        let channel = client.channels.get_mut(&number)?;
        apply(channel.incoming.as_mut()?);
        channel
            .incoming
            .take_if(|incoming| incoming.content.body.len() == incoming.body_bytes)
    });
    match complete.flatten() {
        Some(Incoming { mut content, .. }) => {
            content.begin_span(connection, conn);
            content
                .check_user(connection)
                .map_err(|error| to_refusal(connection, conn, error))?;
            blocked::route_when_disk_has_space(connection, conn, number, content)
        }
        None => Ok(()),
    }
}

/// Continues after routing: adds the message to the open transaction, or sends it and registers its confirm.
pub(crate) fn on_routed(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
) -> Result<(), Refusal> {
    let copied_bytes = content.copied_bytes(connection);
    check_copy_limit(copied_bytes)?;
    content.receive.accept();
    if content.receive.is_recording() && content.is_unroutable() {
        let is_confirmed = connection.with_client(|client| {
            let channel = client.channels.get(&number);
            channel.is_some_and(|channel| !matches!(channel.mode, Mode::Plain))
        });
        content.trace_unroutable(connection, conn, is_confirmed == Some(true));
    }
    let mut session = connection.session.borrow_mut();
    let client = session.client.as_deref_mut().ok_or_else(Refusal::not_open)?;
    let parts = content.outcome_count();
    let awaited = match client.channels.get_mut(&number) {
        None => None,
        Some(channel) => match &mut channel.mode {
            Mode::Plain => {
                let new_id = || unconfirmed::operation_id(number, client.pending.operations.reserve_id());
                Some(*channel.unconfirmed_id.get_or_insert_with(new_id))
            }
            Mode::Transaction(transaction) => {
                let max_bytes = connection.local.front.config.load().max_transaction_bytes;
                // The commit may come much later, so it checks the storage limits again.
                content.has_room = false;
                return transaction.publish(content, copied_bytes, max_bytes);
            }
            Mode::Confirm(confirms) if parts == 0 => {
                // Confirms are written at the end of the read, so this one follows any `basic.return`.
                let publish = confirms.register_publish();
                confirms.record_outcome(publish, false);
                None
            }
            Mode::Confirm(confirms) => {
                let kind = PendingKind::Confirm(confirms.register_publish());
                Some(client.pending.register(number, kind, parts, content.bytes()))
            }
        },
    };
    drop(session);
    send(connection, conn, number, &content, awaited);
    Ok(())
}

/// Submits a message to its destinations. `awaited` identifies the confirm, commit or channel that collects their outcomes. An
/// unroutable message is returned to the publisher if it is mandatory.
pub(crate) fn send(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: &Content,
    awaited: Option<u64>,
) {
    let local = &connection.local;
    count_message(
        connection,
        Some(&content.route.exchange),
        content.route.queues.len(),
    );
    if content.is_unroutable() {
        count(&local.front.state.unroutable);
        if content.is_mandatory {
            return_unroutable(connection, conn, number, content);
        }
    }
    let ticket = ticket(connection, conn, awaited.unwrap_or_default());
    let is_confirmed = awaited.is_some_and(|id| !unconfirmed::is_unconfirmed(id));
    let mut unconfirmed_errors = Vec::new();
    let on_outcome = |outcome: EarlyOutcome<'_>| {
        if let EarlyOutcome::Refused(stream, error) = &outcome {
            tracing::info!(
                "{} - {stream:?} rejected a message: {error}",
                connection.label(conn)
            );
            if !is_confirmed {
                local.front.state.record_unconfirmed_failure(conn.id(), error);
                unconfirmed_errors.push(error.clone());
            }
        }
        if is_confirmed {
            let is_failed = !matches!(outcome, EarlyOutcome::NothingToStore);
            outcomes::on_outcome(connection, conn, ticket.number, is_failed);
        }
    };
    content.send(
        connection,
        conn,
        ticket,
        is_confirmed,
        |address, properties| {
            local
                .state
                .encode_cache
                .borrow_mut()
                .get_or_encode(address, properties)
        },
        on_outcome,
    );
    for error in unconfirmed_errors {
        unconfirmed::on_failure(connection, conn, ticket.number, &error);
    }
}

/// Sends `basic.return` for an unroutable mandatory message.
fn return_unroutable(connection: &Connection, conn: &Rc<Conn>, number: u16, content: &Content) {
    let max_frame_bytes = connection.with_client(|client| client.max_frame_bytes);
    let method = BasicReturn {
        reply_code: ReplyCode::NO_ROUTE as u16,
        reply_text: ReplyCode::NO_ROUTE.name(),
        exchange: ShortBytes(content.route.exchange.as_bytes()),
        routing_key: ShortBytes(&content.route.key),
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

//! Publishes messages that reach `amq.topic`. Each of their routing keys maps to a subject, which can have subscribers and
//! stream destinations in any protocol.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_core::imports::Mapped;
use mainstem_queues::topics;
use mainstem_routing::{Ack, Message, Routes, Sender};
use mainstem_streams::{FrontId, StreamRef};
use wire_amqp::{Properties, ReplyCode};

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;
use crate::publish::{self, Content};
use crate::session::queue::run_task;

pub(crate) fn routes(connection: &Connection) -> Option<Arc<Routes>> {
    connection.with_client(|client| {
        connection
            .local
            .front
            .routes(&mut client.routes, &client.principal)
    })?
}

/// Applies the account's mappings to the keys of a publish to `amq.topic`. Returns false if they drop the message.
pub(crate) fn map_keys(connection: &Connection, content: &mut Content) -> Result<bool, Refusal> {
    let id = connection.info.message_id();
    let map = |key: &mut Box<[u8]>| {
        let mapped = connection.with_client(|client| {
            let account = client.principal.account();
            if account.has_table() {
                topics::map_key(account, key, &id)
            } else {
                Mapped::Same
            }
        });
        match mapped.ok_or_else(Refusal::not_open)? {
            Mapped::Same => {}
            Mapped::To(mapped) => *key = mapped.into(),
            Mapped::Dropped => return Ok(false),
            Mapped::Refused => {
                let key = String::from_utf8_lossy(key);
                let text = format!("routing key {key:?} is mapped to an invalid or reserved subject");
                return Err(Refusal::new(ReplyCode::ACCESS_REFUSED, text));
            }
        }
        Ok(true)
    };
    if !map(&mut content.key)? {
        return Ok(false);
    }
    let cc_count = std::mem::take(&mut content.cc_count);
    for (at, mut key) in std::mem::take(&mut content.extra_routing_keys)
        .into_iter()
        .enumerate()
    {
        if map(&mut key)? {
            content.cc_count += usize::from(at < cc_count);
            content.extra_routing_keys.push(key);
        }
    }
    Ok(true)
}

/// Removes `Nats-Request-Info` from a message to a service that the client's own account exports.
pub(crate) fn remove_forged_info(connection: &Connection, content: &mut Content) {
    let is_for_service = connection.with_client(|client| {
        let account = client.principal.account();
        content.has_headers
            && account.has_table()
            && content
                .keys()
                .any(|key| account.exports_service(&topics::subject_of(key)))
    });
    if is_for_service == Some(true) {
        let properties = Properties::parse(&content.properties).unwrap_or_default();
        content.properties = mainstem_message::amqp::without_request_info(properties);
    }
}

async fn find_receiver(routes: &Arc<Routes>, content: &Content) -> Result<bool, Refusal> {
    // A Kafka topic with a schema accepts a message depending on its content.
    let headers = mainstem_message::amqp::encode(None, &content.properties);
    let messages: Vec<_> = content.subjects.messages().collect();
    for message in messages {
        let message = Message {
            headers: &headers,
            payload: &content.body,
            ..message
        };
        let found = routes.find_receiver(&message).await;
        if found.map_err(|error| {
            Refusal::new(
                ReplyCode::RESOURCE_ERROR,
                format!("cannot route the message: {error}"),
            )
        })? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks whether a message without queues has other receivers, and continues with [`publish::on_routed`].
pub(crate) fn find_receivers(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    queues: Vec<StreamRef>,
) -> Result<(), Refusal> {
    if queues.is_empty()
        && content.subjects.count() > 0
        && let Some(routes) = routes(connection)
    {
        content.has_receiver = content
            .subjects
            .messages()
            .any(|message| routes.has_receiver(&message));
        if content.is_mandatory && !content.has_receiver {
            let work = async move {
                content.has_receiver = find_receiver(&routes, &content).await?;
                Ok(content)
            };
            return run_task(
                connection,
                (number, publish::BASIC_PUBLISH),
                work,
                move |connection, conn, content| {
                    publish::on_routed(connection, conn, number, content, queues)
                },
            );
        }
    }
    publish::on_routed(connection, conn, number, content, queues)
}

/// Publishes to all receivers except the message's `queues`. Returns whether the message is being stored, or `None` if the
/// publish is forbidden.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    content: &Content,
    message: &Message<'_>,
    queues: &[StreamRef],
    ticket: &[u8],
) -> Option<bool> {
    let routes = routes(connection);
    let sender = Sender {
        is_delegated: content.is_response || &*content.exchange != topics::EXCHANGE,
        ..Sender::new(&connection.local.worker, conn, routes.as_ref())
    };
    let ack = (!ticket.is_empty()).then_some(Ack {
        front: FrontId::AMQP,
        ticket,
    });
    let message = Message {
        headers: &content
            .receive
            .extend(mainstem_message::amqp::encode(None, &content.properties)),
        payload: &content.body,
        id: &topics::message_id(&connection.info.message_id(), message),
        exclude: &queues.iter().map(StreamRef::id).collect::<Vec<_>>(),
        ..*message
    };
    mainstem_routing::publish(sender, &message, ack).ok()
}

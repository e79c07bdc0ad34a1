//! Messages that reach `amq.topic`. Their key is a subject, with subscribers and destinations in all protocols.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_queues::topics;
use mainstem_record::Origin;
use mainstem_routing::{Ack, Message, Routes, Sender};
use mainstem_streams::{FrontId, StreamRef};
use wire_amqp::ReplyCode;

use crate::connection::{Connection, WithClient};
use crate::error::Refusal;
use crate::publish::{self, Content};
use crate::session::queue::task;

pub(crate) fn routes(connection: &Connection) -> Option<Arc<Routes>> {
    connection.with_client(|client| {
        Routes::cached(&mut client.routes, || {
            Some(
                connection
                    .local
                    .front
                    .store()?
                    .queues
                    .routes(&client.principal.account().name),
            )
        })
    })?
}

fn message(subject: &[u8]) -> Message<'_> {
    Message {
        origin: Origin::AMQP,
        subject,
        from_exchange: true,
        ..Message::default()
    }
}

/// Finds out whether a message without queues has other receivers, and goes on with [`publish::routed`].
pub(crate) fn find_receivers(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    queues: Vec<StreamRef>,
) -> Result<(), Refusal> {
    if let Some(subject) = content.subject.as_ref().filter(|_| queues.is_empty())
        && let Some(routes) = routes(connection)
    {
        content.has_receiver = routes.has_receiver(&message(subject));
        if content.is_mandatory && !content.has_receiver {
            let subject = subject.clone();
            let work = async move {
                let found = routes.find_receiver(&message(&subject)).await;
                found.map_err(|error| {
                    Refusal::new(
                        ReplyCode::RESOURCE_ERROR,
                        format!("cannot route the message: {error}"),
                    )
                })
            };
            return task(
                connection,
                (number, publish::METHOD),
                work,
                move |connection, conn, found| {
                    content.has_receiver = found;
                    publish::routed(connection, conn, number, content, queues)
                },
            );
        }
    }
    publish::routed(connection, conn, number, content, queues)
}

/// Publishes to everything but the message's `queues`. Returns whether it is being stored; `None` if that is forbidden.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    content: &Content,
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
        headers: &mainstem_message::amqp::encode(None, &content.properties),
        payload: &content.body,
        id: &connection.facts.message_id(),
        // A mandatory message is not returned if a session matches, so that session must get it.
        at_least_once: ack.is_some() || content.is_mandatory,
        exclude: &queues.iter().map(StreamRef::id).collect::<Vec<_>>(),
        ..message(content.subject.as_ref()?)
    };
    mainstem_routing::publish(sender, &message, ack).ok()
}

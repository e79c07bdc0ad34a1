//! The `receive` span of a `basic.publish`.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_core::telemetry::{Arrival, MESSAGE_ID, Receive, reason};
use mainstem_queues::topics::published_subject;
use mainstem_routing::Sender;
use wire_amqp::{Properties, Value};

use super::{Content, topic};
use crate::connection::{Connection, WithClient};
use crate::session::channel::Mode;

pub(super) fn receive(connection: &Connection, conn: &Conn, content: &Content) -> Receive {
    if !connection.info.may_be_traced() {
        return Receive::default();
    }
    let table = content
        .has_headers
        .then(|| Properties::parse(&content.properties).ok()?.headers)
        .flatten()
        .unwrap_or_default();
    let fields = || {
        table.iter().map(|(name, value)| match value {
            Value::Text(bytes) | Value::Bytes(bytes) => (name.0, bytes),
            _ => (name.0, &b""[..]),
        })
    };
    let message = Arrival::of_fields(fields(), content.properties.len(), &content.body);
    let receive = Receive::begin(&connection.local.worker, conn, message, || {
        published_subject(&content.exchange, &content.key)
    });
    if !receive.is_recording() {
        return receive;
    }
    let id = Properties::parse(&content.properties)
        .unwrap_or_default()
        .message_id;
    receive.labelled(
        id.map(|id| (MESSAGE_ID.as_bytes(), id.0))
            .into_iter()
            .chain(fields()),
    )
}

/// Fails the span of a message on channel `number` that has found no receiver, unless an MQTT session stores it.
#[cold]
pub(super) fn on_unroutable(connection: &Connection, conn: &Rc<Conn>, number: u16, content: &mut Content) {
    // The routing of a mandatory message has already checked the sessions.
    if !content.is_mandatory
        && let Some(message) = content.subjects.messages().next()
    {
        let is_confirmed = connection.with_client(|client| {
            client
                .channels
                .get(&number)
                .is_some_and(|channel| !matches!(channel.mode, Mode::Plain))
        });
        let routes = topic::routes(connection);
        let sender = Sender::new(&connection.local.worker, conn, routes.as_ref());
        sender.trace_unroutable(&mut content.receive, message.subject, is_confirmed == Some(true));
    } else {
        content.receive.lose(reason::UNROUTABLE);
    }
}

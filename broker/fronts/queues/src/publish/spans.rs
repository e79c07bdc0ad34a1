//! The `receive` span of an AMQP message.

use front_common::Connection;
use mainstem_core::Conn;
use mainstem_core::telemetry::{Arrival, MESSAGE_ID, Receive};
use mainstem_queues::topics::published_subject;
use wire_amqp::{Properties, Value};

use super::{Content, PublishHost};

impl Content {
    /// Starts the message's span, if it is sampled. Call it once the message is complete.
    #[inline]
    pub fn begin_span<H: PublishHost>(&mut self, connection: &Connection<H>, conn: &Conn) {
        if connection.info.may_be_traced() {
            self.receive = receive(connection, conn, self);
        }
    }
}

fn receive<H: PublishHost>(connection: &Connection<H>, conn: &Conn, content: &Content) -> Receive {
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
        published_subject(&content.route.exchange, &content.route.key)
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

//! The `receive` span of a `basic.publish`.

use mainstem_core::Conn;
use mainstem_core::telemetry::{Arrival, Receive};
use mainstem_queues::topics::published_subject;
use wire_amqp::{Properties, Value};

use super::Content;
use crate::connection::Connection;

pub(super) fn receive(connection: &Connection, conn: &Conn, content: &Content) -> Receive {
    if !connection.info.may_be_traced() {
        return Receive::default();
    }
    let table = content
        .has_headers
        .then(|| Properties::parse(&content.properties).ok()?.headers)
        .flatten()
        .unwrap_or_default();
    let fields = table.iter().map(|(name, value)| match value {
        Value::Text(bytes) | Value::Bytes(bytes) => (name.0, bytes),
        _ => (name.0, &b""[..]),
    });
    let message = Arrival::of_fields(fields, content.properties.len(), &content.body);
    Receive::begin(&connection.local.worker, conn, message, || {
        published_subject(&content.exchange, &content.key)
    })
}

//! The `receive` span of a SEND.

use mainstem_core::Conn;
use mainstem_core::telemetry::{Arrival, MESSAGE_ID, Receive, reason};
use mainstem_queues::topics::{EXCHANGE, published_subject};
use wire_stomp::Frame;

use super::send::parse_destination;
use crate::connection::Connection;
use crate::error::Refusal;
use crate::session::destination::Destination;

/// Starts the `receive` span of a SEND frame. Call this only once the frame can no longer be retried.
pub(super) fn receive(connection: &Connection, conn: &Conn, frame: &Frame<'_>, destination: &str) -> Receive {
    if !connection.info.may_be_traced() {
        return Receive::default();
    }
    let headers: Vec<_> = frame.message_headers().collect();
    let fields = headers
        .iter()
        .map(|(name, value)| (name.as_bytes(), value.as_bytes()));
    let bytes = fields.clone().map(|(name, value)| name.len() + value.len()).sum();
    let message = Arrival::of_fields(fields.clone(), bytes, frame.body);
    let subject = || match parse_destination(destination) {
        Ok(Destination::Topic(name) | Destination::Reply(name)) => {
            published_subject(EXCHANGE, name.as_bytes())
        }
        Ok(Destination::Queue(queue)) => published_subject("", queue.name.as_bytes()),
        Ok(Destination::Exchange(route)) => published_subject(&route.exchange, route.key.as_bytes()),
        Err(_) => Vec::new(),
    };
    let renamed = fields.map(|(name, value)| match name {
        b"amqp-message-id" => (MESSAGE_ID.as_bytes(), value),
        _ => (name, value),
    });
    Receive::begin(&connection.local.worker, conn, message, subject).labelled(renamed)
}

/// Ends the span of a refused message.
pub(super) fn refuse(mut receive: Receive, refusal: &Refusal) {
    match refusal {
        Refusal::Forbidden(_) => receive.deny(),
        Refusal::NoQueue(_) | Refusal::Exchange(mainstem_exchanges::Refusal::NoExchange(_)) => {
            receive.explain(reason::NOT_FOUND)
        }
        Refusal::UnknownDestination(_) | Refusal::Destination(..) => {
            receive.explain(reason::INVALID_DESTINATION)
        }
        _ => {}
    }
}

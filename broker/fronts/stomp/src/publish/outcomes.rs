//! Routes the outcomes of stream publishes back to their connections.

use mainstem_core::Node;
use mainstem_queues::{Outcome, tell_workers};
use mainstem_streams::Published;
use mainstem_streams::error::Error;

use crate::connection::dispatch;
use crate::connection::{Connection, Local, WithClient};
use crate::error::{CloseReason, Kind};

/// Implements [`Outlet::published`](mainstem_streams::Outlet::published) for STOMP publishes.
pub fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
    tell_workers(node, outcomes, tell);
}

fn tell(told: Vec<Outcome>) {
    let Some(local) = Local::current() else { return };
    for (ticket, error) in told {
        let Some(pair) = local.pair(ticket.conn) else {
            continue;
        };
        match error {
            None => dispatch::answered(&pair.connection, &pair.conn, ticket.number),
            // A full queue rejected the message. As in RabbitMQ, this is reported only if the client requested a receipt.
            Some(Error::StoreFailed(_)) if !is_asked(&pair.connection, ticket.number) => {
                dispatch::answered(&pair.connection, &pair.conn, ticket.number);
            }
            Some(error) => failed(&pair.connection, ticket.number, &error),
        }
    }
}

pub(crate) fn is_asked(connection: &Connection, number: u64) -> bool {
    let is_asked = connection.with_client(|client| client.receipts.is_asked(number));
    is_asked.unwrap_or(false)
}

/// Closes the connection because a message was not stored, or its outcome is unknown.
fn failed(connection: &Connection, number: u64, error: &Error) {
    let receipt = connection
        .with_client(|client| client.receipts.failed(number))
        .flatten();
    let why = match error {
        Error::OutcomeUnknown => "the message may not have been stored: send it again".to_owned(),
        error => format!("failed to store the message: {error}"),
    };
    connection.close(CloseReason::told(Kind::Refused, why, receipt));
}

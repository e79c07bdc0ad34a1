//! Routes the outcomes of stream publishes back to their connections.

use front_queues::publish::skip_deleted_queues;
use mainstem_core::Node;
use mainstem_queues::{Outcome, notify_workers};
use mainstem_streams::Published;
use mainstem_streams::error::Error;

use crate::connection::dispatch;
use crate::connection::{Connection, Local, WithClient};
use crate::error::{CloseReason, Kind};

/// Implements [`StreamEvents::published`](mainstem_streams::StreamEvents::published) for STOMP publishes.
pub fn published(node: &Node, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
    notify_workers(node, outcomes, on_outcomes);
}

fn on_outcomes(mut outcomes: Vec<Outcome>) {
    let Some(local) = Local::current() else { return };
    skip_deleted_queues(&local.front, &mut outcomes);
    for (ticket, error) in outcomes {
        let Some(pair) = local.pair(ticket.conn) else {
            continue;
        };
        match error {
            None => dispatch::on_outcome(&pair.connection, &pair.conn, ticket.number),
            // A full queue rejected the message. As in RabbitMQ, this is reported only if the client requested a receipt.
            Some(Error::StoreFailed(_)) if !wants_receipt(&pair.connection, ticket.number) => {
                dispatch::on_outcome(&pair.connection, &pair.conn, ticket.number);
            }
            Some(error) => on_failure(&pair.connection, ticket.number, &error),
        }
    }
}

pub(crate) fn wants_receipt(connection: &Connection, number: u64) -> bool {
    let has_receipt = connection.with_client(|client| client.receipts.wants_receipt(number));
    has_receipt.unwrap_or(false)
}

/// Closes the connection because a message was not stored, or its outcome is unknown.
fn on_failure(connection: &Connection, number: u64, error: &Error) {
    let receipt = connection
        .with_client(|client| client.receipts.remove_failed(number))
        .flatten();
    let reason = match error {
        Error::OutcomeUnknown => "the message may not have been stored: send it again".to_owned(),
        error => format!("failed to store the message: {error}"),
    };
    connection.close(CloseReason::with_error(Kind::Refused, reason, receipt));
}

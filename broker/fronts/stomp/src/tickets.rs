//! What streams have to say of publishes, and what they capture.

use std::sync::Arc;

use mainstem_core::Node;
use mainstem_queues::{Outcome, Queues, tell_workers};
use mainstem_streams::error::Error;
use mainstem_streams::{Published, StreamRef};

use crate::captures::Captures;
use crate::connection::{Connection, Local, WithClient};
use crate::error::{CloseReason, Kind};
use crate::session;

/// Takes what streams say to whoever waits for it.
pub struct Tickets {
    node: Arc<Node>,
    pub(crate) captures: Captures,
}

impl Tickets {
    pub fn new(node: &Arc<Node>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            captures: Captures::default(),
        })
    }

    /// As [`Outlet::captures_changed`](mainstem_streams::Outlet::captures_changed).
    pub fn captures_changed(
        &self,
        queues: &Arc<Queues>,
        stream: &StreamRef,
        old: &[Box<str>],
        new: &[Box<str>],
    ) {
        let account = self.node.accounts.get_or_create(stream.account());
        self.captures.changed(&account, queues, stream, old, new);
    }

    /// As [`Outlet::published`](mainstem_streams::Outlet::published), for publishes of this front.
    pub fn published(&self, outcomes: &mut dyn Iterator<Item = Published<'_>>) {
        tell_workers(&self.node, outcomes, tell);
    }
}

fn tell(told: Vec<Outcome>) {
    let Some(local) = Local::current() else { return };
    for (ticket, error) in told {
        let Some(pair) = local.pair(ticket.conn) else {
            continue;
        };
        match error {
            None => session::answered(&pair.connection, &pair.conn, ticket.number),
            // A queue that refuses new messages is full: as with RabbitMQ, nobody hears of it who does not ask.
            Some(Error::StoreFailed(_)) if !is_asked(&pair.connection, ticket.number) => {
                session::answered(&pair.connection, &pair.conn, ticket.number);
            }
            Some(error) => failed(&pair.connection, ticket.number, &error),
        }
    }
}

fn is_asked(connection: &Connection, number: u64) -> bool {
    let is_asked = connection.with_client(|client| client.receipts.is_asked(number));
    is_asked.unwrap_or(false)
}

/// A message is not stored, or nobody knows.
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

//! Makes the owners of exclusive queues, and exclusive consumers, visible to all nodes.
//!
//! Each subscribes to a subject that is never published to, so that the cluster's interest shows whether it is connected.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_core::account::Account;
use mainstem_queues::{owner_subject, subject_of};
use wire_amqp::ReplyCode;

use crate::connection::Connection;
use crate::consume::encoder::Id;
use crate::error::Refusal;

fn of_sole_reader(queue: &str) -> String {
    format!("$AMQP.sole.{}", subject_of(queue))
}

/// Whether the queue has an exclusive consumer.
pub(crate) fn has_sole_reader(account: &Account, queue: &str) -> bool {
    account.has_named_interest(of_sole_reader(queue).as_bytes())
}

/// Announces the connection as an owner of exclusive queues.
pub(crate) fn own(connection: &Connection, conn: &Rc<Conn>, owner: &str) -> Result<(), Refusal> {
    listen(connection, conn, &owner_subject(owner), Id::Owner)
}

/// Announces the reader as its queue's exclusive consumer.
pub(crate) fn read_alone(
    connection: &Connection,
    conn: &Rc<Conn>,
    queue: &str,
    reader: u32,
) -> Result<(), Refusal> {
    listen(connection, conn, &of_sole_reader(queue), Id::Sole(reader))
}

fn listen(connection: &Connection, conn: &Rc<Conn>, subject: &str, id: Id) -> Result<(), Refusal> {
    if conn.subscription(&id.write()).is_some() {
        return Ok(());
    }
    let worker = &connection.local.worker;
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, &id.write());
    subscribed.map_err(|error| {
        let text = format!("failed to create a subscription for the connection: {error:?}");
        Refusal::new(ReplyCode::RESOURCE_ERROR, text)
    })?;
    Ok(())
}

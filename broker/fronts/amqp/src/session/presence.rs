//! Makes the owners of exclusive queues, and exclusive consumers, visible to all nodes.
//!
//! Each subscribes to a subject that is never published to, so that the cluster's interest shows whether it is connected.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_core::account::Account;
use mainstem_queues::{owner_subject, subject_of};
use wire_amqp::ReplyCode;

use crate::connection::Connection;
use crate::consume::encoder::SubscriptionId;
use crate::error::Refusal;

fn exclusive_consumer_subject(queue: &str) -> String {
    format!("$AMQP.sole.{}", subject_of(queue))
}

/// Whether the queue has an exclusive consumer.
pub(crate) fn has_exclusive_consumer(account: &Account, queue: &str) -> bool {
    account.has_named_interest(exclusive_consumer_subject(queue).as_bytes())
}

/// Announces the connection as an owner of exclusive queues.
pub(crate) fn announce_owner(connection: &Connection, conn: &Rc<Conn>, owner: &str) -> Result<(), Refusal> {
    subscribe_marker(connection, conn, &owner_subject(owner), SubscriptionId::Owner)
}

/// Announces the reader as its queue's exclusive consumer.
pub(crate) fn announce_exclusive_consumer(
    connection: &Connection,
    conn: &Rc<Conn>,
    queue: &str,
    reader: u32,
) -> Result<(), Refusal> {
    subscribe_marker(
        connection,
        conn,
        &exclusive_consumer_subject(queue),
        SubscriptionId::ExclusiveConsumer(reader),
    )
}

fn subscribe_marker(
    connection: &Connection,
    conn: &Rc<Conn>,
    subject: &str,
    id: SubscriptionId,
) -> Result<(), Refusal> {
    if conn.subscription(&id.encode()).is_some() {
        return Ok(());
    }
    let worker = &connection.local.worker;
    let subscribed = worker.subscribe_internal(conn, subject.as_bytes(), None, &id.encode());
    subscribed.map_err(|error| {
        let text = format!("failed to create a subscription for the connection: {error:?}");
        Refusal::new(ReplyCode::RESOURCE_ERROR, text)
    })?;
    Ok(())
}

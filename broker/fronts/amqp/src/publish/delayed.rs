//! Exchanges of type `x-delayed-message`. A message with an `x-delay` header waits in an internal queue, and is routed when it
//! is due.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_exchanges::Held;

use crate::connection::Connection;
use crate::error::Refusal;
use crate::publish::{self, Content};
use crate::session::queue::{self, run_task};

/// Sets the message's [`delay`](Content::delay), unless the cluster's format does not support it, and continues with `then`.
pub(crate) fn prepare(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    held: Held,
    then: impl FnOnce(&Connection, &Rc<Conn>, Content) -> Result<(), Refusal> + 'static,
) -> Result<(), Refusal> {
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    content.delay = store
        .queues
        .find_delay(&queue::account(connection), &content.exchange, &held);
    if content.delay.is_some() {
        return then(connection, conn, content);
    }
    let requester = queue::requester_of(connection, conn)?;
    let work = async move {
        let prepared = store
            .queues
            .prepare_delay(requester.account(), &content.exchange, &held)
            .await;
        content.delay = prepared.map_err(|error| requester.to_operation_error(&error, "amq.delay"))?;
        Ok(content)
    };
    run_task(connection, (number, publish::BASIC_PUBLISH), work, then)
}

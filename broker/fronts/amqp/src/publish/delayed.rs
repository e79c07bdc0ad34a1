//! Exchanges of type `x-delayed-message`. A message with an `x-delay` header waits in an internal queue, and is routed when it
//! is due.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_queues::DELAY;
use wire_amqp::Properties;

use crate::connection::Connection;
use crate::error::Refusal;
use crate::publish::{self, Content};
use crate::session::queue::{self, run_task};

/// The largest delay, as in RabbitMQ. Messages with a value out of range are not delayed.
const MAX_DELAY_MS: i64 = u32::MAX as i64;

/// The delay in the message's `x-delay` header, if it is valid.
pub(crate) fn delay_ms(content: &Content) -> Option<u64> {
    let properties = Properties::parse(&content.properties).ok()?;
    let delay = properties.headers?.get(DELAY)?;
    let delay_ms = match delay.integer() {
        Some(delay_ms) => delay_ms,
        None => delay.text()?.parse().ok()?,
    };
    u64::try_from(delay_ms)
        .ok()
        .filter(|_| (1..=MAX_DELAY_MS).contains(&delay_ms))
}

/// Publishes the message to the internal queue for its delay. It is confirmed once stored there.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
    delay_ms: u64,
) -> Result<(), Refusal> {
    content.delay_ms = Some(delay_ms);
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let account = queue::account(connection);
    if let Some(known) = store.queues.find_delay_queue(&account, delay_ms) {
        return publish::on_routed(connection, conn, number, content, vec![known]);
    }
    let requester = queue::requester_of(connection, conn)?;
    let work = async move {
        let created = store
            .queues
            .get_or_create_delay_queue(requester.account(), delay_ms)
            .await;
        created.map_err(|error| requester.to_operation_error(&error, "amq.delay").into())
    };
    run_task(
        connection,
        (number, publish::BASIC_PUBLISH),
        work,
        move |connection, conn, queue| publish::on_routed(connection, conn, number, content, vec![queue]),
    )
}

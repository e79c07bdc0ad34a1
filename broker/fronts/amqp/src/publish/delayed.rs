//! Exchanges of the type `x-delayed-message`: a message whose header `x-delay` says so waits in a queue of the broker's own, and goes to
//! other queues when it is due.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_queues::DELAY;
use wire_amqp::Properties;

use crate::connection::Connection;
use crate::error::Refusal;
use crate::publish::{self, Content};
use crate::session::queue::{self, task};

/// As with RabbitMQ, whose timers take no more: those that say something else do not wait.
const MAX_MS: i64 = u32::MAX as i64;

/// How long a message is to wait.
pub(crate) fn delay_ms(content: &Content) -> Option<u64> {
    let properties = Properties::parse(&content.properties).ok()?;
    let delay = properties.headers?.get(DELAY)?;
    let delay_ms = match delay.integer() {
        Some(delay_ms) => delay_ms,
        None => delay.text()?.parse().ok()?,
    };
    u64::try_from(delay_ms)
        .ok()
        .filter(|_| (1..=MAX_MS).contains(&delay_ms))
}

/// The message is safe when it waits.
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
    if let Some(known) = store.queues.known_delay(&account, delay_ms) {
        return publish::routed(connection, conn, number, content, vec![known]);
    }
    let asker = queue::requester(connection, conn)?;
    let work = async move {
        let made = store.queues.delay(asker.account(), delay_ms).await;
        made.map_err(|error| asker.refusal(&error, "amq.delay").into())
    };
    task(
        connection,
        (number, publish::METHOD),
        work,
        move |connection, conn, queue| publish::routed(connection, conn, number, content, vec![queue]),
    )
}

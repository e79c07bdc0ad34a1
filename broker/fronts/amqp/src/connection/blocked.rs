//! Blocks publishers while the disk is full: their sockets are not read, and they get `connection.blocked` if they support it.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use front_queues::publish::Content;
use mainstem_core::Conn;
use mainstem_streams::Streams;
use wire_amqp::{ConnectionBlocked, ConnectionUnblocked};

use crate::connection::dispatch::with_streams;
use crate::connection::{Connection, WithClient, send_method};
use crate::error::Refusal;
use crate::publish::{self, route};
use crate::session::queue::run_task;

/// Interval between checks of the disk's state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Publishes a message, first waiting for disk space if necessary.
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    content: Content,
) -> Result<(), Refusal> {
    if !with_streams(connection, Streams::is_disk_full).unwrap_or_default() {
        return route::publish(connection, conn, number, content);
    }
    let supports_blocked = connection.with_client(|client| client.supports_blocked);
    let supports_blocked = supports_blocked.unwrap_or_default();
    if supports_blocked {
        send_method(
            connection,
            conn,
            0,
            ConnectionBlocked {
                reason: "low on disk",
            },
        );
    }
    let store = connection.local.front.store().as_ref().map(Arc::downgrade);
    let work = async move {
        let is_full = || {
            store
                .as_ref()?
                .upgrade()
                .map(|store| store.streams.is_disk_full())
        };
        while is_full().unwrap_or_default() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    run_task(
        connection,
        (number, publish::BASIC_PUBLISH),
        work,
        move |connection, conn, ()| {
            if supports_blocked {
                send_method(connection, conn, 0, ConnectionUnblocked {});
            }
            route::publish(connection, conn, number, content)
        },
    )
}

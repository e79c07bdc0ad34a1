//! Releases a closed connection's consumers and exclusive queues.

use std::rc::Rc;

use mainstem_core::Conn;

use crate::connection::Connection;
use crate::session::client::Client;

/// Requeues the client's unacknowledged messages immediately, and starts deleting its exclusive queues.
pub(crate) fn release_client(connection: &Connection, conn: &Rc<Conn>, client: &mut Client) {
    let Some(store) = connection.local.front.store() else {
        return;
    };
    for reader in client.readers.values_mut() {
        reader.queue_reader.close(&store, conn.pending_bytes() == 0);
        connection
            .local
            .front
            .state
            .recent_requeues
            .record(&store, reader.queue_reader.stream());
    }
    let owner = connection.local.front.owner(conn);
    client
        .exclusive_queues
        .delete_all(&store, &client.principal.account().name, &owner);
}

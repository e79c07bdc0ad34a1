//! UNSUB.

use std::rc::Rc;

use mainstem_core::Conn;
use wire_nats::encode;

use crate::connection::Connection;

/// Ends a subscription now, or after `max` deliveries in total. An unknown ID is ignored.
pub(crate) fn unsubscribe(connection: &Connection, conn: &Rc<Conn>, sid: &[u8], max: Option<i64>) {
    if let Some(subscription) = conn.subscription(sid) {
        match max.and_then(|max| u64::try_from(max).ok()) {
            Some(max) if max > subscription.delivered() => subscription.set_max_deliveries(max),
            _ => connection.local.worker.unsubscribe(&subscription),
        }
    }
    let session = connection.session.borrow();
    if session.options.verbose {
        connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(encode::OK));
    }
}

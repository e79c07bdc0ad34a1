//! Permission errors for PUB and HPUB. The publish path itself is in `session`.

use std::rc::Rc;

use mainstem_core::Conn;
pub(crate) use mainstem_core::subject::{is_between_servers as is_reserved, is_reserved_reply};

use crate::connection::Connection;
use crate::quote::quote;
use crate::session::send_error;

/// Reports a permissions violation for publishing to `subject`.
pub(crate) fn report_forbidden_subject(connection: &Connection, conn: &Rc<Conn>, subject: &[u8]) {
    let quoted = quote(subject);
    send_error(
        connection,
        conn,
        &format!("Permissions Violation for Publish to {quoted}"),
    );
    tracing::error!(
        "{} - Publish Violation - Subject {quoted}",
        connection.label(conn)
    );
}

/// Reports a permissions violation for using this reply subject.
pub(crate) fn report_forbidden_reply(connection: &Connection, conn: &Rc<Conn>, reply: &[u8]) {
    let quoted = quote(reply);
    send_error(
        connection,
        conn,
        &format!("Permissions Violation for Publish with Reply of {quoted}"),
    );
    tracing::error!("{} - Publish Violation - Reply {quoted}", connection.label(conn));
}

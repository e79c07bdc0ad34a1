//! Drives the routing of a message, and pauses the connection for its lookups.

use std::rc::Rc;

use front_queues::amqp::MAX_EXTRA_KEYS_BYTES;
use front_queues::publish::replies::{inbox_of, resolve_subject};
use front_queues::publish::{Content, RouteStatus};
use mainstem_core::Conn;
use wire_amqp::{Properties, Table, Value, encode};

use crate::connection::{Connection, blocked};
use crate::error::Refusal;
use crate::publish::{self, replies, to_refusal};
use crate::session::queue::{requester_of, run_task};

/// Headers with additional routing keys. `BCC` is removed before delivery.
const CC: &str = "CC";
const BCC: &str = "BCC";

/// Finds the queues of a message, and continues with [`publish::on_routed`].
pub(crate) fn publish(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
) -> Result<(), Refusal> {
    replies::set_reply_address(conn, number, &mut content)?;
    resolve_subject(&mut content.route);
    if let Some(inbox) = inbox_of(&content.route) {
        let published = replies::publish_reply(connection, conn, number, &inbox, &mut content);
        content.receive.authorize(published.is_ok());
        return published;
    }
    if content.has_headers {
        extract_extra_keys(&mut content)?;
    }
    let admitted = content.admit(connection, conn);
    if admitted.map_err(|error| to_refusal(connection, conn, error))? {
        advance(connection, conn, number, content)
    } else {
        publish::on_routed(connection, conn, number, content)
    }
}

fn advance(
    connection: &Connection,
    conn: &Rc<Conn>,
    number: u16,
    mut content: Content,
) -> Result<(), Refusal> {
    let status = content.advance(connection);
    if status.map_err(|error| to_refusal(connection, conn, error))? == RouteStatus::Done {
        return blocked::send_when_within_limits(connection, conn, number, content);
    }
    let store = connection.local.front.store().ok_or_else(Refusal::no_queues)?;
    let requester = requester_of(connection, conn)?;
    let work = async move {
        let found = content.look_up(&store, requester.account()).await;
        found.map_err(|error| error.into_operation_error(&requester))?;
        Ok(content)
    };
    let then =
        move |connection: &Connection, conn: &Rc<Conn>, content| advance(connection, conn, number, content);
    run_task(connection, (number, publish::BASIC_PUBLISH), work, then)
}

/// Adds the routing keys in the `CC` and `BCC` headers to the route, and removes `BCC` from the message.
fn extract_extra_keys(content: &mut Content) -> Result<(), Refusal> {
    let properties = Properties::parse(&content.properties).unwrap_or_default();
    let Some(table) = properties.headers else {
        return Ok(());
    };
    let mut bytes = 0;
    for (name, found) in [
        (CC, &mut content.route.cc_keys),
        (BCC, &mut content.route.bcc_keys),
    ] {
        let bad = || Refusal::precondition(format!("header '{name}' is not a list of routing keys"));
        match table.get(name) {
            None => {}
            Some(Value::Array(keys)) => {
                for key in keys.iter() {
                    let Value::Text(key) = key else { return Err(bad()) };
                    bytes += key.len() + 1;
                    if bytes > MAX_EXTRA_KEYS_BYTES {
                        let text = format!("CC and BCC exceed the limit of {MAX_EXTRA_KEYS_BYTES} bytes");
                        return Err(Refusal::precondition(text));
                    }
                    found.push(key.into());
                }
            }
            Some(_) => return Err(bad()),
        }
    }
    if table.get(BCC).is_some() {
        let fields: Vec<_> = table
            .iter()
            .filter(|(name, _)| name.0 != BCC.as_bytes())
            .map(|(name, value)| (String::from_utf8_lossy(name.0), value))
            .collect();
        let mut buffer = Vec::new();
        let mut raw = Vec::new();
        let fields = fields.iter().map(|(name, value)| (&**name, *value));
        let headers = Some(Table::build(&mut buffer, fields));
        encode::properties(
            &mut raw,
            &Properties {
                headers,
                ..properties
            },
        );
        content.properties = raw;
    }
    Ok(())
}

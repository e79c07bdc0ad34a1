//! Storing what clients publish: at its durable destinations, and as a retained message.

use std::rc::Rc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_record::Origin;
use mainstem_routing::{Ack, Authorized, Message, Sender};
use mainstem_streams::FrontId;
use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;
use wire_mqtt::{ReasonCode, Version};

use crate::connection::dispatch::{Step, Then};
use crate::connection::{Connection, WithClient};
use crate::error::{CloseReason, code_of};
use crate::publish;
use crate::publish::outcomes::{Kind, Ticket};
use crate::session::store::{self, RETAINED, Shelf};

/// No answer waits under this number.
const NOBODY: u64 = u64::MAX;
/// An MQTT 3 client resends a refused message as soon as it is disconnected, and the other destinations store it each time.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

/// A message that the client may publish, on its way to the streams.
pub(crate) struct Accepted {
    pub(crate) authorized: Authorized,
    pub(crate) subject: Vec<u8>,
    pub(crate) headers: Vec<u8>,
    pub(crate) payload: Vec<u8>,
    pub(crate) retain: bool,
    /// The number that its answer waits under.
    pub(crate) number: u64,
    /// Known again if it comes a second time; empty: QoS 1.
    pub(crate) msg_id: Vec<u8>,
}

/// Hands a message to the streams that are to have it.
pub(crate) fn store(connection: &Connection, conn: &Rc<Conn>, accepted: &Accepted) {
    let shelf = connection.with_client(|client| client.shelf.clone()).flatten();
    let Some(shelf) = shelf else { return };
    let ticket = ticket(connection, conn, Kind::Inbound, accepted.number);
    let Accepted {
        subject,
        headers,
        payload,
        msg_id,
        ..
    } = accepted;
    if accepted.retain {
        let ticket = Ticket {
            kind: kind_of_retained(payload),
            ..ticket
        };
        if let Err(error) = retain(connection, &shelf, (subject, headers, payload), &ticket.encode()) {
            told(connection, conn, accepted.number, &Err(error));
        }
    }
    let message = Message {
        origin: Origin::MQTT,
        subject,
        headers,
        payload,
        id: msg_id,
        at_least_once: true,
        ..Message::default()
    };
    let ack = Ack {
        front: FrontId::MQTT,
        ticket: &ticket.encode(),
    };
    // The sessions' stream is always a destination, so there is an outcome.
    accepted
        .authorized
        .store(sender(connection, conn, Some(&shelf)), &message, Some(ack));
}

pub(crate) fn sender<'a>(
    connection: &'a Connection,
    conn: &'a Rc<Conn>,
    shelf: Option<&'a Shelf>,
) -> Sender<'a> {
    Sender::new(&connection.local.worker, conn, shelf.map(|shelf| &shelf.routes))
}

fn ticket(connection: &Connection, conn: &Rc<Conn>, kind: Kind, number: u64) -> Ticket {
    Ticket {
        worker: connection.local.worker.index() as u16,
        conn: conn.id(),
        kind,
        number,
    }
}

fn kind_of_retained(payload: &[u8]) -> Kind {
    match payload {
        [] => Kind::Cleared,
        _ => Kind::Inbound,
    }
}

/// Keeps a retained message of QoS 0.
pub(crate) fn keep(connection: &Connection, conn: &Rc<Conn>, subject: &[u8], headers: &[u8], payload: &[u8]) {
    let shelf = connection.with_client(|client| client.shelf.clone()).flatten();
    if let Some(shelf) = shelf {
        let body = (subject, headers, payload);
        let ticket = match kind_of_retained(payload) {
            Kind::Cleared => &ticket(connection, conn, Kind::Cleared, NOBODY).encode()[..],
            // Nobody waits for it.
            _ => b"",
        };
        let _ = retain(connection, &shelf, body, ticket);
    }
}

fn retain(
    connection: &Connection,
    shelf: &Shelf,
    (subject, headers, payload): (&[u8], &[u8], &[u8]),
    ticket: &[u8],
) -> Result<(), Error> {
    let subject = [RETAINED.prefix.as_bytes(), subject].concat();
    let bytes = subject.len() + headers.len() + payload.len();
    let mut batch = connection.local.own.batch.borrow_mut();
    let message = store::message(&subject, headers, payload, Conditions::default());
    batch.to(&shelf.retained, 1, bytes)?.push(&message, ticket);
    Ok(())
}

/// An empty message has taken the place of a retained one, and is not needed any more.
pub(crate) fn cleared(connection: &Connection, conn: &Rc<Conn>, number: u64, result: &Result<u64, Error>) {
    let shelf = connection.with_client(|client| client.shelf.clone()).flatten();
    if let (Ok(seq), Some(shelf), Some(store)) = (result, shelf, connection.local.front.store()) {
        let seq = *seq;
        store
            .runtime
            .clone()
            .spawn(async move { store.remove(&shelf.account.name, &RETAINED, seq).await });
    }
    if number != NOBODY {
        told(connection, conn, number, result);
    }
}

/// A stream has a message that the client published, or not.
pub(crate) fn told(connection: &Connection, conn: &Rc<Conn>, number: u64, result: &Result<u64, Error>) {
    let code = match result {
        Ok(_) => ReasonCode::SUCCESS,
        Err(error) => {
            let code = match code_of(error) {
                ReasonCode::IMPLEMENTATION_SPECIFIC_ERROR => ReasonCode::QUOTA_EXCEEDED,
                code => code,
            };
            let version = connection.with_client(|client| client.version);
            // Nobody knows what became of it, or the client has no word for it: it sends again when it is back.
            let reason = CloseReason::told(code, error.to_string());
            if code == ReasonCode::SERVER_UNAVAILABLE {
                return connection.close(reason);
            }
            if version != Some(Version::V5) {
                // Reading more retained messages would replace this step.
                connection.with_client(|client| client.retained.clear());
                connection.session.borrow_mut().step = Some(Step::new(async move {
                    tokio::time::sleep(REFUSAL_DELAY).await;
                    let then: Then = Box::new(|_, _| Err(reason));
                    then
                }));
                return connection.wake();
            }
            code
        }
    };
    connection.with_client(|client| client.inbound.done(number, code));
    publish::answer(connection, conn);
    connection.wake();
}

//! MQTT 5 enhanced authentication: SCRAM in AUTH packets, for connecting and for re-authentication.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_core::auth::scram::Mechanism;
use mainstem_core::auth::{Principal, ScramLogin};
use wire_mqtt::{Auth, Connect, ReasonCode, encode};

use crate::connection::authentication::{complete, endpoint, refused};
use crate::connection::connect::admit;
use crate::connection::options::Hello;
use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;

/// The SCRAM state of a client that named an authentication method in CONNECT.
pub(crate) struct Scram {
    mechanism: Mechanism,
    stage: Stage,
}

enum Stage {
    /// CONNECT did not include the client-first message.
    Opening(Box<Hello>),
    /// Waiting for the client's proof. The options are absent for re-authentication.
    Proof(Box<ScramLogin>, Option<Box<Hello>>),
    /// The proof is being verified.
    Checking,
    /// Authenticated. Holds the server-final message for CONNACK.
    Proved(String),
    In,
}

/// Handles a CONNECT that names an authentication method.
pub(crate) fn connect(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Connect<'_>,
    hello: Hello,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let maps_certificates = endpoint(&front.config.load(), connection).maps_certificates();
    let mechanism = packet
        .authentication_method
        .and_then(Mechanism::of)
        .filter(|mechanism| front.access.users().has_scram(*mechanism) && !maps_certificates)
        .ok_or_else(|| CloseReason::code(ReasonCode::BAD_AUTHENTICATION_METHOD))?;
    let hello = Box::new(hello);
    match packet.authentication_data {
        Some(message) => open(connection, conn, mechanism, message, Some(hello)),
        None => {
            go_on(connection, conn, mechanism, "", Stage::Opening(hello));
            Ok(())
        }
    }
}

pub(crate) fn auth(connection: &Connection, conn: &Rc<Conn>, packet: &Auth<'_>) -> Result<(), CloseReason> {
    let scram = connection.session.borrow_mut().scram.take();
    let scram = scram.filter(|scram| scram.mechanism.name() == packet.method);
    let Some(scram) = scram else {
        let why = "AUTH method does not match CONNECT";
        return Err(CloseReason::told(ReasonCode::PROTOCOL_ERROR, why));
    };
    let mechanism = scram.mechanism;
    match (packet.code, scram.stage) {
        (ReasonCode::CONTINUE_AUTHENTICATION, Stage::Opening(hello)) => {
            open(connection, conn, mechanism, packet.data, Some(hello))
        }
        (ReasonCode::RE_AUTHENTICATE, Stage::In) => open(connection, conn, mechanism, packet.data, None),
        (ReasonCode::CONTINUE_AUTHENTICATION, Stage::Proof(login, hello)) => {
            prove(connection, conn, mechanism, (*login, packet.data), hello)
        }
        _ => Err(CloseReason::told(
            ReasonCode::PROTOCOL_ERROR,
            "unexpected AUTH packet",
        )),
    }
}

/// Answers the client-first message with the challenge.
fn open(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    message: &[u8],
    hello: Option<Box<Hello>>,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let connection_type = endpoint(&front.config.load(), connection).connection_type;
    match front
        .access
        .begin_scram(&connection.label(conn), mechanism, message, connection_type)
    {
        Ok((login, challenge)) => {
            let stage = Stage::Proof(Box::new(login), hello);
            go_on(connection, conn, mechanism, &challenge, stage);
            Ok(())
        }
        Err(error) => Err(refused(connection, error)),
    }
}

fn go_on(connection: &Connection, conn: &Rc<Conn>, mechanism: Mechanism, message: &str, stage: Stage) {
    enter(connection, mechanism, stage);
    let code = ReasonCode::CONTINUE_AUTHENTICATION;
    connection.local.worker.enqueue(conn, |out| {
        encode::auth(out, code, mechanism.name(), message.as_bytes());
    });
}

fn enter(connection: &Connection, mechanism: Mechanism, stage: Stage) {
    connection.session.borrow_mut().scram = Some(Box::new(Scram { mechanism, stage }));
}

fn prove(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    (login, message): (ScramLogin, &[u8]),
    hello: Option<Box<Hello>>,
) -> Result<(), CloseReason> {
    enter(connection, mechanism, Stage::Checking);
    let access = &connection.local.front.access;
    let login = access.finish_scram(&connection.label(conn), login, message);
    complete(connection, conn, login, move |connection, conn, accepted| {
        proved(connection, conn, mechanism, accepted, hello)
    })
}

fn proved(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    (principal, answer): (Principal, String),
    hello: Option<Box<Hello>>,
) -> Result<(), CloseReason> {
    if let Some(hello) = hello {
        enter(connection, mechanism, Stage::Proved(answer));
        return admit(connection, conn, *hello, principal);
    }
    if connection.with_client(|client| client.principal.user() == principal.user()) != Some(true) {
        let why = "re-authentication cannot change the user";
        return Err(CloseReason::told(ReasonCode::NOT_AUTHORIZED, why));
    }
    enter(connection, mechanism, Stage::In);
    connection.local.worker.enqueue(conn, |out| {
        encode::auth(out, ReasonCode::SUCCESS, mechanism.name(), answer.as_bytes());
    });
    Ok(())
}

/// Takes the method name and the server's proof, for CONNACK.
pub(crate) fn welcome(connection: &Connection) -> Option<(&'static str, String)> {
    let mut session = connection.session.borrow_mut();
    let scram = session.scram.as_deref_mut()?;
    match std::mem::replace(&mut scram.stage, Stage::In) {
        Stage::Proved(answer) => Some((scram.mechanism.name(), answer)),
        _ => None,
    }
}

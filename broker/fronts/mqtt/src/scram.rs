//! Enhanced authentication of MQTT 5: SCRAM in AUTH packets, for a client that connects and for one that proves itself again.

use std::rc::Rc;
use std::sync::Arc;

use mainstem_core::Conn;
use mainstem_core::auth::scram::{Mechanism, ScramError};
use mainstem_core::auth::{Identity, ScramLogin};
use wire_mqtt::{Auth, Connect, ReasonCode, encode};

use crate::connect::{admit, refused};
use crate::connection::{Connection, WithClient};
use crate::error::CloseReason;
use crate::hello::{Hello, connection_type, is_named_by_certificate};
use crate::session::{Step, Then};

/// Where a client is that named a method in CONNECT.
pub(crate) struct Scram {
    mechanism: Mechanism,
    stage: Stage,
}

enum Stage {
    /// CONNECT came without the client's first message.
    Opening(Box<Hello>),
    /// The proof is due: of one that wants in, or of one that is in.
    Proof(Box<ScramLogin>, Option<Box<Hello>>),
    /// The proof is being checked.
    Checking,
    /// It is in, once CONNACK has gone out with this.
    Proved(String),
    In,
}

type Outcome = Result<(Identity, String), ScramError>;

/// CONNECT with a method.
pub(crate) fn connect(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Connect<'_>,
    hello: Hello,
) -> Result<(), CloseReason> {
    let auth = connection.local.front.auth.load();
    let mechanism = packet
        .authentication_method
        .and_then(Mechanism::of)
        .filter(|mechanism| auth.has_scram(*mechanism) && !is_named_by_certificate(connection))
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

/// AUTH.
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

/// The client's first message: it is answered with what the proof needs.
fn open(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    message: &[u8],
    hello: Option<Box<Hello>>,
) -> Result<(), CloseReason> {
    let auth = match &hello {
        Some(hello) => Arc::clone(&hello.auth),
        None => connection.local.front.auth.load_full(),
    };
    match auth.begin_scram(mechanism, message, connection_type(connection)) {
        Ok((login, challenge)) => {
            let stage = Stage::Proof(Box::new(login), hello);
            go_on(connection, conn, mechanism, &challenge, stage);
            Ok(())
        }
        Err(error) => Err(failed(connection, conn, error)),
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
    if !login.is_slow() {
        return proved(connection, conn, mechanism, login.finish(message), hello);
    }
    let message = message.to_vec();
    let pool = &connection.local.front.hash_pool;
    let checked = pool.run(move || login.finish(&message));
    connection.session.borrow_mut().step = Some(Step::new(async move {
        let checked = checked.await;
        let then: Then = Box::new(move |connection, conn| match checked {
            Ok(outcome) => proved(connection, conn, mechanism, outcome, hello),
            Err(_) => Err(CloseReason::code(ReasonCode::SERVER_BUSY)),
        });
        then
    }));
    Ok(())
}

fn proved(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    outcome: Outcome,
    hello: Option<Box<Hello>>,
) -> Result<(), CloseReason> {
    let (identity, answer) = outcome.map_err(|error| failed(connection, conn, error))?;
    if let Some(hello) = hello {
        enter(connection, mechanism, Stage::Proved(answer));
        return admit(connection, conn, *hello, identity);
    }
    if connection.with_client(|client| client.identity.user == identity.user) != Some(true) {
        let why = "re-authentication cannot change the user";
        return Err(CloseReason::told(ReasonCode::NOT_AUTHORIZED, why));
    }
    enter(connection, mechanism, Stage::In);
    connection.local.worker.enqueue(conn, |out| {
        encode::auth(out, ReasonCode::SUCCESS, mechanism.name(), answer.as_bytes());
    });
    Ok(())
}

/// A wrong proof ends a login as a wrong password does. DISCONNECT has no word for that.
fn failed(connection: &Connection, conn: &Rc<Conn>, error: ScramError) -> CloseReason {
    let reason = refused(connection, conn);
    match error {
        ScramError::WrongProof if !connection.session.borrow().is_welcome => reason,
        error => CloseReason::told(ReasonCode::NOT_AUTHORIZED, error.to_string()),
    }
}

/// The method and the server's proof, for CONNACK.
pub(crate) fn welcome(connection: &Connection) -> Option<(&'static str, String)> {
    let mut session = connection.session.borrow_mut();
    let scram = session.scram.as_deref_mut()?;
    match std::mem::replace(&mut scram.stage, Stage::In) {
        Stage::Proved(answer) => Some((scram.mechanism.name(), answer)),
        _ => None,
    }
}

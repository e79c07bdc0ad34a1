//! MQTT 5 enhanced authentication: SCRAM in AUTH packets, for connecting and for re-authentication.

use std::rc::Rc;

use mainstem_auth::ScramLogin;
use mainstem_auth::scram::Mechanism;
use mainstem_core::Conn;
use mainstem_core::auth::Principal;
use wire_mqtt::{Auth, Connect, ReasonCode, encode};

use crate::connection::authentication::{complete, count_refusal, endpoint};
use crate::connection::connect::admit;
use crate::connection::options::ConnectOptions;
use crate::connection::{Connection, WithClient, bearer};
use crate::error::CloseReason;

/// The SCRAM state of a client that named an authentication method in CONNECT.
pub(crate) struct Scram {
    mechanism: Mechanism,
    stage: Stage,
}

enum Stage {
    /// CONNECT did not include the client-first message.
    AwaitingFirstMessage(Box<ConnectOptions>),
    /// Waiting for the client's proof. The options are absent for re-authentication.
    AwaitingProof(Box<ScramLogin>, Option<Box<ConnectOptions>>),
    /// The proof is being verified.
    Verifying,
    /// Authenticated. Holds the server-final message for CONNACK.
    Verified(String),
    Authenticated,
}

/// Handles a CONNECT that names an authentication method.
pub(crate) fn connect(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Connect<'_>,
    connect_options: ConnectOptions,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let maps_certificates = endpoint(&front.config.load(), connection).maps_certificates();
    let mechanism = packet
        .authentication_method
        .and_then(Mechanism::from_name)
        .filter(|mechanism| front.access.users().has_scram(*mechanism) && !maps_certificates)
        .ok_or_else(|| CloseReason::code(ReasonCode::BAD_AUTHENTICATION_METHOD))?;
    let connect_options = Box::new(connect_options);
    match packet.authentication_data {
        Some(message) => on_first_message(connection, conn, mechanism, message, Some(connect_options)),
        None => {
            send_continue(
                connection,
                conn,
                mechanism,
                "",
                Stage::AwaitingFirstMessage(connect_options),
            );
            Ok(())
        }
    }
}

pub(crate) fn auth(connection: &Connection, conn: &Rc<Conn>, packet: &Auth<'_>) -> Result<(), CloseReason> {
    if connection.session.borrow().uses_bearer {
        return bearer::auth(connection, conn, packet);
    }
    let scram = connection.session.borrow_mut().scram.take();
    let scram = scram.filter(|scram| scram.mechanism.name() == packet.method);
    let Some(scram) = scram else {
        let text = "AUTH method does not match CONNECT";
        return Err(CloseReason::with_text(ReasonCode::PROTOCOL_ERROR, text));
    };
    let mechanism = scram.mechanism;
    match (packet.code, scram.stage) {
        (ReasonCode::CONTINUE_AUTHENTICATION, Stage::AwaitingFirstMessage(connect_options)) => {
            on_first_message(connection, conn, mechanism, packet.data, Some(connect_options))
        }
        (ReasonCode::RE_AUTHENTICATE, Stage::Authenticated) => {
            on_first_message(connection, conn, mechanism, packet.data, None)
        }
        (ReasonCode::CONTINUE_AUTHENTICATION, Stage::AwaitingProof(login, connect_options)) => verify_proof(
            connection,
            conn,
            mechanism,
            (*login, packet.data),
            connect_options,
        ),
        _ => Err(CloseReason::with_text(
            ReasonCode::PROTOCOL_ERROR,
            "unexpected AUTH packet",
        )),
    }
}

/// Answers the client-first message with the challenge.
fn on_first_message(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    message: &[u8],
    connect_options: Option<Box<ConnectOptions>>,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let connection_type = endpoint(&front.config.load(), connection).connection_type;
    match front
        .access
        .begin_scram(&connection.label(conn), mechanism, message, connection_type)
    {
        Ok((login, challenge)) => {
            let stage = Stage::AwaitingProof(Box::new(login), connect_options);
            send_continue(connection, conn, mechanism, &challenge, stage);
            Ok(())
        }
        Err(error) => {
            connection.report_malformed_login(conn);
            Err(count_refusal(connection, error))
        }
    }
}

fn send_continue(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    message: &str,
    stage: Stage,
) {
    set_stage(connection, mechanism, stage);
    let code = ReasonCode::CONTINUE_AUTHENTICATION;
    connection.local.worker.enqueue(conn, |out| {
        encode::auth(out, code, mechanism.name(), message.as_bytes());
    });
}

fn set_stage(connection: &Connection, mechanism: Mechanism, stage: Stage) {
    connection.session.borrow_mut().scram = Some(Box::new(Scram { mechanism, stage }));
}

fn verify_proof(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    (login, message): (ScramLogin, &[u8]),
    connect_options: Option<Box<ConnectOptions>>,
) -> Result<(), CloseReason> {
    set_stage(connection, mechanism, Stage::Verifying);
    let access = &connection.local.front.access;
    let user = login.name.clone();
    let login = access.finish_scram(&connection.label(conn), login, message);
    let client_id = connect_options.as_ref().map(|options| &*options.id);
    let login = connection.watch_login(conn, (&user, client_id), login);
    complete(connection, conn, login, move |connection, conn, accepted| {
        on_verified(connection, conn, mechanism, accepted, connect_options)
    })
}

fn on_verified(
    connection: &Connection,
    conn: &Rc<Conn>,
    mechanism: Mechanism,
    (principal, server_final): (Principal, String),
    connect_options: Option<Box<ConnectOptions>>,
) -> Result<(), CloseReason> {
    if let Some(connect_options) = connect_options {
        set_stage(connection, mechanism, Stage::Verified(server_final));
        return admit(connection, conn, *connect_options, principal);
    }
    if connection.with_client(|client| client.principal.user() == principal.user()) != Some(true) {
        let text = "re-authentication cannot change the user";
        return Err(CloseReason::with_text(ReasonCode::NOT_AUTHORIZED, text));
    }
    set_stage(connection, mechanism, Stage::Authenticated);
    connection.local.worker.enqueue(conn, |out| {
        encode::auth(
            out,
            ReasonCode::SUCCESS,
            mechanism.name(),
            server_final.as_bytes(),
        );
    });
    Ok(())
}

/// Takes the method name and the server's proof, for CONNACK.
pub(crate) fn take_connack_data(connection: &Connection) -> Option<(&'static str, String)> {
    let mut session = connection.session.borrow_mut();
    if session.uses_bearer {
        return Some((bearer::METHOD, String::new()));
    }
    let scram = session.scram.as_deref_mut()?;
    match std::mem::replace(&mut scram.stage, Stage::Authenticated) {
        Stage::Verified(server_final) => Some((scram.mechanism.name(), server_final)),
        _ => None,
    }
}

//! MQTT 5 enhanced authentication with an OIDC token as the authentication data, which a client can renew with AUTH.

use std::rc::Rc;

use mainstem_auth::{Credentials, Login, is_jwt};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Principal};
use wire_mqtt::{Auth, Connect, ReasonCode, encode};

use crate::connection::Connection;
use crate::connection::authentication::{complete, count_refusal, endpoint, recheck};
use crate::connection::connect::admit;
use crate::connection::options::ConnectOptions;
use crate::error::CloseReason;

pub(crate) const METHOD: &str = "OAUTHBEARER";

/// Whether CONNECT asks for token authentication, and the listener accepts that method.
pub(crate) fn is_selected(connection: &Connection, packet: &Connect<'_>) -> bool {
    let front = &connection.local.front;
    packet.authentication_method == Some(METHOD)
        && front.access.users().accepts_tokens()
        && !endpoint(&front.config.load(), connection).maps_certificates()
}

pub(crate) fn connect(
    connection: &Connection,
    conn: &Rc<Conn>,
    packet: &Connect<'_>,
    connect_options: ConnectOptions,
) -> Result<(), CloseReason> {
    connection.session.borrow_mut().uses_bearer = true;
    let login = authenticate(connection, conn, packet.authentication_data.unwrap_or_default());
    complete(connection, conn, login, |connection, conn, principal| {
        admit(connection, conn, connect_options, principal)
    })
}

pub(crate) fn auth(connection: &Connection, conn: &Rc<Conn>, packet: &Auth<'_>) -> Result<(), CloseReason> {
    if packet.method != METHOD || packet.code != ReasonCode::RE_AUTHENTICATE {
        return Err(CloseReason::with_text(
            ReasonCode::PROTOCOL_ERROR,
            "unexpected AUTH packet",
        ));
    }
    complete(
        connection,
        conn,
        authenticate(connection, conn, packet.data),
        renew,
    )
}

fn authenticate(connection: &Connection, conn: &Conn, data: &[u8]) -> Login {
    let front = &connection.local.front;
    let label = connection.label(conn);
    let login = match str::from_utf8(data).ok().filter(|token| is_jwt(token)) {
        Some(token) => endpoint(&front.config.load(), connection).authenticate(
            &front.access,
            &label,
            Credentials::password("", token),
        ),
        None => {
            tracing::error!("{label} - authentication error - the authentication data is not a JWT");
            Login::Done(Err(AuthError::Credentials))
        }
    };
    connection.watch_login(conn, ("", None), login)
}

fn renew(connection: &Connection, conn: &Rc<Conn>, principal: Principal) -> Result<(), CloseReason> {
    let renewed = match &mut connection.session.borrow_mut().connected {
        Some(connected) => connection.local.front.access.reauthenticate(connected, principal),
        None => Err(AuthError::Credentials),
    };
    renewed.map_err(|error| count_refusal(connection, error))?;
    recheck(connection, conn)?;
    connection.local.worker.invalidate_routes();
    connection
        .local
        .worker
        .enqueue(conn, |out| encode::auth(out, ReasonCode::SUCCESS, METHOD, b""));
    Ok(())
}

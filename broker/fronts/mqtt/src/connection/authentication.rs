//! Authentication through [`Access`](mainstem_auth::Access), and the re-check after a reload.

use std::rc::Rc;

use front_common::login::Endpoint;
use mainstem_auth::{Credentials, Login};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Principal};
use wire_mqtt::{Connect, ReasonCode};

use crate::config::MqttConfig;
use crate::connection::dispatch::{Continuation, Step};
use crate::connection::in_process;
use crate::connection::{Connection, WithClient};
use crate::consume::subscribe;
use crate::error::CloseReason;
use crate::front::count;
use crate::serve;

pub(crate) fn endpoint<'a>(config: &'a MqttConfig, connection: &'a Connection) -> Endpoint<'a> {
    serve::ports(config).endpoint(["MQTT", "MQTT_WS"], &connection.info)
}

/// The name under which a principal owns sessions, or `None` if it is anonymous.
pub(crate) fn owner_name(principal: &Principal) -> Option<&str> {
    principal.user().or(principal.service_name())
}

pub(crate) fn authenticate(connection: &Connection, conn: &Conn, packet: &Connect<'_>) -> Login {
    let front = &connection.local.front;
    let user = packet.username.unwrap_or_default();
    if in_process::is_in_process(connection) {
        return Login::Done(Ok(in_process::principal(front.node.accounts.get_or_create(user))));
    }
    let password = String::from_utf8_lossy(packet.password.unwrap_or_default());
    let mut credentials = Credentials::password(user, &password);
    credentials.client.id = conn.id();
    credentials.client.mqtt_id = packet.client_id;
    endpoint(&front.config.load(), connection).authenticate(
        &front.access,
        &connection.label(conn),
        credentials,
    )
}

/// Calls `accepted` once the login succeeds. Further packets are paused until then.
pub(crate) fn complete<T: 'static>(
    connection: &Connection,
    conn: &Rc<Conn>,
    login: Login<T>,
    accepted: impl FnOnce(&Connection, &Rc<Conn>, T) -> Result<(), CloseReason> + 'static,
) -> Result<(), CloseReason> {
    let conclude = move |connection: &Connection, conn: &Rc<Conn>, outcome: Result<T, AuthError>| {
        accepted(
            connection,
            conn,
            outcome.map_err(|error| count_refusal(connection, error))?,
        )
    };
    match login {
        Login::Done(outcome) => conclude(connection, conn, outcome),
        Login::PendingLogin(pending) => {
            connection.session.borrow_mut().step = Some(Step::new(async move {
                let outcome = pending.await;
                let then: Continuation =
                    Box::new(move |connection, conn| conclude(connection, conn, outcome));
                then
            }));
            Ok(())
        }
    }
}

/// Counts a failed login, and returns the close reason for the client.
pub(crate) fn count_refusal(connection: &Connection, error: AuthError) -> CloseReason {
    if !matches!(error, AuthError::Busy | AuthError::ConnectionLimit) {
        count(&connection.local.front.counts.refused);
    }
    close_reason(connection, error)
}

pub(crate) fn expired_reason(error: AuthError) -> CloseReason {
    CloseReason::with_text(ReasonCode::MAXIMUM_CONNECT_TIME, error.to_string())
}

fn close_reason(connection: &Connection, error: AuthError) -> CloseReason {
    match error {
        AuthError::Busy => CloseReason::code(ReasonCode::SERVER_BUSY),
        AuthError::ConnectionLimit => CloseReason::with_text(ReasonCode::QUOTA_EXCEEDED, error.to_string()),
        // Only CONNACK has this code.
        AuthError::Credentials if !connection.session.borrow().is_connack_sent => {
            CloseReason::code(ReasonCode::BAD_USER_NAME_OR_PASSWORD)
        }
        _ if error.is_expiry() && connection.session.borrow().is_connack_sent => expired_reason(error),
        _ => CloseReason::with_text(ReasonCode::NOT_AUTHORIZED, error.to_string()),
    }
}

/// Rechecks a connection's user after a configuration reload. A connection that does not count towards its account's limit yet
/// is skipped, and rechecked when it is admitted.
///
/// # Errors
///
/// The connection must be closed.
pub(crate) fn recheck(connection: &Connection, conn: &Rc<Conn>) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let outcome = {
        let mut session = connection.session.borrow_mut();
        let Some(connected) = &mut session.connected else {
            return Ok(());
        };
        let checked = endpoint(&front.config.load(), connection).recheck(&front.access, connected);
        checked.map(|()| Principal::clone(connected))
    };
    let principal = outcome.map_err(|error| close_reason(connection, error))?;
    connection.local.worker.set_principal(conn, &principal);
    connection.schedule_expiry(conn);
    let has_streams = front.store_for(&principal.account().name).is_some();
    let had_streams = connection.with_client(|client| {
        client.max_payload = principal.max_payload();
        client.principal = principal;
        client.account_streams.is_some()
    });
    // CONNACK has fixed the maximum QoS and whether the session is stored, so the client must connect again.
    if had_streams == Some(!has_streams) {
        let text = if has_streams {
            "streams are enabled for the account"
        } else {
            "streams are disabled for the account"
        };
        return Err(CloseReason::with_text(ReasonCode::ADMINISTRATIVE_ACTION, text));
    }
    subscribe::recheck(connection, conn);
    Ok(())
}

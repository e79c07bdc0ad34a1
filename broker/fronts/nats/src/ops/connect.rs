//! CONNECT: client options, authentication and account selection.

use std::rc::Rc;

use mainstem_auth::{Credentials, Login, is_jwt};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Principal, UserSource};
use wire_nats::encode;

use crate::connect::ConnectOptions;
use crate::connection::Connection;
use crate::encoder;
use crate::error::CloseReason;
use crate::handshake;
use crate::ops;
use crate::quote::quote;

/// Highest supported `protocol` in CONNECT. 1 means that the client accepts asynchronous INFO.
const MAX_PROTOCOL: i64 = 1;

pub(crate) fn connect(connection: &Connection, conn: &Rc<Conn>, json: &[u8]) -> Result<(), CloseReason> {
    // A second CONNECT ends the first login.
    connection.report_disconnect(conn, &CloseReason::ClientClosed);
    let was_connected = {
        let mut session = connection.session.borrow_mut();
        let session = &mut *session;
        session
            .options
            .update(json)
            .map_err(|error| CloseReason::BadJson(error.0))?;
        if let Some(ws) = &connection.info.ws {
            fill_from_cookies(session, ws, connection);
        }
        session.rtt.get_or_insert(connection.info.start.elapsed());
        std::mem::replace(&mut session.connected, true)
    };
    let (headers, echo) = {
        let mut session = connection.session.borrow_mut();
        let supported = !connection.local.front.config.load().no_header_support;
        session.limits.headers = supported && session.options.headers;
        (session.limits.headers, session.options.echo)
    };
    conn.set_echo(echo);
    conn.set_encoder(if headers {
        &encoder::WITH_HEADERS
    } else {
        &encoder::WITHOUT_HEADERS
    });
    if was_connected {
        connection.local.worker.unsubscribe_all(conn);
    }
    ops::ping::schedule_first(connection, conn);
    authenticate(connection, conn)
}

/// Fills in credentials that CONNECT omitted from the WebSocket cookies that the listener is configured to read.
fn fill_from_cookies(
    session: &mut crate::session::Session,
    ws: &mainstem_net::upgrade::WsInfo,
    connection: &Connection,
) {
    let config = connection.local.front.config.load();
    let Some(websocket) = &config.websocket else {
        return;
    };
    let cookie = |name: &Option<String>| {
        let name = name.as_deref()?;
        ws.cookies
            .iter()
            .find(|(cookie_name, _)| cookie_name == name)
            .map(|(_, value)| value.clone())
    };
    let options = &mut session.options;
    for (field, name) in [
        (&mut options.user, &websocket.username_cookie),
        (&mut options.pass, &websocket.password_cookie),
        (&mut options.auth_token, &websocket.token_cookie),
        (&mut options.jwt, &websocket.jwt_cookie),
    ] {
        if field.is_empty()
            && let Some(value) = cookie(name)
        {
            *field = value;
        }
    }
}

fn login(connection: &Connection, conn: &Conn) -> Login {
    let label = connection.label(conn);
    let login = handshake::authenticate(
        &connection.local.front,
        conn.id(),
        &label,
        &connection.info,
        &connection.session.borrow(),
    );
    let user = connection.session.borrow().display_user();
    connection.watch_login(conn, (&user.unwrap_or_default(), None), login)
}

fn authenticate(connection: &Connection, conn: &Rc<Conn>) -> Result<(), CloseReason> {
    match login(connection, conn) {
        Login::Done(outcome) => on_authenticated(connection, conn, outcome?),
        Login::PendingLogin(pending) => {
            connection.session.borrow_mut().pending_verification = Some(pending);
            Ok(())
        }
    }
}

impl From<AuthError> for CloseReason {
    fn from(error: AuthError) -> Self {
        match error {
            AuthError::Busy => Self::AuthenticationTimeout,
            AuthError::ConnectionLimit => Self::MaxAccountConnections,
            _ => Self::AuthenticationViolation,
        }
    }
}

/// Handles a first command other than CONNECT when authentication is required. The client may still qualify as the
/// `no_auth_user`.
pub(crate) fn authenticate_without_connect(
    connection: &Connection,
    conn: &Rc<Conn>,
) -> Result<(), CloseReason> {
    // A command that was pipelined behind a refused CONNECT is not a second login.
    if connection.is_closing() {
        return Err(CloseReason::AuthenticationViolation);
    }
    let Login::Done(Ok(principal)) = login(connection, conn) else {
        return Err(CloseReason::AuthenticationViolation);
    };
    connection.session.borrow_mut().connected = true;
    join_account(connection, conn, principal)?;
    connection.report_connect(conn);
    Ok(())
}

/// Completes CONNECT after successful authentication, validating the remaining options.
pub(crate) fn on_authenticated(
    connection: &Connection,
    conn: &Rc<Conn>,
    identity: Principal,
) -> Result<(), CloseReason> {
    join_account(connection, conn, identity)?;
    let session = connection.session.borrow();
    let options = &session.options;
    if options.new_account || !options.account.is_empty() {
        drop(session);
        return Err(authentication_violation(connection, conn));
    }
    if !(0..=MAX_PROTOCOL).contains(&options.protocol) {
        return Err(CloseReason::BadProtocolVersion);
    }
    if options.no_responders && !session.limits.headers {
        return Err(CloseReason::NoRespondersWithoutHeaders);
    }
    connection.report_connect(conn);
    if options.verbose {
        connection
            .local
            .worker
            .enqueue(conn, |out| out.extend_from_slice(encode::OK));
    }
    Ok(())
}

/// Puts a connection into the global account when no authentication is required.
pub(crate) fn join_global_account(connection: &Connection, conn: &Rc<Conn>) -> Result<(), CloseReason> {
    let principal = connection
        .local
        .front
        .access
        .implicit_principal(&Credentials::default());
    join_account(
        connection,
        conn,
        principal.ok_or(CloseReason::AuthenticationViolation)?,
    )
}

fn join_account(connection: &Connection, conn: &Rc<Conn>, identity: Principal) -> Result<(), CloseReason> {
    connection.session.borrow_mut().identity = None;
    if !connection.local.front.serves(&identity.account().name) {
        return Err(CloseReason::OutOfService);
    }
    let identity = identity.connect()?;
    connection.local.worker.set_principal(conn, &identity);
    let mut session = connection.session.borrow_mut();
    session.awaits_auth = false;
    session.identity = Some(identity);
    session.apply_limits(&connection.local.front.config.load());
    // As in nats-server, a JWT that allows no subscription allows no connection.
    if !conn.allows_subscription(0) {
        return Err(CloseReason::MaxSubscriptions);
    }
    Ok(())
}

/// Logs an authentication failure and returns its close reason.
pub(crate) fn authentication_violation(connection: &Connection, conn: &Conn) -> CloseReason {
    let label = connection.label(conn);
    let user = connection.session.borrow().display_user();
    match user {
        Some(user) => tracing::error!("{label} - authentication error - {user}"),
        None => tracing::error!("{label} - authentication error"),
    }
    CloseReason::AuthenticationViolation
}

impl crate::session::Session {
    /// The suffix that identifies an authenticated client in log lines, as in nats-server: its library and name, and its account
    /// and user.
    pub fn label(&self) -> String {
        let identity = self
            .identity
            .as_ref()
            .filter(|_| self.connected && !self.awaits_auth);
        let Some(identity) = identity else {
            return String::new();
        };
        let ConnectOptions {
            version, lang, name, ..
        } = &*self.options;
        let version = (!version.is_empty()).then(|| format!("v{version}"));
        let parts = [
            version.as_deref().unwrap_or_default(),
            lang.as_str(),
            name.as_str(),
        ];
        let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        let library = parts.join(":");
        let options = &self.options;
        let user = match (options.nkey.as_str(), self.token_user().unwrap_or(&options.user)) {
            ("", "") if options.auth_token.is_empty() => None,
            ("", "") => Some("token".to_owned()),
            ("", user) => Some(format!("user:{user}")),
            (nkey, _) => Some(format!("nkey:{nkey}")),
        };
        let user = user.map(|user| format!("{}/{user}", identity.account().name));
        let fields = [library, user.unwrap_or_default()];
        let fields = fields.iter().filter(|text| !text.is_empty());
        fields
            .map(|text| format!(" - {}", quote(text.as_bytes())))
            .collect()
    }

    /// The user of an OIDC token, a JWT or a callout, which replaces any name that the client sent.
    fn token_user(&self) -> Option<&str> {
        let identity = self.identity.as_ref()?;
        match identity.jwt_user() {
            Some(user) => Some(user.nats_name()),
            None => identity
                .user()
                .filter(|_| identity.source() == Some(UserSource::Oidc)),
        }
    }

    /// The user name for logs and monitoring. Never contains a secret.
    pub fn display_user(&self) -> Option<String> {
        let options = &self.options;
        let identity = self.identity.as_ref().and_then(|identity| identity.user());
        if let Some(user) = self.token_user() {
            Some(user.to_owned())
        } else if !options.nkey.is_empty() {
            Some(options.nkey.clone())
        } else if is_jwt(&options.user) {
            Some("[REDACTED]".to_owned())
        } else if !options.user.is_empty() {
            Some(options.user.clone())
        } else if !options.auth_token.is_empty() {
            Some("[REDACTED]".to_owned())
        } else {
            identity.map(str::to_owned)
        }
    }
}

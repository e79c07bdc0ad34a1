//! Reports the connects, disconnects and failed logins of all protocols to the node's
//! [`ClientEvents`](mainstem_core::client_events::ClientEvents). In-process clients are left out.

use std::sync::Arc;

use mainstem_auth::{Login, is_jwt};
use mainstem_core::Conn;
use mainstem_core::auth::AuthError;
use mainstem_core::client_events::{ClientDetails, ClientEvent, ClientEvents};

use crate::connection_registry::{InspectSession, truncate_name};
use crate::{CommonClose, Connection, Front as _, Session};

/// nats-server's names for the disconnect reasons that all protocols share.
pub mod reason {
    pub const CLIENT_CLOSED: &str = "Client Closed";
    pub const READ_ERROR: &str = "Read Error";
    pub const WRITE_ERROR: &str = "Write Error";
    pub const PENDING_BYTES: &str = "Slow Consumer (Pending Bytes)";
    pub const WRITE_DEADLINE: &str = "Slow Consumer (Write Deadline)";
    pub const KICKED: &str = "Kicked";
    pub const SHUTDOWN: &str = "Server Shutdown";
    pub const AUTHENTICATION_EXPIRED: &str = "Authentication Expired";
    pub const AUTHENTICATION_FAILURE: &str = "Authentication Failure";
}

impl CommonClose {
    pub fn event_reason(&self) -> &'static str {
        match self {
            Self::Closed => reason::CLIENT_CLOSED,
            Self::Read(_) => reason::READ_ERROR,
            Self::Write(_) => reason::WRITE_ERROR,
            Self::SlowConsumer { .. } => reason::PENDING_BYTES,
        }
    }
}

/// Emits the disconnect event of a connection whose connect event was emitted.
pub(crate) type DisconnectReporter<S> = fn(&Connection<S>, &Conn, &<S as Session>::Close);

/// A login that failed before any credentials were checked.
pub const REFUSED: Login<()> = Login::Done(Err(AuthError::Credentials));

/// Counts and reports `login` if it fails. `user` is the name that the client presented.
pub fn watch_login<T: 'static>(
    events: &Arc<ClientEvents>,
    protocol: &'static str,
    user: &str,
    login: Login<T>,
    describe: impl Fn() -> ClientDetails,
) -> Login<T> {
    let describe = || ClientDetails {
        principal: None,
        user: truncate_name(if is_jwt(user) { "[REDACTED]" } else { user }).to_owned(),
        reason: reason::AUTHENTICATION_FAILURE.to_owned(),
        ..describe()
    };
    match login {
        Login::Done(outcome) => {
            if is_refusal(&outcome) {
                events.report_refused_login(protocol, describe);
            }
            Login::Done(outcome)
        }
        Login::PendingLogin(pending) => {
            let events = Arc::clone(events);
            let client = describe();
            Login::PendingLogin(Box::pin(async move {
                let outcome = pending.await;
                if is_refusal(&outcome) {
                    events.report_refused_login(protocol, || client.clone());
                }
                outcome
            }))
        }
    }
}

/// Whether a login was rejected. `Busy` does not count, because an overloaded broker has not checked the credentials.
fn is_refusal<T>(outcome: &Result<T, AuthError>) -> bool {
    outcome.as_ref().is_err_and(|error| *error != AuthError::Busy)
}

impl<S: InspectSession<Close: PartialEq>> Connection<S> {
    /// Calls [`watch_login`] for this connection. `name` is the client ID, if the session does not have it yet.
    pub fn watch_login<T: 'static>(
        &self,
        conn: &Conn,
        (user, name): (&str, Option<&str>),
        login: Login<T>,
    ) -> Login<T> {
        if self.info.is_in_process() {
            return login;
        }
        watch_login(
            &self.local.front.node().client_events,
            S::PROTOCOL,
            user,
            login,
            || {
                let mut client = self.describe(conn);
                if let Some(name) = name {
                    client.name = truncate_name(name).to_owned();
                }
                client
            },
        )
    }

    /// Reports a login whose credentials cannot be read.
    pub fn report_malformed_login(&self, conn: &Conn) {
        self.watch_login(conn, ("", None), REFUSED);
    }

    /// Reports that the client has logged in. Its disconnect is then reported too.
    pub fn report_connect(&self, conn: &Conn) {
        let node = self.local.front.node();
        if let Some(account) = node.accounts.get(conn.account())
            && !self.info.is_in_process()
        {
            self.disconnect_reporter.set(Some(Self::send_disconnect));
            node.client_events
                .report(ClientEvent::Connect(&account), || self.describe(conn));
        }
    }

    fn send_disconnect(&self, conn: &Conn, close: &S::Close) {
        let node = self.local.front.node();
        let Some(account) = node.accounts.get(conn.account()) else {
            return;
        };
        node.client_events.report(ClientEvent::Disconnect(&account), || {
            let reason = if *close == S::kick_reason() {
                reason::KICKED.into()
            } else if *close == S::expired_reason(conn.expiry_error()) {
                reason::AUTHENTICATION_EXPIRED.into()
            } else {
                S::event_reason(close)
            };
            ClientDetails {
                traffic: (self.local.pair(conn.id()).as_ref()).map_or_else(Default::default, S::traffic),
                rtt: self.session.borrow().rtt(),
                reason: truncate_name(&reason).to_owned(),
                ..self.describe(conn)
            }
        });
    }

    fn describe(&self, conn: &Conn) -> ClientDetails {
        let session = self.session.borrow();
        let profile = session.profile(conn);
        ClientDetails {
            id: conn.id(),
            is_websocket: self.info.ws.is_some(),
            principal: session.principal().cloned(),
            user: conn.user().unwrap_or_default().into(),
            name: truncate_name(profile.name).to_owned(),
            software: profile.software.map(|text| truncate_name(text).to_owned()),
            ..ClientDetails::new(S::PROTOCOL, self.info.peer.ip(), self.info.started_at)
        }
    }
}

impl<S: Session> Connection<S> {
    /// Emits the client's disconnect event, if its connect event was emitted. Closing the connection also emits it.
    pub fn report_disconnect(&self, conn: &Conn, reason: &S::Close) {
        if let Some(report) = self.disconnect_reporter.take() {
            report(self, conn, reason);
        }
    }
}

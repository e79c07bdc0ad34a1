//! Logins with the SASL mechanisms PLAIN, AMQPLAIN and EXTERNAL (the client certificate), virtual hosts, and token renewal.

use std::rc::Rc;

use front_common::{Connection, Continuation, Step};
use mainstem_auth::{Certificate, Credentials, JwtClaims};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Connected, Principal};
use mainstem_queues::operations::OperationError;
use wire_amqp::{ReplyCode, Table};

use super::AmqpSession;
use crate::consumers::ConsumerHost;

/// The credentials that a client presents. The default is an anonymous client.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Login {
    user: String,
    password: String,
    is_external: bool,
}

impl Login {
    pub fn parse(mechanism: &str, response: &[u8]) -> Result<Self, OperationError> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let bad = |reason| OperationError::new(ReplyCode::SYNTAX_ERROR, reason);
        let (user, password) = match mechanism {
            "PLAIN" => {
                let mut parts = response.split(|&byte| byte == 0);
                match (parts.next(), parts.next(), parts.next(), parts.next()) {
                    (Some(_), Some(user), Some(password), None) => (text(user), text(password)),
                    _ => return Err(bad("invalid PLAIN response: expected a username and password")),
                }
            }
            "AMQPLAIN" => {
                let table = Table::new(response).map_err(|error| bad(error.what))?;
                let field = |name| table.get(name).and_then(|value| Some(value.text()?.to_owned()));
                match (field("LOGIN"), field("PASSWORD")) {
                    (Some(user), Some(password)) => (user, password),
                    _ => return Err(bad("AMQPLAIN auth info lacks LOGIN or PASSWORD field")),
                }
            }
            "EXTERNAL" => (String::new(), String::new()),
            mechanism => {
                let reason = format!("unknown authentication mechanism '{mechanism}'");
                return Err(bad(&reason));
            }
        };
        Ok(Self {
            user,
            password,
            is_external: mechanism == "EXTERNAL",
        })
    }
}

/// Whether the listener maps client certificates to users.
pub fn maps_certificates<S: AmqpSession>(connection: &Connection<S>) -> bool {
    let config = connection.local.front.config.load();
    S::endpoint(&config, &connection.info).maps_certificates()
}

/// Authenticates the client, and calls `then` with the outcome. The connection is paused meanwhile.
pub fn authenticate<S: AmqpSession>(
    connection: &Connection<S>,
    conn: &Rc<Conn>,
    login: &Login,
    then: impl FnOnce(&Connection<S>, &Rc<Conn>, Result<Principal, AuthError>) -> Result<(), S::Close> + 'static,
) -> Result<(), S::Close> {
    let front = &connection.local.front;
    let config = front.config.load();
    let mut credentials = Credentials::password(&login.user, &login.password);
    let name = connection.session.borrow().client_name().to_owned();
    credentials.client.id = conn.id();
    credentials.client.name = &name;
    if login.is_external {
        credentials.certificate = Certificate::UnknownUser;
    }
    let endpoint = S::endpoint(&config, &connection.info);
    let outcome = endpoint.authenticate(&front.access, &connection.label(conn), credentials);
    match connection.watch_login(conn, (&login.user, None), outcome) {
        mainstem_auth::Login::Done(outcome) => then(connection, conn, outcome),
        mainstem_auth::Login::PendingLogin(pending) => {
            *connection.session.borrow_mut().step() = Some(Step::new(async move {
                let outcome = pending.await;
                let then: Continuation<S> = Box::new(move |connection, conn| then(connection, conn, outcome));
                then
            }));
            Ok(())
        }
    }
}

/// Admits an authenticated client to a virtual host. A virtual host is an account, and `/` is the user's default one.
pub fn enter_vhost<S: AmqpSession>(
    connection: &Connection<S>,
    conn: &Rc<Conn>,
    principal: &Principal,
    vhost: &str,
) -> Result<Connected, String> {
    let front = &connection.local.front;
    let claims = principal.jwt_user().and_then(JwtClaims::of);
    let account = if vhost == "/" || claims.is_some_and(|claims| claims.is_account_named(vhost)) {
        &principal.account().name
    } else {
        vhost
    };
    let admitted = front
        .access
        .in_account(principal, account)
        .ok()
        .or_else(|| front.store()?.queues.vhost_principal(account));
    let Some(admitted) = admitted else {
        let user = principal.user().unwrap_or("guest");
        let exists = front
            .node
            .accounts
            .all()
            .iter()
            .any(|known| known.name == account);
        return Err(if exists {
            format!("access to vhost '{vhost}' refused for user '{user}'")
        } else {
            format!("vhost {vhost} not found")
        });
    };
    let connected = connection
        .info
        .connect(admitted)
        .map_err(|_| format!("access to vhost '{vhost}' refused: connection limit is reached"))?;
    connection.local.worker.set_principal(conn, &connected);
    Ok(connected)
}

/// Replaces the client's token with `secret`, and calls `then` with the outcome. After an error the connection must close.
pub fn renew<S: AmqpSession + ConsumerHost>(
    connection: &Connection<S>,
    conn: &Rc<Conn>,
    secret: &[u8],
    then: impl FnOnce(&Connection<S>, &Rc<Conn>, Result<(), AuthError>) -> Result<(), S::Close> + 'static,
) -> Result<(), S::Close> {
    let user = connection.session.borrow().principal().and_then(|principal| {
        // A callout service knows its user without the qualifier.
        let of_jwt = principal.jwt_user().map(|user| user.nats_name());
        of_jwt.or(principal.user()).map(str::to_owned)
    });
    let login = Login {
        user: user.clone().unwrap_or_default(),
        password: String::from_utf8_lossy(secret).into_owned(),
        is_external: false,
    };
    authenticate(connection, conn, &login, move |connection, conn, outcome| {
        let access = &connection.local.front.access;
        let renewed = outcome.and_then(|principal| {
            let is_renewed = match connection.session.borrow_mut().connected() {
                Some(connected) if user.is_some() => access.reauthenticate(connected, principal).is_ok(),
                _ => principal.user().is_none(),
            };
            is_renewed.then_some(()).ok_or(AuthError::Credentials)
        });
        if renewed.is_ok() {
            crate::recheck(connection, conn)?;
            connection.local.worker.invalidate_routes();
        }
        then(connection, conn, renewed)
    })
}

#[cfg(test)]
mod tests {
    use wire_amqp::Value;

    use super::*;

    #[test]
    fn plain_and_amqplain_responses_parse() {
        let expected = Login {
            user: "guest".to_owned(),
            password: "pass".to_owned(),
            is_external: false,
        };
        assert_eq!(Login::parse("PLAIN", b"\0guest\0pass").as_ref(), Ok(&expected));
        let mut buffer = Vec::new();
        Table::build(
            &mut buffer,
            [
                ("LOGIN", Value::Text(b"guest")),
                ("PASSWORD", Value::Text(b"pass")),
            ],
        );
        assert_eq!(Login::parse("AMQPLAIN", &buffer), Ok(expected));
        for (mechanism, response) in [
            ("PLAIN", &b"guest"[..]),
            ("PLAIN", b"\0a\0b\0c"),
            ("AMQPLAIN", b"\0guest\0guest"),
            ("AMQPLAIN", b""),
            ("CRAM-MD5", b""),
        ] {
            assert!(Login::parse(mechanism, response).is_err(), "{mechanism}");
        }
    }
}

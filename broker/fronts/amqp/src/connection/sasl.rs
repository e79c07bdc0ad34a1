//! SASL authentication with PLAIN, AMQPLAIN or EXTERNAL (the client certificate).

use std::rc::Rc;

use front_queues::Protocol;
use mainstem_auth::{Certificate, Credentials};
use mainstem_core::Conn;
use mainstem_core::auth::{AuthError, Principal};
use wire_amqp::{ReplyCode, Table};

use crate::connection::Connection;
use crate::connection::dispatch::{Continuation, Session, Step};
use crate::error::{CloseReason, Refusal};

/// The credentials that a client presents.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Login {
    user: String,
    password: String,
    is_external: bool,
}

impl Login {
    pub(crate) fn parse(mechanism: &str, response: &[u8]) -> Result<Self, Refusal> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let bad = |reason| Refusal::new(ReplyCode::SYNTAX_ERROR, reason);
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

    /// Credentials for `connection.update-secret`: the same user with a new secret.
    pub(crate) fn with_new_secret(user: &str, secret: &[u8]) -> Self {
        Self {
            user: user.to_owned(),
            password: String::from_utf8_lossy(secret).into_owned(),
            is_external: false,
        }
    }
}

/// Whether the listener maps client certificates to users.
pub(crate) fn maps_certificates(connection: &Connection) -> bool {
    let config = connection.local.front.config.load();
    Session::endpoint(&config, &connection.info).maps_certificates()
}

/// Authenticates the client, then calls `then` with its principal, or `None` if authentication failed.
pub(crate) fn authenticate(
    connection: &Connection,
    conn: &Rc<Conn>,
    login: &Login,
    then: impl FnOnce(&Connection, &Rc<Conn>, Option<Principal>) -> Result<(), CloseReason> + 'static,
) -> Result<(), CloseReason> {
    let front = &connection.local.front;
    let config = connection.local.front.config.load();
    let mut credentials = Credentials::password(&login.user, &login.password);
    let name = connection.session.borrow().name.clone();
    credentials.client.id = conn.id();
    credentials.client.name = &name;
    if login.is_external {
        credentials.certificate = Certificate::UnknownUser;
    }
    let conclude = move |connection: &Connection, conn: &Rc<Conn>, outcome: Result<Principal, AuthError>| {
        match outcome {
            Err(error @ AuthError::Busy) => Err(CloseReason::exception(
                ReplyCode::RESOURCE_ERROR,
                error.to_string(),
            )),
            outcome => then(connection, conn, outcome.ok()),
        }
    };
    let endpoint = Session::endpoint(&config, &connection.info);
    let outcome = endpoint.authenticate(&front.access, &connection.label(conn), credentials);
    match connection.watch_login(conn, (&login.user, None), outcome) {
        mainstem_auth::Login::Done(outcome) => conclude(connection, conn, outcome),
        mainstem_auth::Login::PendingLogin(pending) => {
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

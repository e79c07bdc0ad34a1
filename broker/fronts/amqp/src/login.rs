//! Who a client is, as PLAIN, AMQPLAIN or its certificate say.

use std::rc::Rc;

use mainstem_core::Conn;
use mainstem_core::auth::{Authenticator, Certificate, Credentials, Identity, Verdict};
use wire_amqp::{ReplyCode, Table};

use crate::connection::Connection;
use crate::error::{CloseReason, Refusal};
use crate::front::count;
use crate::session::{Step, Then};

/// What a client shows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Login {
    user: String,
    password: String,
    is_external: bool,
}

impl Login {
    pub(crate) fn parse(mechanism: &str, response: &[u8]) -> Result<Self, Refusal> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let bad = |what| Refusal::new(ReplyCode::SYNTAX_ERROR, what);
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
                let what = format!("unknown authentication mechanism '{mechanism}'");
                return Err(bad(&what));
            }
        };
        Ok(Self {
            user,
            password,
            is_external: mechanism == "EXTERNAL",
        })
    }

    /// The same user with another secret.
    pub(crate) fn renewed(user: &str, secret: &[u8]) -> Self {
        Self {
            user: user.to_owned(),
            password: String::from_utf8_lossy(secret).into_owned(),
            is_external: false,
        }
    }
}

/// Certificates name users.
pub(crate) fn takes_certificates(connection: &Connection) -> bool {
    let config = connection.local.front.config.load();
    config.tls.as_ref().is_some_and(|tls| tls.verify_and_map)
}

/// Finds out who it is, and goes on with that; `None`: nobody that is known.
pub(crate) fn check(
    connection: &Connection,
    conn: &Rc<Conn>,
    login: &Login,
    then: impl FnOnce(&Connection, &Rc<Conn>, Option<Identity>) -> Result<(), CloseReason> + 'static,
) -> Result<(), CloseReason> {
    let auth = connection.local.front.auth.load_full();
    match verdict(connection, &auth, login) {
        Verdict::Accepted(identity) => then(connection, conn, Some(identity)),
        Verdict::Refused => then(connection, conn, None),
        Verdict::NeedsHash { check, identity } => {
            let checked = connection.local.front.hash_pool.verify(check);
            connection.session.borrow_mut().step = Some(Step::new(async move {
                let is_right = checked.await;
                let then: Then = Box::new(move |connection, conn| match is_right {
                    Ok(true) => {
                        // Users may have been loaded anew meanwhile.
                        let now = connection.local.front.auth.load().renewed(&identity, &auth);
                        then(connection, conn, now)
                    }
                    Ok(false) => then(connection, conn, None),
                    Err(_) => {
                        let why = "too many concurrent authentication attempts: try again";
                        Err(CloseReason::told(ReplyCode::RESOURCE_ERROR, why))
                    }
                });
                then
            }));
            Ok(())
        }
    }
}

fn verdict(connection: &Connection, auth: &Authenticator, login: &Login) -> Verdict {
    let certificate = match takes_certificates(connection) {
        true => {
            let peer = connection.facts.tls.as_ref().and_then(|tls| tls.peer.as_ref());
            peer.and_then(|peer| peer.user(|name| auth.find(name), auth.distinguished_names()))
                .map_or(Certificate::Nobody, Certificate::User)
        }
        false if login.is_external => Certificate::Nobody,
        false => Certificate::Irrelevant,
    };
    let credentials = Credentials {
        user: &login.user,
        password: &login.password,
        certificate,
        connection_type: "AMQP",
        ..Credentials::default()
    };
    match auth.check(&credentials) {
        // A token stands in the password, whatever the user is called.
        Verdict::Refused if !login.password.is_empty() => auth.check(&Credentials {
            user: "",
            password: "",
            token: &login.password,
            ..credentials
        }),
        verdict => verdict,
    }
}

/// Notes that somebody was not let in.
pub(crate) fn refused(connection: &Connection, conn: &Rc<Conn>) {
    count(&connection.local.front.counts.refused);
    tracing::error!("{} - authentication error", connection.label(conn));
}

#[cfg(test)]
mod tests {
    use wire_amqp::Value;

    use super::*;

    #[test]
    fn what_clients_show() {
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

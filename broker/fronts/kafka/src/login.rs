//! Who a client is: by its certificate or by nothing at all, or by SASL.

use std::sync::Arc;

use bytes::Bytes;
use mainstem_core::auth::scram::Mechanism as Scram;
use mainstem_core::auth::{Authenticator, Certificate, Credentials, Identity, ScramLogin, Verdict};
use wire_kafka::ErrorCode;
use wire_kafka::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

use crate::connection::Client;
use crate::error::Ended;
use crate::front::count;

/// How users' `allowed_connection_types` name it.
const CONNECTION_TYPE: &str = "KAFKA";
const PLAIN: &str = "PLAIN";
const BEARER: &str = "OAUTHBEARER";

/// Where a login is.
#[derive(Default)]
pub(crate) enum Login {
    #[default]
    None,
    Plain,
    Bearer,
    Scram(Scram),
    /// The client's proof is due, for what the users were when it began.
    Proof(Box<ScramLogin>, Arc<Authenticator>),
    Failed,
}

impl Login {
    /// The client was told so, and is to go.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self, Self::Failed)
    }
}

impl Client {
    /// Lets a client in that has to say nothing for that.
    pub(crate) fn login_by_connection(&mut self) {
        let auth = self.front.auth.load_full();
        if let Verdict::Accepted(identity) = check(self, &auth, "", "") {
            // Where there is no place left it is told when it asks for something.
            let _ = self.enter(identity, auth);
        }
    }
}

fn check(client: &Client, auth: &Authenticator, user: &str, password: &str) -> Verdict {
    let config = client.front.config.load();
    let certificate = match config.tls.as_ref().is_some_and(|tls| tls.verify_and_map) {
        true => {
            let peer = client.tls.as_ref().and_then(|tls| tls.peer.as_ref());
            peer.and_then(|peer| peer.user(|name| auth.find(name), auth.distinguished_names()))
                .map_or(Certificate::Nobody, Certificate::User)
        }
        false => Certificate::Irrelevant,
    };
    let credentials = Credentials {
        user,
        password,
        certificate,
        connection_type: CONNECTION_TYPE,
        ..Credentials::default()
    };
    match auth.check(&credentials) {
        // A token stands in the password, whatever the user is called.
        Verdict::Refused if !password.is_empty() => auth.check(&Credentials {
            user: "",
            password: "",
            token: password,
            ..credentials
        }),
        verdict => verdict,
    }
}

/// The client says how it wants to log in.
pub(crate) fn handshake(
    client: &mut Client,
    request: &SaslHandshakeRequest,
    version: i16,
) -> SaslHandshakeResponse {
    let auth = client.front.auth.load();
    let scram = Scram::ALL.into_iter().filter(|scram| auth.has_scram(*scram));
    let names = scram
        .map(Scram::name)
        .chain([PLAIN])
        .chain((!auth.has_users()).then_some(BEARER));
    let mechanisms: Vec<String> = names.map(str::to_owned).collect();
    let is_known = mechanisms.contains(&request.mechanism);
    drop(auth);
    client.login = match Scram::of(&request.mechanism) {
        _ if !is_known => Login::None,
        Some(scram) => Login::Scram(scram),
        None if request.mechanism == BEARER => Login::Bearer,
        None => Login::Plain,
    };
    client.sends_tokens = is_known && version == 0;
    SaslHandshakeResponse {
        error: match is_known {
            true => ErrorCode::NONE,
            false => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
        },
        mechanisms,
    }
}

/// A step of the login.
///
/// # Errors
/// The account has as many connections as it may.
pub(crate) async fn authenticate(
    client: &mut Client,
    request: &SaslAuthenticateRequest,
) -> Result<SaslAuthenticateResponse, Ended> {
    let login = std::mem::replace(&mut client.login, Login::Failed);
    let (entered, message) = match login {
        Login::Plain => (plain(client, &request.message).await, Bytes::new()),
        Login::Bearer => (bearer(client, &request.message).await, Bytes::new()),
        Login::Scram(mechanism) => {
            let auth = client.front.auth.load_full();
            match auth.begin_scram(mechanism, &request.message, CONNECTION_TYPE) {
                Ok((proof, challenge)) => {
                    client.login = Login::Proof(Box::new(proof), auth);
                    return Ok(SaslAuthenticateResponse {
                        message: challenge.into(),
                        ..SaslAuthenticateResponse::default()
                    });
                }
                Err(_) => (None, Bytes::new()),
            }
        }
        Login::Proof(proof, auth) => match prove(client, *proof, &request.message).await {
            Some((identity, answer)) => (Some((identity, auth)), answer.into()),
            None => (None, Bytes::new()),
        },
        Login::None | Login::Failed => {
            return Ok(SaslAuthenticateResponse {
                error: ErrorCode::ILLEGAL_SASL_STATE,
                error_message: Some("SaslHandshake is required before authentication".to_owned()),
                ..SaslAuthenticateResponse::default()
            });
        }
    };
    // Users may have been loaded anew meanwhile.
    let now = client.front.auth.load_full();
    let identity = entered.and_then(|(identity, auth)| now.renewed(&identity, &auth));
    let Some(identity) = identity else {
        count(&client.front.counts.refused, 1);
        return Ok(SaslAuthenticateResponse {
            error: ErrorCode::SASL_AUTHENTICATION_FAILED,
            error_message: Some("invalid username or password".to_owned()),
            ..SaslAuthenticateResponse::default()
        });
    };
    client.enter(identity, now)?;
    client.login = Login::None;
    Ok(SaslAuthenticateResponse {
        message,
        ..SaslAuthenticateResponse::default()
    })
}

/// A step of the login of a client that sends nothing but what SASL says. Returns what is sent back in the same way.
///
/// # Errors
/// It is not let in: there is no other word for that.
pub(crate) async fn take_token(client: &mut Client, token: Bytes) -> Result<Vec<Bytes>, Ended> {
    let request = SaslAuthenticateRequest { message: token };
    let answer = authenticate(client, &request).await?;
    if !answer.error.is_none() {
        return Err(Ended::Refused);
    }
    client.sends_tokens = !matches!(client.login, Login::None);
    let length = (answer.message.len() as i32).to_be_bytes();
    Ok(vec![Bytes::copy_from_slice(&length), answer.message])
}

type Entered = Option<(Identity, Arc<Authenticator>)>;

/// `[who to act as] NUL user NUL password`.
async fn plain(client: &Client, message: &[u8]) -> Entered {
    let mut parts = std::str::from_utf8(message).ok()?.split('\0').skip(1);
    let (user, password) = (parts.next()?, parts.next()?);
    enter_by(client, user, password).await
}

/// Fields that a byte 1 parts, one of them `auth=Bearer TOKEN` (RFC 7628). The token is the one of the configuration.
async fn bearer(client: &Client, message: &[u8]) -> Entered {
    let mut fields = std::str::from_utf8(message).ok()?.split('\x01');
    let (scheme, token) = fields
        .find_map(|field| field.strip_prefix("auth="))?
        .split_once(' ')?;
    enter_by(
        client,
        "",
        scheme.eq_ignore_ascii_case("bearer").then_some(token)?,
    )
    .await
}

async fn enter_by(client: &Client, user: &str, password: &str) -> Entered {
    let auth = client.front.auth.load_full();
    match check(client, &auth, user, password) {
        Verdict::Accepted(identity) => Some((identity, auth)),
        Verdict::Refused => None,
        Verdict::NeedsHash { check, identity } => {
            let is_right = client.front.hash_pool.verify(check).await;
            is_right.unwrap_or(false).then_some((identity, auth))
        }
    }
}

async fn prove(client: &Client, proof: ScramLogin, message: &Bytes) -> Option<(Identity, String)> {
    if !proof.is_slow() {
        return proof.finish(message).ok();
    }
    let message = message.clone();
    let proved = client.front.hash_pool.run(move || proof.finish(&message));
    proved.await.ok()?.ok()
}

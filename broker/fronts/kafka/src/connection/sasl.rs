//! The SASL exchange, and the connection's principal across reloads and re-authentication (KIP-368).

use std::future::pending;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use front_common::login::Endpoint;
use mainstem_auth::scram::Mechanism as Scram;
use mainstem_auth::{Credentials, ScramLogin};
use mainstem_core::auth::{AuthError, Connected, Principal};
use mainstem_topics::count;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use wire_kafka::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use wire_kafka::{Api, ErrorCode, Reader, Value as _};

use super::{Client, ResponseHeader};
use crate::config::KafkaConfig;
use crate::error::CloseReason;

/// The name of this protocol in `allowed_connection_types`.
const CONNECTION_TYPE: &str = "KAFKA";
const PLAIN: &str = "PLAIN";
const OAUTHBEARER: &str = "OAUTHBEARER";
/// The challenge that refuses a token (RFC 7628). The reason is only logged.
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

pub(super) struct Login {
    connected: Option<Connected>,
    /// The mechanism of the latest handshake.
    mechanism: &'static str,
    /// Whether `connected` comes from SASL. Another login must then have the same user and mechanism.
    is_explicit: bool,
    renew_by: Option<Instant>,
    step: SaslStep,
    /// After SaslHandshake v0, SASL messages are sent without a request header.
    expects_token: bool,
    /// [`Access::generation`](mainstem_auth::Access::generation) before the latest recheck.
    generation: u64,
    stopping: watch::Receiver<bool>,
}

/// The SASL message that is expected next.
enum SaslStep {
    None,
    Plain,
    Bearer,
    /// The client's acknowledgement of [`INVALID_TOKEN`].
    BearerRefused,
    Scram(Scram),
    Proof(Box<ScramLogin>),
    Failed,
}

impl Client {
    fn endpoint<'a>(&'a self, config: &'a KafkaConfig) -> Endpoint<'a> {
        self.listener
            .ports(config)
            .tcp_endpoint(CONNECTION_TYPE, self.peer, self.tls.as_ref())
    }
}

impl Login {
    /// Logs in a client that needs no SASL. If its account is at the connection limit, it stays unauthenticated and its first
    /// request closes the connection.
    pub(super) fn new(client: &Client) -> Self {
        let front = &client.front;
        let generation = front.access.generation();
        let mut stopping = front.stopping.subscribe();
        if *stopping.borrow() {
            stopping.mark_changed();
        }
        let principal = client
            .endpoint(&front.config.load())
            .implicit_principal(&front.access);
        Self {
            connected: principal.and_then(|principal| principal.connect().ok()),
            mechanism: "",
            is_explicit: false,
            renew_by: None,
            step: SaslStep::None,
            expects_token: false,
            generation,
            stopping,
        }
    }

    pub(super) fn principal(&self) -> Option<&Principal> {
        self.connected.as_deref()
    }

    /// The time by which clients want to re-authenticate. They cannot while a request is waiting.
    pub(super) fn renew_by(&self) -> Option<Instant> {
        self.renew_by
    }

    fn expires(&self) -> Option<Instant> {
        self.principal()?.expires().map(Instant::from_std)
    }

    pub(super) fn expects_token(&self) -> bool {
        self.expects_token
    }

    pub(super) fn has_failed(&self) -> bool {
        matches!(self.step, SaslStep::Failed)
    }

    /// Waits for a reload, a change to the user, a shutdown or the token's expiry, and applies it. Cancel safe.
    pub(super) async fn wait_and_recheck(&mut self, client: &Client) -> Result<(), CloseReason> {
        let expires = self.expires();
        let expiry = async {
            match expires {
                Some(expires) => sleep_until(expires).await,
                None => pending().await,
            }
        };
        let changed = async {
            match &self.connected {
                Some(connected) => client.front.access.changed_for(connected, self.generation).await,
                None => pending().await,
            }
        };
        // `client` keeps the sender alive.
        tokio::select! {
            () = changed => {}
            _ = self.stopping.changed() => {}
            () = expiry => return Err(CloseReason::TokenExpired),
        }
        self.recheck(client)
    }

    /// Applies a reload of the users or the token's expiry, if there was one.
    pub(super) fn refresh(&mut self, client: &Client) -> Result<(), CloseReason> {
        let has_expired = self.expires().is_some_and(|expires| expires <= Instant::now());
        if has_expired || self.generation != client.front.access.generation() {
            self.recheck(client)?;
        }
        Ok(())
    }

    fn recheck(&mut self, client: &Client) -> Result<(), CloseReason> {
        self.generation = client.front.access.generation();
        if *self.stopping.borrow_and_update() {
            return Err(if client.front.is_out_of_service.load(Ordering::Relaxed) {
                CloseReason::OutOfService
            } else {
                CloseReason::Stopping
            });
        }
        if let Some(connected) = &mut self.connected {
            client
                .endpoint(&client.front.config.load())
                .recheck(&client.front.access, connected)?;
        }
        Ok(())
    }

    /// Lets an auth callout decide on the certificate of a client that has skipped SASL.
    pub(super) async fn offer_certificate(&mut self, client: &Client) -> Result<(), CloseReason> {
        let is_offered = matches!(self.step, SaslStep::None)
            && (client.endpoint(&client.front.config.load()))
                .offers_certificate_to_callout(&client.front.access);
        if is_offered {
            let label = format!("{} - kafka", client.peer);
            let verified = verify(client, &label, Some(Credentials::default())).await;
            let (principal, _) = verified.inspect_err(|_| count(&client.front.counts.refused, 1))?;
            self.connected = Some(principal.connect()?);
        }
        Ok(())
    }

    /// Handles SaslHandshake or SaslAuthenticate.
    pub(super) async fn respond(
        &mut self,
        client: &Client,
        reply: ResponseHeader,
        mut body: Reader<'_>,
    ) -> Result<Vec<Bytes>, CloseReason> {
        if *reply.api == Api::SASL_HANDSHAKE {
            let response = self.handshake(client, &SaslHandshakeRequest::read(&mut body)?.mechanism);
            self.expects_token = response.error.is_none() && body.version == 0;
            return Ok(reply.encode_response(&response));
        }
        Ok(reply.encode_response(
            &self
                .authenticate(client, &SaslAuthenticateRequest::read(&mut body)?.message)
                .await?,
        ))
    }

    /// Handles a SASL message without a header. A failure can only be reported by disconnecting.
    pub(super) async fn handle_raw_token(
        &mut self,
        client: &Client,
        token: &[u8],
    ) -> Result<Vec<Bytes>, CloseReason> {
        let response = self.authenticate(client, token).await?;
        if !response.error.is_none() {
            return Err(CloseReason::Refused);
        }
        self.expects_token = !matches!(self.step, SaslStep::None);
        let length = (response.message.len() as i32).to_be_bytes();
        Ok(vec![Bytes::copy_from_slice(&length), response.message])
    }

    fn handshake(&mut self, client: &Client, mechanism: &str) -> SaslHandshakeResponse {
        let users = client.front.access.users();
        let scram = Scram::ALL.into_iter().filter(|scram| users.has_scram(*scram));
        let names = scram
            .map(Scram::name)
            .chain([PLAIN])
            .chain((users.accepts_tokens() || !users.has_users()).then_some(OAUTHBEARER));
        let names: Vec<_> = names
            .filter(|name| !self.is_explicit || *name == self.mechanism)
            .collect();
        let chosen = names.iter().copied().find(|name| *name == mechanism);
        let is_known = chosen.is_some();
        self.mechanism = chosen.unwrap_or(self.mechanism);
        let mechanisms = names.into_iter().map(str::to_owned).collect();
        self.step = match Scram::from_name(mechanism) {
            _ if !is_known => SaslStep::None,
            Some(scram) => SaslStep::Scram(scram),
            None if mechanism == OAUTHBEARER => SaslStep::Bearer,
            None => SaslStep::Plain,
        };
        let error = if is_known {
            ErrorCode::NONE
        } else {
            ErrorCode::UNSUPPORTED_SASL_MECHANISM
        };
        SaslHandshakeResponse { error, mechanisms }
    }

    async fn authenticate(
        &mut self,
        client: &Client,
        message: &[u8],
    ) -> Result<SaslAuthenticateResponse, CloseReason> {
        let access = &client.front.access;
        let label = format!("{} - kafka", client.peer);
        let accepted = |message: String| SaslAuthenticateResponse {
            message: message.into(),
            ..SaslAuthenticateResponse::default()
        };
        let failed = |error, reason: &str| SaslAuthenticateResponse {
            error,
            error_message: Some(reason.to_owned()),
            ..SaslAuthenticateResponse::default()
        };
        let outcome = match std::mem::replace(&mut self.step, SaslStep::Failed) {
            SaslStep::Plain => verify(client, &label, parse_plain(message)).await,
            SaslStep::Bearer => {
                let credentials = parse_bearer(message);
                match verify(client, &label, credentials).await {
                    Err(_) if credentials.is_some() => {
                        count(&client.front.counts.refused, 1);
                        self.step = SaslStep::BearerRefused;
                        return Ok(accepted(INVALID_TOKEN.to_owned()));
                    }
                    outcome => outcome,
                }
            }
            SaslStep::BearerRefused => {
                return Ok(failed(ErrorCode::SASL_AUTHENTICATION_FAILED, INVALID_TOKEN));
            }
            SaslStep::Scram(mechanism) => {
                match access.begin_scram(&label, mechanism, message, CONNECTION_TYPE) {
                    Ok((proof, challenge)) => {
                        self.step = SaslStep::Proof(Box::new(proof));
                        return Ok(accepted(challenge));
                    }
                    Err(error) => {
                        client.registration.report_malformed_login(super::PROTOCOL);
                        Err(error)
                    }
                }
            }
            SaslStep::Proof(proof) => {
                let user = proof.name.clone();
                let login = access.finish_scram(&label, *proof, message);
                client
                    .registration
                    .watch_login(super::PROTOCOL, &user, login)
                    .wait()
                    .await
            }
            SaslStep::None | SaslStep::Failed => {
                return Ok(failed(
                    ErrorCode::ILLEGAL_SASL_STATE,
                    "SaslHandshake is required before authentication",
                ));
            }
        };
        let Ok((principal, message)) = outcome else {
            count(&client.front.counts.refused, 1);
            return Ok(failed(
                ErrorCode::SASL_AUTHENTICATION_FAILED,
                "invalid username or password",
            ));
        };
        tracing::debug!("{label}: connected as {:?}", principal.user().unwrap_or_default());
        if let Some(connected) = self.connected.as_mut().filter(|_| self.is_explicit) {
            if let Err(error) = access.reauthenticate(connected, principal) {
                tracing::error!("{label} - authentication error - {error}");
                count(&client.front.counts.refused, 1);
                return Ok(failed(ErrorCode::SASL_AUTHENTICATION_FAILED, &error.to_string()));
            }
        } else {
            // Frees the implicit login's connection slot first.
            self.connected = None;
            self.connected = Some(principal.connect()?);
        }
        self.is_explicit = true;
        self.step = SaslStep::None;
        Ok(SaslAuthenticateResponse {
            lifetime_ms: self.begin_session(),
            ..accepted(message)
        })
    }

    /// Returns the session's lifetime in milliseconds, where 0 means unlimited.
    ///
    /// Clients re-authenticate after 85 to 95% of it, and fetch a new token after 80% of the old one's. A shorter lifetime would
    /// make them present the old one again. If they do, the session is just the rest of that token's life.
    fn begin_session(&mut self) -> i64 {
        let now = Instant::now();
        let lifetime = self
            .expires()
            .map(|expires| expires.saturating_duration_since(now));
        self.renew_by = lifetime.map(|lifetime| now + (lifetime - lifetime / 20));
        lifetime.map_or(0, |lifetime| {
            i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX).max(1)
        })
    }
}

async fn verify(
    client: &Client,
    label: &str,
    credentials: Option<Credentials<'_>>,
) -> Result<(Principal, String), AuthError> {
    let Some(credentials) = credentials else {
        tracing::error!("{label} - authentication error - malformed SASL message");
        client.registration.report_malformed_login(super::PROTOCOL);
        return Err(AuthError::Credentials);
    };
    let login =
        client
            .endpoint(&client.front.config.load())
            .authenticate(&client.front.access, label, credentials);
    let login = client
        .registration
        .watch_login(super::PROTOCOL, credentials.user, login);
    Ok((login.wait().await?, String::new()))
}

/// Parses a PLAIN message: `[authorization ID] NUL user NUL password`.
fn parse_plain(message: &[u8]) -> Option<Credentials<'_>> {
    let mut parts = std::str::from_utf8(message).ok()?.split('\0').skip(1);
    Some(Credentials::password(parts.next()?, parts.next()?))
}

/// Parses an OAUTHBEARER message (RFC 7628): fields separated by byte 0x01, one of which is `auth=Bearer TOKEN`.
fn parse_bearer(message: &[u8]) -> Option<Credentials<'_>> {
    let mut fields = std::str::from_utf8(message).ok()?.split('\x01');
    let (scheme, token) = fields
        .find_map(|field| field.strip_prefix("auth="))?
        .split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| Credentials::password("", token))
}

//! Authenticates a connection's requests. The connection counts against the account of its latest request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use front_common::connection_registry::Registration;
use front_common::login::Endpoint;
use mainstem_auth::Credentials;
use mainstem_core::auth::{AuthError, Connected, Principal};
use mainstem_net::tls::TlsInfo;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::app::Rejection;
use crate::caller::Caller;
use crate::config::HttpConfig;
use crate::front::{Front, Lifecycle};

pub(crate) struct Client {
    pub(crate) front: Arc<Front>,
    pub(crate) peer: SocketAddr,
    pub(crate) registration: Arc<Registration>,
    pub(crate) tls: Option<Box<TlsInfo>>,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) connected: Mutex<Option<Connected>>,
    /// Notified when a request brings a token with another expiry.
    pub(crate) expiry_changed: Notify,
    /// Notified when a request comes from another user than the previous one.
    pub(crate) user_changed: Notify,
}

impl From<AuthError> for Rejection {
    fn from(error: AuthError) -> Self {
        let status = match error {
            AuthError::Busy => StatusCode::SERVICE_UNAVAILABLE,
            AuthError::ConnectionLimit => StatusCode::TOO_MANY_REQUESTS,
            _ => StatusCode::UNAUTHORIZED,
        };
        Self::new(status, error.to_string())
    }
}

impl Client {
    /// Authenticates one request. Runs for every request, because a proxy may send several users' requests on one connection.
    /// The access layer caches verified passwords, so only a user's first request waits for a slow hash.
    pub(crate) async fn authenticate(
        &self,
        config: &HttpConfig,
        authorization: Option<&[u8]>,
    ) -> Result<Caller, Rejection> {
        let access = &self.front.access;
        let endpoint = self.endpoint(config);
        let generation = access.generation();
        let unauthorized = |text| Rejection::new(StatusCode::UNAUTHORIZED, text);
        let (user, password) = match authorization {
            None => match endpoint.implicit_principal(access) {
                Some(principal) => return self.admit(config, principal, generation),
                None if endpoint.offers_certificate_to_callout(access) => Default::default(),
                None => return Err(unauthorized("authentication required")),
            },
            Some(header) => parse_authorization(header).ok_or_else(|| {
                self.registration.report_malformed_login("http");
                unauthorized("malformed Authorization header; supported: Basic, Bearer")
            })?,
        };
        let label = format!("{} - {}", self.peer, config.api.section());
        let mut credentials = Credentials::password(&user, &password);
        credentials.client.repeats_login = true;
        let login = endpoint.authenticate(access, &label, credentials);
        let principal = self.registration.watch_login("http", &user, login).wait().await?;
        self.admit(config, principal, generation)
    }

    pub(crate) fn admit(
        &self,
        config: &HttpConfig,
        principal: Principal,
        generation: u64,
    ) -> Result<Caller, Rejection> {
        let mut connected = self.connected.lock();
        let has_same_expiry = connected.as_ref().and_then(|before| before.expires()) == principal.expires();
        if !has_same_expiry {
            self.expiry_changed.notify_one();
        }
        let is_same = |before: &mut Connected| {
            before.user() == principal.user()
                && before.account().id == principal.account().id
                && (has_same_expiry
                    || self
                        .front
                        .access
                        .reauthenticate(before, principal.clone())
                        .is_ok())
        };
        if !connected.as_mut().is_some_and(is_same) {
            *connected = None;
            self.user_changed.notify_one();
            self.registration.identify(&principal, config.api.section());
            // Administration APIs are exempt from the connection limit, so that an account at its limit stays manageable.
            *connected = Some(if config.api.is_administrative() {
                principal.clone().connect_exempt()
            } else {
                principal.clone().connect()?
            });
        }
        Ok(Caller {
            principal,
            generation,
            front: Arc::clone(&self.front),
            lifecycle: self.lifecycle.clone(),
            is_tls: self.tls.is_some(),
            is_forwarded: false,
        })
    }

    /// Rechecks the latest request's user whenever a change affects it, and resolves once the connection must be closed.
    /// `generation` is that of the latest recheck. Cancel safe.
    pub(crate) async fn wait_for_revocation(&self, generation: &mut u64) {
        let access = &self.front.access;
        loop {
            let changed = self
                .connected
                .lock()
                .as_ref()
                .map(|connected| access.changed_for(connected, *generation));
            let Some(changed) = changed else {
                self.user_changed.notified().await;
                continue;
            };
            tokio::select! {
                () = self.user_changed.notified() => continue,
                () = changed => *generation = access.generation(),
            }
            if !self.recheck() {
                return;
            }
        }
    }

    /// Resolves when the token of the latest request expires. Cancel safe.
    pub(crate) async fn wait_for_expiry(&self) {
        loop {
            let expires = self
                .connected
                .lock()
                .as_ref()
                .and_then(|connected| connected.expires());
            tokio::select! {
                biased;
                () = self.expiry_changed.notified() => {}
                () = sleep_until_expiry(expires) => return,
            }
        }
    }

    /// The time until the latest request's user may publish again.
    pub(crate) fn quota_debt(&self) -> Duration {
        let connected = self.connected.lock();
        connected
            .as_ref()
            .map_or(Duration::ZERO, |connected| connected.throttle().debt())
    }

    /// Whether the connection may stay open after a reload.
    pub(crate) fn recheck(&self) -> bool {
        let config = self.front.config.load();
        let endpoint = self.endpoint(&config);
        match &mut *self.connected.lock() {
            Some(connected) => endpoint.recheck(&self.front.access, connected).is_ok(),
            None => endpoint.passes_pinning(),
        }
    }

    pub(crate) fn endpoint<'a>(&'a self, config: &'a HttpConfig) -> Endpoint<'a> {
        config
            .ports()
            .tcp_endpoint(config.api.section(), self.peer, self.tls.as_deref())
    }
}

/// Never resolves without an expiry.
pub(crate) async fn sleep_until_expiry(expires: Option<Instant>) {
    match expires {
        // Boxed, so that the futures of connections without tokens stay small.
        Some(expires) => Box::pin(tokio::time::sleep_until(expires.into())).await,
        None => std::future::pending().await,
    }
}

/// Parses an `Authorization` header into user and password. A bearer token is a password without a user.
fn parse_authorization(header: &[u8]) -> Option<(String, String)> {
    let (scheme, value) = str::from_utf8(header).ok()?.split_once(' ')?;
    let pair = match scheme.to_ascii_lowercase().as_str() {
        "bearer" => format!(":{}", value.trim()),
        "basic" => String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?,
        _ => return None,
    };
    let (user, password) = pair.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

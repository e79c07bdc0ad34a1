//! The console's login routes, and the audit log.
//!
//! Neither is kept in a stream: both must work without a quorum, and must leave a new cluster empty for a restore.

pub(crate) mod audit;
mod audit_file;
pub(crate) mod logins;
mod sign_on;

use std::sync::Arc;
use std::time::Instant;

use axum::extract::Query;
use axum::http::header::{ORIGIN, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use data_encoding::HEXLOWER;
use front_common::events;
use front_http_common::{
    Api, App, Caller, LoggedIn, PublicRequest, Rejection, RequestActor, SESSION_COOKIE, cookie,
};
use mainstem_auth::{Actor, AuditEntry, Credentials, Outcome};
use mainstem_core::auth::{AuthError, Principal};
use mainstem_core::client_events::ClientDetails;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;
use utoipa_axum::routes;

use self::audit::{AuditPage, AuditQuery};
use crate::http::{self, Admin, Json, Routes};
use crate::{Result, Service};

/// The app for the console's port: the admin API plus the static `pages`.
pub fn console_app(service: &Arc<Service>, pages: Router) -> App {
    App {
        public_paths: &[
            "/api/v1/login",
            "/api/v1/logout",
            "/api/v1/sso",
            "/api/v1/sso/start",
            "/api/v1/sso/callback",
        ],
        body_right: http::body_right,
        sessions: Some(Arc::<Service>::clone(service)),
        ..App::new(
            http::router(Arc::clone(service)).merge(pages),
            http::error_response,
        )
    }
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(log_in))
        .routes(routes!(log_out))
        .routes(routes!(current_user))
        .routes(routes!(audit_log))
        .merge(sign_on::routes())
}

impl Service {
    /// The names of the accounts that the actor can act in.
    pub(crate) fn account_names(&self, actor: &Actor) -> Result<Vec<String>> {
        let store = self.store()?;
        // On a broker without users, a virtual host becomes an account on this node only when it is first used.
        for name in store.streams.accounts() {
            store.queues.vhost_principal(&name);
        }
        let mut names: Vec<_> = actor
            .accounts(&self.node.accounts)
            .iter()
            .map(|account| account.name.clone())
            .filter(|name| self.has_account(name))
            .collect();
        names.sort();
        Ok(names)
    }
}

#[derive(Deserialize, ToSchema)]
struct Login {
    /// The user's name. Empty if the password is `auth.token` or an OIDC token.
    #[serde(default)]
    user: String,
    password: String,
}

#[derive(Serialize, ToSchema)]
struct CurrentUser {
    user: Option<String>,
    /// The caller's admin role: `viewer`, `operator`, `administrator` or `rabbitmq`.
    role: String,
    /// What the caller's RabbitMQ tags add to its role: `messages`, `own_connections`, `topology`, `policies` or `viewer`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tag_rights: Vec<String>,
    account: String,
    accounts: Vec<String>,
    sees_all: bool,
    /// A session cookie authenticated the request.
    logged_in: bool,
    can_log_in: bool,
    /// The issuer of the caller's OIDC token.
    issuer: Option<String>,
    /// The time until the caller's OIDC token, or the session that it opened, expires.
    expires_in_ms: Option<u64>,
}

/// Start a session and set its cookie
#[utoipa::path(post, path = "/api/v1/login", tag = "access", request_body = Login,
    params(("X-Mainstem-Console" = String, Header)), responses((status = 204)))]
async fn log_in(
    service: Admin,
    Extension(request): Extension<PublicRequest>,
    headers: HeaderMap,
    Json(login): Json<Login>,
) -> Result<Response, Rejection> {
    let via = Api::Console.section();
    let credentials = Credentials {
        connection_type: via,
        address: Some(request.peer.ip()),
        refuses_anonymous: true,
        ..Credentials::password(&login.user, &login.password)
    };
    let label = format!("{} - {via}", request.peer);
    let outcome = service.access.authenticate(&label, &credentials);
    let principal = watch_login(&service, &request, &login.user, outcome).wait().await;
    let mut entry = audit_entry(
        &service,
        &request,
        "login",
        principal.as_ref().map_err(|_| login.user.as_str()),
    );
    let opened = async { open_session(&service, &request, principal?).await }.await;
    if let Err(rejection) = &opened {
        (entry.outcome, entry.error) = (Outcome::Refused, Some(rejection.to_string()));
    }
    service.access.audit.record(entry);
    let (token, lifetime_ms) = opened?;
    Ok(set_cookie(&request, &headers, &token, lifetime_ms))
}

/// As [`events::watch_login`].
fn watch_login<T: 'static>(
    service: &Service,
    request: &PublicRequest,
    user: &str,
    login: mainstem_auth::Login<T>,
) -> mainstem_auth::Login<T> {
    events::watch_login(&service.node.client_events, "http", user, login, || {
        ClientDetails::new("http", request.peer.ip(), std::time::SystemTime::now())
    })
}

/// Opens a session for a user with a role. Returns its token and its lifetime, which ends no later than an OIDC token's.
async fn open_session(
    service: &Service,
    request: &PublicRequest,
    principal: Principal,
) -> Result<(String, u64), Rejection> {
    let lifetime_ms = request
        .config
        .session_timeout_ms
        .min(expires_in_ms(&principal).unwrap_or(u64::MAX));
    Actor::new(&service.access, principal.clone(), Api::Console.section(), None)?;
    let token = service.open_login(&principal, lifetime_ms).await;
    Ok((token.ok_or(AuthError::Credentials)?, lifetime_ms))
}

fn expires_in_ms(principal: &Principal) -> Option<u64> {
    Some(
        principal
            .expires()?
            .saturating_duration_since(Instant::now())
            .as_millis() as u64,
    )
}

fn digest(key: &str, text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(format!("{key}\0{text}")))
}

/// End the session on all nodes
#[utoipa::path(post, path = "/api/v1/logout", tag = "access",
    params(("X-Mainstem-Console" = String, Header)), responses((status = 204)))]
async fn log_out(
    service: Admin,
    Extension(request): Extension<PublicRequest>,
    headers: HeaderMap,
) -> Result<Response> {
    if let Some(token) = cookie(&headers, SESSION_COOKIE)
        && let Some(principal) = service.end_login(token).await?
    {
        service
            .access
            .audit
            .record(audit_entry(&service, &request, "logout", Ok(&principal)));
    }
    Ok(set_cookie(&request, &headers, "", 0))
}

/// The caller's role and accounts
#[utoipa::path(get, path = "/api/v1/session", tag = "access", responses((status = 200, body = CurrentUser)))]
async fn current_user(
    service: Admin,
    RequestActor(actor): RequestActor,
    caller: Caller,
    session: Option<Extension<LoggedIn>>,
) -> Result<Json<CurrentUser>> {
    let users = service.access.users();
    let expires_in_ms = expires_in_ms(&caller.principal);
    let issuer = expires_in_ms.and_then(|_| users.issuer_of(actor.name()));
    Ok(Json(CurrentUser {
        user: users.has_users().then(|| actor.name().to_owned()),
        role: actor.role().to_string(),
        tag_rights: Vec::from_iter(actor.tag_rights().iter().map(|right| right.name().to_owned())),
        account: actor.account().name.clone(),
        accounts: service.account_names(&actor)?,
        sees_all: actor.sees_all_accounts(),
        logged_in: session.is_some(),
        can_log_in: users.is_required(),
        issuer: issuer.map(|issuer| issuer.name.clone()),
        expires_in_ms,
    }))
}

/// Changes and refused attempts, newest first
#[utoipa::path(get, path = "/api/v1/audit", tag = "access", params(AuditQuery), responses((status = 200, body = AuditPage)))]
async fn audit_log(
    service: Admin,
    RequestActor(actor): RequestActor,
    Query(query): Query<AuditQuery>,
) -> Result<Json<AuditPage>> {
    service.audit_log(&actor, &query).await.map(Json)
}

/// Builds the audit entry for a login or logout. `identity` is the principal, or the user name that failed to authenticate.
fn audit_entry(
    service: &Service,
    request: &PublicRequest,
    action: &str,
    identity: Result<&Principal, &str>,
) -> AuditEntry {
    let via = Api::Console.section();
    let admitted = identity
        .ok()
        .and_then(|principal| Actor::new(&service.access, principal.clone(), via, None).ok());
    AuditEntry {
        user: identity.map_or_else(str::to_owned, |principal| principal.name().to_owned()),
        address: Some(request.peer.ip().to_canonical()),
        via,
        account: admitted
            .map(|actor| actor.account().name.clone())
            .unwrap_or_default(),
        action: action.to_owned(),
        outcome: Outcome::Ok,
        ..AuditEntry::default()
    }
}

/// Builds the response that sets the session cookie. It has no `Path`, so the browser scopes it to the API's directory, under
/// whatever prefix a proxy has added.
fn set_cookie(request: &PublicRequest, headers: &HeaderMap, token: &str, lifetime_ms: u64) -> Response {
    let is_https = |name: &str| {
        headers
            .get(name)
            .is_some_and(|value| value.as_bytes().starts_with(b"https"))
    };
    let is_secure = if headers.contains_key(ORIGIN) {
        is_https(ORIGIN.as_str())
    } else {
        request.is_tls || is_https("x-forwarded-proto")
    };
    let cookie = session_cookie(token, lifetime_ms, if is_secure { "; Secure" } else { "" });
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
}

fn session_cookie(token: &str, lifetime_ms: u64, scope: &str) -> String {
    let seconds = lifetime_ms.div_ceil(1000);
    format!("{SESSION_COOKIE}={token}; Max-Age={seconds}; HttpOnly; SameSite=Strict{scope}")
}

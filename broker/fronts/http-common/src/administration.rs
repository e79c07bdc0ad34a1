//! Additional request handling for the administration APIs: a role check, stricter origin checks, and an audit entry for every
//! request except reads.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{FromRequestParts, Query, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_SECURITY_POLICY, COOKIE, REFERRER_POLICY, X_FRAME_OPTIONS};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, request};
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::future::BoxFuture;
use mainstem_auth::{Actor, AuditEntry, Denied, Outcome};
use mainstem_core::auth::Principal;

use crate::app::{App, Rejection};
use crate::caller::Caller;
use crate::config::HttpConfig;
use crate::connection::{buffer_body, dispatch, without_trailing_slash};
use crate::login::Client;
use crate::{body, origin};

pub const SESSION_COOKIE: &str = "mainstem_session";
/// CSRF protection: a cross-origin page cannot send this header without a CORS preflight.
const CSRF_HEADER: &str = "x-mainstem-console";
/// Path prefix of API routes. All other paths are static pages.
const API_PREFIX: &str = "/api/";
/// Body size limit for logins, and for requests that the caller's role does not allow.
const MAX_UNAUTHORIZED_BODY_BYTES: usize = 16 << 10;

pub(crate) const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (
        CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; \
         connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (X_FRAME_OPTIONS, "DENY"),
    (REFERRER_POLICY, "same-origin"),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
];

/// The login sessions of an [`App`].
pub trait Sessions: Send + Sync {
    /// Returns the principal of a session token, or `None` if the session has ended or never existed.
    fn resume<'a>(&'a self, token: &'a str) -> BoxFuture<'a, Result<Option<Principal>, Rejection>>;
}

/// Request extension for [public](App::public) paths, whose handlers write their own audit entries.
#[derive(Clone)]
pub struct PublicRequest {
    pub peer: SocketAddr,
    pub is_tls: bool,
    pub config: Arc<HttpConfig>,
}

/// Request extension that marks authentication by session cookie.
#[derive(Clone, Copy)]
pub struct LoggedIn;

/// Extracts the caller with its role, in the account that the `account` parameter names, or else in its own.
pub struct RequestActor(pub Actor);

impl<S: Sync> FromRequestParts<S> for RequestActor {
    type Rejection = Rejection;

    async fn from_request_parts(parts: &mut request::Parts, _: &S) -> Result<Self, Rejection> {
        let caller: &Caller = parts
            .extensions
            .get()
            .ok_or_else(|| Rejection::new(StatusCode::UNAUTHORIZED, "authentication required"))?;
        let actor = match parts.extensions.get::<Actor>() {
            Some(actor) => actor.clone(),
            // Another node has forwarded the request.
            None => Actor::new(
                &caller.front.access,
                caller.principal.clone(),
                caller.config().api.section(),
                None,
            )?,
        };
        let query = Query::<HashMap<String, String>>::try_from_uri(&parts.uri)
            .map_err(|error| Rejection::new(StatusCode::BAD_REQUEST, error.body_text()))?;
        match query.get("account").filter(|name| !name.is_empty()) {
            Some(name) => Ok(Self(
                actor.in_requested_account(&caller.front.node.accounts, name)?,
            )),
            None => Ok(Self(actor)),
        }
    }
}

impl From<Denied> for Rejection {
    fn from(denied: Denied) -> Self {
        Self::new(StatusCode::FORBIDDEN, denied.to_string())
    }
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut cookies = headers
        .get_all(COOKIE)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| {
        str::from_utf8(cookie)
            .ok()?
            .trim()
            .strip_prefix(name)?
            .strip_prefix('=')
    })
}

pub(crate) async fn handle(
    client: &Client,
    config: &Arc<HttpConfig>,
    app: &Arc<App>,
    mut request: Request,
) -> Result<Response, Rejection> {
    let base = &config.base_path;
    if !base.is_empty() && request.uri().path() == base {
        // The page's relative URLs need the slash.
        return Ok(Redirect::temporary(&format!("{base}/")).into_response());
    }
    if let Some(uri) = without_base(request.uri(), base) {
        *request.uri_mut() = uri;
    }
    let is_change = !request.method().is_safe();
    let mut entry = AuditEntry {
        address: Some(client.peer.ip().to_canonical()),
        via: config.api.section(),
        action: request.method().to_string(),
        target: request
            .uri()
            .path_and_query()
            .map(ToString::to_string)
            .unwrap_or_default(),
        ..AuditEntry::default()
    };
    let handled = serve(client, config, app, request, &mut entry).await;
    if let Err(rejection) = &handled
        && is_change
    {
        client
            .front
            .access
            .audit
            .record(with_outcome(entry, rejection.status, &rejection.message));
    }
    handled
}

async fn serve(
    client: &Client,
    config: &Arc<HttpConfig>,
    app: &Arc<App>,
    request: Request,
    entry: &mut AuditEntry,
) -> Result<Response, Rejection> {
    let front = &client.front;
    let (mut head, body) = request.into_parts();
    let users = front.access.users();
    if !users.is_required() {
        origin::check_loopback(config, client.peer.ip(), &head.headers)?;
    } else if client.tls.is_none() && users.admits_anonymous() {
        origin::check_host(config, &head.headers)?;
    }
    if head.method.is_safe() && !head.uri.path().starts_with(API_PREFIX) {
        return Ok(app.call(Request::from_parts(head, ().into())).await);
    }
    // A public GET uses no session, and a browser returns from its identity provider with one.
    if head.method != Method::GET || !app.public_paths.contains(&head.uri.path()) {
        origin::check_site(config, &head.headers)?;
    }
    if let Some(response) = origin::preflight_response(&head) {
        return Ok(response);
    }
    if let Some(uri) = without_trailing_slash(&head.uri) {
        head.uri = uri;
    }
    let mut charge = front.node.budget.charge();
    if app.public_paths.contains(&head.uri.path()) {
        check_csrf(&head)?;
        let body = body::read(body, &unauthorized_config(config), &mut charge).await?;
        head.extensions.insert(PublicRequest {
            peer: client.peer,
            is_tls: client.tls.is_some(),
            config: Arc::clone(config),
        });
        return Ok(app.call(Request::from_parts(head, body.into())).await);
    }

    let mut caller = authenticate(client, config, app, &mut head).await?;
    entry.user = caller.principal.name().to_owned();
    let actor_of =
        |caller: &Caller| Actor::new(&front.access, caller.principal.clone(), entry.via, entry.address);
    let actor = actor_of(&caller)?;
    // Set the account only after the role check: the audit log stores only entries with an account, so users without a role
    // cannot displace stored entries.
    entry.account.clone_from(&caller.principal.account().name);
    if head.extensions.get::<LoggedIn>().is_some() {
        check_csrf(&head)?;
    }
    let body = match actor.require((app.body_right)(&head)) {
        Ok(()) => buffer_body(&mut caller, config, app, &head, body, &mut charge).await?,
        // A small body still reaches the handler, which checks the role itself and records the action and its target in the
        // audit log.
        Err(denied) => {
            match buffer_body(
                &mut caller,
                &unauthorized_config(config),
                app,
                &head,
                body,
                &mut charge,
            )
            .await
            {
                Err(rejection) if rejection.status == StatusCode::PAYLOAD_TOO_LARGE => {
                    return Err(denied.into());
                }
                body => body?,
            }
        }
    };
    // A reload may have changed the role while the body arrived.
    let actor = actor_of(&caller)?;
    head.extensions.insert(actor.clone());
    let request = Request::from_parts(head, body);
    if request.method().is_safe() {
        return dispatch(app, caller, request).await;
    }

    // Run a modifying request in its own task, so that it completes even if the client disconnects.
    let permit = Arc::clone(&front.change_permits)
        .acquire_owned()
        .await
        .map_err(Rejection::unavailable)?;
    let app = Arc::clone(app);
    let access = Arc::clone(&front.access);
    let entry = entry.clone();
    let change = tokio::spawn(async move {
        let response = dispatch(&app, caller, request)
            .await
            .unwrap_or_else(app.render_error);
        if !actor.is_audited() {
            access.audit.record(with_outcome(
                entry,
                response.status(),
                &format!("HTTP {}", response.status()),
            ));
        }
        drop((permit, charge));
        response
    });
    change.await.map_err(Rejection::unavailable)
}

fn unauthorized_config(config: &HttpConfig) -> HttpConfig {
    HttpConfig {
        max_body_bytes: MAX_UNAUTHORIZED_BODY_BYTES.min(config.max_body_bytes),
        ..config.clone()
    }
}

/// Authenticates the request. An `Authorization` header or a mapped certificate takes precedence over a session cookie.
async fn authenticate(
    client: &Client,
    config: &HttpConfig,
    app: &App,
    head: &mut request::Parts,
) -> Result<Caller, Rejection> {
    let generation = client.front.access.generation();
    if !head.headers.contains_key(AUTHORIZATION)
        && !client.endpoint(config).maps_certificates()
        && let Some((sessions, token)) = app.sessions.as_ref().zip(cookie(&head.headers, SESSION_COOKIE))
        && let Some(principal) = sessions.resume(token).await?
    {
        head.extensions.insert(LoggedIn);
        return client.admit(config, principal, generation);
    }
    client
        .authenticate(config, head.headers.get(AUTHORIZATION).map(HeaderValue::as_bytes))
        .await
}

fn check_csrf(head: &request::Parts) -> Result<(), Rejection> {
    if head.method.is_safe() || head.headers.contains_key(CSRF_HEADER) {
        Ok(())
    } else {
        Err(Rejection::new(
            StatusCode::FORBIDDEN,
            "this request needs the header X-Mainstem-Console: 1",
        ))
    }
}

fn with_outcome(entry: AuditEntry, status: StatusCode, error: &str) -> AuditEntry {
    let outcome = match status.as_u16() {
        ..=399 => Outcome::Ok,
        401 | 403 => Outcome::Refused,
        _ => Outcome::Failed,
    };
    AuditEntry {
        outcome,
        error: (outcome != Outcome::Ok).then(|| error.to_owned()),
        ..entry
    }
}

fn without_base(uri: &Uri, base: &str) -> Option<Uri> {
    uri.path_and_query()?
        .as_str()
        .strip_prefix(base)
        .filter(|rest| rest.starts_with('/'))?
        .parse()
        .ok()
}
